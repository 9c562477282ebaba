package bench_test

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/kubectl/pkg/drain"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// The test binary also runs as a separate server or client process, to measure each one's memory.
var (
	role       = flag.String("bench.role", "", "what this process is: serve, ours, peer; serve-bmcs, sweep")
	nodes      = flag.Int("bench.nodes", 1, "how many nodes")
	pods       = flag.Int("bench.pods", 100, "how many pods on each")
	podEnd     = flag.Duration("bench.podend", 0, "how long a pod takes to end")
	kubeconfig = flag.String("bench.kubeconfig", "", "file that the server writes and the clients read")
	rounds     = flag.Int("bench.rounds", 3, "how often each is measured")
)

const evictTime = 100 * time.Millisecond // how long the real server takes for one eviction, on two cores

func TestMain(m *testing.M) {
	flag.Parse()
	var err error
	switch *role {
	case "":
		os.Exit(m.Run())
	case "serve":
		err = serveCluster()
	case "serve-bmcs":
		err = serveBMCs()
	case "sweep":
		err = sweepPowerStates()
	default:
		err = runDrainClient(*role)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// newBenchCluster returns nodes with pods to drain, and three spare nodes for replacement pods.
func newBenchCluster() *fakes.Cluster {
	cluster := fakes.New(fakes.Layout{Workers: *nodes + 3, EvictTime: evictTime, Pace: 100})
	k := cluster.Kubernetes()
	for _, budget := range []string{"cray-bss", "cray-bos-etcd"} { // they would measure only the intervals of retries
		k.RemoveBudget("services", budget)
	}

	for n := range *nodes {
		for p := range *pods {
			k.AddPod(kube.Pod{
				Meta: kube.Meta{Namespace: "bench", Name: fmt.Sprintf("pod-%d-%d", n, p), Owners: []kube.Owner{
					{APIVersion: "batch/v1", Kind: "Job", Name: "bench", UID: "bench", Controller: true},
				}},
				Node: nodeName(n), EmptyDirs: []string{"scratch"},
			})
		}
	}
	for _, p := range k.Pods() {
		k.SetPodStopTime(p.Ref(), *podEnd)
	}
	return cluster
}

// serveCluster serves the Kubernetes API until standard input ends, and counts the requests.
func serveCluster() error {
	var mu sync.Mutex
	calls := map[string]int{}
	api := fakekube.New(fakekube.Config{Cluster: newBenchCluster(), Token: lifecycle.NewSecret("bench")})
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/bench/calls" {
			mu.Lock()
			defer mu.Unlock()
			_ = json.NewEncoder(rw).Encode(calls)
			return
		}

		mu.Lock()
		calls["all"]++
		calls[callName(r)]++
		mu.Unlock()
		api.ServeHTTP(rw, r)
	}))
	srv.EnableHTTP2 = true // as the real one
	srv.StartTLS()
	defer srv.CloseClientConnections()

	config := fakekube.Kubeconfig(srv.URL, lifecycle.NewSecret("bench"), srv.Certificate())
	if err := os.WriteFile(*kubeconfig, config, 0o600); err != nil {
		return err
	}
	fmt.Println("ready")
	_, _ = io.Copy(io.Discard, os.Stdin)
	return nil
}

func nodeName(n int) string { return fmt.Sprintf("ncn-w%03d", n+1) }

// callName classifies a request, for example as "GET pods" or "POST eviction".
func callName(r *http.Request) string {
	parts := strings.Split(strings.Trim(r.URL.Path, "/"), "/")
	last := parts[len(parts)-1]
	switch {
	case strings.Contains(r.URL.RawQuery, "watch="):
		return "WATCH " + last
	case slices.Contains(parts, "pods") && last != "pods" && last != "eviction":
		return "GET pod"
	case slices.Contains(parts, "nodes") && last != "nodes":
		return r.Method + " node"
	}
	return r.Method + " " + last
}

// runDrainClient drains all nodes at once, and prints how long that took and how much memory it
// needed.
func runDrainClient(role string) error {
	rest, err := clientcmd.BuildConfigFromFlags("", *kubeconfig)
	if err != nil {
		return err
	}
	rest.QPS = -1 // neither is held up by its own limiter
	clientset, err := kubernetes.NewForConfig(rest)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	drainNode := newOurDrain(clientset)
	if role == "peer" {
		drainNode = newKubectlDrain(clientset)
	}

	errs := make([]error, *nodes)
	var wg sync.WaitGroup
	began := time.Now()
	for n := range *nodes {
		wg.Go(func() { errs[n] = drainNode(ctx, nodeName(n)) })
	}
	wg.Wait()
	took := time.Since(began)

	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return json.NewEncoder(os.Stdout).Encode(measurement{Seconds: took.Seconds(), PeakMiB: peakRSS()})
}

// measurement is the result of one client process.
type measurement struct {
	Seconds float64
	PeakMiB float64
	Calls   map[string]int
}

// peakRSS returns this process's peak memory in MiB (VmHWM in proc_pid_status(5)).
func peakRSS() float64 {
	text, _ := os.ReadFile("/proc/self/status")
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, "VmHWM:"); ok {
			kib, _ := strconv.ParseFloat(strings.Fields(rest)[0], 64)
			return kib / 1024
		}
	}
	return 0
}

func newOurDrain(clientset kubernetes.Interface) func(context.Context, string) error {
	api := kubeclient.New(clientset)
	return func(ctx context.Context, node string) error {
		return kube.Drain(ctx, api, node, kube.WithPolicy(kube.Policy{EmptyDir: true}))
	}
}

func newKubectlDrain(clientset kubernetes.Interface) func(context.Context, string) error {
	return func(ctx context.Context, node string) error {
		helper := &drain.Helper{
			Ctx: ctx, Client: clientset, GracePeriodSeconds: -1, IgnoreAllDaemonSets: true, DeleteEmptyDirData: true,
			Timeout: 4 * time.Minute, Out: io.Discard, ErrOut: io.Discard,
		}

		n, err := clientset.CoreV1().Nodes().Get(ctx, node, metav1.GetOptions{})
		if err != nil {
			return err
		}
		if err := drain.RunCordonOrUncordon(helper, n, true); err != nil {
			return err
		}
		return drain.RunNodeDrain(helper, node)
	}
}

// drainCase is the work of one comparison.
type drainCase struct {
	nodes, pods int
	podEnd      time.Duration
}

func (c drainCase) String() string {
	return fmt.Sprintf("drain of %d x %d pods that end in %v", c.nodes, c.pods, c.podEnd)
}

// TestDrain compares kube.Drain with k8s.io/kubectl/pkg/drain on the same fake API server, one
// after the other, each in a process of its own. kubectl polls once a second, so pods that end at
// once show only that interval. Pods that take seconds are the usual case.
func TestDrain(t *testing.T) {
	tests := []drainCase{
		{nodes: 1, pods: 100, podEnd: 5 * time.Second},
		{nodes: 50, pods: 30, podEnd: 5 * time.Second},
		{nodes: 1, pods: 100, podEnd: 100 * time.Millisecond},
	}
	for _, c := range tests {
		t.Run(fmt.Sprintf("%dx%d in %v", c.nodes, c.pods, c.podEnd), func(t *testing.T) { compareDrains(t, c) })
	}
}

// compareDrains measures both clients in alternation, and logs their medians.
func compareDrains(t *testing.T, c drainCase) {
	got := map[string][]measurement{}
	for range *rounds {
		for _, role := range []string{"peer", "ours"} {
			got[role] = append(got[role], measureDrain(t, role, c))
		}
	}

	for _, role := range []string{"peer", "ours"} {
		slices.SortFunc(got[role], func(a, b measurement) int { return int(1e6 * (a.Seconds - b.Seconds)) })
		var all []string
		for _, result := range got[role] {
			all = append(all, fmt.Sprintf("%.2f", result.Seconds))
		}
		result := got[role][len(got[role])/2]
		t.Logf("%v, %s: %s s; %d calls; peak %.0f MiB; %v", c, role,
			strings.Join(all, " / "), result.Calls["all"], result.PeakMiB, result.Calls)
	}

	mid := len(got["peer"]) / 2
	t.Logf("%v: %.1f times as fast, %.1f times fewer calls", c,
		got["peer"][mid].Seconds/got["ours"][mid].Seconds,
		float64(got["peer"][mid].Calls["all"])/float64(got["ours"][mid].Calls["all"]))
}

func measureDrain(t *testing.T, role string, c drainCase) measurement {
	self, err := os.Executable()
	require.NoError(t, err)
	config := filepath.Join(t.TempDir(), "kubeconfig")
	size := []string{
		"-bench.nodes=" + strconv.Itoa(c.nodes), "-bench.pods=" + strconv.Itoa(c.pods),
		"-bench.podend=" + c.podEnd.String(), "-bench.kubeconfig=" + config,
	}

	server := exec.CommandContext(t.Context(), self, append([]string{"-bench.role=serve"}, size...)...)
	server.Stderr = os.Stderr
	stdin, err := server.StdinPipe()
	require.NoError(t, err)
	stdout, err := server.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, server.Start())
	_, err = bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)

	out, err := exec.CommandContext(t.Context(), self, append([]string{"-bench.role=" + role}, size...)...).Output()
	require.NoError(t, err, "%s", out)
	var result measurement
	require.NoError(t, json.Unmarshal(out, &result))
	result.Calls = callsOf(t, config)
	require.Zero(t, countPods(t, config), "pods of the benchmark that are still there")

	require.NoError(t, stdin.Close())
	require.NoError(t, server.Wait())
	return result
}

func clientsetOf(t *testing.T, config string) *kubernetes.Clientset {
	rest, err := clientcmd.BuildConfigFromFlags("", config)
	require.NoError(t, err)
	clientset, err := kubernetes.NewForConfig(rest)
	require.NoError(t, err)
	return clientset
}

func callsOf(t *testing.T, config string) map[string]int {
	raw, err := clientsetOf(t, config).CoreV1().RESTClient().Get().AbsPath("/bench/calls").DoRaw(t.Context())
	require.NoError(t, err)
	calls := map[string]int{}
	require.NoError(t, json.Unmarshal(raw, &calls))
	return calls
}

func countPods(t *testing.T, config string) int {
	list, err := clientsetOf(t, config).CoreV1().Pods("bench").List(t.Context(), metav1.ListOptions{})
	require.NoError(t, err)
	return len(slices.DeleteFunc(list.Items, func(p corev1.Pod) bool { return p.Spec.NodeName == "" }))
}
