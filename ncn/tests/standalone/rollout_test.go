package standalone_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestRolloutStopsAtAnUnhealthyHost(t *testing.T) {
	rig.Run(t, sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)
		lb.unhealthy = "host2"

		rig.RequireFailedCheck(t, runRollout(t.Context(), f.Site, "host1", "host2", "host3"), "http")
		require.ErrorAs(t, f.Reboot("host3"), new(*ncn.DisruptionLimitError))
		require.Equal(t, map[string]bool{"host2": true}, lb.out)

		lb.unhealthy = ""
		require.NoError(t, runRollout(t.Context(), f.Site, "host1", "host2", "host3"))
		require.Equal(t, []string{"host1", "host2", "host3"}, listRebooted(f))
		require.Equal(t, 1, lb.maxOut)
		requireAllInService(t, f, lb)
	})
}

// The rollout is killed at a later journal record each time, until it finishes before the kill.
func TestRolloutKillEnumeration(t *testing.T) {
	stride := level.Size(11, 11, 1)
	for _, fault := range []string{"none", "unhealthy", "busy"} {
		for record, wasKilled := 0, true; wasKilled; record += stride {
			wasKilled = false
			rig.Subtest(t, fmt.Sprintf("%s/record %d", fault, record), sshOnly(2), func(t *testing.T, f *rig.Fixture) {
				lb := addBalancer(f.Site)
				if fault == "busy" {
					lb.busy = "host1"
				}
				wasKilled = runRolloutUntilKilled(f, record, "host1", "host2")

				if fault == "unhealthy" && lb.out["host1"] {
					lb.unhealthy = "host1"
					require.Error(t, runRollout(t.Context(), f.Site, "host1", "host2"))
					require.True(t, lb.out["host1"])
				}

				lb.unhealthy, lb.busy = "", ""
				err := runRollout(t.Context(), f.Site, "host1", "host2")
				if fault == "busy" && errors.Is(err, lifecycle.Deferred) {
					err = runRollout(t.Context(), f.Site, "host1", "host2")
				}

				require.NoError(t, err)
				require.ElementsMatch(t, []string{"host1", "host2"}, listRebooted(f))
				require.Equal(t, 1, lb.maxOut)
				requireAllInService(t, f, lb)
			})
		}
	}
}

// runRolloutUntilKilled kills the rollout's process after the given number of journal writes.
func runRolloutUntilKilled(f *rig.Fixture, writes int, hosts ...string) (wasKilled bool) {
	ctx, cancel := context.WithCancel(f.T.Context())
	defer cancel()
	process := f.Journal().Process("first")
	site := *f.Site
	site.Journal = process

	var count atomic.Int64
	f.Journal().OnAppend(func(bool, journal.Lease, journal.Record) error {
		if count.Add(1) <= int64(writes) {
			return nil
		}
		process.Kill()
		cancel()
		return errors.New("killed")
	})
	defer f.Journal().OnAppend(nil)

	_ = runRollout(ctx, &site, hosts...)
	return ctx.Err() != nil
}

func TestHostThatRejoinedDuringAnInterruptionLeavesAgain(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)
		require.Error(t, f.InterruptAfter("safe-to-stop", ncn.OpReboot, "host1"))
		clear(lb.out) // An operator puts the host back, and it gets connections.
		lb.busy = "host1"

		rig.RequireFailedCheck(t, f.Jobs().Execute(t.Context(), "j"), "connections")
		require.Empty(t, listRebooted(f))

		lb.busy = ""
		require.NoError(t, f.Jobs().Run(t.Context(), f.NewSpec(ncn.OpReboot, "host1"), job.WithID("j")))
		require.Equal(t, 2, lb.leaves)
		requireAllInService(t, f, lb)
	})
}

func TestProgramsWithSeparateJournalsShareTheLimit(t *testing.T) {
	hosts := []string{"host1", "host2", "host3", "host4"}
	for _, limit := range []int{1, 2} {
		rig.Subtest(t, fmt.Sprint("limit ", limit), sshOnly(4), func(t *testing.T, f *rig.Fixture) {
			f.Site.Limits.MaxUnavailable = limit
			lb := addBalancer(f.Site)

			errs := make([]error, len(hosts))
			var programs sync.WaitGroup
			for i, host := range hosts {
				site := f.SiteWithOtherJournal()
				programs.Go(func() { errs[i] = ncn.Reboot(t.Context(), site.Host(host)) })
			}
			programs.Wait()

			require.NoError(t, errors.Join(errs...))
			require.ElementsMatch(t, hosts, listRebooted(f))
			require.Equal(t, limit, lb.maxOut)
		})
	}
}

func TestDeadHostCountsAgainstTheLimit(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		f.Site.Limits.DisruptionDeadline = time.Hour
		submitRollout(f, "host1", "host2")
		f.Machine("host2").PowerOff()
		f.Wait(time.Minute)

		require.ErrorIs(t, runRollout(t.Context(), f.Site, "host1", "host2"), lifecycle.Precondition)

		require.Empty(t, listRebooted(f))
	})
}

func TestSkippedHostStillCountsForOtherJobs(t *testing.T) {
	rig.Run(t, sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		f.Site.Limits.DisruptionDeadline = time.Hour
		lb := addBalancer(f.Site)
		lb.unhealthy = "host1"
		rig.RequireFailedCheck(t, runRollout(t.Context(), f.Site, "host1", "host2"), "http")
		require.NoError(t, f.Jobs().Skip(t.Context(), "rollout", "host1", "bad disk"))
		require.Error(t, runRollout(t.Context(), f.Site, "host1", "host2"), "host1 is still broken")
		require.Contains(t, listRebooted(f), "host2", "the skip lets its own job proceed")

		require.ErrorIs(t, f.Run(ncn.OpReboot, "host3", "host2"), lifecycle.Precondition)
		require.NotContains(t, listRebooted(f), "host3")

		f.Spec.Policy.MaxUnavailable.Count = 2
		require.NoError(t, f.Run(ncn.OpReboot, "host3", "host2"))
	})
}

func TestRolloutCanMixStandaloneHostsAndClusterNodes(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 1, Masters: 3, Workers: 2}, func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)

		require.NoError(t, runRollout(t.Context(), f.Site, "host1", "worker1", "master1"))

		require.Equal(t, 3, lb.leaves)
		require.Equal(t, 1, lb.maxOut)
		requireAllInService(t, f, lb)
	})
}

func TestPlatformDoesNotApplyToStandaloneHosts(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 1, Masters: 1, Workers: 2}, func(t *testing.T, f *rig.Fixture) {
		f.Site.Platform.Checks = []ncn.Check{{
			Name: "agent", Before: ncn.Planning,
			Run: func(context.Context, ncn.Task) error { return errors.New("the platform's agent is missing") },
		}}

		rig.RequireFailedCheck(t, f.Reboot("worker1"), "agent")
		require.NoError(t, f.Reboot("host1"))
	})
}

func TestFailedHostBlocksTheTimerUntilItRecovers(t *testing.T) {
	rig.Run(t, sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)
		service := addRedis(f, "host2")
		f.After("record-services", service.damage)
		rig.PutFile(t, f.Cluster, "host2", "/run/reboot-required", "")
		rig.PutFile(t, f.Cluster, "host3", "/run/reboot-required", "")
		timer := ncn.Timer{Site: f.Site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"host1", "host2", "host3"}}}

		_, err := timer.Run(t.Context())
		rig.RequireFailedCheck(t, err, "services")

		f.Wait(24 * time.Hour)
		_, err = timer.Run(t.Context())
		require.ErrorAs(t, err, new(*ncn.TimerBlockedError))
		require.Equal(t, []string{"host2"}, listRebooted(f))

		service.repair()
		_, err = timer.Run(t.Context())
		require.NoError(t, err)
		require.Equal(t, []string{"host2", "host3"}, listRebooted(f))
		requireAllInService(t, f, lb)
	})
}

func TestTimerDefersDeadAndRetiredHosts(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		f.Machine("host2").PowerOff()
		f.Wait(time.Minute)
		rig.PutFile(t, f.Cluster, "host1", "/run/reboot-required", "")
		timer := ncn.Timer{Site: f.Site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"host1", "host2", "retired"}}}

		began := time.Now()
		_, err := timer.Run(t.Context())
		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Less(t, time.Since(began), time.Hour, "the timer does not wait for the dead host")
		require.Empty(t, listRebooted(f), "the dead host uses up the limit")

		timer.Spec.Policy.MaxUnavailable.Count = 2
		_, err = timer.Run(t.Context())
		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, []string{"host1"}, listRebooted(f))
	})
}
