package rig

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/outage"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// OutageWorld is a cluster for the tests of the lock table.
type OutageWorld struct {
	*TableWorld
}

func PlayOutages(t *testing.T, name string, layout fakes.Layout, scene func(*testing.T, *OutageWorld)) {
	t.Helper()
	PlayTable(t, name, layout, func(t *testing.T, w *TableWorld) {
		w.Site.PollInterval = 0
		scene(t, &OutageWorld{TableWorld: w})
	})
}

// PlayEachRole plays a scene on a node of each role. peer has the same role.
func PlayEachRole(t *testing.T, scene func(t *testing.T, w *OutageWorld, node, peer string)) {
	for node, peer := range map[string]string{"worker1": "worker2", "master2": "master3", "ncn-s002": "ncn-s003"} {
		PlayOutages(t, node, LayoutWith(node), func(t *testing.T, w *OutageWorld) { scene(t, w, node, peer) })
	}
}

// Elsewhere returns the site of a program with a journal of its own.
func (w *OutageWorld) Elsewhere() *ncn.Site {
	site := *w.Site
	site.Journal, site.Observer = journal.NewMemory(), nil
	return &site
}

func (w *OutageWorld) Reboot(node string, opts ...ncn.Option) error {
	return ncn.Reboot(w.T.Context(), w.Site.Host(node), opts...)
}

func (w *OutageWorld) RebootWith(policy rollout.Policy, nodes ...string) error {
	return w.Jobs().Run(w.T.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: nodes, Policy: policy})
}

func (w *OutageWorld) AddAction(name string, phase ncn.Phase, do ncn.Func) ncn.Option {
	w.Site.Actions = append(w.Site.Actions, ncn.Action{Name: name, Phase: phase, Applies: ncn.OnRequest, Do: do})
	return ncn.WithAction(name, nil)
}

// AddFailingCheck adds a check that fails for some nodes, until repair is called.
func (w *OutageWorld) AddFailingCheck(before ncn.Moment, nodes ...string) (repair func()) {
	var isRepaired atomic.Bool
	w.Site.Checks = append(w.Site.Checks, ncn.Check{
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

// BreakFirmware leaves an action of the node half done, in the job "flash".
func (w *OutageWorld) BreakFirmware(node string) {
	flash := w.AddAction(
		"flash",
		ncn.Drained,
		func(context.Context, ncn.Task) error { return errors.New("half written") },
	)
	require.Error(w.T, ncn.Maintain(w.T.Context(), w.Site.Host(node), flash, ncn.WithID("flash")))
}

func (w *OutageWorld) Wait(d time.Duration) {
	time.Sleep(d)
	w.RunDueTimers()
}

func (w *OutageWorld) TakesPods(name string) bool {
	node, _ := w.Kubernetes().Node(name)
	isReady, _ := node.Ready()
	return isReady && !node.Unschedulable && len(node.Taints) == 0
}

func (w *OutageWorld) Outages() []ncn.MaintenanceLock {
	locks, err := w.Cluster.Site().MaintenanceLocks(w.T.Context())
	require.NoError(w.T, err)
	return locks
}

func (w *OutageWorld) DeleteLockTable() {
	table, err := outage.Read(w.T.Context(), w.Kube())
	require.NoError(w.T, err)
	require.NoError(w.T, w.Kube().DeleteObject(w.T.Context(), outage.Query(), table.UID))
}

// MostDown returns the largest number of the nodes that were down at once during work.
func (w *OutageWorld) MostDown(nodes []string, work func()) int {
	return -MeasureMinimum(w.Cluster, func() (balance int) {
		for _, node := range nodes {
			if !w.Machine(node).IsUp() {
				balance--
			}
		}
		return balance
	}, work)
}

func (w *OutageWorld) CorruptLockTable() {
	w.DeleteLockTable()
	manifest := `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"` + outage.Name + `"},"data":{"locks.json":"{"}}`
	require.NoError(w.T, w.Kube().CreateObject(w.T.Context(), outage.Query(), []byte(manifest)))
}

func (w *OutageWorld) InterruptAfter(step string, op ncn.Op, node string) error {
	ctx, stop := context.WithCancel(w.T.Context())
	defer stop()
	w.After(step, stop)
	return w.Jobs().Run(ctx, w.NewSpec(op, node), job.WithID("j"))
}
