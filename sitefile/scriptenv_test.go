package sitefile_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/sitefile"
)

// Nothing connects to these servers.
const productionIsCurrent = `
apiVersion: v1
kind: Config
current-context: production
clusters:
  - {name: staging, cluster: {server: "https://127.0.0.1:1/staging"}}
  - {name: production, cluster: {server: "https://127.0.0.1:1/production"}}
users: [{name: ops, user: {token: example}}]
contexts:
  - {name: staging, context: {cluster: staging, user: ops}}
  - {name: production, context: {cluster: production, user: ops}}
`

const (
	stagingWithoutKubeconfig = "cluster: staging\njournal: journal\ninventory: kubernetes\n" +
		"ssh: {key: id, knownHosts: known_hosts}\n"
	staging         = stagingWithoutKubeconfig + "kubeconfig: kubeconfig\nkubeContext: staging\n"
	controllerCheck = "checks: [{name: a, host: controller, run: kubectl get nodes}]\n"
)

// loadBesideKubeconfig loads a site file by a relative path.
func loadBesideKubeconfig(t *testing.T, text string) (*sitefile.Site, error) {
	t.Chdir(t.TempDir())
	writeFile(t, "kubeconfig", productionIsCurrent)
	return loadText(t, "site.yaml", text)
}

// findServer returns the API server that kubectl would choose in another directory.
func findServer(t *testing.T, kubeconfigs string) string {
	t.Chdir(t.TempDir())
	rules := &clientcmd.ClientConfigLoadingRules{Precedence: filepath.SplitList(kubeconfigs)}
	config, err := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, nil).ClientConfig()
	require.NoError(t, err)
	return config.Host
}

func TestControllerScriptDoesNotReachAnotherCluster(t *testing.T) {
	for name, script := range map[string]string{
		"check":  controllerCheck,
		"action": "actions: [{name: a, phase: drained, applies: always, host: controller, run: kubectl get nodes}]",
	} {
		t.Run(name, func(t *testing.T) {
			site, err := loadBesideKubeconfig(t, staging+script)
			require.NoError(t, err)

			env := site.NCN.ControllerScriptEnv
			files := strings.TrimPrefix(env[len(env)-1], "KUBECONFIG=")
			require.Equal(t, "https://127.0.0.1:1/staging", findServer(t, files))

			require.NoError(t, site.Close())
			require.NoDirExists(t, filepath.Dir(filepath.SplitList(files)[0]))
		})
	}
}

func TestNotificationDoesNotReachAnotherCluster(t *testing.T) {
	t.Setenv("KUBECONFIG", "production")
	site, err := loadBesideKubeconfig(t, staging+`notify: {run: 'printf %s "$KUBECONFIG" >got'}`)
	require.NoError(t, err)

	site.NCN.Notifier(lifecycle.Event{Type: lifecycle.EventJobEnd, State: lifecycle.StateDone})

	files, err := os.ReadFile("got")
	require.NoError(t, err)
	require.Equal(t, "https://127.0.0.1:1/staging", findServer(t, string(files)))
}

func TestScriptInAPodUsesItsServiceAccount(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")

	site, err := loadBesideKubeconfig(t, stagingWithoutKubeconfig+"inCluster: true\n"+controllerCheck)

	require.NoError(t, err)
	require.Subset(t, site.NCN.ControllerScriptEnv,
		[]string{"KUBECONFIG=/dev/null", "KUBERNETES_SERVICE_HOST=127.0.0.1"})
}

func TestContextThatCannotBePassedToScriptsIsAnError(t *testing.T) {
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "missing"))

	_, err := loadBesideKubeconfig(t, staging+controllerCheck)

	require.ErrorContains(t, err, "TMPDIR")
}

func TestComputeScriptDoesNotReachAnotherCluster(t *testing.T) {
	t.Setenv("KUBECONFIG", "production")
	site, err := loadBesideKubeconfig(t, staging+`compute: {reboot: x, image: 'printf %s "$KUBECONFIG"'}`)
	require.NoError(t, err)

	files, err := site.Compute.Image(t.Context(), "cn1")

	require.NoError(t, err)
	require.Equal(t, "https://127.0.0.1:1/staging", findServer(t, files))
}
