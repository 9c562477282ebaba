package crus_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// hookedBoot replaces those methods of a boot service whose functions are set.
type hookedBoot struct {
	crus.Boot
	start  func(ctx context.Context, id, template string, nodes []string) error
	status func(ctx context.Context, id string, nodes []string) ([]crus.BootStatus, error)
	cancel func(ctx context.Context, id string, nodes []string) error
}

func installBootHooks(sc *scenario) *hookedBoot {
	boot := &hookedBoot{sc.session.Boot, sc.session.Boot.Start, sc.session.Boot.Status, sc.session.Boot.Cancel}
	sc.session.Boot = boot
	return boot
}

func (b *hookedBoot) Start(ctx context.Context, id, template string, nodes []string) error {
	return b.start(ctx, id, template, nodes)
}

func (b *hookedBoot) Status(ctx context.Context, id string, nodes []string) ([]crus.BootStatus, error) {
	return b.status(ctx, id, nodes)
}

func (b *hookedBoot) Cancel(ctx context.Context, id string, nodes []string) error {
	return b.cancel(ctx, id, nodes)
}

func TestResumeByHandBeforeTheRebootCounts(t *testing.T) {
	for _, isCanceled := range []bool{false, true} {
		t.Run(fmt.Sprintf("canceled=%t", isCanceled), func(t *testing.T) {
			runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
				sc.KeepAllNodesBusy(time.Hour)
				sc.Drain(sc.nodes[0], "ticket 4711")
				jobs, id := sc.submitToService()
				time.Sleep(10 * time.Minute) // until the session is draining the nodes

				sc.resumeNodes(sc.nodes[0])
				time.Sleep(10 * time.Minute) // until the session has noticed
				if isCanceled {
					require.NoError(t, jobs.Cancel(t.Context(), id, "not today"))
				}

				sc.requireNoJobKilled()
				require.Empty(t, sc.outOfServiceNodes())
			})
		})
	}
}

// An administrator appends text to the session's drain reason.
func TestExtendedReasonIsTheAdministrators(t *testing.T) {
	runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.session.ID = "5d1f7e0a-3c42-4b8e-9a67-2e81c0d4f5b3"
		sc.KeepAllNodesBusy(time.Hour)
		sc.Drain(sc.nodes[0], "upgrading-boot-session-failed 0b0e7c4e-52c1-4a0c-9d57-3f1f3c1f7a11, bad DIMM: keep out")
		time.AfterFunc(time.Minute, func() { sc.Drain(sc.nodes[1], "rolling-upgrade "+sc.session.ID+" and bad DIMM") })

		require.NoError(t, sc.runSession())

		require.Equal(t, sc.nodes, sc.outOfServiceNodes())
	})
}

// The other session has another journal. Either it is dead, or it will resume the node at any time.
func TestNodeDrainedByAnotherSessionIsLeftAlone(t *testing.T) {
	runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.Drain(sc.nodes[0], "rolling-upgrade 0b0e7c4e-52c1-4a0c-9d57-3f1f3c1f7a11")

		err := sc.runSession()

		requireFailed(t, err, sc.nodes[0])
		require.Zero(t, sc.BootCount(sc.nodes[0]))
		require.Equal(t, sc.nodes[:1], sc.outOfServiceNodes())
	})
}

// Slurm 22.05 appends "reboot issued" to a reason, but replaces a reason that has these words
// (set_node_reboot_reason in src/slurmctld/node_mgr.c).
func TestThirdAttemptResumesTheNode(t *testing.T) {
	runScenario(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		node := sc.nodes[0]
		boot := installBootHooks(sc)
		boot.start = func(ctx context.Context, id, template string, nodes []string) error {
			states, _ := sc.session.WLM.NodeStates(ctx, nodes)
			reason := states[0].Reason + " : reboot issued"
			if strings.Contains(states[0].Reason, "reboot issued") {
				reason = "reboot issued"
			}
			sc.Drain(node, reason)
			return boot.Boot.Start(ctx, id, template, nodes)
		}

		sc.SetBootFault(node, memcompute.NotConfigured)
		for range 2 {
			requireFailed(t, sc.runSession(), node)
			sc.CreateGroup("failed")
		}

		sc.SetBootFault(node, "")
		require.NoError(t, sc.runSession())
		require.Empty(t, sc.outOfServiceNodes())
	})
}

// The first request fails, and meanwhile someone reboots the node. Like a site's script, the boot
// service is done before the node goes down.
func TestEarlierBootDoesNotCountAsTheUpgrade(t *testing.T) {
	runScenario(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.KeepAllNodesBusy(time.Hour)
		var calls atomic.Int32
		var isRequested atomic.Bool
		boot := installBootHooks(sc)
		boot.start = func(ctx context.Context, id, template string, nodes []string) error {
			if calls.Add(1) == 1 {
				_ = boot.Boot.Start(ctx, "by-hand", template, nodes)
				time.Sleep(30 * time.Minute) // until that boot has ended
				return lifecycle.Unavailable
			}
			isRequested.Store(true)
			time.AfterFunc(time.Minute, func() { _ = boot.Boot.Start(context.Background(), id, template, nodes) })
			return nil
		}
		boot.status = func(context.Context, string, []string) ([]crus.BootStatus, error) {
			if isRequested.Load() {
				return []crus.BootStatus{{State: crus.BootDone}}, nil
			}
			return []crus.BootStatus{{}}, nil
		}

		err := sc.runSession()

		sc.requireNoJobKilled()
		requireFailed(t, err, sc.nodes...)
	})
}

// BOS turns a node off again that has not reported its image after 20 minutes (_calculate_status in
// src/bos/operators/status.py). Someone sees that the node is up, and resumes it.
func TestResumedBetweenTwoAttemptsToBoot(t *testing.T) {
	runScenario(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.KeepAllNodesBusy(time.Hour)
		var isWithdrawn atomic.Bool
		boot := installBootHooks(sc)
		boot.status = func(ctx context.Context, id string, nodes []string) ([]crus.BootStatus, error) {
			all, err := boot.Boot.Status(ctx, id, nodes)
			if err == nil && all[0].State == crus.BootDone && !isWithdrawn.Load() {
				all[0].State = crus.BootRunning
			}
			return all, err
		}
		boot.cancel = func(context.Context, string, []string) error { isWithdrawn.Store(true); return nil }

		sc.afterFirstStart(15*time.Minute, func() { sc.resumeNodes(sc.nodes...) })
		time.AfterFunc(80*time.Minute, func() {
			if !isWithdrawn.Load() {
				_ = boot.Boot.Start(context.Background(), "second-attempt", "cos-2.5", sc.nodes)
			}
		})

		requireFailed(t, sc.runSession(), sc.nodes...)

		sc.requireNoJobKilled()
	})
}

// BOS has read a pending session when that is deleted, and enables its components 40 seconds later
// (src/bos/operators/session_setup.py does not read the session again).
func TestSessionSetUpAfterItsDeletion(t *testing.T) {
	runScenario(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.KeepAllNodesBusy(time.Hour)
		sc.session.BootTimeout = time.Minute
		var isDeleted atomic.Bool
		boot := installBootHooks(sc)
		boot.start = func(context.Context, string, string, []string) error { return nil }
		boot.cancel = func(ctx context.Context, id string, nodes []string) error {
			if !isDeleted.Swap(true) {
				time.AfterFunc(40*time.Second, func() {
					_ = boot.Boot.Start(context.Background(), id, "cos-2.5", nodes)
				})
			}
			return boot.Boot.Cancel(ctx, id, nodes)
		}

		err := sc.runSession()

		requireFailed(t, err, sc.nodes...)
		sc.requireNoJobKilled()
	})
}

func TestHangingHealthCheckFailsTheNode(t *testing.T) {
	runScenario(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.session.Health = func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }
		began := time.Now()

		err := sc.runSession()

		requireFailed(t, err, sc.nodes...)
		require.Less(t, time.Since(began), 2*time.Hour)
	})
}

// Whenever an operator acts, no job is killed, and all nodes end in service.
func TestOperatorRequestsAreSafeAtAnyTime(t *testing.T) {
	requireAllInService := func(t *testing.T, sc *scenario) {
		t.Helper()
		time.Sleep(time.Minute) // Slurm pings a resumed node first
		require.Empty(t, sc.outOfServiceNodes())
		require.Empty(t, sc.KilledJobs())
		require.Empty(t, sc.GroupMembers("failed"))
		require.Empty(t, sc.GroupMembers("upgrading"))
	}

	for at := time.Duration(0); at < 12*time.Minute; at += level.Sample(185*time.Second, 37*time.Second) {
		t.Run(fmt.Sprint("cancel at ", at), func(t *testing.T) {
			runScenario(t, size{nodes: 3, step: 2}, func(t *testing.T, sc *scenario) {
				sc.KeepAllNodesBusy(2 * time.Minute)
				jobs, id := sc.submitToService()
				time.Sleep(at)

				_ = jobs.Cancel(t.Context(), id, "not today") // the session may have ended

				_, err := jobs.Wait(t.Context(), id)
				require.NoError(t, err)
				requireAllInService(t, sc)
			})
		})

		t.Run(fmt.Sprint("pause at ", at), func(t *testing.T) {
			runScenario(t, size{nodes: 3, step: 2}, func(t *testing.T, sc *scenario) {
				sc.KeepAllNodesBusy(2 * time.Minute)
				jobs, id := sc.submitToService()
				time.Sleep(at)

				if err := jobs.Pause(t.Context(), id, "a deadline"); err == nil { // the session may have ended
					time.Sleep(20 * time.Minute) // until the reboots in progress have ended
					require.Empty(t, sc.outOfServiceNodes())
					_ = jobs.Continue(t.Context(), id)
				}

				status, err := jobs.Wait(t.Context(), id)
				require.NoError(t, err)
				require.NoError(t, status.Err())
				requireAllInService(t, sc)
				requireUpgraded(t, sc.Admin)
			})
		})
	}
}
