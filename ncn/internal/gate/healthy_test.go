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
	runRows(t, gate.Cluster.CheckHealthy, "w1", nil, []row{
		{"healthy", nil, open},
		{"cordoned", cordoned("w1"), open},
		{"etcd has no say", sickMember("m1"), open},
		{"unreachable", unreachable("w1"), waits},
		{"another host key", untrusted("w1"), waits},
		{"shutting down", stopping("w1"), waits},
		{"wiped", wiped("w1"), waits},
		{"no Node", noNode("w1"), waits},
		{"not ready", notReady("w1"), waits},
		{"ready on an earlier boot", rebooted("w1"), waits},
	})
}

func TestMasterIsBack(t *testing.T) {
	unnamed := renamed("m1", "m2", "m3")
	runRows(t, gate.Cluster.CheckHealthy, "m1", nil, []row{
		{"healthy", nil, open},
		{"the member is sick", sickMember("m1"), waits},
		{"the member has not started", unstarted("m1"), waits},
		{"no member", noMember("m1"), waits},
		{"another member is sick", sickMember("m3"), open},
		{"the static pods are ready", apiPod("m1", "m2", "m3"), open},
		{"a static pod is not ready", unreadyPod("m1"), waits},
		{"a component is missing", apiPod("m2", "m3"), waits},
		{"a static pod of another master is not ready", unreadyPod("m3"), open},
		{"unnamed members", unnamed, open},
		{"an unnamed member is sick", all(unnamed, sickMember("m3")), waits},
		{"an external member is sick", all(externalEtcd, sickMember("m3")), open},
		{"external etcd, and a pod is not ready", all(externalEtcd, unreadyPod("m1")), waits},
	})
	runRows(t, gate.Cluster.CheckHealthy, "m1", noEtcdClient, []row{
		{"a pod of etcd", etcdPod("m1"), open},
		{"no sign of etcd", removed("m3"), waits},
		{"the only master needs no sign", removed("m2", "m3"), open},
		{"the unit is stopped", all(etcdPod("m1"), unitStopped("m1")), waits},
		{"the node dies between two probes", all(etcdPod("m1"), afterProbes("m1", 1, unreachable("m1"))), waits},
		{"etcd is on other servers", withEtcdRole("m2", "m3"), open},
		{"etcd is on a sick server", all(withEtcdRole("m3"), unlisted("m3"), notReady("m3")), open},
		{"etcd is on other servers, and a pod is not ready", all(withEtcdRole("m2", "m3"), unreadyPod("m1")), waits},
	})
}

func TestStorageNodeIsBack(t *testing.T) {
	runRows(t, gate.Cluster.CheckHealthy, "s1", nil, []row{
		{"healthy", nil, open},
		{"unreachable", unreachable("s1"), waits},
		{"an OSD is down", osdDown("s1"), waits},
		{"Ceph warns", cephWarns, waits},
	})
}

func TestWaitBackInService(t *testing.T) {
	wait := askStep(func(o gate.Disruption) lifecycle.Step { return o.WaitBackInServiceStep(new(gate.Uptime)) })
	runRows(t, wait, "w1", nil, []row{
		{"healthy", nil, open},
		{"unreachable", unreachable("w1"), lifecycle.Timeout},
		{"canceled", all(unreachable("w1"), canceled), lifecycle.Canceled},
		{"not ready", notReady("w1"), lifecycle.Timeout},
	})
	runRows(t, wait, "s1", nil, []row{{"a storage node", nil, open}})
}

func TestIsStillBackNeedsNewEvidence(t *testing.T) {
	beatsAt := func(at time.Time) change { return func(w *world) { w.heartbeat = func() time.Time { return at } } }
	old, none := beatsAt(time.Unix(1, 0)), beatsAt(time.Time{})
	afterFirstBeat := func(c change) change {
		return func(w *world) {
			beat := w.heartbeat
			w.heartbeat = func() time.Time { c(w); return beat() }
		}
	}
	ask := func(c gate.Cluster, ctx context.Context, node lifecycle.Node) error {
		return c.CheckStillHealthy(ctx, node, new(gate.Uptime))
	}
	runRows(t, ask, "w1", nil, []row{
		{"healthy", nil, open},
		{"unreachable", unreachable("w1"), waits},
		{"not ready", notReady("w1"), waits},
		{"an old heartbeat", old, waits},
		{"no heartbeat", none, waits},
		{"the heartbeat vanishes", afterFirstBeat(none), waits},
		{"an old heartbeat appears", all(none, afterFirstBeat(old)), waits},
		{"canceled", all(old, canceled), lifecycle.Canceled},
		{"not ready after the heartbeat", afterFirstBeat(notReady("w1")), waits},
		{"restarts during the wait", afterFirstBeat(rebooted("w1")), refused},
	})
	runRows(t, ask, "s1", nil, []row{
		{"a storage node has no kubelet", nil, open},
		{"an OSD is down", osdDown("s1"), waits},
	})
}

func TestChecksCountForTheBootOfTheLastWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, node, up := newWorld(), nodeNamed("s1"), new(gate.Uptime)
		ctx := w.context(t)
		require.NoError(t, w.gates.WaitBackInService(ctx, node, up, time.Hour))
		rebooted("s1")(w)
		require.ErrorIs(t, w.gates.CheckStillHealthy(ctx, node, up), gate.ErrRestarted)

		require.NoError(t, w.gates.WaitBackInService(ctx, node, up, time.Hour))
		require.NoError(t, w.gates.CheckStillHealthy(ctx, node, up))
		unreachable("s1")(w)
		w.machines["s1"] = new(gate.Machine)
		require.ErrorIs(t, w.gates.CheckStillHealthy(ctx, node, up), gate.ErrUnreachable)
	})
}

func TestNodeMustStayOnOneBoot(t *testing.T) {
	responds := func(w *world) { clear(w.probeErr) }
	for name, tt := range map[string]struct {
		change change
		takes  time.Duration
	}{
		"healthy":                {nil, minUptime},
		"reboots":                {afterProbes("s1", 2, rebooted("s1")), 20*time.Second + minUptime},
		"is briefly unreachable": {all(afterProbes("s1", 1, unreachable("s1")), afterProbes("s1", 2, responds)), 50 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, wait := range []lifecycle.Step{
					disruptionOf(newWorld(tt.change).gates, "s1").WaitBackInServiceStep(new(gate.Uptime)),
					disruptionOf(newWorld(tt.change, wiped("s1"), cephStopped("s1")).gates, "s1").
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
	for name, tt := range map[string]struct {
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
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(func(w *world) { w.run.Resumed = tt.isResumed })
				ctx, o, up := w.context(t), disruptionOf(w.gates, "s1"), new(gate.Uptime)
				boot := lifecycle.Step{Do: func(context.Context) error { return tt.bootErr }}
				require.ErrorIs(t, up.StartAfter(boot, o).Do(ctx), tt.bootErr)
				time.Sleep(minUptime)
				require.NoError(t, stub.Step(ctx, up.RestartAfter([]lifecycle.Step{tt.action}, false)[0]))
				for _, want := range []time.Duration{tt.takes, minUptime} { // the noted boot serves once
					began := time.Now()
					require.NoError(t, o.WaitBackInServiceStep(up).Do(ctx))
					require.Equal(t, want, time.Since(began))
				}
			})
		})
	}
}
