package crus_test

import (
	"context"
	"errors"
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
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

var spec = crus.Spec{StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
	UpgradeStepSize: 4, UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm"}

// newTestCluster returns compute nodes that are all to be upgraded.
func newTestCluster(tb fakes.TB, nodes int) (*fakes.Cluster, memcompute.Admin) {
	w := fakes.NewCluster(tb, fakes.Layout{Compute: nodes})
	c := w.Compute()
	c.CreateGroup("to-upgrade", c.Nodes()...)
	c.CreateGroup("upgrading")
	c.CreateGroup("failed")
	c.CreateBOSTemplate("cos-2.5", "to-upgrade")
	return w, c
}

func newTestSession(w *fakes.Cluster) crus.Session {
	return crus.Session{Spec: spec, Groups: w.Groups(), Boot: w.BOS(), WLM: w.Slurm()}
}

func runSession(t *testing.T, w *fakes.Cluster, s crus.Session, opts ...lifecycle.Option) error {
	t.Helper()
	return crus.Run(t.Context(), withJournal(s, w.Journal()), opts...)
}

// requireFailed checks that an error of Run lists exactly these nodes.
func requireFailed(t *testing.T, err error, nodes ...string) {
	t.Helper()
	var listed *crus.NodesError
	require.ErrorAs(t, err, &listed)
	var names []string
	for _, h := range listed.Failed {
		names = append(names, h.Name)
	}
	require.ElementsMatch(t, nodes, names, "%v", err)
}

// requireUpgraded checks the promise of a session that has completed: each node runs the new image
// and gets jobs, or is in the failed group.
func requireUpgraded(t *testing.T, c memcompute.Admin, failed ...string) {
	t.Helper()
	require.Equal(t, slices.Sorted(slices.Values(failed)), c.GroupMembers("failed"))
	require.Empty(t, c.GroupMembers("upgrading"))
	require.Empty(t, c.KilledJobs())
	require.LessOrEqual(t, c.PeakDrainedNodes(), 4)
	for _, x := range c.Nodes() {
		if state, reason := c.SlurmState(x); !slices.Contains(failed, x) {
			require.Equal(t, "cos-2.5", c.LastBootedImage(x), x)
			require.Contains(t, []string{"IDLE", "ALLOCATED"}, state, "%s: %s", x, reason)
		}
	}
}

// TestKnownDefectsOfOriginalCRUS has one case for each known defect of the original CRUS, which
// shows that this one does not have it. The server's tests have defects 10 and 16, of messages.
func TestKnownDefectsOfOriginalCRUS(t *testing.T) {
	for name, test := range map[string]func(t *testing.T, w *fakes.Cluster, c memcompute.Admin, nodes []string){
		"01 waits for ever for a job or a boot": func(
			t *testing.T, w *fakes.Cluster, c memcompute.Admin, nodes []string,
		) {
			c.RunJobs(nodes[0], 1000*time.Hour)
			c.SetBootFault(nodes[1], memcompute.NeverRegisters)
			s := newTestSession(w)
			s.DrainTimeout = time.Hour
			requireFailed(t, runSession(t, w, s), nodes[0], nodes[1])
			requireUpgraded(t, c, nodes[0], nodes[1])
			state, _ := c.SlurmState(nodes[0])
			require.Equal(t, "ALLOCATED", state, "the job continues, and the node is in service")
			state, reason := c.SlurmState(nodes[1])
			require.Contains(t, state, "+FAIL")
			require.Contains(t, reason, "upgrading-time-out-wlm-waiting")
		},
		"02 fails healthy nodes with a broken one": func(
			t *testing.T, w *fakes.Cluster, c memcompute.Admin, nodes []string,
		) {
			c.SetBootFault(nodes[0], memcompute.NeverBoots)
			c.SetBootFault(nodes[1], memcompute.NotConfigured)
			c.DisableInHSM(nodes[5])
			requireFailed(t, runSession(t, w, newTestSession(w)), nodes[0], nodes[1], nodes[5])
			requireUpgraded(t, c, nodes[0], nodes[1], nodes[5])
			_, reason := c.SlurmState(nodes[1])
			require.Contains(t, reason, "upgrading-boot-session-failed")
		},
		"03 continues however many nodes fail": func(
			t *testing.T, w *fakes.Cluster, c memcompute.Admin, nodes []string,
		) {
			c.SetBootFault(nodes[0], memcompute.NeverBoots)
			s := newTestSession(w)
			s.MaxFailed = 1
			err := runSession(t, w, s)
			require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
			require.ErrorContains(t, err, nodes[0])
			require.Equal(t, 1, c.BootSessionCount(), "the other steps did not begin")
		},
		"04 a slow node holds its whole step": func(
			t *testing.T, w *fakes.Cluster, c memcompute.Admin, nodes []string,
		) {
			c.RunJobs(nodes[0], 3*time.Hour)
			s := newTestSession(w)
			s.Order = crus.OrderAsFree
			start := time.Now()
			require.NoError(t, runSession(t, w, s))
			require.Empty(t, c.KilledJobs())
			require.LessOrEqual(t, c.PeakDrainedNodes(), 4+1, "four boot, and one drains")
			require.Less(t, time.Since(start), 3*time.Hour+15*time.Minute, "the others were upgraded meanwhile")
		},
		"05 takes a node that never rebooted for upgraded": func(
			t *testing.T, w *fakes.Cluster, c memcompute.Admin, nodes []string,
		) {
			c.SetBootFault(nodes[2], memcompute.IgnoresReboot)
			requireFailed(t, runSession(t, w, newTestSession(w)), nodes[2])
			requireUpgraded(t, c, nodes[2])
		},
		"06 stumbles over a node that is in the group": func(
			t *testing.T, w *fakes.Cluster, c memcompute.Admin, _ []string,
		) {
			w.LoseReply(fakes.Match{Op: fakes.GroupChange, Count: 7})
			require.NoError(t, runSession(t, w, newTestSession(w)))
			requireUpgraded(t, c)
		},
		"07 boots twice when a response is lost": func(t *testing.T, w *fakes.Cluster, c memcompute.Admin, _ []string) {
			w.LoseReply(fakes.Match{Op: fakes.BOSStart, Count: 3})
			require.NoError(t, runSession(t, w, newTestSession(w)))
			requireUpgraded(t, c)
			require.Equal(t, 3, c.BootSessionCount())
		},
		"08 floods the workload manager": func(t *testing.T, w *fakes.Cluster, _ memcompute.Admin, _ []string) {
			require.NoError(t, runSession(t, w, newTestSession(w)))
			updates := 0
			for _, call := range w.Calls() {
				if call.Op == fakes.SlurmUpdate {
					updates++
				}
			}
			require.Equal(t, 2*3, updates, "each step drains once and resumes once")
		},
		"09 two controllers run one session": func(t *testing.T, w *fakes.Cluster, c memcompute.Admin, _ []string) {
			s := newTestSession(w)
			s.ID = "5d1f7e0a-3c42-4b8e-9a67-2e81c0d4f5b3"
			second := make(chan error)
			go func() {
				time.Sleep(5 * time.Minute)
				second <- runSession(t, w, s)
			}()
			first := make(chan error)
			go func() { first <- runSession(t, w, s) }()
			require.NoError(t, <-second, "it waits for the first")
			require.NoError(t, <-first)
			requireUpgraded(t, c)
			require.Equal(t, 3, c.BootSessionCount())
		},
		"11 an unknown node stops every session": func(
			t *testing.T, w *fakes.Cluster, c memcompute.Admin, nodes []string,
		) {
			c.CreateGroup("to-upgrade", append(nodes, "x9c0s0b0n0")...)
			err := runSession(t, w, newTestSession(w))
			require.ErrorAs(t, err, &crus.FieldErrors{})
			require.ErrorContains(t, err, "x9c0s0b0n0")
			require.Empty(t, w.Calls())
		},
		"12 brings a deleted session back": func(t *testing.T, w *fakes.Cluster, _ memcompute.Admin, _ []string) {
			p := startServerProcess(t.Context(), w, "p")
			defer p.kill()
			id, err := p.jobs.Submit(t.Context(), spec)
			require.NoError(t, err)
			time.Sleep(time.Minute)
			err = p.jobs.Delete(t.Context(), id, "not needed")
			require.NoError(t, err)
			for range 10 {
				time.Sleep(time.Hour)
				_, err = p.jobs.Get(t.Context(), id)
				require.ErrorIs(t, err, lifecycle.NotFound)
			}
		},
		"13 undoes an administrator's drain": func(
			t *testing.T, w *fakes.Cluster, c memcompute.Admin, nodes []string,
		) {
			c.Drain(nodes[3], "DIMM 4 is being replaced")
			c.SetDownInSlurm(nodes[4], "ticket 4711")
			require.NoError(t, runSession(t, w, newTestSession(w)))
			state, reason := c.SlurmState(nodes[3])
			require.Contains(t, state, "+DRAIN")
			require.Contains(t, reason, "DIMM 4")
			for _, x := range nodes {
				require.Equal(t, "cos-2.5", c.LastBootedImage(x),
					"nodes that are drained or down are upgraded like others")
			}
			require.Empty(t, c.GroupMembers("failed"))
		},
		"14 empties the failed group, which another session may use": func(
			t *testing.T, w *fakes.Cluster, c memcompute.Admin, nodes []string,
		) {
			c.CreateGroup("failed", nodes[0])
			err := runSession(t, w, newTestSession(w))
			require.ErrorContains(t, err, "failed_label: the group failed has 1 nodes: empty it")
			require.Equal(t, nodes[:1], c.GroupMembers("failed"))
		},
		"15 does not say which node failed": func(t *testing.T, w *fakes.Cluster, c memcompute.Admin, nodes []string) {
			c.SetBootFault(nodes[5], memcompute.NeverBoots)
			requireFailed(t, runSession(t, w, newTestSession(w)), nodes[5])
		},
		"17 counts as alive while its process hangs": func(
			t *testing.T, w *fakes.Cluster, c memcompute.Admin, _ []string,
		) {
			hangs := startServerProcess(t.Context(), w, "hangs")
			id, err := hangs.jobs.Submit(t.Context(), spec)
			require.NoError(t, err)
			time.Sleep(5 * time.Minute)
			hangs.kill()
			other := startServerProcess(t.Context(), w, "other")
			defer other.kill()
			time.Sleep(3 * time.Hour)
			got, err := other.jobs.Get(t.Context(), id)
			require.NoError(t, err)
			require.Equal(t, lifecycle.StateDone, got.State)
			requireUpgraded(t, c)
			require.Equal(t, 3, c.BootSessionCount())
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, c := newTestCluster(t, 10)
				test(t, w, c, c.Nodes())
			})
		})
	}
}

// TestSlurmKilled kills slurmctld in the seconds after each change, so that the change is lost. No
// job is killed, and no node stays out of service, at any polling interval.
func TestSlurmKilled(t *testing.T) {
	for i, delay := range []time.Duration{
		0, time.Second, 4 * time.Second, 9 * time.Second, 14 * time.Second, time.Second, 4 * time.Second,
	} {
		if level.IsQuick() && i%5 != 0 { // one delay for each polling interval
			continue
		}
		for change := 1; change <= 4; change++ { // drain, resume, of two steps
			synctest.Test(t, func(t *testing.T) {
				w, c := newTestCluster(t, 8)
				c.KeepAllNodesBusy(time.Second) // a node that is not drained has a job
				var told atomic.Int64
				w.OnCall(nil, func(call fakes.Call) error {
					if call.Op == fakes.SlurmUpdate {
						if told.Add(1) == int64(change) {
							time.AfterFunc(delay, func() { c.KillAndRestartSlurmctld(2 * time.Second) })
						}
					}
					return nil
				})
				s := newTestSession(w)
				if i >= 5 {
					s.PollInterval = 200 * time.Millisecond
				}
				require.NoError(t, runSession(t, w, s), "killed %v after change %d", delay, change)
				time.Sleep(time.Minute)
				requireUpgraded(t, c)
			})
		}
	}
}

// TestLostDrains removes a drain at the worst moments, because slurmctld is killed or somebody
// resumes the node. The session waits for jobs that start then.
func TestLostDrains(t *testing.T) {
	for name, lose := range map[string]func(t *testing.T, w *fakes.Cluster, c memcompute.Admin, call fakes.Call) bool{
		"of idle nodes, a second after it": func(
			_ *testing.T, _ *fakes.Cluster, c memcompute.Admin, call fakes.Call,
		) bool {
			if call.Op == fakes.SlurmUpdate {
				time.AfterFunc(time.Second, func() { c.KillAndRestartSlurmctld(time.Second) })
				time.AfterFunc(3*time.Second, func() { c.KeepAllNodesBusy(time.Hour) })
			}
			return call.Op == fakes.SlurmUpdate
		},
		"right before the reboot": func(t *testing.T, w *fakes.Cluster, c memcompute.Admin, call fakes.Call) bool {
			if call.Op == fakes.GroupChange {
				c.KeepAllNodesBusy(time.Hour)
				require.NoError(t, w.Slurm().Resume(context.Background(), c.Nodes()[:1]))
				time.Sleep(5 * time.Second)
				state, _ := c.SlurmState(c.Nodes()[0])
				require.Equal(t, "ALLOCATED", state)
			}
			return call.Op == fakes.GroupChange
		},
		"while the nodes boot": func(t *testing.T, w *fakes.Cluster, c memcompute.Admin, call fakes.Call) bool {
			if call.Op == fakes.BOSStart {
				time.AfterFunc(3*time.Minute, func() { _ = w.Slurm().Resume(context.Background(), c.Nodes()[:1]) })
				time.AfterFunc(4*time.Minute, func() {
					state, _ := c.SlurmState(c.Nodes()[0])
					require.Contains(t, state, "+DRAIN", "no job begins before the node is configured")
				})
			}
			return call.Op == fakes.BOSStart
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, c := newTestCluster(t, 4)
				var lost atomic.Bool
				w.OnCall(nil, func(call fakes.Call) error {
					if !lost.Swap(true) { // lose makes calls itself
						lost.Store(lose(t, w, c, call))
					}
					return nil
				})
				require.NoError(t, runSession(t, w, newTestSession(w)))
				requireUpgraded(t, c)
			})
		})
	}
}

// TestInvalidResponses has a service refuse one call during the first step's reboot, and one at its
// end, like a restarting gateway. The nodes still return to service.
func TestInvalidResponses(t *testing.T) {
	for _, op := range []fakes.Op{fakes.GroupRead, fakes.GroupChange} {
		synctest.Test(t, func(t *testing.T) {
			w, c := newTestCluster(t, 8)
			var mu sync.Mutex
			refused := map[string]bool{}
			w.OnCall(func(call fakes.Call) error {
				mu.Lock()
				defer mu.Unlock()
				part := call.By.Step
				if boots := part == "boot" && c.BootSessionCount() > 0 && call.Op == fakes.SlurmRead; refused[part] ||
					!boots && (part != "cleanup" || call.Op != op) {
					return nil
				}
				refused[part] = true
				return lifecycle.Denied.Errorf("no policy allows this request")
			}, nil)
			require.NoError(t, runSession(t, w, newTestSession(w)))
			require.True(t, refused["boot"] && refused["cleanup"], op)
			requireUpgraded(t, c)
		})
	}
}

// TestStoppedWhileJobsRun stops the process while the session waits for a job. Stopping takes at
// most one polling interval, and another run resumes the session.
func TestStoppedWhileJobsRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, c := newTestCluster(t, 4)
		c.RunJobs(c.Nodes()[0], 10*time.Hour)
		s := newTestSession(w)
		s.ID = "5d1f7e0a-3c42-4b8e-9a67-2e81c0d4f5b3"
		stop, start := make(chan struct{}), time.Now()
		time.AfterFunc(time.Hour, func() { close(stop) })
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(runSession(t, w, s, lifecycle.WithStop(stop))))
		require.Less(t, time.Since(start), time.Hour+time.Minute)
		require.NoError(t, runSession(t, w, s))
		requireUpgraded(t, c)
	})
}

// TestUpgradeOfRepairedFailedNodes upgrades the failed nodes after their repair, with a session
// whose starting group is the failed group.
func TestUpgradeOfRepairedFailedNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, c := newTestCluster(t, 8)
		c.SetBootFault(c.Nodes()[1], memcompute.NotConfigured)
		c.SetBootFault(c.Nodes()[6], memcompute.NeverRegisters)
		requireFailed(t, runSession(t, w, newTestSession(w)), c.Nodes()[1], c.Nodes()[6])
		requireUpgraded(t, c, c.Nodes()[1], c.Nodes()[6])
		c.SetBootFault(c.Nodes()[1], "")
		c.SetBootFault(c.Nodes()[6], "")
		c.CreateGroup("failed-again")
		s := newTestSession(w)
		s.StartingLabel, s.FailedLabel = "failed", "failed-again"
		require.NoError(t, runSession(t, w, s))
		require.Empty(t, c.GroupMembers("failed-again"))
		for _, x := range c.Nodes() {
			state, _ := c.SlurmState(x)
			require.Equal(t, "IDLE", state, x)
		}
	})
}

// TestNodeOfAnotherSession refuses a node that another session has selected in a different way.
func TestNodeOfAnotherSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, c := newTestCluster(t, 4)
		other := crus.Spec{
			Nodes: c.Nodes()[0], UpgradeStepSize: 1, UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm",
		}
		id, err := job.New(w.Journal(), crus.Kind(newTestSession(w))).Submit(t.Context(), other)
		require.NoError(t, err)
		var locked *lifecycle.LockedError
		require.ErrorAs(t, runSession(t, w, newTestSession(w)), &locked)
		require.Equal(t, id, locked.Run)
		require.Zero(t, c.PeakDrainedNodes())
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
		w, c := newTestCluster(t, 4)
		err := crus.Run(t.Context(), withJournal(newTestSession(w), unlistableJournal{w.Journal()}))
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.Zero(t, c.PeakDrainedNodes())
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
	for name, begin := range map[string][2]func(context.Context, crus.Session, journal.Journal) error{
		"two runs": {run, run}, "a run and a job": {run, create}, "two jobs": {create, create},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, c := newTestCluster(t, 8)
				c.CreateGroup("to-upgrade", c.Nodes()[:4]...)
				c.CreateGroup("others", c.Nodes()[4:]...)
				c.CreateGroup("upgrading-others")
				c.CreateBOSTemplate("cos-2.5", "to-upgrade", "others")
				first, second := newTestSession(w), newTestSession(w)
				second.StartingLabel, second.UpgradingLabel = "others", "upgrading-others"
				ends := make(chan error, 2)
				for i, s := range []crus.Session{first, second} {
					go func() { ends <- begin[i](t.Context(), s, slowJournal{w.Journal()}) }()
				}
				refused := errors.Join(<-ends, <-ends)
				var held *lifecycle.LockedError
				require.ErrorAs(t, refused, &held)
				require.Equal(t, "the group failed", held.Resource)
				jobs, err := job.New(w.Journal()).List(t.Context(), job.Filter{Kind: spec.JobKind()})
				require.NoError(t, err)
				require.Len(t, jobs, 1)
			})
		})
	}
}

// serverProcess serves sessions until it is killed.
type serverProcess struct {
	jobs *job.Service
	kill func()
}

func startServerProcess(ctx context.Context, w *fakes.Cluster, name string) serverProcess {
	controller := w.Journal().Process(name)
	ctx, cancel := context.WithCancel(ctx)
	jobs := job.New(controller, crus.Kind(newTestSession(w))).With(lifecycle.WithOwner(name))
	go func() { _ = jobs.Serve(ctx) }()
	return serverProcess{jobs, func() { controller.Kill(); cancel() }}
}

func TestSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		w, c := newTestCluster(t, 46)
		nodes := c.Nodes()
		c.SetBootFault(nodes[5], memcompute.NeverBoots)
		c.CreateGroup("other", nodes[0])
		p := startServerProcess(ctx, w, "p")
		_, err := p.jobs.Submit(ctx, crus.Spec{
			StartingLabel: "none", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 1,
			UpgradeTemplateID: "none", WorkloadManagerType: "slurm",
		})
		var wrong crus.FieldErrors
		require.ErrorAs(t, err, &wrong)
		require.Len(t, wrong, 2, "the group and the template do not exist: %v", err)

		id, err := p.jobs.Submit(ctx, spec)
		require.NoError(t, err)
		require.Regexp(t, `^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`, id)

		_, err = p.jobs.Submit(ctx, crus.Spec{
			StartingLabel: "other", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 1,
			UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm",
		})
		var held *lifecycle.LockedError
		require.ErrorAs(t, err, &held, "defect 14: sessions that share a group exclude each other")
		require.Equal(t, id, held.Run)

		time.Sleep(time.Minute)
		got, err := p.jobs.Get(ctx, id, job.WithSteps)
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateOpen, got.State)
		require.True(t, crus.HasBegunReboot(got.Hosts[3]))
		require.False(t, crus.HasBegunReboot(got.Hosts[4]))

		time.Sleep(3 * time.Hour)
		got, err = p.jobs.Get(ctx, id)
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateDone, got.State)
		requireUpgraded(t, c, nodes[5])
	})
}

// TestDelete deletes a session at each minute of its life. Nodes that were not begun stay as they
// are, and none is failed by that.
func TestDelete(t *testing.T) {
	for minute := range 30 {
		synctest.Test(t, func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			w, c := newTestCluster(t, 8)
			c.KeepAllNodesBusy(7 * time.Minute)
			if minute%3 == 0 { // the first step never begins to boot
				time.Sleep(8 * time.Minute)
				c.KeepAllNodesBusy(1000 * time.Hour)
				time.Sleep(8 * time.Minute)
			}
			p := startServerProcess(ctx, w, "p")
			id, err := p.jobs.Submit(ctx, spec)
			require.NoError(t, err)
			time.Sleep(time.Duration(minute) * time.Minute)
			begun := c.BootSessionCount()
			err = p.jobs.Delete(ctx, id, "not needed")
			require.NoError(t, err)
			time.Sleep(time.Hour)
			_, err = p.jobs.Get(ctx, id)
			require.ErrorIs(t, err, lifecycle.NotFound, "defect 12: it does not come back")
			require.LessOrEqual(t, c.BootSessionCount(), begun+1)
			require.Empty(t, c.GroupMembers("failed"))
			require.Empty(t, c.GroupMembers("upgrading"))
			for i, x := range c.Nodes() {
				state, _ := c.SlurmState(x)
				require.Contains(t, []string{"IDLE", "ALLOCATED"}, state)
				require.Equal(t, i < 4*c.BootSessionCount(), c.LastBootedImage(x) == "cos-2.5",
					"after %d minutes: %s", minute, x)
			}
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
	spec.Order, spec.UpgradeStepSize = order, 2
	scene := func(kill int64) int64 {
		var points atomic.Int64
		synctest.Test(t, func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			w, c := newTestCluster(t, 6)
			dead, asleep := c.Nodes()[4], c.Nodes()[5]
			c.PowerOff(dead)
			c.Suspend(asleep)
			time.Sleep(time.Hour)
			c.KeepAllNodesBusy(3 * time.Minute)
			drained := c.Nodes()[0]
			c.Drain(drained, "ticket 4711")
			bad := c.Nodes()[2]
			c.SetBootFault(bad, memcompute.NotConfigured)
			p := startServerProcess(ctx, w, "p")
			id, err := p.jobs.Submit(ctx, spec)
			require.NoError(t, err)
			point := func() error {
				if points.Add(1) != kill {
					return nil
				}
				p.kill()
				startServerProcess(ctx, w, "q")
				return lifecycle.Canceled.Errorf("the process was killed")
			}
			w.Journal().OnAppend(func(bool, journal.Lease, journal.Record) error { return point() })
			change := func(call fakes.Call) error {
				if !call.Writes {
					return nil
				}
				return point()
			}
			w.OnCall(change, change)
			viewer := serverProcess{jobs: job.New(w.Journal())}
			var got job.Status
			for range 12 * 6 {
				time.Sleep(10 * time.Minute)
				if got, err = viewer.jobs.Get(ctx, id); err == nil && got.State != lifecycle.StateOpen {
					break
				}
			}
			require.NoError(t, err)
			require.Equal(t, lifecycle.StateDeferred, got.State, "killed at %d: %s", kill, got.Message)
			require.Equal(t, []string{bad, dead}, c.GroupMembers("failed"), "killed at %d", kill)
			require.Empty(t, c.GroupMembers("upgrading"))
			require.Empty(t, c.KilledJobs())
			require.Zero(t, c.BootCount(dead), "killed at %d", kill)
			for _, x := range slices.DeleteFunc(c.Nodes(), func(x string) bool { return x == dead }) {
				require.Equal(t, 1, c.BootCount(x), "killed at %d", kill)
				state, reason := c.SlurmState(x)
				require.Equal(t, x == bad || x == drained, strings.Contains(state, "+"),
					"killed at %d: %s", kill, state)
				require.Equal(t, x == drained, strings.HasPrefix(reason, "ticket 4711"),
					"killed at %d: %s", kill, reason)
			}
		})
		return points.Load()
	}
	total := scene(0)
	require.Greater(t, total, int64(100))
	step := level.Size[int64](7, 7, 1)
	for kill := int64(1); kill <= total; kill += step {
		scene(kill)
	}
	t.Logf("%d kill points", total/step)
}

func withJournal(s crus.Session, j journal.Journal) crus.Session {
	s.Journal = j
	return s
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
