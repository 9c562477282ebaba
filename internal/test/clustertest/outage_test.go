package clustertest

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
)

// runOutageScenarios shows what a drain does to single replicas and to Jobs.
func (c *cluster) runOutageScenarios(t *testing.T, web *probe) {
	c.runScenario(t, "outage-jobs", web, []string{"n2"}, c.rebootBesideACronJob)
	c.runScenario(t, "outage-policy", web, nil, c.refuseOtherChangesToPods)
	c.runScenario(t, "outage-start-first", web, []string{"n1", "n2", "n3"}, c.rebootAllWithSingleReplicas)
	c.runScenario(t, "outage-killed", web, nil, c.cancelAfterAKillDuringAMove)
}

// kubectl runs a command as the administrator, and returns its output.
func (c *cluster) kubectl(t *testing.T, input, args string) string {
	return c.runProgram(t, input, *images+"/kubectl", strings.Fields("--kubeconfig=admin.conf "+args)...)
}

func (c *cluster) rebootBesideACronJob(t *testing.T) {
	c.kubectl(t, "", "create namespace reports")
	c.kubectl(t, readFile(t, "testdata/cronjob.yaml"), "-n reports create -f -")
	running := kube.PodQuery{Namespace: "reports", Node: "n2", Phase: kube.Running}
	c.waitFor(t, "a Job on n2", func() bool { return len(c.listPods(t, running)) > 0 })
	job := c.listPods(t, running)[0].ControlledBy().Name

	out := c.runNcnctl(t, "reboot n2 --confirm n2")

	require.Contains(t, out, job, "the Job is named before the drain")
	require.Equal(t, "1", c.kubectl(t, "", "-n reports get job "+job+" -o jsonpath={.status.succeeded}"))
	require.Empty(t, c.kubectl(t, "", "-n reports get jobs -o jsonpath={.items[*].status.failed}"))
	c.removeApp(t, "reports")
}

const serverAccount = "system:serviceaccount:lifecycle:lifecycle"

// enableStartFirst applies the shipped role and policy, and sets startFirst in the site file.
func (c *cluster) enableStartFirst(t *testing.T) {
	manifests := readFile(t, "../../../kube/kubeclient/start-first.yaml")
	c.kubectl(t, manifests, "create -f -")
	c.kubectl(t, "", "create clusterrolebinding lifecycle-start-first --clusterrole lifecycle-start-first "+
		"--user ncnctl --serviceaccount lifecycle:lifecycle --serviceaccount lifecycle-system:ncnctl")
	site := readFile(t, c.filePath("site.yaml"))
	c.writeFile(t, "site.yaml", site+"drain: {startFirst: 5m}\n")
	t.Cleanup(func() {
		c.writeFile(t, "site.yaml", site)
		c.kubectl(t, manifests, "delete -f -")
		c.kubectl(t, "", "delete clusterrolebinding lifecycle-start-first")
	})

	c.waitFor(t, "the policy to take effect", func() bool {
		return strings.Contains(c.tryToChangeAnImage(t, "ncnctl"), "lifecycle may change only")
	})
}

// tryToChangeAnImage returns what kubectl prints for a dry run with the rights of a user.
func (c *cluster) tryToChangeAnImage(t *testing.T, user string) string {
	name := c.listPods(t, kube.PodQuery{Namespace: "agent"})[0].Name
	pod := c.kubectl(t, "", "-n agent get -o json pod "+name)
	return c.runProgram(t, strings.ReplaceAll(pod, "busybox:1", "busybox:2"), "sh", "-c",
		`"$0" --kubeconfig=admin.conf --as "$1" replace --dry-run=server --validate=false -f - 2>&1 || true`,
		*images+"/kubectl", user)
}

func (c *cluster) refuseOtherChangesToPods(t *testing.T) {
	c.enableStartFirst(t)
	c.kubectl(t, "", "create clusterrolebinding alice --clusterrole cluster-admin --user alice")
	c.kubectl(t, "", "create clusterrolebinding bob --clusterrole edit --user bob")

	require.Contains(t, c.tryToChangeAnImage(t, serverAccount), "lifecycle may change only")
	for _, user := range []string{"alice", "bob"} {
		c.waitFor(t, user+" to change an image", func() bool {
			out := c.tryToChangeAnImage(t, user)
			require.NotContains(t, out, "lifecycle may change only")
			return strings.Contains(out, "replaced")
		})
	}
	c.runNcnctl(t, "doctor")

	c.kubectl(t, "", "patch validatingadmissionpolicybinding lifecycle-start-first --type merge "+
		`-p {"spec":{"validationActions":["Audit"]}}`)
	c.waitFor(t, "the policy to end", func() bool {
		return strings.Contains(c.tryToChangeAnImage(t, "ncnctl"), "replaced")
	})
	require.Contains(t, c.waitForFailure(t, c.startNcnctl(t, "doctor")), "start-first.yaml")
}

// deployShop creates a Deployment with one replica, and its Service, for each name.
func (c *cluster) deployShop(t *testing.T, namespace string, strategies map[string]string) {
	c.kubectl(t, "", "create namespace "+namespace)
	for name, strategy := range strategies {
		app := strings.NewReplacer("NAME", name, "STRATEGY", strategy).Replace(readFile(t, "testdata/shop.yaml"))
		c.kubectl(t, app, "-n "+namespace+" create -f -")
	}
	c.waitForReadyPods(t, namespace, len(strategies))
}

func (c *cluster) rebootAllWithSingleReplicas(t *testing.T) {
	c.enableStartFirst(t)
	c.deployShop(t, "shop", map[string]string{
		"plain": "RollingUpdate", "budgeted": "RollingUpdate", "reverted": "RollingUpdate", "recreated": "Recreate",
	})
	c.kubectl(t, "", "-n shop create poddisruptionbudget budgeted --selector app=budgeted --min-available 1")
	stopReverting := repeat(t, time.Second, func(ctx context.Context) {
		const path = "/apis/apps/v1/namespaces/shop/deployments/reverted/scale?fieldManager=gitops&force=true"
		const scale = "{apiVersion: autoscaling/v1, kind: Scale, metadata: {name: reverted}, spec: {replicas: 1}}"
		if err := callAPI(context.WithoutCancel(ctx), http.MethodPatch, path, scale); err != nil {
			t.Error(err)
		}
	})
	clients := map[string]*serviceClient{}
	for _, name := range []string{"plain", "budgeted", "reverted"} {
		clients[name] = c.startServiceClient(t, "shop", name)
	}

	c.runNcnctl(t, "reboot n1 n2 n3 --confirm n3"+confirm)

	stopReverting()
	for name, client := range clients {
		client.stop()
		t.Logf("start-first, %s: %d of %d requests failed", name, client.failed.Load(), client.sent.Load())
		require.Zero(t, client.failed.Load(), name)
	}
	c.requireNoneLent(t, "shop", 4)
	require.Equal(t, "1 1 1 1", c.kubectl(t, "", "-n shop get deployments -o jsonpath={.items[*].metadata.generation}"))
	audit := readFile(t, c.filePath("audit.log"))
	require.Regexp(t, `/pods/plain-[^"]*","verb":"update"`, audit)
	require.NotRegexp(t, `/pods/recreated-[^"]*","verb":"update"`, audit)

	require.Positive(t, c.countFailuresOfKubectlDrain(t))
	c.removeApp(t, "shop")
}

// countFailuresOfKubectlDrain moves the Deployment "plain" once. The budget of "budgeted" would
// block a drain of all pods for good.
func (c *cluster) countFailuresOfKubectlDrain(t *testing.T) int64 {
	node := c.kubectl(t, "", "-n shop get pods -l app=plain -o jsonpath={.items[0].spec.nodeName}")
	client := c.startServiceClient(t, "shop", "plain")

	c.kubectl(t, "", "drain "+node+" --pod-selector app=plain")
	c.waitForReadyPods(t, "shop", 4)
	c.kubectl(t, "", "uncordon "+node)

	client.stop()
	t.Logf("kubectl drain, plain: %d of %d requests failed", client.failed.Load(), client.sent.Load())
	return client.failed.Load()
}

func (c *cluster) cancelAfterAKillDuringAMove(t *testing.T) {
	c.enableStartFirst(t)
	c.deployShop(t, "cart", map[string]string{"cart": "RollingUpdate"})
	cart := kube.PodQuery{Namespace: "cart"}
	pod := c.listPods(t, cart)[0]
	c.killNcnctlWhen(t, "reboot "+pod.Node+" --confirm "+pod.Node, "a lent pod", func() bool {
		return slices.ContainsFunc(c.listPods(t, cart), kube.Pod.IsLent)
	})
	c.kubectl(t, "", "uncordon "+pod.Node)
	c.requireAutoscalerAnnotations(t, pod.Node, scaleDownDisabled+"=true", doNotDisrupt+"=true")

	require.Contains(t, c.waitForEnd(t, c.startNcnctl(t, "nodes")), pod.Name)
	c.runNcnctl(t, "cancel "+pod.Node)

	c.requireAutoscalerAnnotations(t, pod.Node)
	c.requireNoneLent(t, "cart", 1)
	c.removeApp(t, "cart")
}

func (c *cluster) requireNoneLent(t *testing.T, namespace string, wantPods int) {
	all := kube.PodQuery{Namespace: namespace}
	require.False(t, slices.ContainsFunc(c.listPods(t, all), kube.Pod.IsLent))
	c.waitFor(t, "the surplus pods to end", func() bool { return len(c.listPods(t, all)) == wantPods })
	c.waitForReadyPods(t, namespace, wantPods)
}
