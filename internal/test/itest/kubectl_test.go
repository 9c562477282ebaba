package itest_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/cli-runtime/pkg/genericiooptions"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/kubectl/pkg/cmd"
	"k8s.io/kubectl/pkg/drain"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// asKubectl makes the test binary a kubectl: it has global state and calls os.Exit, so that it gets
// a process of its own.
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

// kubectl is Kubernetes' own command line, told where a server is.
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
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // kubectl ends without saying goodbye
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

// newServiceCluster is a cluster with a bit of everything on ncn-w001.
func newServiceCluster(t *testing.T) (*fakes.Cluster, kubectl) {
	t.Helper()
	w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
	k := w.Kubernetes()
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
	config, _ := serveKube(t, fakekube.Config{Cluster: w})
	return w, kubectl{t, config}
}

// tableRow returns the line that begins with a word, its columns one blank apart.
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
	for _, want := range []string{
		"Unschedulable:      false", "KubeletReady", "Hostname:    ncn-w001", "Non-terminated Pods:", "db-0", "Events:",
	} {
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
	w, k := newServiceCluster(t)
	node := func() kube.Node {
		n, ok := w.Kubernetes().Node("ncn-w001")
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
	pods := podsOn(w, "ncn-w002")
	web := slices.IndexFunc(pods, func(p kube.Pod) bool { return strings.HasPrefix(p.Name, "web-") })
	require.GreaterOrEqual(t, web, 0)
	k.mustRun("delete", "pod", "-n", "services", pods[web].Name, "--timeout=20s")
}

func TestKubectlDrains(t *testing.T) {
	w, k := newServiceCluster(t)
	drain := func(more ...string) (string, string, error) {
		return k.tryRun(append([]string{"drain", "ncn-w001", "--timeout=40s"}, more...)...)
	}
	before := len(podsOn(w, "ncn-w001"))
	_, stderr, err := drain()
	require.Error(t, err)
	require.Contains(t, stderr, "cannot delete DaemonSet-managed Pods (use --ignore-daemonsets to ignore)")
	require.Contains(t, stderr, "cannot delete Pods with local storage (use --delete-emptydir-data to override)")
	require.Len(t, podsOn(w, "ncn-w001"), before, "refused, and no pod was touched")

	stdout, stderr, err := drain("--ignore-daemonsets", "--delete-emptydir-data", "--dry-run=server")
	require.NoError(t, err, stdout+stderr)
	require.Len(t, podsOn(w, "ncn-w001"), before, "a dry run")

	stdout, stderr, err = drain("--ignore-daemonsets", "--delete-emptydir-data")
	require.NoError(t, err, stdout+stderr)
	require.Contains(t, stdout, "evicting pod services/db-0")
	require.Contains(t, stdout, "node/ncn-w001 drained")
	left := podsOn(w, "ncn-w001")
	require.NotEmpty(t, left)
	for _, p := range left {
		require.Equal(t, "DaemonSet", p.ControlledBy().Kind, p.Name)
	}
	evicted := 0
	for _, c := range w.Calls() {
		require.NotEqual(t, fakes.KubeDeletePod, c.Op, "it evicts, and does not delete")
		if c.Op == fakes.KubeEvict {
			evicted++
		}
	}
	require.Equal(t, before-len(left), evicted)
}

// A budget that allows nothing: kubectl shows the server's words, and keeps trying.
func TestKubectlIsBlocked(t *testing.T) {
	w, k := newServiceCluster(t)
	w.Kubernetes().AddBudget(
		kube.PodDisruptionBudget{Meta: kube.Meta{Namespace: "services", Name: "never"}, MinAvailable: "100%",
			Selector: &kube.Selector{MatchLabels: map[string]string{"app": "db"}}},
	)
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

func podsOn(w *fakes.Cluster, node string) []kube.Pod {
	return slices.DeleteFunc(w.Kubernetes().Pods(), func(p kube.Pod) bool { return p.Node != node })
}

// addRandomPods puts pods on a node, drawn from a seed, and says whether data in emptyDirs may be
// lost.
func addRandomPods(w *fakes.Cluster, node string, seed uint64) (emptyDir bool) {
	r := rand.New(rand.NewPCG(seed, 0)) //nolint:gosec // a schedule, not a secret
	k := w.Kubernetes()
	maybe := func(percent int) bool { return r.IntN(100) < percent }
	emptyDir = maybe(70)
	dirs := func() []string {
		if maybe(25) {
			return []string{"scratch"}
		}
		return nil
	}
	k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "kube-system", Name: "agent", EmptyDirs: dirs()})
	for i := range 1 + r.IntN(4) {
		set := memkube.Workload{
			Kind: []string{"Deployment", "StatefulSet"}[r.IntN(2)], Namespace: "services",
			Name: fmt.Sprintf("set-%d", i), Replicas: 1 + r.IntN(3),
			EmptyDirs: dirs(), On: []string{node, "ncn-w002"}, Grace: time.Second,
			StopTime: time.Duration(r.IntN(300)) * time.Millisecond,
		}
		k.AddWorkload(set)
		if maybe(50) {
			budget := kube.PodDisruptionBudget{
				Meta:           kube.Meta{Namespace: "services", Name: set.Name},
				MaxUnavailable: "1",
				Selector:       &kube.Selector{MatchLabels: map[string]string{"app": set.Name}},
			}
			if set.Replicas > 1 && maybe(50) {
				budget.MaxUnavailable, budget.MinAvailable = "", "50%"
			}
			k.AddBudget(budget)
		}
	}
	lone := func(name string, change func(*kube.Pod)) kube.Pod {
		p := kube.Pod{
			Meta: kube.Meta{Namespace: "default", Name: name}, Node: node, EmptyDirs: dirs(), GracePeriod: time.Second,
		}
		change(&p)
		return k.AddPod(p)
	}
	for i := range r.IntN(3) {
		lone(fmt.Sprintf("mirror-%d", i), func(p *kube.Pod) {
			p.Annotations = map[string]string{"kubernetes.io/config.mirror": "h"}
		})
	}
	for i := range r.IntN(3) {
		phase := []kube.Phase{kube.Succeeded, kube.Failed}[r.IntN(2)]
		lone(fmt.Sprintf("finished-%d", i), func(p *kube.Pod) { p.Phase = phase })
	}
	if maybe(20) {
		lone("unmanaged", func(*kube.Pod) {})
	}
	if maybe(40) {
		for _, p := range podsOn(w, node) {
			if owner := p.ControlledBy(); owner != nil && owner.Kind != "DaemonSet" {
				k.SetPodStopTime(p.Ref(), 500*time.Millisecond)
				_ = fakeaccess.ClusterOf(w).KubeStore().DeletePod(context.Background(), p.Ref(), nil)
				break
			}
		}
	}
	return emptyDir
}

// outcome is what a drain leaves. An outcome is the same whoever drained.
type outcome struct {
	Refused  bool
	Cordoned bool           // after success
	Left     []string       // the pods on the node
	Kept     map[string]int // by owner: the pods in the cluster that stay
}

// listUndeletedPods are the UIDs of the pods whose deletion nobody has asked for.
func listUndeletedPods(w *fakes.Cluster) map[string]bool {
	uids := map[string]bool{}
	for _, p := range w.Kubernetes().Pods() {
		uids[p.UID] = p.Deleting.IsZero()
	}
	return uids
}

// outcomeOf looks when nothing ends any more: what the mix has deleted before, too, comes again a
// little later. After a refusal only the pods of before count: kubectl leaves the node cordoned
// then, so that what comes again goes elsewhere.
func outcomeOf(ctx context.Context, w *fakes.Cluster, node string, before map[string]bool, err error) outcome {
	ending := func() bool {
		return slices.ContainsFunc(w.Kubernetes().Pods(), func(p kube.Pod) bool { return !p.Deleting.IsZero() })
	}
	for ending() && ctx.Err() == nil {
		time.Sleep(20 * time.Millisecond)
	}
	o := outcome{Refused: err != nil, Kept: map[string]int{}}
	if n, _ := w.Kubernetes().Node(node); err == nil {
		o.Cordoned = n.Unschedulable
	}
	for _, p := range w.Kubernetes().Pods() {
		if err != nil && !before[p.UID] {
			continue
		}
		whose := p.Namespace + "/" + p.Name
		if owner := p.ControlledBy(); owner != nil {
			whose = p.Namespace + "/" + owner.Kind + "/" + owner.Name
		}
		if p.Deleting.IsZero() {
			o.Kept[whose]++
		}
		if p.Node == node && p.Deleting.IsZero() {
			o.Left = append(o.Left, whose)
		}
	}
	slices.Sort(o.Left)
	return o
}

// drainWithKubectl drains as kubectl does.
func drainWithKubectl(ctx context.Context, clients kubernetes.Interface, node string, emptyDir bool) error {
	helper := &drain.Helper{
		Ctx: ctx, Client: clients, GracePeriodSeconds: -1, IgnoreAllDaemonSets: true, DeleteEmptyDirData: emptyDir,
		Out: io.Discard, ErrOut: io.Discard,
	}
	n, err := clients.CoreV1().Nodes().Get(ctx, node, metav1.GetOptions{})
	if err != nil {
		return err
	}
	if err := drain.RunCordonOrUncordon(helper, n, true); err != nil {
		return err
	}
	return drain.RunNodeDrain(helper, node)
}

// Every kind of pod there is to kubectl's filters, and what they say of it: we say the same.
func TestClassifiesPodsLikeKubectl(t *testing.T) {
	const node = "ncn-w001"
	w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2})
	k := w.Kubernetes()
	k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "default", Name: "agent"})
	owner := func(api, kind string, controls bool) []kube.Owner {
		return []kube.Owner{{APIVersion: api, Kind: kind, Name: "agent", UID: "u", Controller: controls}}
	}
	for i, owners := range [][]kube.Owner{
		nil, owner("apps/v1", "ReplicaSet", true), owner("apps/v1", "ReplicaSet", false),
		owner("apps/v1", "DaemonSet", true),
		owner("apps.kruise.io/v1alpha1", "DaemonSet", true), owner("apps/v1", "DaemonSet", false),
	} {
		for j, phase := range []kube.Phase{kube.Pending, kube.Running, kube.Succeeded, kube.Failed} {
			for l, dirs := range [][]string{nil, {"scratch"}} {
				for m, notes := range []map[string]string{nil, {"kubernetes.io/config.mirror": "h"}} {
					k.AddPod(kube.Pod{Meta: kube.Meta{
						Name: fmt.Sprintf("p-%d-%d-%d-%d", i, j, l, m), Owners: owners, Annotations: notes,
					},
						Node: node, Phase: phase, EmptyDirs: dirs})
				}
			}
		}
	}
	_, clients := serveKube(t, fakekube.Config{Cluster: w})
	for _, emptyDir := range []bool{false, true} {
		helper := &drain.Helper{
			Ctx: t.Context(), Client: clients, IgnoreAllDaemonSets: true, DeleteEmptyDirData: emptyDir, Out: io.Discard,
			ErrOut: io.Discard,
		}
		list, errs := helper.GetPodsForDeletion(node)
		refused := strings.FieldsFunc(fmt.Sprint(errs), func(r rune) bool { return strings.ContainsRune(" ,[]", r) })
		theirs, ours := map[string]kube.DrainBehavior{}, map[string]kube.DrainBehavior{}
		for _, p := range list.Pods() {
			theirs[p.Namespace+"/"+p.Name] = kube.BehaviorEvict
		}
		prediction, err := kube.PredictDrain(t.Context(), kubeclient.New(clients), node,
			kube.WithPolicy(kube.Policy{EmptyDir: emptyDir}))
		require.NoError(t, err)
		for _, f := range prediction.Pods {
			name := f.Pod.String()
			ours[name] = f.Action
			switch {
			case theirs[name] != "":
			case slices.Contains(refused, name):
				theirs[name] = kube.BehaviorRefuse
			default:
				theirs[name] = kube.BehaviorSkip
			}
		}
		require.Greater(t, len(ours), 6*4*2*2)
		require.Empty(t, cmp.Diff(theirs, ours), "emptyDir allowed: %v (-kubectl +ours)", emptyDir)
	}
}

// drained is what two drains of the same pods came to.
type drained struct {
	theirs, ours       outcome
	theirErr, ourErr   error
	emptyDir, emptyToo bool
}

// 30 mixes of pods, each drained by kubectl's own package in one world and by ours in another one
// that is the same: the same is refused, and the same is left. Unlike kubectl, a drain of ours that
// was refused leaves the node uncordoned. They spend their time waiting, and do so all at once.
func TestDrainsLikeKubectl(t *testing.T) {
	const node, mixes = "ncn-w001", 30
	layout := fakes.Layout{Masters: 1, Workers: 3}
	ctx := testContext(t)
	results := make([]drained, mixes)
	var wg sync.WaitGroup
	for i := range results {
		r, seed := &results[i], uint64(i+1)
		theirs, ours := fakes.New(layout), fakes.NewCluster(t, layout)
		r.emptyDir, r.emptyToo = addRandomPods(theirs, node, seed), addRandomPods(ours, node, seed)
		_, theirClients := serveKube(t, fakekube.Config{Cluster: theirs})
		_, ourClients := serveKube(t, fakekube.Config{Cluster: ours})
		wg.Go(func() {
			before := listUndeletedPods(theirs)
			r.theirErr = drainWithKubectl(ctx, theirClients, node, r.emptyDir)
			r.theirs = outcomeOf(ctx, theirs, node, before, r.theirErr)
		})
		wg.Go(func() {
			before := listUndeletedPods(ours)
			r.ourErr = kube.Drain(ctx, kubeclient.New(ourClients), node,
				kube.WithPolicy(kube.Policy{EmptyDir: r.emptyDir}), kube.WithPollInterval(50*time.Millisecond))
			r.ours = outcomeOf(ctx, ours, node, before, r.ourErr)
		})
	}
	wg.Wait()
	refused := 0
	for i, r := range results {
		t.Run(fmt.Sprintf("seed=%d", i+1), func(t *testing.T) {
			require.Equal(t, r.emptyDir, r.emptyToo)
			if diff := cmp.Diff(r.theirs, r.ours); diff != "" {
				t.Errorf("(-kubectl +ours):\n%s\nkubectl: %v\nours: %v", diff, r.theirErr, r.ourErr)
			}
			if r.ourErr != nil {
				refused++
				require.ErrorIs(t, r.ourErr, lifecycle.Precondition, "refused, and not stuck")
			}
		})
	}
	require.Greater(t, refused, mixes/10, "the mixes have what is refused")
	require.Less(t, refused, mixes/2, "the mixes have what is drained")
}
