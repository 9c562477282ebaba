package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle/ncn/podrun"
	"github.com/ncnkit/lifecycle/sitefile"
)

func readManifest(t *testing.T, path string) (documents []string) {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return strings.Split(strings.TrimSpace(string(text)), "\n---\n")
}

// lifecycle-shell.yaml and clusterrole.yaml own these objects. After a change, copy them again.
func TestInClusterManifestRepeatsTheOtherManifests(t *testing.T) {
	shell := readManifest(t, "../../ncn/podrun/lifecycle-shell.yaml")
	roles := readManifest(t, "../../kube/kubeclient/clusterrole.yaml")
	roles[0] = strings.NewReplacer(
		"name: lifecycle\n", "name: lifecycle-in-cluster\n",
		"drain, cordon, remove, rejoin", "drain and cordon", "[get, list, create, patch, delete]", "[get, list, patch]",
	).Replace(roles[0])
	roles = slices.DeleteFunc(roles, func(role string) bool { return strings.Contains(role, "lifecycle-postgres") })
	want := slices.Concat(shell, roles)

	documents := readManifest(t, "deploy/in-cluster.yaml")[1:] // the first is a comment

	require.Equal(t, want, documents[:len(want)])
	require.NotContains(t, strings.Join(documents[len(want):], ""), "rules:", "it defines no role of its own")
	require.NotContains(t, strings.Join(roles, ""), "pods/exec")
}

func TestInClusterManifestConfiguresNcnctl(t *testing.T) {
	documents := readManifest(t, "deploy/in-cluster.yaml")
	configMap, deployment := documents[len(documents)-2], documents[len(documents)-1]
	var object struct {
		Data map[string]string
		Spec struct {
			Template struct {
				Spec struct{ Containers []struct{ Args []string } }
			}
		}
	}
	require.NoError(
		t,
		yaml.Unmarshal([]byte(configMap+"\n"+deployment[strings.Index(deployment, "\nspec:"):]), &object),
	)
	path := filepath.Join(t.TempDir(), "site.yaml")
	require.NoError(t, os.WriteFile(path, []byte(object.Data["site.yaml"]), 0o600))
	var grammar commands
	parser, err := newParser(&grammar)
	require.NoError(t, err)

	_, parseErr := parser.Parse(object.Spec.Template.Spec.Containers[0].Args)
	site, loadErr := sitefile.Load(path)

	require.NoError(t, parseErr)
	require.NoError(t, loadErr)
	defer site.Close()
	require.NoError(t, grammar.Unattended.checkRepeatFlags(&app{globalFlags: grammar.globalFlags}))
	require.NoError(t, grammar.Unattended.checkHasMetrics(site))
	require.Contains(t, deployment, "{key: lifecycle.ncnkit.io/waiting, operator: DoesNotExist}")
	require.Contains(t, readManifest(t, "deploy/ncnctl.Containerfile")[0], "\nFROM "+podrun.DefaultImage+"\n")
}
