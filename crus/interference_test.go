package crus_test

import (
	"context"
	"fmt"
	"slices"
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

func installBootHooks(c *scenario) *hookedBoot {
	b := &hookedBoot{c.s.Boot, c.s.Boot.Start, c.s.Boot.Status, c.s.Boot.Cancel}
	c.s.Boot = b
	return b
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
		runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
			c.KeepAllNodesBusy(time.Hour)
			c.Drain(c.nodes[0], "ticket 4711")
			jobs, id := c.submitToService()
			time.Sleep(10 * time.Minute)
			c.resumeNodes(c.nodes[0])
			time.Sleep(10 * time.Minute)
			if isCanceled {
				require.NoError(t, jobs.Cancel(t.Context(), id, "not today"))
			}
			c.requireNoJobKilled()
			require.Empty(t, c.outOfServiceNodes())
		})
	}
}

// An administrator appends text to the session's drain reason.
func TestExtendedReasonIsTheAdministrators(t *testing.T) {
	runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
		c.s.ID = "5d1f7e0a-3c42-4b8e-9a67-2e81c0d4f5b3"
		c.KeepAllNodesBusy(time.Hour)
		c.Drain(c.nodes[0], "upgrading-boot-session-failed 0b0e7c4e-52c1-4a0c-9d57-3f1f3c1f7a11, bad DIMM: keep out")
		time.AfterFunc(time.Minute, func() { c.Drain(c.nodes[1], "rolling-upgrade "+c.s.ID+" and bad DIMM") })
		require.NoError(t, c.runSession())
		require.Equal(t, c.nodes, c.outOfServiceNodes())
	})
}

// The other session has another journal. Either it is dead, or it will resume the node at any time.
func TestNodeDrainedByAnotherSessionIsLeftAlone(t *testing.T) {
	runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
		c.Drain(c.nodes[0], "rolling-upgrade 0b0e7c4e-52c1-4a0c-9d57-3f1f3c1f7a11")
		requireFailed(t, c.runSession(), c.nodes[0])
		require.Zero(t, c.BootCount(c.nodes[0]))
		require.Equal(t, c.nodes[:1], c.outOfServiceNodes())
	})
}

// Slurm 22.05 appends "reboot issued" to a reason, but replaces a reason that has these words
// (set_node_reboot_reason in src/slurmctld/node_mgr.c).
func TestThirdAttemptResumesTheNode(t *testing.T) {
	runScenario(t, 1, 1, func(t *testing.T, c *scenario) {
		x, b := c.nodes[0], installBootHooks(c)
		b.start = func(ctx context.Context, id, template string, nodes []string) error {
			states, _ := c.s.WLM.NodeStates(ctx, nodes)
			reason := states[0].Reason + " : reboot issued"
			if strings.Contains(states[0].Reason, "reboot issued") {
				reason = "reboot issued"
			}
			c.Drain(x, reason)
			return b.Boot.Start(ctx, id, template, nodes)
		}
		c.SetBootFault(x, memcompute.NotConfigured)
		for range 2 {
			requireFailed(t, c.runSession(), x)
			c.CreateGroup("failed")
		}
		c.SetBootFault(x, "")
		require.NoError(t, c.runSession())
		require.Empty(t, c.outOfServiceNodes())
	})
}

// The first request fails, and meanwhile somebody reboots the node. Like a site's script, the boot
// service is done before the node goes down.
func TestEarlierBootIsNoProof(t *testing.T) {
	runScenario(t, 1, 1, func(t *testing.T, c *scenario) {
		c.KeepAllNodesBusy(time.Hour)
		var calls atomic.Int32
		var isRequested atomic.Bool
		b := installBootHooks(c)
		b.start = func(ctx context.Context, id, template string, nodes []string) error {
			if calls.Add(1) == 1 {
				_ = b.Boot.Start(ctx, "by-hand", template, nodes)
				time.Sleep(30 * time.Minute)
				return lifecycle.Unavailable
			}
			isRequested.Store(true)
			time.AfterFunc(time.Minute, func() { _ = b.Boot.Start(context.Background(), id, template, nodes) })
			return nil
		}
		b.status = func(context.Context, string, []string) ([]crus.BootStatus, error) {
			if isRequested.Load() {
				return []crus.BootStatus{{State: crus.BootDone}}, nil
			}
			return []crus.BootStatus{{}}, nil
		}
		err := c.runSession()
		c.requireNoJobKilled()
		requireFailed(t, err, c.nodes...)
	})
}

// BOS turns a node off again that has not reported its image after 20 minutes (_calculate_status in
// src/bos/operators/status.py). Somebody sees that the node is up, and resumes it.
func TestResumedBetweenTwoAttemptsToBoot(t *testing.T) {
	runScenario(t, 1, 1, func(t *testing.T, c *scenario) {
		c.KeepAllNodesBusy(time.Hour)
		var isWithdrawn atomic.Bool
		b := installBootHooks(c)
		b.status = func(ctx context.Context, id string, nodes []string) ([]crus.BootStatus, error) {
			all, err := b.Boot.Status(ctx, id, nodes)
			if err == nil && all[0].State == crus.BootDone && !isWithdrawn.Load() {
				all[0].State = crus.BootRunning
			}
			return all, err
		}
		b.cancel = func(context.Context, string, []string) error { isWithdrawn.Store(true); return nil }
		c.afterFirstStart(15*time.Minute, func() { c.resumeNodes(c.nodes...) })
		time.AfterFunc(80*time.Minute, func() {
			if !isWithdrawn.Load() {
				_ = b.Boot.Start(context.Background(), "second-attempt", "cos-2.5", c.nodes)
			}
		})
		requireFailed(t, c.runSession(), c.nodes...)
		c.requireNoJobKilled()
	})
}

// BOS has read a pending session when that is deleted, and enables its components 40 seconds later
// (src/bos/operators/session_setup.py does not read the session again).
func TestSessionSetUpAfterItsDeletion(t *testing.T) {
	runScenario(t, 1, 1, func(t *testing.T, c *scenario) {
		c.KeepAllNodesBusy(time.Hour)
		c.s.BootTimeout = time.Minute
		var isDeleted atomic.Bool
		b := installBootHooks(c)
		b.start = func(context.Context, string, string, []string) error { return nil }
		b.cancel = func(ctx context.Context, id string, nodes []string) error {
			if !isDeleted.Swap(true) {
				time.AfterFunc(40*time.Second, func() { _ = b.Boot.Start(context.Background(), id, "cos-2.5", nodes) })
			}
			return b.Boot.Cancel(ctx, id, nodes)
		}
		requireFailed(t, c.runSession(), c.nodes...)
		c.requireNoJobKilled()
	})
}

func TestHangingHealthCheckFailsTheNode(t *testing.T) {
	runScenario(t, 1, 1, func(t *testing.T, c *scenario) {
		c.s.Health = func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }
		began := time.Now()
		requireFailed(t, c.runSession(), c.nodes...)
		require.Less(t, time.Since(began), 2*time.Hour)
	})
}

// Whenever an operator acts, no job is killed, and all nodes end in service.
func TestOperatorRequestsAreSafeAtAnyTime(t *testing.T) {
	for _, action := range []string{"cancel", "pause"} {
		for at := time.Duration(0); at < 12*time.Minute; at += level.Sample(185*time.Second, 37*time.Second) {
			t.Run(fmt.Sprint(action, " at ", at), func(t *testing.T) {
				runScenario(t, 3, 2, func(t *testing.T, c *scenario) {
					c.KeepAllNodesBusy(2 * time.Minute)
					jobs, id := c.submitToService()
					time.Sleep(at)
					if action == "cancel" {
						_ = jobs.Cancel(t.Context(), id, "not today") // the session may have ended
					} else if jobs.Pause(t.Context(), id, "a deadline") == nil {
						time.Sleep(20 * time.Minute)
						require.Empty(t, c.outOfServiceNodes())
						_ = jobs.Continue(t.Context(), id)
					}
					status, err := jobs.Wait(t.Context(), id)
					require.NoError(t, err)
					time.Sleep(time.Minute)
					require.Empty(t, slices.Concat(c.outOfServiceNodes(), c.KilledJobs(), c.GroupMembers("failed"),
						c.GroupMembers("upgrading")))
					if action == "pause" {
						require.NoError(t, status.Err())
						requireUpgraded(t, c.Admin)
					}
				})
			})
		}
	}
}
