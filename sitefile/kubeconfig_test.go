package sitefile_test

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/util/cert"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/sitetemplate"
	"github.com/ncnkit/lifecycle/sitefile"
)

// useEmptyHome makes a new directory both the home and the working directory, and returns it.
func useEmptyHome(t *testing.T) string {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("KUBECONFIG", "")
	t.Chdir(home)
	return home
}

// formatKubeconfig returns a kubeconfig whose contexts all lead to a cluster with the given keys.
// The first context is the current one, and gives the cluster its name.
func formatKubeconfig(cluster string, contexts ...string) string {
	text := fmt.Sprintf("current-context: %[1]q\nclusters: [{name: %[1]q, cluster: {%s}}]\ncontexts:\n",
		contexts[0], cluster)
	for _, name := range contexts {
		text += fmt.Sprintf("- {name: %q, context: {cluster: %q}}\n", name, contexts[0])
	}
	return text
}

func newCA(t *testing.T) string {
	bundle, _, err := cert.GenerateSelfSignedCertKey("kubernetes", nil, nil)
	require.NoError(t, err)
	return string(bundle)
}

// Nothing listens at these servers.
const (
	firstServer  = `server: "https://127.0.0.1:1"`
	secondServer = `server: "https://127.0.0.1:2"`
)

func inlineCA(bundle string) string {
	return ", certificate-authority-data: " + base64.StdEncoding.EncodeToString([]byte(bundle))
}

// generateSiteFile writes etc/site.yaml, and returns its content.
func generateSiteFile(t *testing.T, kind string) (f sitefile.File) {
	require.NoError(t, sitetemplate.WriteFile("etc/site.yaml", kind, "staging"))
	text, err := os.ReadFile("etc/site.yaml")
	require.NoError(t, err)
	require.NoError(t, yaml.UnmarshalStrict(text, &f))
	return f
}

func TestGeneratedFileNamesTheClusterOfKubectl(t *testing.T) {
	list := func(files ...string) string { return strings.Join(files, string(filepath.ListSeparator)) }
	tests := map[string]struct{ kind, variable, wantFile, wantContext string }{
		"default":           {"kubernetes", "", ".kube/config", "home"},
		"netboot":           {"netboot", "", ".kube/config", "home"},
		"csm":               {"csm", "a", "a", "007"},
		"relative path":     {"kubernetes", "a", "a", "007"},
		"list":              {"kubernetes", list("", "missing", "a", "b"), "a", "007"},
		"separate selector": {"kubernetes", list("selector", "a", "b"), "b", "b: #1"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			home := useEmptyHome(t)
			t.Setenv("KUBECONFIG", tt.variable)
			writeFile(t, ".kube/config", formatKubeconfig(firstServer, "home"))
			writeFile(t, "a", formatKubeconfig(firstServer, "007"))
			writeFile(t, "b", formatKubeconfig(firstServer, "b", "b: #1"))
			writeFile(t, "selector", `current-context: "b: #1"`)

			f := generateSiteFile(t, tt.kind)

			require.Equal(t, filepath.Join(home, tt.wantFile), f.Kubeconfig)
			require.Equal(t, tt.wantContext, f.KubeContext)
			require.Equal(t, "https://127.0.0.1:1", f.KubeIdentity)
		})
	}
}

func TestGeneratedFileNamesAKubeconfigThatIsYetToBeCreated(t *testing.T) {
	home := useEmptyHome(t)
	t.Setenv("KUBECONFIG", "later")

	f := generateSiteFile(t, "kubernetes")

	require.Equal(t, filepath.Join(home, "later"), f.Kubeconfig)
	require.Empty(t, f.KubeContext+f.KubeIdentity)
}

// The operator has forgotten to switch to staging. Prompts would say "staging" and act on
// production.
func TestNoFileIsGeneratedWhileKubectlUsesAnotherClusterThanTheNamedOne(t *testing.T) {
	useEmptyHome(t)
	t.Setenv("KUBECONFIG", "first"+string(filepath.ListSeparator)+"second")
	writeFile(t, "first", formatKubeconfig(firstServer, "production-admin", "production"))
	writeFile(t, "second", formatKubeconfig(secondServer, "staging"))

	err := sitetemplate.WriteFile("site.yaml", "kubernetes", "staging")

	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorContains(t, err, "kubectl config use-context staging")
	require.NoFileExists(t, "site.yaml")
	require.NoError(t, sitetemplate.WriteFile("site.yaml", "kubernetes", "production"),
		"that context leads to the same cluster as the current one")
}

func TestNoFileIsGeneratedForAnUnusableKubeconfig(t *testing.T) {
	tests := map[string][2]string{
		"damaged":    {"{", ""},
		"missing CA": {formatKubeconfig(firstServer+", certificate-authority: missing.crt", "a"), ""},
		// kubectl would use the first file's server, and the site the second file's.
		"cluster in another file": {
			"clusters: [{name: a, cluster: {" + firstServer + "}}]", formatKubeconfig(secondServer, "a"),
		},
	}
	for name, files := range tests {
		t.Run(name, func(t *testing.T) {
			useEmptyHome(t)
			t.Setenv("KUBECONFIG", "first"+string(filepath.ListSeparator)+"second")
			writeFile(t, "first", files[0])
			writeFile(t, "second", files[1])

			require.ErrorIs(t, sitetemplate.WriteFile("site.yaml", "kubernetes", "a"), lifecycle.Invalid)

			require.NoFileExists(t, "site.yaml")
			require.NoError(t, sitetemplate.WriteFile("site.yaml", "slurm", "a"), "Slurm needs no kubeconfig")
		})
	}
}

func TestKubeconfigOfAnotherClusterIsRefused(t *testing.T) {
	own, other := newCA(t), newCA(t)
	const ownFile, otherFile = ", certificate-authority: own.crt", ", certificate-authority: other.crt"
	const insecure = ", insecure-skip-tls-verify: true"
	withOwnCA := firstServer + inlineCA(own)

	tests := map[string]struct {
		atInit, later string
		isRefused     bool
	}{
		"another CA":               {atInit: withOwnCA, later: firstServer + inlineCA(other), isRefused: true},
		"another CA file":          {atInit: firstServer + ownFile, later: firstServer + otherFile, isRefused: true},
		"CA removed":               {atInit: withOwnCA, later: firstServer + insecure, isRefused: true},
		"another master":           {atInit: withOwnCA, later: secondServer + inlineCA(own)},
		"CA moved to a file":       {atInit: withOwnCA, later: firstServer + ownFile},
		"CA rotation in progress":  {atInit: withOwnCA, later: firstServer + inlineCA(other+own)},
		"system roots":             {atInit: firstServer, later: firstServer},
		"system roots, other host": {atInit: firstServer, later: secondServer, isRefused: true},
		"insecure, other host":     {atInit: firstServer + insecure, later: secondServer + insecure, isRefused: true},
		"HTTP, other host": {
			atInit: `server: "http://127.0.0.1:1"`, later: `server: "http://127.0.0.1:2"`, isRefused: true,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			useEmptyHome(t)
			writeFile(t, ".kube/own.crt", own)
			writeFile(t, ".kube/other.crt", other)
			writeFile(t, ".kube/config", formatKubeconfig(tt.atInit, "kubernetes-admin@kubernetes"))
			generateSiteFile(t, "kubernetes")
			running, err := sitefile.Load("etc/site.yaml") // a server that has not used Kubernetes yet
			require.NoError(t, err)
			defer running.Close()

			writeFile(t, ".kube/config", formatKubeconfig(tt.later, "kubernetes-admin@kubernetes"))
			_, callErr := running.NCN.Kube.Nodes(t.Context())
			loaded, loadErr := sitefile.Load("etc/site.yaml")

			if tt.isRefused {
				require.ErrorIs(t, loadErr, lifecycle.Invalid)
				require.ErrorIs(t, callErr, lifecycle.Invalid)
				return
			}
			require.NoError(t, loadErr)
			require.NoError(t, loaded.Close())
			require.ErrorIs(t, callErr, lifecycle.Unavailable, "the client has tried to connect")
		})
	}
}

func TestKubeconfigWithoutTheRecordedContextIsRefused(t *testing.T) {
	useEmptyHome(t)
	writeFile(t, ".kube/config", formatKubeconfig(firstServer, "staging"))
	generateSiteFile(t, "kubernetes")
	writeFile(t, ".kube/config", formatKubeconfig(secondServer, "production"))

	_, err := sitefile.Load("etc/site.yaml")

	require.ErrorIs(t, err, lifecycle.Invalid)
}

func TestSeveralContextsRequireKubeContext(t *testing.T) {
	const handwritten = "cluster: staging\ninventory: kubernetes\nkubeconfig: config\njournal: journal\n" +
		"ssh: {key: id, knownHosts: known_hosts}\n"
	useEmptyHome(t)
	writeFile(t, "site.yaml", handwritten)
	writeFile(t, "config", formatKubeconfig(firstServer, "staging"))
	running, err := sitefile.Load("site.yaml")
	require.NoError(t, err)
	defer running.Close()

	writeFile(t, "config", formatKubeconfig(firstServer, "production", "staging"))
	_, callErr := running.NCN.Kube.Nodes(t.Context())
	_, loadErr := sitefile.Load("site.yaml")

	const lineToAdd = "kubeContext: staging"
	require.ErrorContains(t, callErr, lineToAdd)
	require.ErrorContains(t, loadErr, lineToAdd)

	writeFile(t, "site.yaml", handwritten+lineToAdd)
	corrected, err := sitefile.Load("site.yaml")
	require.NoError(t, err)
	require.NoError(t, corrected.Close())
}

func TestClusterIsNamedAfterTheContextByDefault(t *testing.T) {
	tests := map[string]string{
		"prod": "prod", "admin@prod": "prod", "arn:aws:eks:eu-west-1:1:cluster/prod": "prod", "my lab": "kubernetes",
	}
	for context, want := range tests {
		t.Run(context, func(t *testing.T) {
			useEmptyHome(t)
			writeFile(t, ".kube/config", formatKubeconfig(firstServer, context))

			require.NoError(t, sitetemplate.WriteFile("site.yaml", "kubernetes", ""))

			s, err := sitefile.Load("site.yaml")
			require.NoError(t, err)
			defer s.Close()
			require.Equal(t, want, s.File.Cluster)
		})
	}
}
