package itest_test

import (
	"bufio"
	"bytes"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/cli-runtime/pkg/genericiooptions"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/kubectl/pkg/cmd"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
)

// asKubectl is the environment variable that makes the test binary act as kubectl, which needs its
// own process because it has global state and calls os.Exit.
const asKubectl = "LIFECYCLE_ITEST_KUBECTL"

func init() {
	if os.Getenv(asKubectl) == "" {
		return
	}

	command := cmd.NewDefaultKubectlCommandWithArgs(cmd.KubectlOptions{
		Arguments: os.Args,
		IOStreams: genericiooptions.IOStreams{In: os.Stdin, Out: os.Stdout, ErrOut: os.Stderr},
	})
	command.SetArgs(os.Args[1:])
	if command.Execute() != nil {
		os.Exit(1)
	}
	os.Exit(0)
}

// kubectl runs the real kubectl with the given kubeconfig.
type kubectl struct {
	t      *testing.T
	config string
}

func (k kubectl) newCommand(args ...string) *exec.Cmd {
	k.t.Helper()
	self, err := os.Executable()
	require.NoError(k.t, err)
	command := exec.CommandContext(testContext(k.t), self, args...)
	command.Env = []string{asKubectl + "=1", "KUBECONFIG=" + k.config, "HOME=" + filepath.Dir(k.config)}
	return command
}

func (k kubectl) tryRun(args ...string) (stdout, stderr string, err error) {
	k.t.Helper()
	command := k.newCommand(args...)
	var out, errs bytes.Buffer
	command.Stdout, command.Stderr = &out, &errs
	err = command.Run()
	return out.String(), errs.String(), err
}

// mustRun runs a command that must succeed, and returns what it printed.
func (k kubectl) mustRun(args ...string) string {
	k.t.Helper()
	stdout, stderr, err := k.tryRun(args...)
	require.NoError(k.t, err, "kubectl %s\n%s%s", strings.Join(args, " "), stdout, stderr)
	return stdout
}

// serveKube serves a cluster, and returns the path of a kubeconfig, and clients without a rate
// limit.
func serveKube(t *testing.T, cfg fakekube.Config) (config string, clients *kubernetes.Clientset) {
	t.Helper()
	cfg.Token = lifecycle.NewSecret("s3cr3t")
	handler := fakekube.New(cfg)
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // kubectl exits without closing its connections
	server.StartTLS()
	t.Cleanup(func() {
		handler.Close()
		server.Close()
	})

	text := fakekube.Kubeconfig(server.URL, cfg.Token, server.Certificate())
	config = filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, os.WriteFile(config, text, 0o600))

	access, err := clientcmd.RESTConfigFromKubeConfig(text)
	require.NoError(t, err)
	access.QPS = -1
	connections, err := rest.HTTPClientFor(access)
	require.NoError(t, err)
	t.Cleanup(connections.CloseIdleConnections)
	clients, err = kubernetes.NewForConfigAndClient(access, connections)
	require.NoError(t, err)
	return config, clients
}

// newServiceCluster returns a cluster with Deployment, StatefulSet and DaemonSet pods on ncn-w001.
func newServiceCluster(t *testing.T) (*fakes.Cluster, kubectl) {
	t.Helper()
	cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
	k := cluster.Kubernetes()
	on := []string{"ncn-w001", "ncn-w002"}
	k.AddWorkload(memkube.Workload{
		Kind: "Deployment", Namespace: "services", Name: "web", Replicas: 2, On: on, EmptyDirs: []string{"cache"},
		StopTime: time.Millisecond,
	})
	k.AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "services", Name: "db", Replicas: 2, On: on, StopTime: time.Millisecond,
	})
	k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "kube-system", Name: "agent"})
	k.AddBudget(kube.PodDisruptionBudget{Meta: kube.Meta{Namespace: "services", Name: "web"}, MaxUnavailable: "1",
		Selector: &kube.Selector{MatchLabels: map[string]string{"app": "web"}}})

	config, _ := serveKube(t, fakekube.Config{Cluster: cluster})
	return cluster, kubectl{t, config}
}

// tableRow returns the first row with word in its first two columns, with the padding removed.
func tableRow(t *testing.T, text, word string) string {
	t.Helper()
	for _, l := range strings.Split(text, "\n") {
		if columns := strings.Fields(l); slices.Contains(columns[:min(2, len(columns))], word) {
			return strings.Join(columns, " ")
		}
	}
	require.Fail(t, "no such line", "%q in\n%s", word, text)
	return ""
}

func TestKubectlReads(t *testing.T) {
	_, k := newServiceCluster(t)

	nodes := k.mustRun("get", "nodes")
	require.Equal(t, "NAME STATUS ROLES AGE VERSION", tableRow(t, nodes, "NAME"))
	require.Regexp(t, `^ncn-w001 Ready \S+ \S+ v1\.`, tableRow(t, nodes, "ncn-w001"))
	require.Contains(t, k.mustRun("get", "no", "ncn-w001", "-o", "wide"), "containerd://")
	require.Equal(t, "ncn-w001", k.mustRun("get", "node", "ncn-w001", "-o", "jsonpath={.metadata.name}"))
	require.Contains(t, k.mustRun("get", "node", "ncn-w001", "-o", "yaml"), "kind: Node\n")

	pods := k.mustRun("get", "pods", "-A", "-o", "wide")
	require.Equal(t, "NAMESPACE NAME READY STATUS RESTARTS AGE IP NODE NOMINATED NODE READINESS GATES",
		tableRow(t, pods, "NAMESPACE"))
	require.Regexp(t, `^services db-0 1/1 Running 0 \S+ 10\.\S+ ncn-w001 <none> <none>$`, tableRow(t, pods, "db-0"))
	require.Equal(t, "pod/db-1\n",
		k.mustRun("get", "pods", "-A", "-l", "app=db", "--field-selector", "spec.nodeName=ncn-w002", "-o", "name"))
	require.Contains(t, k.mustRun("get", "pods", "-A", "--chunk-size=2", "-o", "json"), `"name": "db-1"`)
	require.Contains(t, k.mustRun("get", "all", "-n", "services", "--ignore-not-found", "-o", "name"),
		"statefulset.apps/db")

	budgets := k.mustRun("get", "pdb", "-A")
	require.Regexp(t, `^services web N/A 1 1 \S+$`, tableRow(t, budgets, "web"))
	require.Contains(t, k.mustRun("describe", "pdb", "-n", "services", "web"), "Allowed disruptions:")

	node := k.mustRun("describe", "node", "ncn-w001")
	wantInNode := []string{
		"Unschedulable:      false", "KubeletReady", "Hostname:    ncn-w001", "Non-terminated Pods:", "db-0", "Events:",
	}
	for _, want := range wantInNode {
		require.Contains(t, node, want)
	}
	require.NotContains(t, node, "db-1")

	pod := k.mustRun("describe", "pod", "-n", "services", "db-0")
	for _, want := range []string{"Controlled By:", "StatefulSet/db", "ncn-w001/127.0.0.1", "Status:", "Running"} {
		require.Contains(t, pod, want)
	}

	_, stderr, err := k.tryRun("get", "node", "ncn-w009")
	require.Error(t, err)
	require.Equal(t, "Error from server (NotFound): nodes \"ncn-w009\" not found\n", stderr)
	_, stderr, err = k.tryRun("get", "widgets")
	require.Error(t, err)
	require.Equal(t, "error: the server doesn't have a resource type \"widgets\"\n", stderr)

	require.Equal(t, "ok", k.mustRun("get", "--raw", "/readyz"))
	require.Equal(t, "yes\n", k.mustRun("auth", "can-i", "create", "pods/eviction"))
	require.Contains(t, k.mustRun("get", "--raw", "/version"), `"gitVersion":"v1.`)
	require.Contains(t, k.mustRun("api-resources"), "poddisruptionbudgets")
}

func TestKubectlChanges(t *testing.T) {
	cluster, k := newServiceCluster(t)
	node := func() kube.Node {
		n, ok := cluster.Kubernetes().Node("ncn-w001")
		require.True(t, ok)
		return n
	}

	require.Equal(t, "node/ncn-w001 cordoned\n", k.mustRun("cordon", "ncn-w001"))
	require.True(t, node().Unschedulable)
	require.Contains(t, tableRow(t, k.mustRun("get", "nodes"), "ncn-w001"), "Ready,SchedulingDisabled")
	require.Equal(t, "node/ncn-w001 already cordoned\n", k.mustRun("cordon", "ncn-w001"))
	require.Equal(t, "node/ncn-w001 uncordoned\n", k.mustRun("uncordon", "ncn-w001"))
	require.False(t, node().Unschedulable)

	k.mustRun("label", "node", "ncn-w001", "rack=r1")
	k.mustRun("annotate", "node", "ncn-w001", "note=kept")
	k.mustRun("taint", "node", "ncn-w001", "dedicated=gpu:NoSchedule")
	k.mustRun("patch", "node", "ncn-w001", "--type=json", "-p",
		`[{"op":"add","path":"/metadata/labels/row","value":"3"}]`)

	require.Equal(t, "r1", node().Labels["rack"])
	require.Equal(t, "3", node().Labels["row"])
	require.Equal(t, "kept", node().Annotations["note"])
	require.Contains(t, node().Taints, kube.Taint{Key: "dedicated", Value: "gpu", Effect: "NoSchedule"})

	// kubectl can take the successor of a StatefulSet's pod for the deleted one, and wait in vain.
	pods := podsOn(cluster, "ncn-w002")
	web := slices.IndexFunc(pods, func(p kube.Pod) bool { return strings.HasPrefix(p.Name, "web-") })
	require.GreaterOrEqual(t, web, 0)
	k.mustRun("delete", "pod", "-n", "services", pods[web].Name, "--timeout=20s")
}

func TestKubectlDrains(t *testing.T) {
	cluster, k := newServiceCluster(t)
	drain := func(more ...string) (string, string, error) {
		return k.tryRun(append([]string{"drain", "ncn-w001", "--timeout=40s"}, more...)...)
	}
	before := len(podsOn(cluster, "ncn-w001"))

	_, stderr, err := drain()
	require.Error(t, err)
	require.Contains(t, stderr, "cannot delete DaemonSet-managed Pods (use --ignore-daemonsets to ignore)")
	require.Contains(t, stderr, "cannot delete Pods with local storage (use --delete-emptydir-data to override)")
	require.Len(t, podsOn(cluster, "ncn-w001"), before, "refused, and no pod was touched")

	stdout, stderr, err := drain("--ignore-daemonsets", "--delete-emptydir-data", "--dry-run=server")
	require.NoError(t, err, stdout+stderr)
	require.Len(t, podsOn(cluster, "ncn-w001"), before, "a dry run")

	stdout, stderr, err = drain("--ignore-daemonsets", "--delete-emptydir-data")
	require.NoError(t, err, stdout+stderr)
	require.Contains(t, stdout, "evicting pod services/db-0")
	require.Contains(t, stdout, "node/ncn-w001 drained")

	left := podsOn(cluster, "ncn-w001")
	require.NotEmpty(t, left)
	for _, p := range left {
		require.Equal(t, "DaemonSet", p.ControlledBy().Kind, p.Name)
	}

	evicted := 0
	for _, c := range cluster.Calls() {
		require.NotEqual(t, fakes.KubeDeletePod, c.Op, "it evicts, and does not delete")
		if c.Op == fakes.KubeEvict {
			evicted++
		}
	}
	require.Equal(t, before-len(left), evicted)
}

// If a PodDisruptionBudget allows no disruptions, kubectl prints the server's message and retries.
func TestKubectlIsBlocked(t *testing.T) {
	cluster, k := newServiceCluster(t)
	cluster.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: "services", Name: "never"}, MinAvailable: "100%",
		Selector: &kube.Selector{MatchLabels: map[string]string{"app": "db"}},
	})

	drain := k.newCommand("drain", "ncn-w001", "--ignore-daemonsets", "--delete-emptydir-data")
	stderr, err := drain.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, drain.Start())
	defer drain.Wait()
	defer drain.Process.Kill()

	const refusal = "(will retry after 5s): Cannot evict pod as it would violate the pod's disruption budget."
	for lines := bufio.NewScanner(stderr); !strings.Contains(lines.Text(), refusal); {
		require.True(t, lines.Scan(), "kubectl has ended without the refusal")
	}
}

func podsOn(cluster *fakes.Cluster, node string) []kube.Pod {
	return slices.DeleteFunc(cluster.Kubernetes().Pods(), func(p kube.Pod) bool { return p.Node != node })
}
