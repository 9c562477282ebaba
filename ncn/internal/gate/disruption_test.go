package gate_test

import (
	"context"
	"testing"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// disruptionOf has timeouts that end between two polls.
func disruptionOf(c gate.Cluster, node string) gate.Disruption {
	const timeout = 65 * time.Second
	c.Timeouts = step.Timeouts{Capacity: timeout, Services: timeout}
	return gate.NewDisruption(c, nodeNamed(node), timeout)
}

func askDisruption(check func(gate.Disruption, context.Context) error) question {
	return func(c gate.Cluster, ctx context.Context, n lifecycle.Node) error {
		return check(disruptionOf(c, n.Name), ctx)
	}
}

func askWithDrain(check func(gate.Disruption, context.Context) error) question {
	return askDisruption(func(o gate.Disruption, ctx context.Context) error { return check(o.WithDrain(), ctx) })
}

func askStep(newStep func(gate.Disruption) lifecycle.Step) question {
	return askDisruption(func(o gate.Disruption, ctx context.Context) error { return stub.Step(ctx, newStep(o)) })
}

func TestPrechecksRefuseOnlyLastingBlockers(t *testing.T) {
	runRows(t, askDisruption(gate.Disruption.PrecheckShutdown), "m1", nil, []row{
		{"a stale Node", rebooted("m1"), open},
		{"a pod", podOn("m1"), refused},
		{"the only master", removed("m2", "m3"), refused},
	})
	runRows(t, askWithDrain(gate.Disruption.PrecheckShutdown), "m1", nil, []row{
		{"a stale Node before a drain", rebooted("m1"), open},
		{"a pod before a drain", podOn("m1"), open},
		{"the only master before a drain", removed("m2", "m3"), open},
		{"an unreachable master before a drain", unreachable("m3"), refused},
	})
	runRows(t, askDisruption(gate.Disruption.PrecheckEviction), "w1", all(podOn("w1"), budgetAllows(0)), []row{
		{"one budget", nil, open},
		{"two budgets", budgetAllows(0), refused},
	})
}

func TestWaitsEndOnlyWithAnOpenGate(t *testing.T) {
	runRows(t, askDisruption(gate.Disruption.WaitForCapacity), "m1", nil, []row{
		{"all masters serve", nil, open},
		{"a master is unreachable", unreachable("m3"), lifecycle.Timeout},
		{"a master is unreachable, and the run is canceled", all(unreachable("m3"), canceled), lifecycle.Canceled},
	})
	runRows(t, askStep(gate.Disruption.WaitCanTolerateLossStep), "s1", nil, []row{
		{"Ceph is healthy", nil, open},
		{"Ceph warns", cephWarns, lifecycle.Timeout},
		{"Ceph warns in a dry run", all(cephWarns, dryRun), waits},
		{"Ceph warns, and the run is canceled", all(cephWarns, canceled), lifecycle.Canceled},
	})
	runRows(t, askStep(gate.Disruption.WaitEtcdMemberHealthyStep), "m1", skipFaults, []row{
		{"the member is healthy", nil, open},
		{"the member is sick", sickMember("m1"), lifecycle.Timeout},
		{"the member is sick, and the run is canceled", all(sickMember("m1"), canceled), lifecycle.Canceled},
	})
}

func TestRunAsksTheGateBeforeItsEffect(t *testing.T) {
	for name, ask := range map[string]question{
		"step":    askStep(func(o gate.Disruption) lifecycle.Step { return o.WaitSafeToDisruptStep() }),
		"recheck": askWithDrain(gate.Disruption.RecheckSafeToDisrupt),
	} {
		t.Run(name, func(t *testing.T) {
			runRows(t, ask, "m1", nil, []row{
				{"healthy", nil, open},
				{"a pod has come", podOn("m1"), refused},
			})
		})
	}
}

func TestRecheckReturnsTheBlocker(t *testing.T) {
	recovers := afterProbes("s1", 2, func(w *world) { w.ceph["s1"].OKToStop = true })
	runRows(t, askDisruption(gate.Disruption.RecheckSafeToDisrupt), "s1", all(cephNeeds("s1"), skipFaults), []row{
		{"the blocker clears", recovers, open},
		{"the blocker stays", nil, waits},
		{"a dry run does not wait", all(recovers, dryRun), waits},
		{"Ceph never responds", func(w *world) {
			w.gates.Ceph = func(ctx context.Context, _ string) (ceph.HostStatus, error) {
				<-ctx.Done()
				return ceph.HostStatus{}, ctx.Err()
			}
		}, lifecycle.Timeout},
	})
	runRows(t, askWithDrain(gate.Disruption.RecheckSafeToDisrupt), "w1", nil, []row{
		{"a dry run has not drained", dryRun, lifecycle.NotYet},
	})
}

func TestTwoWorkersDoNotCountOnEachOther(t *testing.T) {
	damaged := func(w *world) { w.record = "{" }
	runRows(t, askDisruption(gate.Disruption.WaitForCapacity), "w1", all(cordoned("w2"), skipFaults), []row{
		{"the spare has no turn", granted("w1"), open},
		{"the spare's turn is later", granted("w1", "w3"), open},
		{"the spare's turn is earlier", granted("w3", "w1"), lifecycle.Timeout},
		{"the lock table is unavailable", func(w *world) { w.recordErr = lifecycle.Unavailable }, lifecycle.Timeout},
		{"a further spare", all(added("w4"), granted("w3", "w1")), open},
		{"a damaged lock table blocks no repair", all(damaged, notReady("w1")), open},
		{"a refused read blocks no repair", all(failCall(1), notReady("w1")), open},
	})
}
