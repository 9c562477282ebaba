package standalone_test

import (
	"context"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// redis is a service that a test can break and repair.
type redis struct {
	*fakes.Service
	t       *testing.T
	machine *fakes.Machine
}

func addRedis(f *rig.Fixture, node string) redis {
	f.Site.Timeouts.Services = 3 * time.Minute
	return redis{f.Machine(node).AddService("redis", "/var/lib/redis"), f.T, f.Machine(node)}
}

// damage makes the service fail, also after a reboot.
func (r redis) damage() {
	r.Stop()
	require.NoError(r.t, r.machine.PutFile("/var/lib/redis/dump.rdb", fakes.File{Data: []byte("garbage")}))
	require.Error(r.t, r.Start())
}

func (r redis) repair() {
	require.NoError(r.t, r.machine.PutFile("/var/lib/redis/dump.rdb", fakes.File{Data: []byte("REDIS")}))
	require.NoError(r.t, r.Start())
}

func (r redis) restart() {
	r.Stop()
	require.NoError(r.t, r.Start())
}

// addUpdate returns the option for an action that calls change while the node is out of service.
func addUpdate(f *rig.Fixture, change func()) ncn.Option {
	return f.AddAction("update", ncn.Drained, func(context.Context, ncn.Task) error {
		change()
		return nil
	})
}

func TestUpdateThatBreaksAServiceStopsAtTheFirstHost(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)
		addUpdate(f, addRedis(f, "host1").damage)
		f.Spec.Actions = []ncn.Use{{Name: "update"}}

		err := f.Run(ncn.OpReboot, "host1", "host2")

		rig.RequireFailedCheck(t, err, "services")
		require.ErrorContains(t, err, "redis.service")
		require.Equal(t, []string{"host1"}, listRebooted(f))
		require.True(t, lb.out["host1"])
	})
}

func TestLaterRunsUseTheFirstBaseline(t *testing.T) {
	tests := map[string]func(context.Context, *rig.Fixture) error{
		"a retry": func(_ context.Context, f *rig.Fixture) error {
			return f.Reboot("host1", ncn.WithAction("update", nil), ncn.WithID("patch"))
		},
		"a retry after the lock file was deleted": func(_ context.Context, f *rig.Fixture) error {
			require.NoError(f.T, os.Remove(f.Site.LockFile))
			return f.Reboot("host1", ncn.WithAction("update", nil), ncn.WithID("patch"))
		},
		"a repair with another journal": func(ctx context.Context, f *rig.Fixture) error {
			return ncn.Reboot(ctx, f.SiteWithOtherJournal().Host("host1"))
		},
		"an unlock with another journal": func(ctx context.Context, f *rig.Fixture) error {
			return ncn.Unlock(ctx, f.SiteWithOtherJournal().Host("host1"))
		},
		"a validation": func(ctx context.Context, f *rig.Fixture) error {
			return ncn.Validate(ctx, f.Site.Host("host1"))
		},
		"a health check": func(ctx context.Context, f *rig.Fixture) error {
			return ncn.CheckHealthy(ctx, f.Site.Host("host1"))
		},
	}

	for name, run := range tests {
		rig.Subtest(t, name, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
			service := addRedis(f, "host1")
			rig.RequireFailedCheck(t, f.Reboot("host1", addUpdate(f, service.damage), ncn.WithID("patch")), "services")

			rig.RequireFailedCheck(t, run(t.Context(), f), "services")
			rig.RequireFailedCheck(t, run(t.Context(), f), "services")

			service.repair()
			require.NoError(t, run(t.Context(), f))
		})
	}
}

// breakAndUnlockByForce leaves host1 out of its load balancer, with a broken service and no lock.
func breakAndUnlockByForce(f *rig.Fixture, damage func()) {
	rig.RequireFailedCheck(f.T, f.Reboot("host1", addUpdate(f, damage)), "services")
	require.NoError(f.T, ncn.Unlock(f.T.Context(), f.Site.Host("host1"), ncn.Force("no time today")))
	require.Empty(f.T, f.MaintenanceLocks())
}

func TestBrokenHostStaysOutAfterAForcedUnlock(t *testing.T) {
	tests := map[string]func(context.Context, *rig.Fixture) error{
		"a reboot": func(_ context.Context, f *rig.Fixture) error { return f.Reboot("host1") },
		"a maintenance": func(ctx context.Context, f *rig.Fixture) error {
			other := f.AddAction("other", ncn.Drained, func(context.Context, ncn.Task) error { return nil })
			return ncn.Maintain(ctx, f.Site.Host("host1"), other)
		},
		"a reboot after two more forced unlocks": func(ctx context.Context, f *rig.Fixture) error {
			rig.RequireFailedCheck(f.T, f.Reboot("host1"), "services")
			for range 2 {
				require.NoError(f.T, ncn.Unlock(ctx, f.Site.Host("host1"), ncn.Force("still no time")))
			}
			return f.Reboot("host1")
		},
	}

	for name, run := range tests {
		rig.Subtest(t, name, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
			lb := addBalancer(f.Site)
			breakAndUnlockByForce(f, addRedis(f, "host1").damage)

			rig.RequireFailedCheck(t, run(t.Context(), f), "services")

			require.True(t, lb.out["host1"])
		})
	}
}

func TestBaselineOfAForcedUnlockEndsWhenTheHostReturns(t *testing.T) {
	for _, way := range []string{"repaired", "waived"} {
		rig.Subtest(t, way, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
			lb := addBalancer(f.Site)
			service := addRedis(f, "host1")
			breakAndUnlockByForce(f, service.damage)

			if way == "repaired" {
				service.repair()
				require.NoError(t, f.Reboot("host1"))
				service.damage()
			} else {
				require.NoError(t, f.Reboot("host1", ncn.Waive("services", "Redis has moved")))
			}

			require.NoError(t, f.Reboot("host1"), "Redis is now an old failure")
			requireAllInService(t, f, lb)
		})
	}
}

func TestResumedRunKeepsItsBaseline(t *testing.T) {
	for _, step := range []string{"record-services", "reboot", "check-services", "return-to-service"} {
		rig.Subtest(t, "after "+step, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
			lb := addBalancer(f.Site)
			service := addRedis(f, "host1")
			require.Error(t, f.InterruptAfter(step, ncn.OpReboot, "host1"))
			f.Wait(time.Hour)
			service.damage()

			err := f.Jobs().Execute(t.Context(), "j")

			rig.RequireFailedCheck(t, err, "services")
			require.True(t, lb.out["host1"])
		})
	}
}

func TestAbandonedHostStaysOutIfAServiceHasDied(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)
		service := addRedis(f, "host1")
		lb.busy = "host1"
		f.After("record-services", service.damage)

		rig.RequireFailedCheck(t, f.Reboot("host1"), "connections")
		rig.RequireFailedCheck(t, f.Run(ncn.OpUnlock, "host1"), "services")
		require.True(t, lb.out["host1"])

		service.repair()
		require.NoError(t, f.Run(ncn.OpUnlock, "host1"))
		requireAllInService(t, f, lb)
	})
}

func TestUnlockAfterAPowerCycleChecksTheServices(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 1}, func(t *testing.T, f *rig.Fixture) {
		service := addRedis(f, "host1")
		f.RunAll("host1", ncn.OpPowerCycle)
		service.damage()

		rig.RequireFailedCheck(t, f.Run(ncn.OpUnlock, "host1"), "services")
	})
}

func TestServiceThatKeepsRestartingFailsTheCheck(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		service := addRedis(f, "host1")
		var crashLoop sync.WaitGroup
		defer crashLoop.Wait()
		update := addUpdate(f, func() {
			crashLoop.Go(func() {
				for range 100 {
					time.Sleep(41 * time.Second) // less than MinReady
					service.restart()
				}
			})
		})

		err := ncn.Maintain(t.Context(), f.Site.Host("host1"), update)

		rig.RequireFailedCheck(t, err, "services")
	})
}

func TestOldFailedServiceOnlyCausesAWarningInValidate(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		addRedis(f, "host1").damage()
		warnings := collectWarnings(f.Site)

		require.NoError(t, f.Reboot("host1"))
		require.Empty(t, *warnings)

		require.NoError(t, f.Run(ncn.OpValidate, "host1"))
		require.Contains(t, strings.Join(*warnings, "\n"), "redis.service")
	})
}

func TestServiceThatAnActionStopsIsNotInTheBaseline(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		service := addRedis(f, "host1")
		stop := f.AddAction("stop", ncn.BeforeDisruption, func(context.Context, ncn.Task) error {
			service.Stop()
			return nil
		})
		start := f.AddAction("start", ncn.Returned, func(context.Context, ncn.Task) error { return service.Start() })

		err := ncn.Maintain(t.Context(), f.Site.Host("host1"), stop, addUpdate(f, func() {}), start)

		require.NoError(t, err)
		require.NoError(t, service.SetData("it runs again"))
	})
}

func TestServicesCheckCanBeWaived(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)
		rig.RequireFailedCheck(t, f.Reboot("host1", addUpdate(f, addRedis(f, "host1").damage)), "services")

		err := ncn.Unlock(t.Context(), f.Site.Host("host1"), ncn.Waive("services", "Redis has moved"))

		require.NoError(t, err)
		requireAllInService(t, f, lb)
	})
}

func TestHostWhoseServicesCannotBeListedNeedsAWaiver(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)
		f.OnCall(func(call fakes.Call) error {
			if call.Name == "ncn.service-states" {
				return &lifecycle.ExitError{Status: 127}
			}
			return nil
		}, nil)

		rig.RequireFailedCheck(t, f.Reboot("host1"), "services")
		require.Empty(t, listRebooted(f))
		requireAllInService(t, f, lb)

		require.NoError(t, f.Reboot("host1", ncn.Waive("services", "no systemd")))
	})
}

func TestEachRoleCanRequestTheServicesCheck(t *testing.T) {
	for node, layout := range nodeOfEachRole() {
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			service := addRedis(f, node)
			request := ncn.Spec{Checks: []ncn.Use{{Name: "services"}}}

			rig.RequireFailedCheck(t, f.Reboot(node, request, addUpdate(f, service.damage)), "services")
			rig.RequireFailedCheck(t, f.Run(ncn.OpUnlock, node), "services")

			service.repair()
			require.NoError(t, f.Run(ncn.OpUnlock, node))
		})
	}
}

func TestRebootOfAWipedNodeRejectsTheServicesCheck(t *testing.T) {
	for _, node := range []string{"ncn-w002", "ncn-s002"} {
		rig.Subtest(t, node, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			f.PrepareFor(ncn.OpWipe, node)
			f.RunAll(node, ncn.OpWipe)

			err := f.Reboot(node, ncn.Spec{Checks: []ncn.Use{{Name: "services"}}})

			require.ErrorIs(t, err, lifecycle.Precondition, "this reboot runs no Return checks")
			require.NoError(t, f.Reboot(node))
		})
	}
}

func TestWorkerHasNoServicesCheckByDefault(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, f.Reboot("worker1", addUpdate(f, addRedis(f, "worker1").damage)))
	})
}

func TestCanaryIsSampledAgainAfterItsSoak(t *testing.T) {
	policy := rollout.Policy{Canary: 1, Waves: rollout.Waves{Soak: lifecycle.Duration(time.Hour)}}

	rig.Subtest(t, "an earlier restart is no failure", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		time.AfterFunc(30*time.Minute, addRedis(f, "host1").restart)

		require.NoError(t, f.RebootWith(policy, "host1", "host2"))
	})

	rig.Subtest(t, "a dead service halts the job and its repetition", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		time.AfterFunc(30*time.Minute, addRedis(f, "host1").damage)

		require.ErrorContains(t, f.RebootWith(policy, "host1", "host2"), "redis.service")
		require.ErrorContains(t, f.RebootWith(policy, "host1", "host2"), "redis.service")

		require.NotContains(t, listRebooted(f), "host2")
	})
}
