package gate_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/kubelease"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// outageOf has timeouts that end between two polls.
func outageOf(c gate.Cluster, node string) gate.Outage {
	const timeout = 65 * time.Second
	c.Timeouts = step.Timeouts{Capacity: timeout, Services: timeout}
	return gate.NewOutage(c, nodeNamed(node), timeout)
}

func askOutage(check func(gate.Outage, context.Context) error) question {
	return func(c gate.Cluster, ctx context.Context, n lifecycle.Node) error {
		return check(outageOf(c, n.Name), ctx)
	}
}

func askWithDrain(check func(gate.Outage, context.Context) error) question {
	return askOutage(func(o gate.Outage, ctx context.Context) error { return check(o.WithDrain(), ctx) })
}

func askStep(newStep func(gate.Outage) lifecycle.Step) question {
	return askOutage(func(o gate.Outage, ctx context.Context) error { return stub.Step(ctx, newStep(o)) })
}

func TestPrechecksRefuseOnlyLastingBlockers(t *testing.T) {
	runRows(t, askOutage(gate.Outage.PrecheckShutdown), "m1", nil, []row{
		{"a stale Node", rebooted("m1"), open},
		{"a pod", podOn("m1"), refused},
		{"the only master", removed("m2", "m3"), refused},
	})
	runRows(t, askWithDrain(gate.Outage.PrecheckShutdown), "m1", nil, []row{
		{"a stale Node before a drain", rebooted("m1"), open},
		{"a pod before a drain", podOn("m1"), open},
		{"the only master before a drain", removed("m2", "m3"), open},
		{"a silent master before a drain", silent("m3"), refused},
	})
	runRows(t, askOutage(gate.Outage.PrecheckEviction), "w1", all(podOn("w1"), budgetAllows(0)), []row{
		{"one budget", nil, open},
		{"two budgets", budgetAllows(0), refused},
	})
}

func TestWaitsEndOnlyWithAnOpenGate(t *testing.T) {
	runRows(t, askOutage(gate.Outage.WaitForCapacity), "m1", nil, []row{
		{"all masters serve", nil, open},
		{"a master is silent", silent("m3"), lifecycle.Timeout},
		{"a master is silent, and the run is canceled", all(silent("m3"), canceled), lifecycle.Canceled},
	})
	runRows(t, askStep(gate.Outage.WaitCanSpareStep), "s1", nil, []row{
		{"Ceph is healthy", nil, open},
		{"Ceph warns", cephWarns, lifecycle.Timeout},
		{"Ceph warns in a dry run", all(cephWarns, dryRun), waits},
		{"Ceph warns, and the run is canceled", all(cephWarns, canceled), lifecycle.Canceled},
		{"another run has the lock", lockedBy("other", "s3"), locked},
	})
	runRows(t, askStep(gate.Outage.WaitEtcdMemberHealthyStep), "m1", skipFaults, []row{
		{"the member is healthy", nil, open},
		{"the member is sick", sickMember("m1"), lifecycle.Timeout},
		{"the member is sick, and the run is canceled", all(sickMember("m1"), canceled), lifecycle.Canceled},
	})
}

func TestRunMustStillHoldItsLock(t *testing.T) {
	for name, ask := range map[string]question{
		"step":    askStep(func(o gate.Outage) lifecycle.Step { return o.WaitMayGoDownStep() }),
		"recheck": askWithDrain(gate.Outage.RecheckMayGoDown),
	} {
		t.Run(name, func(t *testing.T) {
			holds := all(after("lock"), lockedBy(stub.RunID, "m1"))
			runRows(t, ask, "m1", nil, []row{
				{"the run holds the lock", holds, open},
				{"a pod has come", all(holds, podOn("m1")), refused},
				{"the plan has no lock", nil, open},
				{"the lock is gone", after("lock"), refused},
				{"an ended run has taken the lock", all(after("lock"), lockedBy("ended", "m1")), refused},
				{"the lock is gone after the wipe", after("lock", "wipe"), open},
			})
		})
	}
}

func TestRecheckReturnsTheBlocker(t *testing.T) {
	recovers := afterProbes("s1", 2, func(w *world) { w.ceph["s1"].OKToStop = true })
	runRows(t, askOutage(gate.Outage.RecheckMayGoDown), "s1", all(cephNeeds("s1"), skipFaults), []row{
		{"the blocker clears", recovers, open},
		{"the blocker stays", nil, waits},
		{"a dry run does not wait", all(recovers, dryRun), waits},
		{"Ceph never answers", func(w *world) {
			w.gates.Ceph = func(ctx context.Context, _ string) (ceph.HostStatus, error) {
				<-ctx.Done()
				return ceph.HostStatus{}, ctx.Err()
			}
		}, lifecycle.Timeout},
	})
	runRows(t, askWithDrain(gate.Outage.RecheckMayGoDown), "w1", nil, []row{
		{"a dry run has not drained", dryRun, lifecycle.NotYet},
	})
}

func TestLockIsTakenOnlyFromAnEndedRun(t *testing.T) {
	runRows(t, gate.Cluster.AcquireRoleLock, "m1", nil, []row{
		{"free", nil, open},
		{"held already", lockedBy(stub.RunID, "m1"), open},
		{"held for another node", lockedBy(stub.RunID, "m3"), locked},
		{"held by another run", lockedBy("other", "m1"), locked},
		{"held by an ended run", lockedBy("ended", "m3"), open},
	})
	runRows(t, askStep(gate.Outage.AcquireRoleLockStep), "m1", dryRun, []row{
		{"a dry run shows the lock", lockedBy("other", "m3"), locked},
	})
	runRows(t, askOutage(gate.Outage.CheckNotLockedByOtherRun), "m1", lockedBy("other", "m1"), []row{
		{"the node is locked", skipFaults, locked},
		{"an unread lock blocks no repair", failCall(1), open},
	})
}

func TestLockStepsLeaveTheLocksOfOpenRuns(t *testing.T) {
	release, releaseVoid := gate.Outage.ReleaseRoleLockStep, gate.Outage.ReleaseVoidRoleLockStep
	for name, tt := range map[string]struct {
		step      func(gate.Outage) lifecycle.Step
		lock      change
		wantOwner string
	}{
		"acquire":                     {gate.Outage.AcquireRoleLockStep, nil, stub.RunID},
		"release the own lock":        {release, lockedBy(stub.RunID, "m1"), ""},
		"release another lock":        {release, lockedBy("other", "m1"), "other"},
		"a void lock":                 {releaseVoid, lockedBy("ended", "m1"), ""},
		"a void lock of another node": {releaseVoid, lockedBy("ended", "m3"), "ended"},
		"a lock that is not void":     {releaseVoid, lockedBy("other", "m1"), "other"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(tt.lock)
			require.NoError(t, stub.Step(w.context(t), tt.step(outageOf(w.gates, "m1"))))
			holder, err := kubelease.ReadHolder(t.Context(), w.gates.Kube, "lifecycle-master-nodes")
			require.NoError(t, err)
			require.Equal(t, tt.wantOwner, holder.Owner)
		})
	}
}
