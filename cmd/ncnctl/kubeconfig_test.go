package main

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/clientcmd/api"

	"github.com/ncnkit/lifecycle/fakes/lab"
)

// twoClusters is an operator's machine with access to two clusters whose nodes have the same names.
type twoClusters struct {
	staging, production *lab.Lab
	home                string
}

// newTwoClusters runs in an empty home directory, which trusts the host keys of both clusters.
func newTwoClusters(t *testing.T) twoClusters {
	cfg := lab.Config{Kubeadm: true, Masters: 1, Workers: 2}
	c := twoClusters{staging: startLab(t, cfg), production: startLab(t, cfg), home: useEmptyHome(t)}
	c.writeFile(t, ".ssh/known_hosts",
		readLabFile(t, c.staging, "known_hosts")+readLabFile(t, c.production, "known_hosts"))
	return c
}

func readLabFile(t *testing.T, l *lab.Lab, name string) string {
	return readText(t, filepath.Join(filepath.Dir(l.SiteFile()), name))
}

func (c twoClusters) writeFile(t *testing.T, name, text string) {
	path := filepath.Join(c.home, name)
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
}

// writeKubeconfig writes ~/.kube/config with a context for each lab. It also installs the SSH key
// of the current one, which stands in for a key or an agent that works for both.
func (c twoClusters) writeKubeconfig(t *testing.T, current string, labs map[string]*lab.Lab) {
	merged := api.NewConfig()
	merged.CurrentContext = current
	for name, l := range labs {
		own, err := clientcmd.Load([]byte(readLabFile(t, l, "kubeconfig")))
		require.NoError(t, err)
		merged.Clusters[name], merged.AuthInfos[name] = own.Clusters["fake"], own.AuthInfos["fake"]
		merged.Contexts[name] = &api.Context{Cluster: name, AuthInfo: name}
	}
	require.NoError(t, clientcmd.WriteToFile(*merged, filepath.Join(c.home, ".kube/config")))
	c.writeFile(t, ".ssh/id_ed25519", readLabFile(t, labs[current], "id_ed25519"))
}

// initStaging replaces the site file of staging with a generated one that waits less.
func (c twoClusters) initStaging(t *testing.T) {
	require.NoError(t, os.Remove(c.staging.SiteFile()))
	requireExit(t, c.staging, exitOK, "init", "kubernetes", "--cluster", "staging", "--ssh-user", "root")
	editSiteFile(t, c.staging, "\njournal:", "\nsettle: 10ms\npoll: 20ms\njournal:")
}

func TestSwitchingTheKubectlContextDoesNotRebootAnotherCluster(t *testing.T) {
	c := newTwoClusters(t)
	both := map[string]*lab.Lab{"staging": c.staging, "production": c.production}
	c.writeKubeconfig(t, "staging", both)
	c.initStaging(t)
	c.writeKubeconfig(t, "production", both)
	before := c.production.Cluster().Machine("worker1").BootID()

	runInLab(c.staging, "reboot", "worker1", "--confirm", "worker1") // fails, because of the other SSH key

	require.Equal(t, before, c.production.Cluster().Machine("worker1").BootID())

	c.writeFile(t, ".ssh/id_ed25519", readLabFile(t, c.staging, "id_ed25519"))
	requireExit(t, c.staging, exitOK, "doctor")
}

func TestOverwritingTheKubeconfigDoesNotRebootAnotherCluster(t *testing.T) {
	const context = "kubernetes-admin@kubernetes" // kubeadm's name in every cluster
	c := newTwoClusters(t)
	c.writeKubeconfig(t, context, map[string]*lab.Lab{context: c.staging})
	c.initStaging(t)
	c.writeKubeconfig(t, context, map[string]*lab.Lab{context: c.production})

	refusal := requireExit(t, c.staging, exitRefused, "reboot", "worker1", "--confirm", "worker1")

	require.Empty(t, c.production.Cluster().Calls())

	// If the cluster only has a new CA, the line in the refusal is the way out.
	identity := regexp.MustCompile(`sha256:[0-9a-f]{64}`)
	editSiteFile(t, c.staging, identity.FindString(readText(t, c.staging.SiteFile())), identity.FindString(refusal))
	requireExit(t, c.staging, exitOK, "doctor")
}

func TestKubeconfigCanBeCreatedAfterInit(t *testing.T) {
	c := newTwoClusters(t)
	c.initStaging(t)

	c.writeKubeconfig(t, "staging", map[string]*lab.Lab{"staging": c.staging})

	requireExit(t, c.staging, exitOK, "doctor")
}
