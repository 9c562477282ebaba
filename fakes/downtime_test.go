package fakes_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

var threeWorkers = fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3}

// addWebPods adds the Deployment shop/web, with one pod on each of the nodes.
func addWebPods(cluster *fakes.Cluster, nodes ...string) {
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "Deployment", Namespace: "shop", Name: "web", Replicas: len(nodes), On: nodes, ReadinessProbe: true,
	})
}

func failuresOf(t *testing.T, assert func(fakes.TB)) string {
	failures := &failureText{TB: t}
	assert(failures)
	return failures.String()
}

func TestDowntimeOfAWorkloadInAReboot(t *testing.T) {
	rig.Subtest(t, "start-first", threeWorkers, func(t *testing.T, f *rig.Fixture) {
		addWebPods(f.Cluster, "worker1")
		f.Site.Drain.StartFirst = lifecycle.Duration(5 * time.Minute)

		require.NoError(t, f.Reboot("worker1"))

		f.AssertNoDowntime(t, "shop", "web")
		require.Zero(t, f.Downtime(t, "shop", "web"))
	})

	rig.Subtest(t, "eviction", threeWorkers, func(t *testing.T, f *rig.Fixture) {
		addWebPods(f.Cluster, "worker1")

		require.NoError(t, f.Reboot("worker1"))

		require.Equal(t, 10*time.Second, f.Downtime(t, "shop", "web"), "the time that the new pod needs to start")
		require.Equal(t, "the workload shop/web was down for 10s\n",
			failuresOf(t, func(tb fakes.TB) { f.AssertNoDowntime(tb, "shop", "web") }))
	})

	rig.Subtest(t, "two replicas", threeWorkers, func(t *testing.T, f *rig.Fixture) {
		addWebPods(f.Cluster, "worker1", "worker2")

		require.NoError(t, f.Reboot("worker1"))

		f.AssertNoDowntime(t, "shop", "web")
	})
}

func TestWorkloadIsDownBeforeKubernetesNotices(t *testing.T) {
	runInBubble(t, threeWorkers, func(t *testing.T, cluster *fakes.Cluster) {
		addWebPods(cluster, "worker1")

		cluster.Machine("worker1").Crash()
		time.Sleep(7 * time.Second)

		require.Equal(t, "the workload shop/web was down for 7s, and is still down\n",
			failuresOf(t, func(tb fakes.TB) { cluster.AssertNoDowntime(tb, "shop", "web") }))

		// The node is NotReady after 40 s. Its pod is replaced 5 minutes later, which takes 10 s.
		time.Sleep(time.Hour)
		require.Equal(t, 350*time.Second, cluster.Downtime(t, "shop", "web"))
	})
}

func TestWorkloadRecoversOnItsRebootedNode(t *testing.T) {
	runInBubble(t, threeWorkers, func(t *testing.T, cluster *fakes.Cluster) {
		addWebPods(cluster, "worker1")

		cluster.Machine("worker1").Reboot()
		time.Sleep(time.Hour)

		require.Equal(t, 140*time.Second, cluster.Downtime(t, "shop", "web"),
			"90 s for the firmware, 30 s for the system, 10 s for the kubelet and 10 s for the pod")
	})
}

func TestDowntimeOfAUnit(t *testing.T) {
	const nginx = "nginx.service"
	tests := map[string]struct {
		change func(*fakes.Machine)
		want   time.Duration
	}{
		"nothing": {func(*fakes.Machine) {}, 0},
		"another unit": {
			func(m *fakes.Machine) { m.SetUnit("cron.service", fakes.Unit{Fails: true}) },
			0,
		},
		"reboot":                     {(*fakes.Machine).Reboot, 2 * time.Minute},
		"power loss":                 {(*fakes.Machine).Crash, time.Hour},
		"restart":                    {func(m *fakes.Machine) { m.SetUnit(nginx, fakes.Unit{}) }, time.Nanosecond},
		"failure":                    {func(m *fakes.Machine) { m.SetUnit(nginx, fakes.Unit{Fails: true}) }, time.Hour},
		"removal":                    {func(m *fakes.Machine) { m.RemoveUnit(nginx) }, time.Hour},
		"stop without the suffix":    {func(m *fakes.Machine) { m.SetServiceEnabled("nginx", false) }, time.Hour},
		"restart without the suffix": {func(m *fakes.Machine) { m.SetUnit("nginx", fakes.Unit{}) }, time.Nanosecond},
		"removal without the suffix": {func(m *fakes.Machine) { m.RemoveUnit("nginx") }, time.Hour},
		"two stops": {
			func(m *fakes.Machine) {
				for range 2 {
					m.SetServiceEnabled(nginx, false)
					time.Sleep(time.Second)
					m.SetServiceEnabled(nginx, true)
					time.Sleep(time.Minute)
				}
			},
			2 * time.Second,
		},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, fakes.Layout{Standalone: 1}, func(t *testing.T, f *rig.Fixture) {
			m := f.Machine("host1")
			m.SetUnit(nginx, fakes.Unit{})

			tt.change(m)
			time.Sleep(time.Hour)

			require.Equal(t, tt.want, m.Downtime(t, nginx))
			failures := failuresOf(t, func(tb fakes.TB) { m.AssertNoDowntime(tb, "nginx") })
			require.Equal(t, tt.want == 0, failures == "", failures)
		})
	}
}

func TestCrashOfAUnitIsAnOutage(t *testing.T) {
	runInBubble(t, fakes.Layout{Standalone: 1}, func(t *testing.T, cluster *fakes.Cluster) {
		m := cluster.Machine("host1")
		m.SetUnit("nginx.service", fakes.Unit{CrashInterval: time.Minute})

		time.Sleep(59 * time.Second)
		require.Zero(t, m.Downtime(t, "nginx"))

		time.Sleep(time.Second)
		require.Equal(t, time.Nanosecond, m.Downtime(t, "nginx"))
	})
}

func TestDowntimeOfADatabase(t *testing.T) {
	runInBubble(t, fakes.Layout{Standalone: 1}, func(t *testing.T, cluster *fakes.Cluster) {
		m := cluster.Machine("host1")
		redis := m.AddService("redis", "/var/lib/redis")

		redis.Stop()
		time.Sleep(5 * time.Second)
		require.NoError(t, redis.Start())
		setPower(t, cluster, "host1", power.ActionCycle)
		time.Sleep(time.Hour)

		require.Equal(t, 128*time.Second, m.Downtime(t, "redis"), "5 s stopped, 3 s without power and 2 min booting")
	})
}

func TestUnitIsDownOnAWipedMachine(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 3}, func(t *testing.T, f *rig.Fixture) {
		m := f.Machine("ncn-w002")
		m.SetUnit("agent.service", fakes.Unit{})
		f.PrepareFor(ncn.OpWipe, "ncn-w002")
		m.AssertNoDowntime(t, "agent")

		require.NoError(t, f.Run(ncn.OpWipe, "ncn-w002"))

		require.True(t, m.IsUp())
		require.Contains(t, failuresOf(t, func(tb fakes.TB) { m.AssertNoDowntime(tb, "agent") }), "is still down")
	})
}

func TestDowntimeThatCannotBeMeasuredFailsTheTest(t *testing.T) {
	runInBubble(t, threeWorkers, func(t *testing.T, cluster *fakes.Cluster) {
		addWebPods(cluster) // without pods
		for _, kind := range []string{"Deployment", "StatefulSet"} {
			cluster.Kubernetes().AddWorkload(memkube.Workload{Kind: kind, Namespace: "shop", Name: "db", Replicas: 1})
		}
		m := cluster.Machine("worker1")
		m.SetUnit("nginx.service", fakes.Unit{Fails: true})

		for want, measure := range map[string]func(fakes.TB){
			"shop/wbe does not exist":               func(tb fakes.TB) { cluster.Downtime(tb, "shop", "wbe") },
			"store/web does not exist":              func(tb fakes.TB) { cluster.AssertNoDowntime(tb, "store", "web") },
			"shop/web was never up":                 func(tb fakes.TB) { cluster.AssertNoDowntime(tb, "shop", "web") },
			"shop/db was added more than once":      func(tb fakes.TB) { cluster.Downtime(tb, "shop", "db") },
			"ngnix on worker1 does not exist":       func(tb fakes.TB) { m.AssertNoDowntime(tb, "ngnix") },
			"nginx.service on worker1 was never up": func(tb fakes.TB) { m.Downtime(tb, "nginx") },
		} {
			require.Contains(t, failuresOf(t, measure), want)
		}
	})
}
