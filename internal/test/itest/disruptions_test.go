package itest_test

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
	"github.com/ncnkit/lifecycle/ncn"
)

var racerFlag = flag.String("disruptions.racer", "", "run as a child of TestAPIServer, with this racer in JSON")

const racePoll = 200 * time.Millisecond

// newRaceCluster returns the same machines in each process.
func newRaceCluster() *fakes.Cluster { return fakes.New(fakes.Layout{Kubeadm: true, Workers: 6}) }

// testDisruptionRace counts the disruptions in every version of the Nodes, and not in the lock
// table. The limit of two shows that the count would notice a second disruption.
func (s *apiServer) testDisruptionRace(t *testing.T) {
	var hosts []string
	for _, m := range newRaceCluster().Machines() {
		s.registerWorker(t, m)
		hosts = append(hosts, m.Name())
	}

	for _, limit := range []int{1, 2} {
		t.Run(fmt.Sprint("limit ", limit), func(t *testing.T) { s.raceForDisruptions(t, hosts, limit) })
	}
}

func (s *apiServer) raceForDisruptions(t *testing.T, hosts []string, limit int) {
	ctx := testContext(t)
	signals := t.TempDir()
	site := &ncn.Site{Kube: s.newClient(t, "restricted"), Installer: newRaceCluster().Site().Installer}
	require.NoError(t, site.CheckLockPermissions(ctx))
	versions, err := s.admin.CoreV1().Nodes().Watch(ctx, metav1.ListOptions{ResourceVersion: "0"})
	require.NoError(t, err)
	defer versions.Stop()

	var racers []*process
	for half := range slices.Chunk(hosts, len(hosts)/2) {
		r := racer{URL: s.url, Journal: t.TempDir(), Signals: signals, Hosts: half, Limit: limit}
		racers = append(racers, r.start(t))
	}
	require.NoError(t, os.WriteFile(filepath.Join(signals, "start"), nil, 0o600))

	waitUntil(t, "all operations to compete, and the first ones to work", func() bool {
		requests, _ := site.MaintenanceLocks(ctx)
		working, _ := filepath.Glob(filepath.Join(signals, "*.working"))
		areCompeting := len(requests) == len(hosts) && len(working) >= limit
		return areCompeting || slices.ContainsFunc(racers, (*process).hasExited)
	})
	require.NoError(t, os.WriteFile(filepath.Join(signals, "finish"), nil, 0o600))
	for _, p := range racers {
		waitUntil(t, "the end of a process", p.hasExited)
		require.Zero(t, p.cmd.ProcessState.ExitCode())
	}

	require.Equal(t, limit, countPeakDisruptions(t, versions, hosts), "nodes that were out at once")
	left, err := site.MaintenanceLocks(ctx)
	require.NoError(t, err)
	require.Empty(t, left)

	// Delete the lock table, so that the next race also covers its creation.
	configMaps := s.admin.CoreV1().ConfigMaps(metav1.NamespaceSystem)
	require.NoError(t, configMaps.Delete(ctx, "lifecycle-maintenance-locks", metav1.DeleteOptions{}))
}

// countPeakDisruptions reads the watch until each host has been out, and is back.
func countPeakDisruptions(t *testing.T, versions watch.Interface, hosts []string) (peak int) {
	isOut, wasOut := map[string]bool{}, map[string]bool{}
	for len(wasOut) < len(hosts) || len(isOut) > 0 {
		event := <-versions.ResultChan()
		node, ok := event.Object.(*corev1.Node)
		require.True(t, ok, "the watch has ended (%v); out so far: %v, still out: %v", event.Object, wasOut, isOut)

		delete(isOut, node.Name)
		isDisrupted := node.Spec.Unschedulable || len(node.Spec.Taints) > 0
		if isDisrupted && slices.Contains(hosts, node.Name) {
			isOut[node.Name], wasOut[node.Name] = true, true
		}
		peak = max(peak, len(isOut))
	}
	return peak
}

// registerWorker plays a kubelet until the test ends: a ready Node, and heartbeats.
func (s *apiServer) registerWorker(t *testing.T, m *fakes.Machine) {
	s.createObject(t, "/api/v1/nodes", fmt.Sprintf(`{"metadata": {"name": %q},
		"status": {"nodeInfo": {"bootID": %q}, "conditions": [{"type": "Ready", "status": "True"}]}}`,
		m.Name(), m.BootID()))
	s.createObject(t, "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases",
		fmt.Sprintf(`{"metadata": {"name": %q}}`, m.Name()))

	renew := func(ctx context.Context) {
		patch := fmt.Appendf(nil, `{"spec": {"renewTime": %q}}`, time.Now().Format(metav1.RFC3339Micro))
		leases := s.admin.CoordinationV1().Leases(corev1.NamespaceNodeLease)
		_, _ = leases.Patch(ctx, m.Name(), types.MergePatchType, patch, metav1.PatchOptions{}) // repeated soon
	}

	var kubelet sync.WaitGroup
	kubelet.Go(func() { wait.UntilWithContext(t.Context(), renew, racePoll) })
	t.Cleanup(kubelet.Wait)
}

// racer is a process that maintains its hosts by parallel single-node operations, with only the
// shipped permissions.
type racer struct {
	URL, Journal string
	Signals      string // a directory, whose files tell the processes to continue
	Hosts        []string
	Limit        int
}

// start returns once the process waits for the signal "start".
func (r racer) start(t *testing.T) *process {
	self, err := os.Executable()
	require.NoError(t, err)
	config, err := json.Marshal(r)
	require.NoError(t, err)

	p := startProcess(t, filepath.Join(t.TempDir(), "racer.log"), self, "-disruptions.racer", string(config))
	t.Cleanup(func() {
		if log, _ := os.ReadFile(p.log); t.Failed() {
			t.Logf("the process of %v:\n%s", r.Hosts, log)
		}
	})

	waitUntil(t, "the start of a process", func() bool { return p.countInLog(t, "ready") > 0 || p.hasExited() })
	return p
}

func runRacer() (exitCode int) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()

	var r racer
	err := json.Unmarshal([]byte(*racerFlag), &r)
	if err == nil {
		err = r.maintainHosts(ctx)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func (r racer) maintainHosts(ctx context.Context) error {
	clients, err := kubernetes.NewForConfig(&rest.Config{
		Host: r.URL, BearerToken: "restricted", QPS: -1, TLSClientConfig: rest.TLSClientConfig{Insecure: true},
	})
	if err != nil {
		return err
	}

	machines := newRaceCluster()
	site := &ncn.Site{
		Inventory: machines, Exec: machines.Exec(), Kube: kubeclient.New(clients), Journal: journal.NewDir(r.Journal),
		Limits: ncn.Limits{MaxUnavailable: r.Limit}, PollInterval: racePoll, SettleTime: time.Millisecond,
		Actions: []ncn.Action{{Name: "work", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Func(r.work)}},
	}

	fmt.Fprintln(os.Stderr, "ready")
	if err := r.waitForSignal(ctx, "start"); err != nil {
		return err
	}

	errs := make([]error, len(r.Hosts))
	var operations sync.WaitGroup
	for i, host := range r.Hosts {
		operations.Go(func() { errs[i] = ncn.Maintain(ctx, site.Host(host), ncn.Waive("new-pods", "no kubelets")) })
	}
	operations.Wait()
	return errors.Join(errs...)
}

func (r racer) work(ctx context.Context, task ncn.Task) error {
	if err := os.WriteFile(filepath.Join(r.Signals, task.Node.Name+".working"), nil, 0o600); err != nil {
		return err
	}
	return r.waitForSignal(ctx, "finish")
}

func (r racer) waitForSignal(ctx context.Context, name string) error {
	return wait.PollUntilContextCancel(ctx, time.Millisecond, true, func(context.Context) (bool, error) {
		_, err := os.Stat(filepath.Join(r.Signals, name))
		return err == nil, nil
	})
}
