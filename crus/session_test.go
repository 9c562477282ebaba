package crus_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// TestSlurmKilled kills slurmctld in the seconds after each change, so that the change is lost. No
// job is killed, and no node stays out of service, at any polling interval.
func TestSlurmKilled(t *testing.T) {
	const fastPolling = 200 * time.Millisecond
	tests := []struct{ delay, pollInterval time.Duration }{
		{delay: 0},
		{delay: time.Second},
		{delay: 4 * time.Second},
		{delay: 9 * time.Second},
		{delay: 14 * time.Second},
		{delay: time.Second, pollInterval: fastPolling},
		{delay: 4 * time.Second, pollInterval: fastPolling},
	}
	for _, tt := range level.SampleEvery(5, tests) { // the sample has one delay for each polling interval
		for change := 1; change <= 4; change++ { // drain, resume, of two steps
			t.Run(fmt.Sprintf("%v after change %d, polling %v", tt.delay, change, tt.pollInterval), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster, compute := newTestCluster(t, 8)
					compute.KeepAllNodesBusy(time.Second) // a node that is not drained has a job
					var updates atomic.Int64
					cluster.OnCall(nil, func(call fakes.Call) error {
						if call.Op == fakes.SlurmUpdate && updates.Add(1) == int64(change) {
							time.AfterFunc(tt.delay, func() { compute.KillAndRestartSlurmctld(2 * time.Second) })
						}
						return nil
					})
					session := newTestSession(cluster)
					session.PollInterval = tt.pollInterval

					require.NoError(t, runSession(t, cluster, session))

					time.Sleep(time.Minute) // until a late restart of slurmctld is over
					requireUpgraded(t, compute)
				})
			})
		}
	}
}

// TestLostDrains removes a drain at the worst moments, because slurmctld is killed or someone
// resumes the node. The session waits for jobs that start then.
func TestLostDrains(t *testing.T) {
	tests := map[string]struct {
		after     fakes.Op // the drain is lost after the first such call
		loseDrain func(*testing.T, *fakes.Cluster, *computemodel.Admin)
	}{
		"of idle nodes, a second after it": {
			after: fakes.SlurmUpdate,
			loseDrain: func(_ *testing.T, _ *fakes.Cluster, compute *computemodel.Admin) {
				time.AfterFunc(time.Second, func() { compute.KillAndRestartSlurmctld(time.Second) })
				time.AfterFunc(3*time.Second, func() { compute.KeepAllNodesBusy(time.Hour) })
			},
		},
		"right before the reboot": {
			after: fakes.GroupChange,
			loseDrain: func(t *testing.T, cluster *fakes.Cluster, compute *computemodel.Admin) {
				compute.KeepAllNodesBusy(time.Hour)
				require.NoError(t, cluster.Slurm().Resume(context.Background(), compute.Nodes()[:1]))
				time.Sleep(5 * time.Second)
				state, _ := compute.SlurmState(compute.Nodes()[0])
				require.Equal(t, "ALLOCATED", state)
			},
		},
		"while the nodes boot": {
			after: fakes.BOSStart,
			loseDrain: func(t *testing.T, cluster *fakes.Cluster, compute *computemodel.Admin) {
				first := compute.Nodes()[0]
				time.AfterFunc(3*time.Minute, func() {
					_ = cluster.Slurm().Resume(context.Background(), []string{first})
				})
				time.AfterFunc(4*time.Minute, func() {
					state, _ := compute.SlurmState(first)
					require.Contains(t, state, "+DRAIN", "no job begins before the node is configured")
				})
			},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, compute := newTestCluster(t, 4)
				var lost atomic.Bool
				cluster.OnCall(nil, func(call fakes.Call) error {
					if call.Op == tt.after && !lost.Swap(true) {
						tt.loseDrain(t, cluster, compute)
					}
					return nil
				})

				require.NoError(t, runSession(t, cluster, newTestSession(cluster)))

				requireUpgraded(t, compute)
			})
		})
	}
}

// TestInvalidResponses has a service refuse one call during the first step's reboot, and one at its
// end, like a restarting gateway. The nodes still return to service.
func TestInvalidResponses(t *testing.T) {
	for _, op := range []fakes.Op{fakes.GroupRead, fakes.GroupChange} {
		t.Run(fmt.Sprint(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, compute := newTestCluster(t, 8)
				var mu sync.Mutex
				refused := map[string]bool{}
				cluster.OnCall(func(call fakes.Call) error {
					mu.Lock()
					defer mu.Unlock()

					step := call.By.Step
					isDuringBoot := step == "boot" && compute.BootSessionCount() > 0 && call.Op == fakes.SlurmRead
					isDuringCleanup := step == "cleanup" && call.Op == op
					isTarget := isDuringBoot || isDuringCleanup
					if !isTarget || refused[step] {
						return nil
					}
					refused[step] = true
					return lifecycle.Denied.Errorf("no policy allows this request")
				}, nil)

				require.NoError(t, runSession(t, cluster, newTestSession(cluster)))

				require.Equal(t, map[string]bool{"boot": true, "cleanup": true}, refused)
				requireUpgraded(t, compute)
			})
		})
	}
}

// TestStoppedWhileJobsRun stops the process while the session waits for a job. Stopping takes at
// most one polling interval, and another run resumes the session.
func TestStoppedWhileJobsRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, compute := newTestCluster(t, 4)
		compute.RunJobs(compute.Nodes()[0], 10*time.Hour)
		session := newTestSession(cluster)
		session.ID = "5d1f7e0a-3c42-4b8e-9a67-2e81c0d4f5b3"
		stop := make(chan struct{})
		start := time.Now()
		time.AfterFunc(time.Hour, func() { close(stop) })

		err := runSession(t, cluster, session, lifecycle.WithStop(stop))
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
		require.Less(t, time.Since(start), time.Hour+time.Minute)

		require.NoError(t, runSession(t, cluster, session))
		requireUpgraded(t, compute)
	})
}

// TestUpgradeOfRepairedFailedNodes upgrades the failed nodes after their repair, with a session
// whose starting group is the failed group.
func TestUpgradeOfRepairedFailedNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, compute := newTestCluster(t, 8)
		compute.SetBootFault(compute.Nodes()[1], memcompute.NotConfigured)
		compute.SetBootFault(compute.Nodes()[6], memcompute.NeverRegisters)
		requireFailed(t, runSession(t, cluster, newTestSession(cluster)), compute.Nodes()[1], compute.Nodes()[6])
		requireUpgraded(t, compute, compute.Nodes()[1], compute.Nodes()[6])

		compute.SetBootFault(compute.Nodes()[1], "")
		compute.SetBootFault(compute.Nodes()[6], "")
		compute.CreateGroup("failed-again")
		session := newTestSession(cluster)
		session.StartingLabel = "failed"
		session.FailedLabel = "failed-again"

		require.NoError(t, runSession(t, cluster, session))

		require.Empty(t, compute.GroupMembers("failed-again"))
		for _, node := range compute.Nodes() {
			state, _ := compute.SlurmState(node)
			require.Equal(t, "IDLE", state, node)
		}
	})
}

// TestNodeOfAnotherSession refuses a node that another session has selected in a different way.
func TestNodeOfAnotherSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, compute := newTestCluster(t, 4)
		other := crus.Spec{
			Nodes: compute.Nodes()[0], UpgradeStepSize: 1, UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm",
		}
		id, err := job.New(cluster.Journal(), crus.Kind(newTestSession(cluster))).Submit(t.Context(), other)
		require.NoError(t, err)

		err = runSession(t, cluster, newTestSession(cluster))

		var locked *lifecycle.LockedError
		require.ErrorAs(t, err, &locked)
		require.Equal(t, id, locked.Run)
		require.Zero(t, compute.PeakDrainedNodes())
	})
}

// unlistableJournal cannot list its runs.
type unlistableJournal struct{ journal.Journal }

func (unlistableJournal) Find(context.Context, journal.Query) ([]journal.RunSummary, error) {
	return nil, lifecycle.Unavailable.Errorf("the disk does not respond")
}

// TestUnknownSessions begins no session while the journal cannot tell whether another one uses the
// groups.
func TestUnknownSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, compute := newTestCluster(t, 4)

		err := crus.Run(t.Context(), withJournal(newTestSession(cluster), unlistableJournal{cluster.Journal()}))

		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.Zero(t, compute.PeakDrainedNodes())
	})
}

// slowJournal takes a second to list the runs.
type slowJournal struct {
	journal.Journal
}

func (j slowJournal) Find(ctx context.Context, q journal.Query) ([]journal.RunSummary, error) {
	runs, err := j.Journal.Find(ctx, q)
	time.Sleep(time.Second)
	return runs, err
}

// TestSharedGroup begins two sessions at the same time that share only the failed group. One of
// them is refused.
func TestSharedGroup(t *testing.T) {
	create := func(ctx context.Context, s crus.Session, j journal.Journal) error {
		_, err := job.New(j, crus.Kind(s)).Submit(ctx, s.Spec)
		return err
	}
	run := func(ctx context.Context, s crus.Session, j journal.Journal) error {
		return crus.Run(ctx, withJournal(s, j))
	}

	tests := map[string][2]func(context.Context, crus.Session, journal.Journal) error{
		"two runs": {run, run}, "a run and a job": {run, create}, "two jobs": {create, create},
	}
	for name, begin := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, compute := newTestCluster(t, 8)
				compute.CreateGroup("to-upgrade", compute.Nodes()[:4]...)
				compute.CreateGroup("others", compute.Nodes()[4:]...)
				compute.CreateGroup("upgrading-others")
				compute.CreateBOSTemplate("cos-2.5", "to-upgrade", "others")
				first, second := newTestSession(cluster), newTestSession(cluster)
				second.StartingLabel = "others"
				second.UpgradingLabel = "upgrading-others"

				ends := make(chan error, 2)
				for i, s := range []crus.Session{first, second} {
					go func() { ends <- begin[i](t.Context(), s, slowJournal{cluster.Journal()}) }()
				}
				refused := errors.Join(<-ends, <-ends)

				var held *lifecycle.LockedError
				require.ErrorAs(t, refused, &held)
				require.Equal(t, "the group failed", held.Resource)
				jobs, err := job.New(cluster.Journal()).List(t.Context(), job.Filter{Kind: spec.JobKind()})
				require.NoError(t, err)
				require.Len(t, jobs, 1)
			})
		})
	}
}

// A server rejects invalid and conflicting sessions, and reports the progress of a valid one.
func TestSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		cluster, compute := newTestCluster(t, 46)
		nodes := compute.Nodes()
		compute.SetBootFault(nodes[5], memcompute.NeverBoots)
		compute.CreateGroup("other", nodes[0])
		server := startServerProcess(ctx, cluster, "p")

		_, err := server.jobs.Submit(ctx, crus.Spec{
			StartingLabel: "none", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 1,
			UpgradeTemplateID: "none", WorkloadManagerType: "slurm",
		})
		var wrong crus.FieldErrors
		require.ErrorAs(t, err, &wrong)
		require.Len(t, wrong, 2, "the group and the template do not exist: %v", err)

		id, err := server.jobs.Submit(ctx, spec)
		require.NoError(t, err)
		require.Regexp(t, `^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`, id)

		_, err = server.jobs.Submit(ctx, crus.Spec{
			StartingLabel: "other", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 1,
			UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm",
		})
		var held *lifecycle.LockedError
		require.ErrorAs(t, err, &held, "defect 14: sessions that share a group exclude each other")
		require.Equal(t, id, held.Run)

		time.Sleep(time.Minute) // until the first four nodes are rebooting
		got, err := server.jobs.Get(ctx, id, job.WithSteps)
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateOpen, got.State)
		require.True(t, crus.HasBegunReboot(got.Hosts[3]))
		require.False(t, crus.HasBegunReboot(got.Hosts[4]))

		time.Sleep(3 * time.Hour) // until the session has ended
		got, err = server.jobs.Get(ctx, id)
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateDone, got.State)
		requireUpgraded(t, compute, nodes[5])
	})
}

// TestDelete deletes a session at each minute of its life. Nodes that were not begun stay as they
// are, and none is failed by that.
func TestDelete(t *testing.T) {
	for minute := range 30 {
		t.Run(fmt.Sprintf("minute %d", minute), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				cluster, compute := newTestCluster(t, 8)
				compute.KeepAllNodesBusy(7 * time.Minute)
				if minute%3 == 0 { // the first step never begins to boot
					time.Sleep(8 * time.Minute)
					compute.KeepAllNodesBusy(1000 * time.Hour)
					time.Sleep(8 * time.Minute) // until the long jobs have replaced the short ones
				}
				server := startServerProcess(ctx, cluster, "p")
				id, err := server.jobs.Submit(ctx, spec)
				require.NoError(t, err)
				time.Sleep(time.Duration(minute) * time.Minute)
				begun := compute.BootSessionCount()

				err = server.jobs.Delete(ctx, id, "not needed")
				require.NoError(t, err)
				time.Sleep(time.Hour) // until the session has ended

				_, err = server.jobs.Get(ctx, id)
				require.ErrorIs(t, err, lifecycle.NotFound, "defect 12: it does not come back")
				require.LessOrEqual(t, compute.BootSessionCount(), begun+1)
				require.Empty(t, compute.GroupMembers("failed"))
				require.Empty(t, compute.GroupMembers("upgrading"))

				var upgraded []string
				for _, node := range compute.Nodes() {
					state, _ := compute.SlurmState(node)
					require.Contains(t, []string{"IDLE", "ALLOCATED"}, state)
					if compute.LastBootedImage(node) == "cos-2.5" {
						upgraded = append(upgraded, node)
					}
				}
				requested := compute.Nodes()[:spec.UpgradeStepSize*compute.BootSessionCount()]
				require.ElementsMatch(t, requested, upgraded)
			})
		})
	}
}

// TestSessionKilledAnywhere kills the process before and after each record and each change of the
// cluster. Another process takes over, and reaches the same result with one reboot per node
// (defects 7 and 17).
func TestSessionKilledAnywhere(t *testing.T) {
	for _, order := range []crus.Order{crus.OrderSteps, crus.OrderAsFree} {
		t.Run(string(order), func(t *testing.T) { testKillAtEachPoint(t, order) })
	}
}

func testKillAtEachPoint(t *testing.T, order crus.Order) {
	spec := spec
	spec.Order = order
	spec.UpgradeStepSize = 2

	const never = 0
	total := runSessionKilledAt(t, spec, never)
	require.Greater(t, total, int64(100))

	stride := level.Size[int64](7, 7, 1)
	for kill := int64(1); kill <= total; kill += stride {
		t.Run(fmt.Sprintf("point %d", kill), func(t *testing.T) { runSessionKilledAt(t, spec, kill) })
	}
	t.Logf("%d kill points", total/stride)
}

// runSessionKilledAt replaces the server at the given kill point, and checks the session's result.
// It returns the number of kill points.
func runSessionKilledAt(t *testing.T, spec crus.Spec, kill int64) int64 {
	var points atomic.Int64
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		cluster, compute := newTestCluster(t, 6)
		dead, asleep := compute.Nodes()[4], compute.Nodes()[5]
		compute.PowerOff(dead)
		compute.Suspend(asleep)
		time.Sleep(time.Hour) // until Slurm has noticed
		compute.KeepAllNodesBusy(3 * time.Minute)
		drained := compute.Nodes()[0]
		compute.Drain(drained, "ticket 4711")
		bad := compute.Nodes()[2]
		compute.SetBootFault(bad, memcompute.NotConfigured)

		server := startServerProcess(ctx, cluster, "p")
		id, err := server.jobs.Submit(ctx, spec)
		require.NoError(t, err)

		point := func() error {
			if points.Add(1) != kill {
				return nil
			}
			server.kill()
			startServerProcess(ctx, cluster, "q")
			return lifecycle.Canceled.Errorf("the process was killed")
		}
		cluster.Journal().OnAppend(func(bool, journal.Lease, journal.Record) error { return point() })
		change := func(call fakes.Call) error {
			if !call.Writes {
				return nil
			}
			return point()
		}
		cluster.OnCall(change, change)

		viewer := job.New(cluster.Journal())
		var got job.Status
		for range 12 * 6 { // for up to 12 hours
			time.Sleep(10 * time.Minute)
			if got, err = viewer.Get(ctx, id); err == nil && got.State != lifecycle.StateOpen {
				break
			}
		}

		require.NoError(t, err)
		require.Equal(t, lifecycle.StateDeferred, got.State, got.Message)
		require.Equal(t, []string{bad, dead}, compute.GroupMembers("failed"))
		require.Empty(t, compute.GroupMembers("upgrading"))
		require.Empty(t, compute.KilledJobs())
		require.Zero(t, compute.BootCount(dead))

		var flagged, withTicket []string
		for _, node := range slices.DeleteFunc(compute.Nodes(), func(node string) bool { return node == dead }) {
			require.Equal(t, 1, compute.BootCount(node))
			state, reason := compute.SlurmState(node)
			if strings.Contains(state, "+") { // such as IDLE+DRAIN
				flagged = append(flagged, node)
			}
			if strings.HasPrefix(reason, "ticket 4711") {
				withTicket = append(withTicket, node)
			}
		}
		require.Equal(t, []string{drained, bad}, flagged)
		require.Equal(t, []string{drained}, withTicket)
	})
	return points.Load()
}

func TestWorkloadManagerNeedNotBeSlurm(t *testing.T) {
	for name, wlm := range map[string]string{"unset": "", "custom": "pbs"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, compute := newTestCluster(t, 1)
				session := newTestSession(cluster)
				session.WorkloadManagerType = wlm

				require.NoError(t, runSession(t, cluster, session))

				require.Equal(t, session.UpgradeTemplateID, compute.LastBootedImage(compute.Nodes()[0]))
			})
		})
	}
}
