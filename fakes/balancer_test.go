package fakes_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

var threeHosts = fakes.Layout{Standalone: 3}

// poolAction returns an action that passes its node to a method of a load balancer.
func poolAction(name string, phase ncn.Phase, method func(context.Context, string) error) ncn.Action {
	return rig.AlwaysAction(name, phase, ncn.Func(func(ctx context.Context, task ncn.Task) error {
		return method(ctx, task.Node.Name)
	}))
}

// addPool adds a pool, and the two actions with which a correct program drives it.
func addPool(f *rig.Fixture, name string, hosts ...string) *fakes.LoadBalancer {
	lb := f.AddLoadBalancer(name, hosts...)
	f.Site.Actions = append(f.Site.Actions,
		poolAction("leave-"+name, ncn.BeforeDisruption, lb.Remove), poolAction("join-"+name, ncn.Returned, lb.Add))
	return lb
}

func doNothing(context.Context, ncn.Task) error { return nil }

func TestLoadBalancerReportsMistakes(t *testing.T) {
	flash := rig.AlwaysAction("flash", ncn.Drained, ncn.Func(doNothing))
	leave := func(lb *fakes.LoadBalancer) ncn.Action { return poolAction("leave", ncn.BeforeDisruption, lb.Remove) }
	redSensor := ncn.Check{Name: "sensor", Run: func(context.Context, ncn.Task) error {
		return ncn.Permanent(errors.New("it is red"))
	}}

	tests := map[string]struct {
		program func(*testing.T, *fakes.Cluster, *ncn.Site, *fakes.LoadBalancer)
		want    string
	}{
		"reboot in the pool": {
			func(t *testing.T, _ *fakes.Cluster, site *ncn.Site, _ *fakes.LoadBalancer) {
				require.NoError(t, ncn.Reboot(t.Context(), site.Host("host1")))
			},
			"host1 is turned off while it is in the pool web",
		},
		"reboot over SSH in the pool": {
			func(t *testing.T, _ *fakes.Cluster, site *ncn.Site, _ *fakes.LoadBalancer) {
				site.Power = nil
				require.NoError(t, ncn.Reboot(t.Context(), site.Host("host1")))
			},
			"host1 is rebooted while it is in the pool web",
		},
		"power command without a job": {
			func(t *testing.T, c *fakes.Cluster, _ *ncn.Site, _ *fakes.LoadBalancer) {
				require.NoError(t, power.TurnOff(t.Context(), c.Power(), power.BMC{Host: c.Machine("host1").BMC()}))
			},
			"host1 is turned off while it is in the pool web",
		},
		"Go action in the pool": {
			func(t *testing.T, _ *fakes.Cluster, site *ncn.Site, _ *fakes.LoadBalancer) {
				site.Actions = []ncn.Action{flash}
				require.NoError(t, ncn.Maintain(t.Context(), site.Host("host1")))
			},
			"host1 gets the drained action flash while it is in the pool web",
		},
		"leaves too late": {
			func(t *testing.T, _ *fakes.Cluster, site *ncn.Site, lb *fakes.LoadBalancer) {
				site.Actions = []ncn.Action{flash, poolAction("leave", ncn.Booted, lb.Remove)}
				require.NoError(t, ncn.Maintain(t.Context(), site.Host("host1")))
			},
			"host1 gets the drained action flash while it is in the pool web",
		},
		"leaves only one of its pools": {
			func(t *testing.T, c *fakes.Cluster, site *ncn.Site, lb *fakes.LoadBalancer) {
				c.AddLoadBalancer("api", "host1", "host3")
				site.Actions = []ncn.Action{leave(lb)}
				require.NoError(t, ncn.Reboot(t.Context(), site.Host("host1")))
			},
			"host1 is turned off while it is in the pool api",
		},
		"rejoins in Booted": {
			func(t *testing.T, _ *fakes.Cluster, site *ncn.Site, lb *fakes.LoadBalancer) {
				site.Actions = []ncn.Action{leave(lb), poolAction("join", ncn.Booted, lb.Add)}
				site.Checks = []ncn.Check{{Name: "http", Run: doNothing}}
				require.NoError(t, ncn.Reboot(t.Context(), site.Host("host1")))
			},
			"host1 was changed, and rejoins the pool web before .*http",
		},
		"rejoins in Booted, with only the built-in checks": {
			func(t *testing.T, _ *fakes.Cluster, site *ncn.Site, lb *fakes.LoadBalancer) {
				site.Actions = []ncn.Action{leave(lb), flash, poolAction("join", ncn.Booted, lb.Add)}
				require.NoError(t, ncn.Maintain(t.Context(), site.Host("host1")))
			},
			"host1 was changed, and rejoins the pool web before .*services",
		},
		"ended script rejoins after a failed check": {
			func(t *testing.T, c *fakes.Cluster, site *ncn.Site, lb *fakes.LoadBalancer) {
				script := ncn.Script{On: ncn.Controller, Run: "lb leave", Ended: "lb join"}
				site.Actions = []ncn.Action{rig.AlwaysAction("lb", ncn.BeforeDisruption, script)}
				site.Checks = []ncn.Check{redSensor}
				c.HandleCommand("action.lb", lb.HandleRemove)
				c.HandleCommand("action.lb.ended", lb.HandleAdd)
				require.Error(t, ncn.Reboot(t.Context(), site.Host("host1")))
			},
			"host1 was changed, and rejoins the pool web before .*sensor",
		},
		"rejoins after a failed job": {
			func(t *testing.T, _ *fakes.Cluster, site *ncn.Site, lb *fakes.LoadBalancer) {
				site.Actions, site.Checks = []ncn.Action{leave(lb), flash}, []ncn.Check{redSensor}
				require.Error(t, ncn.Maintain(t.Context(), site.Host("host1")))
				require.NoError(t, lb.Add(t.Context(), "host1"))
			},
			"host1 was changed, and rejoins the pool web before .*sensor",
		},
		"rejoins after a failed job and a power cycle": {
			func(t *testing.T, _ *fakes.Cluster, site *ncn.Site, lb *fakes.LoadBalancer) {
				site.Actions, site.Checks = []ncn.Action{leave(lb)}, []ncn.Check{redSensor}
				require.Error(t, ncn.Reboot(t.Context(), site.Host("host1")))
				require.NoError(t, ncn.PowerCycle(t.Context(), site.Host("host1"), ncn.Force("it may help")))
				time.Sleep(time.Hour)
				require.NoError(t, lb.Add(t.Context(), "host1"))
			},
			"host1 was changed, and rejoins the pool web before .*sensor",
		},
		"rejoins while it is down": {
			func(t *testing.T, c *fakes.Cluster, _ *ncn.Site, lb *fakes.LoadBalancer) {
				require.NoError(t, lb.Remove(t.Context(), "host1"))
				require.NoError(t, power.TurnOff(t.Context(), c.Power(), power.BMC{Host: c.Machine("host1").BMC()}))
				require.NoError(t, lb.Add(t.Context(), "host1"))
			},
			"host1 rejoins the pool web before it has booted again",
		},
		"empties the pool": {
			func(t *testing.T, _ *fakes.Cluster, site *ncn.Site, lb *fakes.LoadBalancer) {
				site.Actions = []ncn.Action{leave(lb), poolAction("join", ncn.Returned, lb.Add)}
				require.NoError(t, rig.RunRebootJob(t.Context(), site, 2, "host1", "host2"))
			},
			"host. leaves the pool web, which has no other host that is up",
		},
		"leaves only a dead host": {
			func(t *testing.T, c *fakes.Cluster, _ *ncn.Site, lb *fakes.LoadBalancer) {
				c.Machine("host2").Crash()
				require.NoError(t, lb.Remove(t.Context(), "host1"))
			},
			"host1 leaves the pool web, which has no other host that is up",
		},
		"unknown journal": {
			func(t *testing.T, _ *fakes.Cluster, site *ncn.Site, lb *fakes.LoadBalancer) {
				site.Journal = journal.NewMemory()
				site.Actions = []ncn.Action{leave(lb), flash, poolAction("join", ncn.Booted, lb.Add)}
				require.NoError(t, ncn.Maintain(t.Context(), site.Host("host1")))
			},
			"pass the program's journal to Cluster.SetStoresForChecks",
		},
		"misspelled host": {
			func(_ *testing.T, c *fakes.Cluster, _ *ncn.Site, _ *fakes.LoadBalancer) {
				c.AddLoadBalancer("db", "hots3")
			},
			`the pool db lists "hots3", but the cluster has no such host`,
		},
		"no hosts": {
			func(_ *testing.T, c *fakes.Cluster, _ *ncn.Site, _ *fakes.LoadBalancer) { c.AddLoadBalancer("db") },
			"the pool db has no hosts",
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(&failureText{TB: t}, threeHosts)
				lb := cluster.AddLoadBalancer("web", "host1", "host2")

				tt.program(t, cluster, cluster.Site(), lb)

				require.Equal(t, []string{"I25"}, violatedInvariants(cluster), cluster.Check())
				require.Regexp(t, tt.want, cluster.Check()[0].Detail)
			})
		})
	}
}

func TestLoadBalancerAcceptsCorrectPrograms(t *testing.T) {
	programs := map[string]func(*testing.T, *rig.Fixture, string){
		"reboot": func(t *testing.T, f *rig.Fixture, host string) { require.NoError(t, f.Reboot(host)) },
		"power off and on": func(t *testing.T, f *rig.Fixture, host string) {
			if f.RoleOf(host) == ncn.Standalone {
				f.RunAll(host, ncn.OpPowerOff, ncn.OpPowerOn, ncn.OpUnlock)
			} else {
				f.RunAll(host, ncn.OpDrain, ncn.OpPowerOff, ncn.OpPowerOn, ncn.OpUncordon)
			}
		},
		"skipped host": func(t *testing.T, f *rig.Fixture, host string) {
			require.NoError(t, ncn.Maintain(t.Context(), f.Site.Host(host), ncn.WithAction(ncn.Patch, nil)))
			require.Zero(t, rig.CountCalls(f.Cluster, fakes.BalancerRemove, ""))
		},
		"lost replies": func(t *testing.T, f *rig.Fixture, host string) {
			f.LoseReply(fakes.BalancerRemove.On(host))
			f.LoseReply(fakes.BalancerAdd.On(host))
			require.ErrorIs(t, f.Reboot(host, ncn.WithID("j")), lifecycle.Unknown)
			require.NoError(t, f.Reboot(host, ncn.WithID("j")))
		},
		"failed rejoin is retried": func(t *testing.T, f *rig.Fixture, host string) {
			f.Fail(fakes.BalancerAdd.On(host), lifecycle.Denied)
			require.Error(t, f.Reboot(host, ncn.WithID("j")))
			require.NoError(t, f.Reboot(host, ncn.WithID("j")))
		},
		"unchanged host is abandoned after an earlier job": func(t *testing.T, f *rig.Fixture, host string) {
			step := lifecycle.Step{Effect: lifecycle.Idempotent, Do: func(context.Context) error { return nil }}
			cleanup := step
			cleanup.ID = "cleanup"
			work := rig.FixedSteps([]lifecycle.Step{step}, cleanup)
			f.Site.Actions = append(f.Site.Actions, rig.AlwaysAction("flash", ncn.Drained, work))
			require.NoError(t, f.Reboot(host))
			f.AddFailingCheck(ncn.Shutdown, host)
			require.Error(t, f.Reboot(host))
		},
		"continued after a failed check": func(t *testing.T, f *rig.Fixture, host string) {
			repair := f.AddFailingCheck(ncn.Return, host)
			require.Error(t, f.Reboot(host, ncn.WithID("j")))
			repair()
			require.NoError(t, f.Reboot(host, ncn.WithID("j")))
		},
		"repair by a later job": func(t *testing.T, f *rig.Fixture, host string) {
			repair := f.AddFailingCheck(ncn.Return, host)
			require.Error(t, f.Reboot(host))
			fix := f.AddAction("fix", ncn.Drained, func(context.Context, ncn.Task) error {
				repair()
				return nil
			})
			require.NoError(t, ncn.Maintain(t.Context(), f.Site.Host(host), fix))
		},
		"repair by a power cycle": func(t *testing.T, f *rig.Fixture, host string) {
			repair := f.AddFailingCheck(ncn.Return, host)
			require.Error(t, f.Reboot(host))
			require.NoError(t, ncn.PowerCycle(t.Context(), f.Site.Host(host), ncn.Force("it may help")))
			time.Sleep(time.Hour)
			repair()
			require.NoError(t, ncn.Unlock(t.Context(), f.Site.Host(host)))
		},
		"unlock with a waived check": func(t *testing.T, f *rig.Fixture, host string) {
			f.AddFailingCheck(ncn.Return, host)
			require.Error(t, f.Reboot(host))
			require.NoError(t, ncn.Unlock(t.Context(), f.Site.Host(host), ncn.Waive("sensor", "it is broken")))
		},
		"unlock with a waived action": func(t *testing.T, f *rig.Fixture, host string) {
			f.BreakFirmware(host)
			require.NoError(t, ncn.Unlock(t.Context(), f.Site.Host(host), ncn.Waive("flash", "tomorrow")))
		},
	}

	for _, hosts := range [][]string{{"host1", "host2"}, {"worker1", "worker2"}} {
		for name, program := range programs {
			rig.Subtest(t, hosts[0]+"/"+name, rig.LayoutWith(hosts[0]), func(t *testing.T, f *rig.Fixture) {
				f.PollLessOften()
				web, api := addPool(f, "web", hosts...), addPool(f, "api", hosts...)

				program(t, f, hosts[0])

				require.Equal(t, hosts, web.Members())
				require.Equal(t, hosts, api.Members())
			})
		}
	}
}

func TestLoadBalancerAcceptsARebuild(t *testing.T) {
	for _, host := range []string{"worker2", "ncn-w002", "ncn-s002"} {
		rig.Subtest(t, host, rig.LayoutWith(host), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			addPool(f, "web", host, rig.PeerOf(host))

			require.NoError(t, f.Run(ncn.OpRebuild, host))

			f.AssertInService(t)
		})
	}

	rig.Subtest(t, "step by step", rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		addPool(f, "web", "ncn-w002", "ncn-w003")

		f.RunAll("ncn-w002", f.RebuildOperations("ncn-w002")...)

		f.AssertInService(t)
	})
}

func TestHostMayRejoinAfterAForcedUnlock(t *testing.T) {
	rig.Run(t, threeHosts, func(t *testing.T, f *rig.Fixture) {
		lb := addPool(f, "web", "host1", "host2")
		f.AddFailingCheck(ncn.Return, "host1")
		require.Error(t, f.Reboot("host1"))

		require.NoError(t, ncn.Unlock(t.Context(), f.Site.Host("host1"), ncn.Force("it looks fine")))
		require.Equal(t, "unfinished work: host1 is out of the pool web\n", unfinishedWork(t, f.Cluster))
		require.NoError(t, lb.Add(t.Context(), "host1"))

		f.AssertInService(t)
	})
}

func TestLoadBalancerOutsideAJob(t *testing.T) {
	runInBubble(t, threeHosts, func(t *testing.T, cluster *fakes.Cluster) {
		lb := cluster.AddLoadBalancer("web", "host1", "host2")

		require.ErrorIs(t, lb.Remove(t.Context(), "host3"), lifecycle.NotFound)
		require.ErrorIs(t, lb.HandleAdd(nil, nil, nil, nil, nil), lifecycle.Invalid)
		for range 2 {
			require.NoError(t, lb.Remove(t.Context(), "host1"))
		}
		require.Equal(t, []string{"host2"}, lb.Members())

		require.NoError(t, lb.Remove(fakes.AllowUnsafe(t.Context()), "host2"))
		require.Empty(t, lb.Members())

		setPower(t, cluster, "host1", power.ActionCycle)
		time.Sleep(time.Hour)
		for range 2 {
			require.NoError(t, lb.Add(t.Context(), "host1"))
		}
		cluster.Machine("host1").Crash() // a fault, and not the program's doing
		require.Equal(t, []string{"host1"}, lb.Members())
	})
}

func TestLoadBalancerAcceptsAKilledPatchRun(t *testing.T) {
	hosts := []string{"host1", "host2"}
	spec := ncn.Spec{
		Op: ncn.OpMaintain, Hosts: hosts, Actions: []ncn.Use{{Name: ncn.Patch}}, RebootIf: "reboot-required",
	}

	for at, wasKilled := 1, true; wasKilled; at += rig.KillStride() {
		wasKilled = false
		rig.Subtest(t, fmt.Sprint("point ", at), threeHosts, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			addPool(f, "web", hosts...)
			f.Site.Checks = []ncn.Check{{Name: "http", Run: doNothing}}
			f.Machine("host1").SetUpdates(fakes.Updates{Pending: []string{"linux"}, NeedsReboot: true})
			f.Machine("host2").SetUpdates(fakes.Updates{Pending: []string{"openssl"}})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			first := f.Journal().Process("first")
			f.Site.Journal = first
			injector := &rig.CrashInjector{At: at, OnKill: func() { first.Kill(); cancel() }}
			injector.InstallHooks(f.Cluster)

			_ = f.Jobs().Run(ctx, spec, job.WithID("j")) // the repeated call returns the result
			f.OnCall(nil, nil)
			f.Journal().OnAppend(nil)
			wasKilled = injector.Dead
			f.Site.Journal = f.Journal().Process("second")

			require.NoError(t, f.Jobs().Run(t.Context(), spec, job.WithID("j")), injector.Where)
			f.AssertInService(t)
		})
	}
}
