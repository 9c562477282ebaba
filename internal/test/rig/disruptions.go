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

// DisruptionWorld is a cluster for the tests of the lock table.
type DisruptionWorld struct {
	*TableWorld
}

func PlayDisruptions(t *testing.T, name string, layout fakes.Layout, scene func(*testing.T, *DisruptionWorld)) {
	t.Helper()
	PlayTable(t, name, layout, func(t *testing.T, w *TableWorld) {
		w.Site.PollInterval = 0
		scene(t, &DisruptionWorld{TableWorld: w})
	})
}

// PlayEachRole plays a scene on a node of each role. peer has the same role.
func PlayEachRole(t *testing.T, scene func(t *testing.T, w *DisruptionWorld, node, peer string)) {
	for node, peer := range map[string]string{"worker1": "worker2", "master2": "master3", "ncn-s002": "ncn-s003"} {
		PlayDisruptions(t, node, LayoutWith(node), func(t *testing.T, w *DisruptionWorld) { scene(t, w, node, peer) })
	}
}

// Elsewhere returns the site of a program with a journal of its own.
func (w *DisruptionWorld) Elsewhere() *ncn.Site {
	site := *w.Site
	site.Journal, site.Observer = journal.NewMemory(), nil
	return &site
}

func (w *DisruptionWorld) Reboot(node string, opts ...ncn.Option) error {
	return ncn.Reboot(w.T.Context(), w.Site.Host(node), opts...)
}

func (w *DisruptionWorld) RebootWith(policy rollout.Policy, nodes ...string) error {
	return w.Jobs().Run(w.T.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: nodes, Policy: policy})
}

func (w *DisruptionWorld) AddAction(name string, phase ncn.Phase, do ncn.Func) ncn.Option {
	w.Site.Actions = append(w.Site.Actions, ncn.Action{Name: name, Phase: phase, Applies: ncn.OnRequest, Do: do})
	return ncn.WithAction(name, nil)
}

// AddFailingCheck adds a check that fails for some nodes, until repair is called.
func (w *DisruptionWorld) AddFailingCheck(before ncn.Moment, nodes ...string) (repair func()) {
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
func (w *DisruptionWorld) BreakFirmware(node string) {
	flash := w.AddAction(
		"flash",
		ncn.Drained,
		func(context.Context, ncn.Task) error { return errors.New("half written") },
	)
	require.Error(w.T, ncn.Maintain(w.T.Context(), w.Site.Host(node), flash, ncn.WithID("flash")))
}

func (w *DisruptionWorld) Wait(d time.Duration) {
	time.Sleep(d)
	w.RunDueTimers()
}

func (w *DisruptionWorld) TakesPods(name string) bool {
	node, _ := w.Kubernetes().Node(name)
	isReady, _ := node.Ready()
	return isReady && !node.Unschedulable && len(node.Taints) == 0
}

func (w *DisruptionWorld) Disruptions() []ncn.MaintenanceLock {
	locks, err := w.Cluster.Site().MaintenanceLocks(w.T.Context())
	require.NoError(w.T, err)
	return locks
}

func (w *DisruptionWorld) DeleteLockTable() {
	table, err := disruption.Read(w.T.Context(), w.Kube())
	require.NoError(w.T, err)
	require.NoError(w.T, w.Kube().DeleteObject(w.T.Context(), disruption.Query(), table.UID))
}

// MostDown returns the largest number of the nodes that were down at once during work.
func (w *DisruptionWorld) MostDown(nodes []string, work func()) int {
	return -MeasureMinimum(w.Cluster, func() (balance int) {
		for _, node := range nodes {
			if !w.Machine(node).IsUp() {
				balance--
			}
		}
		return balance
	}, work)
}

func (w *DisruptionWorld) CorruptLockTable() { w.ReplaceLockTable("{") }

// ReplaceLockTable creates the lock ConfigMap again, with text as its table.
func (w *DisruptionWorld) ReplaceLockTable(text string) {
	w.DeleteLockTable()
	manifest := fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":%q},"data":{"locks.json":%q}}`,
		disruption.Name, text)
	require.NoError(w.T, w.Kube().CreateObject(w.T.Context(), disruption.Query(), []byte(manifest)))
}

func (w *DisruptionWorld) InterruptAfter(step string, op ncn.Op, node string) error {
	ctx, stop := context.WithCancel(w.T.Context())
	defer stop()
	w.After(step, stop)
	return w.Jobs().Run(ctx, w.NewSpec(op, node), job.WithID("j"))
}
