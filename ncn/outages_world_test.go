package ncn_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/outage"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// outageWorld is a cluster for the tests of the record of outages.
type outageWorld struct {
	*tableWorld
}

func playOutages(t *testing.T, name string, layout fakes.Layout, scene func(*testing.T, *outageWorld)) {
	t.Helper()
	playTable(t, name, layout, func(t *testing.T, w *tableWorld) {
		w.site.PollInterval = 0
		scene(t, &outageWorld{tableWorld: w})
	})
}

// playEachRole plays a scene on a node of each role. peer has the same role.
func playEachRole(t *testing.T, scene func(t *testing.T, w *outageWorld, node, peer string)) {
	for node, peer := range map[string]string{"worker1": "worker2", "master2": "master3", "ncn-s002": "ncn-s003"} {
		playOutages(t, node, layoutWith(node), func(t *testing.T, w *outageWorld) { scene(t, w, node, peer) })
	}
}

func withWorkers(count int) (layout fakes.Layout, names []string) {
	for i := range count {
		names = append(names, fmt.Sprint("worker", i+1))
	}
	return fakes.Layout{Kubeadm: true, Masters: 3, Workers: count}, names
}

// elsewhere returns the site of a program with a journal of its own.
func (w *outageWorld) elsewhere() *ncn.Site {
	site := *w.site
	site.Journal, site.Observer = journal.NewMemory(), nil
	return &site
}

func (w *outageWorld) reboot(node string, opts ...ncn.Option) error {
	return ncn.Reboot(w.t.Context(), w.site.Host(node), opts...)
}

func (w *outageWorld) rebootWith(policy rollout.Policy, nodes ...string) error {
	return w.jobs().Run(w.t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: nodes, Policy: policy})
}

func (w *outageWorld) addAction(name string, phase ncn.Phase, do ncn.Func) ncn.Option {
	w.site.Actions = append(w.site.Actions, ncn.Action{Name: name, Phase: phase, Applies: ncn.OnRequest, Do: do})
	return ncn.WithAction(name, nil)
}

// addFailingCheck adds a check that fails for some nodes, until repair is called.
func (w *outageWorld) addFailingCheck(before ncn.Moment, nodes ...string) (repair func()) {
	var isRepaired atomic.Bool
	w.site.Checks = append(w.site.Checks, ncn.Check{
		Name: "sensor", Before: before, Timeout: 3 * time.Minute,
		Run: func(_ context.Context, task ncn.Task) error {
			if !isRepaired.Load() && slices.Contains(nodes, task.Node.Name) {
				return errors.New("it is red")
			}
			return nil
		},
	})
	return func() { isRepaired.Store(true) }
}

// breakFirmware leaves an action of the node half done, in the job "flash".
func (w *outageWorld) breakFirmware(node string) {
	flash := w.addAction(
		"flash",
		ncn.Drained,
		func(context.Context, ncn.Task) error { return errors.New("half written") },
	)
	require.Error(w.t, ncn.Maintain(w.t.Context(), w.site.Host(node), flash, ncn.WithID("flash")))
}

func (w *outageWorld) wait(d time.Duration) {
	time.Sleep(d)
	w.RunDueTimers()
}

func (w *outageWorld) takesPods(name string) bool {
	node, _ := w.Kubernetes().Node(name)
	isReady, _ := node.Ready()
	return isReady && !node.Unschedulable && len(node.Taints) == 0
}

func (w *outageWorld) outages() []ncn.OutageEntry {
	entries, err := w.Site().Outages(w.t.Context())
	require.NoError(w.t, err)
	return entries
}

func (w *outageWorld) deleteRecord() {
	record, err := outage.Read(w.t.Context(), w.Kube())
	require.NoError(w.t, err)
	require.NoError(w.t, w.Kube().DeleteObject(w.t.Context(), outage.Query(), record.UID))
}

// mostDown returns the largest number of the nodes that were down at once during work.
func (w *outageWorld) mostDown(nodes []string, work func()) int {
	return -measureMinimum(w.Cluster, func() (balance int) {
		for _, node := range nodes {
			if !w.Machine(node).IsUp() {
				balance--
			}
		}
		return balance
	}, work)
}

// callEach calls f for all nodes, in goroutines that begin gap apart.
func callEach(nodes []string, gap time.Duration, f func(node string) error) error {
	errs := make([]error, len(nodes))
	var callers sync.WaitGroup
	for i, node := range nodes {
		callers.Go(func() {
			time.Sleep(time.Duration(i) * gap)
			errs[i] = f(node)
		})
	}
	callers.Wait()
	return errors.Join(errs...)
}

// cutOffKube is a client that can lose its way to the record.
type cutOffKube struct {
	kube.API
	isCut atomic.Bool
}

func (c *cutOffKube) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if c.isCut.Load() {
		return nil, lifecycle.Unavailable.Errorf("no route to host")
	}
	return c.API.Objects(ctx, q)
}

func (w *outageWorld) damageRecord() {
	w.deleteRecord()
	manifest := `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"` + outage.Name + `"},"data":{"record":"{"}}`
	require.NoError(w.t, w.Kube().CreateObject(w.t.Context(), outage.Query(), []byte(manifest)))
}

func (w *outageWorld) interruptAfter(step string, op ncn.Op, node string) error {
	ctx, stop := context.WithCancel(w.t.Context())
	defer stop()
	w.after(step, stop)
	return w.jobs().Run(ctx, w.newSpec(op, node), job.WithID("j"))
}

// blipKube fails one read of the record.
type blipKube struct {
	kube.API
	left atomic.Int32
}

func (b *blipKube) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if q.Name == outage.Name && b.left.Add(-1) == 0 {
		return nil, lifecycle.Unavailable.Errorf("etcdserver: leader changed")
	}
	return b.API.Objects(ctx, q)
}

// fewSuites leaves one suite out of the default ones.
type fewSuites struct{ ncn.Tester }

func (f fewSuites) Suites(t ncn.Task) []string {
	return slices.DeleteFunc(
		slices.Clone(f.Tester.Suites(t)),
		func(s string) bool { return s == "ncn-healthcheck-worker" },
	)
}
