package direct_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/direct"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// connectFailure is what "scontrol reboot" of Debian's Slurm 22.05.8 prints while slurmctld is
// down. Its exit status is 1.
const connectFailure = "scontrol_reboot_nodes error: Unable to contact slurm controller (connect failure)\n"

func scriptError(stderr string) error {
	return lifecycle.Internal.Errorf("%w", &lifecycle.ExitError{Command: "direct.command", Status: 1, Stderr: stderr})
}

// scriptedUpgrade is an upgrade whose reboot script runs "scontrol reboot" in the fake cluster.
type scriptedUpgrade struct {
	*fakes.Cluster
	session crus.Session
	cfg     direct.Config
	runs    atomic.Int32
	// firstRun replaces the first run of the script.
	firstRun func(ctx context.Context, node string, cmd lifecycle.Command) error
}

func newScriptedUpgrade(t *testing.T, nodes int) *scriptedUpgrade {
	u := &scriptedUpgrade{}
	u.Cluster, u.session = newTestCluster(t, nodes)
	u.session.ID = "11111111-1111-4111-8111-111111111111"
	u.session.MaxFailed = 1
	slurm := computemodel.SlurmConfig{HasRebootProgram: true, ResumeTimeout: time.Hour}
	fakeaccess.ClusterOf(u.Cluster).ComputeAdmin().ConfigureSlurm(slurm)
	u.cfg = direct.Config{
		Script: `select-image "$IMAGE"; scontrol reboot "$NODE"`, Shell: direct.Shell{Runner: u}, WLM: u.Slurm(),
	}
	return u
}

// Run implements [direct.Runner].
func (u *scriptedUpgrade) Run(ctx context.Context, _ lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	node := cmd.Args[0]
	if u.runs.Add(1) == 1 && u.firstRun != nil {
		return lifecycle.Result{}, u.firstRun(ctx, node, cmd)
	}
	if u.cfg.Power != nil { // the script only selects the image
		return lifecycle.Result{}, nil
	}
	if err := fakeaccess.ClusterOf(u.Cluster).ComputeAdmin().ScontrolReboot(ctx, node, ""); err != nil {
		return lifecycle.Result{}, scriptError(err.Error())
	}
	return lifecycle.Result{}, nil
}

// stopSlurmctldInFirstRun makes slurmctld stop before the first request reaches it.
func (u *scriptedUpgrade) stopSlurmctldInFirstRun(outage time.Duration) {
	u.firstRun = func(context.Context, string, lifecycle.Command) error {
		fakeaccess.ClusterOf(u.Cluster).ComputeAdmin().KillAndRestartSlurmctld(outage)
		return scriptError(connectFailure)
	}
}

// stopSlurmctldAfterFirstRequest lets the reboot begin, and makes a later scontrol of the same
// script fail.
func (u *scriptedUpgrade) stopSlurmctldAfterFirstRequest(t *testing.T, outage time.Duration) {
	u.firstRun = func(ctx context.Context, node string, _ lifecycle.Command) error {
		if err := fakeaccess.ClusterOf(u.Cluster).ComputeAdmin().ScontrolReboot(ctx, node, ""); err != nil {
			t.Error(err)
		}
		fakeaccess.ClusterOf(u.Cluster).ComputeAdmin().KillAndRestartSlurmctld(outage)
		return scriptError(connectFailure)
	}
}

func (u *scriptedUpgrade) upgrade(ctx context.Context, j journal.Journal, opts ...lifecycle.Option) error {
	u.cfg.Journal = j
	u.session.Boot = direct.New(u.cfg)
	return crus.Run(ctx, withJournal(u.session, j), opts...)
}

// requireInService checks that every node is in service after the given number of boots.
func (u *scriptedUpgrade) requireInService(t *testing.T, boots int) {
	t.Helper()
	require.Empty(t, u.Compute().KilledJobs())
	for _, node := range u.Compute().Nodes() {
		state, reason := u.Compute().SlurmState(node)
		require.Contains(t, []string{"IDLE", "ALLOCATED"}, state, "%s: %s", node, reason)
		require.Equal(t, boots, u.Compute().BootCount(node), node)
	}
}

func TestRebootIsRepeatedAfterASlurmctldOutage(t *testing.T) {
	for _, outage := range []time.Duration{time.Second, 2 * time.Minute, 45 * time.Minute} {
		t.Run(outage.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u := newScriptedUpgrade(t, 4) // three at a time, so others meet the outage before their script
				u.stopSlurmctldInFirstRun(outage)
				var isReported atomic.Bool
				observer := lifecycle.WithObserver(func(e lifecycle.Event) {
					if e.Type == lifecycle.EventWait && strings.Contains(e.Detail, "Unable to contact") {
						isReported.Store(true)
					}
				})

				err := u.upgrade(t.Context(), u.Journal(), observer)

				require.NoError(t, err)
				u.requireInService(t, 1)
				require.Empty(t, u.Compute().GroupMembers("failed"))
				require.True(t, isReported.Load(), "the wait names its reason")
			})
		})
	}
}

func TestSlurmctldOutageRightBeforeTheScriptFailsNoNode(t *testing.T) {
	for _, record := range []journal.RecordType{journal.RecordPlan, journal.RecordIntent} {
		t.Run(string(record), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u := newScriptedUpgrade(t, 1)
				var hasStopped atomic.Bool
				u.Journal().OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
					isRebootPlan := r.Plan != nil && r.Plan.Kind == "crus.direct"
					isOfReboot := r.Step == "command" || isRebootPlan
					if !before && isOfReboot && r.Type == record && !hasStopped.Swap(true) {
						fakeaccess.ClusterOf(u.Cluster).ComputeAdmin().KillAndRestartSlurmctld(45 * time.Minute)
					}
					return nil
				})

				require.NoError(t, u.upgrade(t.Context(), u.Journal()))

				require.True(t, hasStopped.Load())
				u.requireInService(t, 1)
			})
		})
	}
}

func TestRebootThatBeganBeforeTheOutageIsNotRepeated(t *testing.T) {
	for name, outage := range map[string]time.Duration{"pending": 10 * time.Second, "complete": 30 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u := newScriptedUpgrade(t, 1)
				u.stopSlurmctldAfterFirstRequest(t, outage)

				require.NoError(t, u.upgrade(t.Context(), u.Journal()))

				u.requireInService(t, 1)
				require.EqualValues(t, 1, u.runs.Load())
			})
		})
	}
}

// The node's state can change between a session's call to Status and its call to Start.
func TestStartDoesNotRepeatAScriptThatHasRebootedTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newScriptedUpgrade(t, 1)
		u.stopSlurmctldAfterFirstRequest(t, time.Minute)
		nodes := u.Compute().Nodes()
		boot := direct.New(u.cfg)
		require.NoError(t, u.Slurm().Drain(t.Context(), nodes, "test"))
		time.Sleep(time.Minute) // until slurmctld has saved the drain
		require.ErrorIs(t, boot.Start(t.Context(), "r1", "cos", nodes), lifecycle.Unavailable)
		time.Sleep(30 * time.Minute) // until the node has rebooted

		_ = boot.Start(t.Context(), "r1", "cos", nodes)

		require.EqualValues(t, 1, u.runs.Load())
		status, err := boot.Status(t.Context(), "r1", nodes)
		require.NoError(t, err)
		require.Equal(t, crus.BootDone, status[0].State)
	})
}

// Slurm knows of no pending reboot and of no new boot, but the node may be booting.
func TestRebootIsNotRepeatedWhileTheNodeDoesNotRespond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newScriptedUpgrade(t, 1)
		u.firstRun = func(_ context.Context, node string, _ lifecycle.Command) error {
			u.Compute().PowerOff(node)
			fakeaccess.ClusterOf(u.Cluster).ComputeAdmin().KillAndRestartSlurmctld(time.Minute)
			return scriptError(connectFailure)
		}

		err := u.upgrade(t.Context(), u.Journal())

		require.ErrorAs(t, err, new(*crus.NodesError))
		require.EqualValues(t, 1, u.runs.Load())
		state, _ := u.Compute().SlurmState(u.Compute().Nodes()[0])
		require.Contains(t, state, "FAIL")
	})
}

func TestJobThatStartsAfterTheOutageIsNotKilled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newScriptedUpgrade(t, 1)
		u.firstRun = func(ctx context.Context, node string, _ lifecycle.Command) error {
			fakeaccess.ClusterOf(u.Cluster).ComputeAdmin().KillAndRestartSlurmctld(time.Second)
			time.Sleep(time.Minute) // until slurmctld is back
			if err := u.Slurm().Resume(ctx, []string{node}); err != nil {
				t.Error(err)
			}
			time.Sleep(2 * time.Minute) // Slurm pings a resumed node first
			u.Compute().RunJobs(node, 3*time.Hour)
			return scriptError(connectFailure)
		}

		require.NoError(t, u.upgrade(t.Context(), u.Journal()))

		u.requireInService(t, 1)
	})
}

func TestConnectFailureOnStandardOutputIsRecognized(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newScriptedUpgrade(t, 1)
		u.firstRun = func(_ context.Context, _ string, cmd lifecycle.Command) error {
			fmt.Fprint(cmd.Stdout, connectFailure) // as with 2>&1
			return scriptError("")
		}

		require.NoError(t, u.upgrade(t.Context(), u.Journal()))

		u.requireInService(t, 1)
	})
}

func TestScriptBeforeAPowerCycleIsRepeatedAfterTheOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newScriptedUpgrade(t, 1)
		u.cfg.Power = u.Compute().Power()
		u.cfg.BMC = newTestConfig(u.Cluster).BMC
		u.stopSlurmctldInFirstRun(20 * time.Minute)

		require.NoError(t, u.upgrade(t.Context(), u.Journal()))

		u.requireInService(t, 1)
		require.EqualValues(t, 2, u.runs.Load())
	})
}

// With Power, the script does not reboot, so the boot is not ours and may have the old image.
func TestBootDuringTheOutageDoesNotReplaceAPowerCycle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newScriptedUpgrade(t, 1)
		u.cfg.Power = u.Compute().Power()
		u.cfg.BMC = newTestConfig(u.Cluster).BMC
		u.stopSlurmctldAfterFirstRequest(t, 30*time.Minute)

		require.ErrorAs(t, u.upgrade(t.Context(), u.Journal()), new(*crus.NodesError))

		require.Equal(t, 1, u.Compute().BootCount(u.Compute().Nodes()[0]))
	})
}

func TestOtherScriptFailuresAreNotRepeated(t *testing.T) {
	tests := map[string]error{
		"rejected":      scriptError("scontrol_reboot_nodes error: Invalid user id"),
		"reply lost":    scriptError("Unable to contact slurm controller (receive failure)"),
		"may still run": lifecycle.Unknown.Errorf("the connection ended: %s", connectFailure),
	}
	for name, failure := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u := newScriptedUpgrade(t, 1)
				u.firstRun = func(context.Context, string, lifecycle.Command) error { return failure }

				require.ErrorAs(t, u.upgrade(t.Context(), u.Journal()), new(*crus.NodesError))

				require.EqualValues(t, 1, u.runs.Load())
			})
		})
	}
}

func TestWaitForSlurmctldIsBounded(t *testing.T) {
	tests := map[string]func(*scriptedUpgrade){
		"long outage": func(u *scriptedUpgrade) { u.stopSlurmctldInFirstRun(90 * time.Minute) },
		"only the script cannot connect": func(u *scriptedUpgrade) {
			u.session.PollInterval = time.Minute
			u.cfg.Script = ""
			u.cfg.Command = func(context.Context, string, string) error { return scriptError(connectFailure) }
		},
	}
	for name, arrange := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u := newScriptedUpgrade(t, 1)
				began := time.Now()
				arrange(u)

				err := u.upgrade(t.Context(), u.Journal())

				require.ErrorContains(t, err, "Unable to contact slurm controller")
				require.Less(t, time.Since(began), 2*time.Hour)
				u.requireInService(t, 0)
			})
		})
	}
}

func TestCancelDuringTheOutageSparesTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newScriptedUpgrade(t, 1)
		u.stopSlurmctldInFirstRun(20 * time.Minute)
		time.AfterFunc(10*time.Minute, func() {
			assert.NoError(t, job.New(u.Journal()).Cancel(t.Context(), u.session.ID, "test"))
		})

		err := u.upgrade(t.Context(), u.Journal())

		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err), err)
		u.requireInService(t, 0)
	})
}

// The process dies at each journal write from the script's failure until the script runs again or
// the session ends. A crash while the script runs leaves its outcome unknown, as always.
func TestKilledDuringASlurmctldOutage(t *testing.T) {
	tests := map[string]func(*testing.T, *scriptedUpgrade){
		"not requested": func(_ *testing.T, u *scriptedUpgrade) { u.stopSlurmctldInFirstRun(2 * time.Minute) },
		"requested":     func(t *testing.T, u *scriptedUpgrade) { u.stopSlurmctldAfterFirstRequest(t, 2*time.Minute) },
	}
	for name, arrange := range tests {
		for kill, wasKilled := 1, true; wasKilled; kill += level.Sample(2, 1) {
			t.Run(fmt.Sprintf("%s/write %d", name, kill), func(t *testing.T) {
				wasKilled = false
				synctest.Test(t, func(t *testing.T) {
					u := newScriptedUpgrade(t, 1)
					arrange(t, u)
					ctx, cancel := context.WithCancel(t.Context())
					defer cancel()
					first := u.Journal().Process("first")
					var writes atomic.Int32
					u.Journal().OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
						beginsScript := r.Type == journal.RecordIntent && r.Step == "command"
						if !before && u.runs.Load() == 1 && !beginsScript && int(writes.Add(1)) == kill {
							wasKilled = true
							first.Kill()
							cancel()
						}
						return nil
					})
					_ = u.upgrade(ctx, first)
					u.Journal().OnAppend(nil)

					require.NoError(t, u.upgrade(t.Context(), u.Journal().Process("second")))

					u.requireInService(t, 1)
				})
			})
		}
	}
}
