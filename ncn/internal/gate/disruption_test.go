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

func withoutDrain(check func(gate.Disruption, context.Context) error) checkFunc {
	return func(c gate.Cluster, ctx context.Context, n lifecycle.Node) error {
		return check(disruptionOf(c, n.Name), ctx)
	}
}

func withDrain(check func(gate.Disruption, context.Context) error) checkFunc {
	return withoutDrain(func(d gate.Disruption, ctx context.Context) error { return check(d.WithDrain(), ctx) })
}

func runStep(newStep func(gate.Disruption) lifecycle.Step) checkFunc {
	return withoutDrain(func(d gate.Disruption, ctx context.Context) error { return stub.Step(ctx, newStep(d)) })
}

func TestPrechecksRefuseOnlyPermanentBlockers(t *testing.T) {
	tests := []testCase{
		{"a stale Node", rebooted("m1"), allowed},
		{"a pod", podOn("m1"), refused},
		{"the only master", removed("m2", "m3"), refused},
	}
	runCases(t, withoutDrain(gate.Disruption.PrecheckShutdown), "m1", tests)

	tests = []testCase{
		{"a stale Node before a drain", rebooted("m1"), allowed},
		{"a pod before a drain", podOn("m1"), allowed},
		{"the only master before a drain", removed("m2", "m3"), allowed},
		{"an unreachable master before a drain", unreachable("m3"), refused},
	}
	runCases(t, withDrain(gate.Disruption.PrecheckShutdown), "m1", tests)

	inAllCases := all(podOn("w1"), budgetAllows(0))
	tests = []testCase{
		{"one budget", nil, allowed},
		{"two budgets", budgetAllows(0), refused},
	}
	runCases(t, withoutDrain(gate.Disruption.PrecheckEviction), "w1", tests, inAllCases)
}

func TestWaitsEndOnlyWithAnOpenGate(t *testing.T) {
	tests := []testCase{
		{"all masters serve", nil, allowed},
		{"a master is unreachable", unreachable("m3"), lifecycle.Timeout},
		{"a master is unreachable, and the run is canceled", all(unreachable("m3"), canceled), lifecycle.Canceled},
	}
	runCases(t, withoutDrain(gate.Disruption.WaitForCapacity), "m1", tests)

	tests = []testCase{
		{"Ceph is healthy", nil, allowed},
		{"Ceph warns", cephWarns, lifecycle.Timeout},
		{"Ceph warns in a dry run", all(cephWarns, dryRun), waits},
		{"Ceph warns, and the run is canceled", all(cephWarns, canceled), lifecycle.Canceled},
	}
	runCases(t, runStep(gate.Disruption.WaitCanTolerateLossStep), "s1", tests)

	tests = []testCase{
		{"the member is healthy", nil, allowed},
		{"the member is unhealthy", unhealthyMember("m1"), lifecycle.Timeout},
		{"the member is unhealthy, and the run is canceled", all(unhealthyMember("m1"), canceled), lifecycle.Canceled},
	}
	runCases(t, runStep(gate.Disruption.WaitEtcdMemberHealthyStep), "m1", tests, skipFaults)
}

func TestRunChecksTheGateBeforeItsEffect(t *testing.T) {
	for name, check := range map[string]checkFunc{
		"step":    runStep(func(d gate.Disruption) lifecycle.Step { return d.WaitSafeToDisruptStep() }),
		"recheck": withDrain(gate.Disruption.RecheckSafeToDisrupt),
	} {
		t.Run(name, func(t *testing.T) {
			tests := []testCase{
				{"healthy", nil, allowed},
				{"a pod has come", podOn("m1"), refused},
			}
			runCases(t, check, "m1", tests)
		})
	}
}

func TestRecheckReturnsTheBlocker(t *testing.T) {
	recovers := afterProbes("s1", 2, func(c *stubCluster) { c.ceph["s1"].OKToStop = true })

	inAllCases := all(cephNeeds("s1"), skipFaults)
	tests := []testCase{
		{"the blocker clears", recovers, allowed},
		{"the blocker stays", nil, waits},
		{"a dry run does not wait", all(recovers, dryRun), waits},
		{"Ceph never responds", func(c *stubCluster) {
			c.gates.Ceph = func(ctx context.Context, _ string) (ceph.HostStatus, error) {
				<-ctx.Done()
				return ceph.HostStatus{}, ctx.Err()
			}
		}, lifecycle.Timeout},
	}
	runCases(t, withoutDrain(gate.Disruption.RecheckSafeToDisrupt), "s1", tests, inAllCases)

	tests = []testCase{
		{"a dry run has not drained", dryRun, lifecycle.NotYet},
	}
	runCases(t, withDrain(gate.Disruption.RecheckSafeToDisrupt), "w1", tests)
}

// With w2 cordoned, w3 is the only spare for w1. It does not count if it may go down first.
func TestTwoWorkersDoNotCountOnEachOther(t *testing.T) {
	damaged := func(c *stubCluster) { c.lockTable = "{" }

	inAllCases := all(cordoned("w2"), skipFaults)
	tests := []testCase{
		{"the spare has no turn", granted("w1"), allowed},
		{"the spare's turn is later", granted("w1", "w3"), allowed},
		{"the spare's turn is earlier", granted("w3", "w1"), lifecycle.Timeout},
		{
			"the lock table is unavailable",
			func(c *stubCluster) { c.lockTableErr = lifecycle.Unavailable },
			lifecycle.Timeout,
		},
		{"a further spare", all(added("w4"), granted("w3", "w1")), allowed},
		{"a damaged lock table blocks no repair", all(damaged, notReady("w1")), allowed},
		{"a refused read blocks no repair", all(failCall(1), notReady("w1")), allowed},
	}
	runCases(t, withoutDrain(gate.Disruption.WaitForCapacity), "w1", tests, inAllCases)
}
