package gate_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

func TestWorkerIsBack(t *testing.T) {
	tests := []testCase{
		{"healthy", nil, allowed},
		{"cordoned", cordoned("w1"), allowed},
		{"etcd has no say", unhealthyMember("m1"), allowed},
		{"unreachable", unreachable("w1"), waits},
		{"another host key", untrusted("w1"), waits},
		{"shutting down", stopping("w1"), waits},
		{"wiped", wiped("w1"), waits},
		{"no Node", noNode("w1"), waits},
		{"not ready", notReady("w1"), waits},
		{"ready on an earlier boot", rebooted("w1"), waits},
	}
	runCases(t, gate.Cluster.CheckHealthy, "w1", tests)
}

func TestMasterIsBack(t *testing.T) {
	unnamed := renamedMember("m1", "m2", "m3")

	tests := []testCase{
		{"healthy", nil, allowed},
		{"the member is unhealthy", unhealthyMember("m1"), waits},
		{"the member has not started", unstartedMember("m1"), waits},
		{"no member", noMember("m1"), waits},
		{"another member is unhealthy", unhealthyMember("m3"), allowed},
		{"the static pods are ready", apiPod("m1", "m2", "m3"), allowed},
		{"a static pod is not ready", unreadyPod("m1"), waits},
		{"a component is missing", apiPod("m2", "m3"), waits},
		{"a static pod of another master is not ready", unreadyPod("m3"), allowed},
		{"unnamed members", unnamed, allowed},
		{"an unnamed member is unhealthy", all(unnamed, unhealthyMember("m3")), waits},
		{"an external member is unhealthy", all(externalEtcd, unhealthyMember("m3")), allowed},
		{"external etcd, and a pod is not ready", all(externalEtcd, unreadyPod("m1")), waits},
	}
	runCases(t, gate.Cluster.CheckHealthy, "m1", tests)

	inAllCases := noEtcdClient
	tests = []testCase{
		{"a pod of etcd", etcdPod("m1"), allowed},
		{"no sign of etcd", removed("m3"), waits},
		{"the only master needs no sign", removed("m2", "m3"), allowed},
		{"the unit is stopped", all(etcdPod("m1"), etcdUnitStopped("m1")), waits},
		{"the node dies between two probes", all(etcdPod("m1"), afterProbes("m1", 1, unreachable("m1"))), waits},
		{"etcd is on other servers", withEtcdRole("m2", "m3"), allowed},
		{"etcd is on an unhealthy server", all(withEtcdRole("m3"), notInInventory("m3"), notReady("m3")), allowed},
		{"etcd is on other servers, and a pod is not ready", all(withEtcdRole("m2", "m3"), unreadyPod("m1")), waits},
	}
	runCases(t, gate.Cluster.CheckHealthy, "m1", tests, inAllCases)
}

func TestStorageNodeIsBack(t *testing.T) {
	tests := []testCase{
		{"healthy", nil, allowed},
		{"unreachable", unreachable("s1"), waits},
		{"an OSD is down", osdDown("s1"), waits},
		{"Ceph warns", cephWarns, waits},
	}
	runCases(t, gate.Cluster.CheckHealthy, "s1", tests)
}

func TestWaitBackInService(t *testing.T) {
	wait := runStep(func(d gate.Disruption) lifecycle.Step { return d.WaitBackInServiceStep(new(gate.Uptime)) })

	tests := []testCase{
		{"healthy", nil, allowed},
		{"unreachable", unreachable("w1"), lifecycle.Timeout},
		{"canceled", all(unreachable("w1"), canceled), lifecycle.Canceled},
		{"not ready", notReady("w1"), lifecycle.Timeout},
	}
	runCases(t, wait, "w1", tests)

	runCases(t, wait, "s1", []testCase{{"a storage node", nil, allowed}})
}

func TestIsStillBackNeedsNewEvidence(t *testing.T) {
	beatsAt := func(at time.Time) change {
		return func(c *stubCluster) { c.heartbeat = func() time.Time { return at } }
	}
	old, none := beatsAt(time.Unix(1, 0)), beatsAt(time.Time{})
	afterFirstBeat := func(apply change) change {
		return func(c *stubCluster) {
			beat := c.heartbeat
			c.heartbeat = func() time.Time { apply(c); return beat() }
		}
	}
	check := func(c gate.Cluster, ctx context.Context, node lifecycle.Node) error {
		return c.CheckStillHealthy(ctx, node, new(gate.Uptime))
	}

	tests := []testCase{
		{"healthy", nil, allowed},
		{"unreachable", unreachable("w1"), waits},
		{"not ready", notReady("w1"), waits},
		{"an old heartbeat", old, waits},
		{"no heartbeat", none, waits},
		{"the heartbeat vanishes", afterFirstBeat(none), waits},
		{"an old heartbeat appears", all(none, afterFirstBeat(old)), waits},
		{"canceled", all(old, canceled), lifecycle.Canceled},
		{"not ready after the heartbeat", afterFirstBeat(notReady("w1")), waits},
		{"restarts during the wait", afterFirstBeat(rebooted("w1")), refused},
	}
	runCases(t, check, "w1", tests)

	tests = []testCase{
		{"a storage node has no kubelet", nil, allowed},
		{"an OSD is down", osdDown("s1"), waits},
	}
	runCases(t, check, "s1", tests)
}

func TestChecksCountForTheBootOfTheLastWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStubCluster()
		node := nodeNamed("s1")
		up := new(gate.Uptime)
		ctx := c.context(t)

		require.NoError(t, c.gates.WaitBackInService(ctx, node, up, time.Hour))
		rebooted("s1")(c)
		require.ErrorIs(t, c.gates.CheckStillHealthy(ctx, node, up), gate.ErrRestarted)

		require.NoError(t, c.gates.WaitBackInService(ctx, node, up, time.Hour))
		require.NoError(t, c.gates.CheckStillHealthy(ctx, node, up))
		unreachable("s1")(c)
		c.machines["s1"] = new(gate.Machine)
		require.ErrorIs(t, c.gates.CheckStillHealthy(ctx, node, up), gate.ErrUnreachable)
	})
}

func TestNodeMustStayOnOneBoot(t *testing.T) {
	responds := func(c *stubCluster) { clear(c.probeErr) }
	tests := map[string]struct {
		change change
		takes  time.Duration
	}{
		"healthy": {nil, minUptime},
		"reboots": {afterProbes("s1", 1, rebooted("s1")), 2 * minUptime},
		"is unreachable when the count ends": {
			all(afterProbes("s1", 1, unreachable("s1")), afterProbes("s1", 2, responds)), 2*minUptime + 10*time.Second,
		},
	}
	withoutTimeout := func(c *stubCluster) gate.Disruption {
		c.gates.Timeouts.Services = time.Hour
		return gate.NewDisruption(c.gates, nodeNamed("s1"), time.Hour)
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, wait := range []lifecycle.Step{
					withoutTimeout(newStubCluster(tt.change)).WaitBackInServiceStep(new(gate.Uptime)),
					withoutTimeout(newStubCluster(tt.change, wiped("s1"), cephStopped("s1"))).
						WaitStablyUpStep("up", new(gate.Uptime)),
				} {
					began := time.Now()
					require.NoError(t, wait.Do(t.Context()))
					require.Equal(t, tt.takes, time.Since(began), wait.ID)
				}
			})
		})
	}
}

func TestUptimeCountsFromTheLastPossibleRestart(t *testing.T) {
	do := func(context.Context) error { return nil }
	done := func(context.Context) (bool, error) { return true, nil }
	read := lifecycle.Step{Effect: lifecycle.Read, Do: do}
	tests := map[string]struct {
		bootErr   error
		action    lifecycle.Step
		isResumed bool
		takes     time.Duration
	}{
		"an action reads":          {action: read},
		"an action writes":         {action: lifecycle.Step{Effect: lifecycle.OneShot, Do: do}, takes: minUptime},
		"an action is found done":  {action: lifecycle.Step{Effect: lifecycle.OneShot, Done: done}, takes: minUptime},
		"the run is resumed":       {action: read, isResumed: true, takes: minUptime},
		"the boot step has failed": {action: read, bootErr: lifecycle.Timeout, takes: minUptime},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newStubCluster(func(c *stubCluster) { c.run.Resumed = tt.isResumed })
				ctx := c.context(t)
				d := disruptionOf(c.gates, "s1")
				up := new(gate.Uptime)

				boot := lifecycle.Step{Do: func(context.Context) error { return tt.bootErr }}
				require.ErrorIs(t, up.StartAfter(boot, d).Do(ctx), tt.bootErr)
				time.Sleep(minUptime)
				const endsWithWait = false
				require.NoError(t, stub.Step(ctx, up.RestartAfter([]lifecycle.Step{tt.action}, endsWithWait)[0]))

				for _, want := range []time.Duration{tt.takes, minUptime} { // only the first wait is shortened
					began := time.Now()
					require.NoError(t, d.WaitBackInServiceStep(up).Do(ctx))
					require.Equal(t, want, time.Since(began))
				}
			})
		})
	}
}
