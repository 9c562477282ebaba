package rig

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// PlayDisruptions is like [PlayTable], but the site polls at its default interval.
func PlayDisruptions(t *testing.T, name string, layout fakes.Layout, scene func(*testing.T, *Fixture)) {
	t.Helper()
	PlayTable(t, name, layout, func(t *testing.T, w *Fixture) {
		w.Site.PollInterval = 0
		scene(t, w)
	})
}

// PlayEachRole runs scene once for a node of each role. peer is another node of the same role.
func PlayEachRole(t *testing.T, scene func(t *testing.T, w *Fixture, node, peer string)) {
	for node, peer := range map[string]string{"worker1": "worker2", "master2": "master3", "ncn-s002": "ncn-s003"} {
		PlayDisruptions(t, node, LayoutWith(node), func(t *testing.T, w *Fixture) { scene(t, w, node, peer) })
	}
}

// Elsewhere returns the site as seen by another program that has its own journal.
func (w *Fixture) Elsewhere() *ncn.Site {
	site := *w.Site
	site.Journal, site.Observer = journal.NewMemory(), nil
	return &site
}

func (w *Fixture) Reboot(node string, opts ...ncn.Option) error {
	return ncn.Reboot(w.T.Context(), w.Site.Host(node), opts...)
}

func (w *Fixture) RebootWith(policy rollout.Policy, nodes ...string) error {
	return w.Jobs().Run(w.T.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: nodes, Policy: policy})
}

func (w *Fixture) AddAction(name string, phase ncn.Phase, do ncn.Func) ncn.Option {
	w.Site.Actions = append(w.Site.Actions, ncn.Action{Name: name, Phase: phase, Applies: ncn.OnRequest, Do: do})
	return ncn.WithAction(name, nil)
}

// AddFailingCheck adds a check that fails for some nodes, until repair is called.
func (w *Fixture) AddFailingCheck(before ncn.CheckStage, nodes ...string) (repair func()) {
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

// BreakFirmware runs the job "flash", whose action fails and remains pending on the node.
func (w *Fixture) BreakFirmware(node string) {
	flash := w.AddAction(
		"flash",
		ncn.Drained,
		func(context.Context, ncn.Task) error { return errors.New("half written") },
	)
	require.Error(w.T, ncn.Maintain(w.T.Context(), w.Site.Host(node), flash, ncn.WithID("flash")))
}

func (w *Fixture) Wait(d time.Duration) {
	time.Sleep(d)
	w.RunDueTimers()
}

func (w *Fixture) TakesPods(name string) bool {
	node, _ := w.Kubernetes().Node(name)
	isReady, _ := node.Ready()
	return isReady && !node.Unschedulable && len(node.Taints) == 0
}

func (w *Fixture) Disruptions() []ncn.MaintenanceLock {
	locks, err := w.Cluster.Site().MaintenanceLocks(w.T.Context())
	require.NoError(w.T, err)
	return locks
}

func (w *Fixture) DeleteLockTable() {
	table, err := disruption.Read(w.T.Context(), w.Kube())
	require.NoError(w.T, err)
	require.NoError(w.T, w.Kube().DeleteObject(w.T.Context(), disruption.Query(), table.UID))
}

// MostDown returns the largest number of the nodes that were down at once during work.
func (w *Fixture) MostDown(nodes []string, work func()) int {
	return -MeasureMinimum(w.Cluster, func() (balance int) {
		for _, node := range nodes {
			if !w.Machine(node).IsUp() {
				balance--
			}
		}
		return balance
	}, work)
}

func (w *Fixture) CorruptLockTable() { w.ReplaceLockTable("{") }

// ReplaceLockTable creates the lock ConfigMap again, with text as its table.
func (w *Fixture) ReplaceLockTable(text string) {
	w.DeleteLockTable()
	manifest := fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":%q},"data":{"locks.json":%q}}`,
		disruption.Name, text)
	require.NoError(w.T, w.Kube().CreateObject(w.T.Context(), disruption.Query(), []byte(manifest)))
}

func (w *Fixture) InterruptAfter(step string, op ncn.Op, node string) error {
	ctx, stop := context.WithCancel(w.T.Context())
	defer stop()
	w.After(step, stop)
	return w.Jobs().Run(ctx, w.NewSpec(op, node), job.WithID("j"))
}
