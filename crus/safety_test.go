package crus_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

func TestBadImageDoesNotTakeTheWholeMachine(t *testing.T) {
	runScenario(t, size{nodes: 100, step: 10}, func(t *testing.T, sc *scenario) {
		sc.KeepAllNodesBusy(time.Hour)
		for _, node := range sc.nodes {
			sc.SetBootFault(node, memcompute.NeverBoots)
		}

		err := sc.runSession()

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		requireFailed(t, err, sc.outOfServiceNodes()...)
		require.ElementsMatch(t, sc.outOfServiceNodes(), sc.GroupMembers("failed"))
		require.Less(t, len(sc.outOfServiceNodes()), 20)
	})
}

// drainsAfterBoot is a boot service after whose boots a health check drains the nodes.
type drainsAfterBoot struct {
	crus.Boot
	compute memcompute.Admin
}

func (b drainsAfterBoot) Status(ctx context.Context, id string, nodes []string) ([]crus.BootStatus, error) {
	all, err := b.Boot.Status(ctx, id, nodes)
	for i, status := range all {
		if status.State == crus.BootDone {
			b.compute.Drain(nodes[i], "GPU driver is missing")
		}
	}
	return all, err
}

func TestNodesDrainedOnTheNewImageCount(t *testing.T) {
	runScenario(t, size{nodes: 100, step: 10}, func(t *testing.T, sc *scenario) {
		sc.session.Boot = drainsAfterBoot{Boot: sc.session.Boot, compute: sc.Admin}

		err := sc.runSession()

		requireFailed(t, err, sc.outOfServiceNodes()...)
		require.Less(t, len(sc.outOfServiceNodes()), 20)
		_, reason := sc.SlurmState(sc.nodes[0])
		require.Contains(t, reason, "GPU driver is missing")
	})
}

func TestChecksComeBeforeTheResume(t *testing.T) {
	runScenario(t, size{nodes: 4, step: 4}, func(t *testing.T, sc *scenario) {
		sc.KeepAllNodesBusy(time.Minute)
		sc.session.MaxFailed = 4
		outdated, unhealthy, slow := sc.nodes[0], sc.nodes[1], sc.nodes[2]
		var isReachable atomic.Bool
		sc.session.Image = func(_ context.Context, node string) (string, error) {
			if node == outdated {
				return "the old image", nil
			}
			if node == slow && sc.BootCount(node) > 0 && !isReachable.Swap(true) {
				return "", lifecycle.Unavailable
			}
			return sc.LastBootedImage(node), nil
		}
		sc.session.Health = func(_ context.Context, node string) error {
			if state, _ := sc.SlurmState(node); node == unhealthy || !strings.Contains(state, "DRAIN") {
				return errors.New("/scratch is not mounted")
			}
			return nil
		}

		err := sc.runSession()

		requireFailed(t, err, outdated, unhealthy)
		require.Equal(t, []string{outdated, unhealthy}, sc.outOfServiceNodes())
	})
}

// Deleting a session in BOS removes its record; BOS continues rebooting the nodes.
func TestBOSSessionDeleted(t *testing.T) {
	runScenario(t, size{nodes: 4, step: 4}, func(t *testing.T, sc *scenario) {
		sc.KeepAllNodesBusy(time.Hour)
		sc.afterFirstStart(18*time.Second, func() {
			store := fakeaccess.ClusterOf(sc.cluster).ComputeStore()
			all, _ := store.ListBootSessions(context.Background())
			require.NoError(t, store.DeleteBootSession(context.Background(), all[0].Name))
		})

		require.NoError(t, sc.runSession())

		require.Equal(t, 1, sc.BootCount(sc.nodes[0]))
		sc.requireNoJobKilled()
	})
}

// The operators of BOS are down for 5 hours, so its sessions stay pending.
func TestAbandonedRebootIsWithdrawn(t *testing.T) {
	runScenario(t, size{nodes: 4, step: 4}, func(t *testing.T, sc *scenario) {
		sc.StallBOS(5 * time.Hour)

		err := sc.runSession()

		requireFailed(t, err, sc.firstNodes()...)
		require.Empty(t, sc.outOfServiceNodes())
		sc.KeepAllNodesBusy(24 * time.Hour)
		sc.requireNoJobKilled()
	})
}

// Someone resumes a node while its session is pending, or has been set up. The others still boot.
func TestResumedBeforePowerOff(t *testing.T) {
	for _, delay := range []time.Duration{time.Second, 12 * time.Second} {
		t.Run("after "+delay.String(), func(t *testing.T) {
			runScenario(t, size{nodes: 4, step: 4}, func(t *testing.T, sc *scenario) {
				sc.RunJobs(sc.nodes[0], time.Minute) // so that this node goes first
				sc.KeepAllNodesBusy(time.Hour)
				sc.session.MaxFailed = 4
				sc.afterFirstStart(delay, func() { sc.resumeNodes(sc.nodes[0]) })

				err := sc.runSession()

				requireFailed(t, err, sc.nodes[0])
				require.ErrorContains(t, err, "may have been killed")
				sc.requireNoJobKilled()
				require.Zero(t, sc.BootCount(sc.nodes[0]))
			})
		})
	}
}

func TestRefusedTemplateStopsTheSession(t *testing.T) {
	runScenario(t, size{nodes: 100, step: 10}, func(t *testing.T, sc *scenario) {
		sc.MarkTemplateInvalid("cos-2.5", "the image is missing")
		require.ErrorAs(t, sc.runSession(), &crus.FieldErrors{})
		require.Zero(t, sc.PeakDrainedNodes())

		sc.MarkTemplateInvalid("cos-2.5", "")
		time.AfterFunc(time.Second, func() { sc.MarkTemplateInvalid("cos-2.5", "the image is missing") })
		requireFailed(t, sc.runSession(), sc.firstNodes()...)
		require.Empty(t, sc.outOfServiceNodes())
	})
}

// The template covers other nodes, so BOS touches none.
func TestUntouchedNodesStayInService(t *testing.T) {
	runScenario(t, size{nodes: 100, step: 10}, func(t *testing.T, sc *scenario) {
		sc.CreateGroup("others")
		sc.CreateBOSTemplate("cos-2.5", "others")
		require.ErrorAs(t, sc.runSession(), &crus.FieldErrors{})
		require.Zero(t, sc.PeakDrainedNodes())

		sc.CreateBOSTemplate("cos-2.5", "to-upgrade")
		time.AfterFunc(time.Second, func() { sc.CreateBOSTemplate("cos-2.5", "others") })
		requireFailed(t, sc.runSession(), sc.firstNodes()...)
		require.Empty(t, sc.outOfServiceNodes())
	})
}

func TestDrainOfDeadSessionDoesNotHoldTheStep(t *testing.T) {
	runScenario(t, size{nodes: 10, step: 10}, func(t *testing.T, sc *scenario) {
		sc.Drain(sc.nodes[0], "rolling-upgrade of the BIOS, ask Kim")
		began := time.Now()

		require.NoError(t, sc.runSession())

		require.Less(t, time.Since(began), time.Hour)
		require.Equal(t, sc.nodes[:1], sc.outOfServiceNodes())
	})
}

func TestNodeThatWasDownStaysOut(t *testing.T) {
	runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.SetDownInSlurm(sc.nodes[0], "ticket 4711")

		require.NoError(t, sc.runSession())

		require.Equal(t, sc.nodes[:1], sc.outOfServiceNodes())
		_, reason := sc.SlurmState(sc.nodes[0])
		require.Contains(t, reason, "ticket 4711")
	})
}

// With a drain left on it, Slurm's ReturnToService would not bring the node back.
func TestUntouchedNodeThatWasDownLosesTheDrain(t *testing.T) {
	runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.KeepAllNodesBusy(time.Hour)
		node := sc.nodes[0]
		sc.SetDownInSlurm(node, "ticket 4711")
		jobs, id := sc.submitToService()
		time.Sleep(10 * time.Minute) // until the session is draining the nodes

		require.NoError(t, jobs.Cancel(t.Context(), id, "not today"))
		time.Sleep(10 * time.Minute) // until the session has ended

		state, reason := sc.SlurmState(node)
		require.Equal(t, "DOWN", state)
		require.Contains(t, reason, "ticket 4711")
	})
}

// A site's cron job resumes each idle node that is drained.
func TestDrainThatNeverHoldsEndsTheWait(t *testing.T) {
	runScenario(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.session.DrainTimeout = time.Hour
		sc.session.WLM = resumingWLM{sc.session.WLM}
		ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
		defer cancel()

		err := crus.Run(ctx, sc.session)

		requireFailed(t, err, sc.nodes...)
		require.Zero(t, sc.BootCount(sc.nodes[0]))
	})
}

// resumingWLM removes each drain at once.
type resumingWLM struct{ crus.WLM }

func (w resumingWLM) Drain(ctx context.Context, nodes []string, reason string) error {
	return errors.Join(w.WLM.Drain(ctx, nodes, reason), w.Resume(ctx, nodes))
}

// An administrator reboots a node into another template, and resumes it, while the others still
// boot.
func TestOtherImageIsNoSuccess(t *testing.T) {
	runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		node := sc.nodes[0]
		sc.CreateBOSTemplate("old", "to-upgrade")
		sc.SetBootTime(sc.nodes[1], time.Hour)
		sc.afterFirstStart(2*time.Minute, func() {
			store := fakeaccess.ClusterOf(sc.cluster).ComputeStore()
			_, _ = store.CreateRebootSession(context.Background(), "by-hand", "old", node)
		})
		time.AfterFunc(40*time.Minute, func() { sc.resumeNodes(node) })

		err := sc.runSession()

		requireFailed(t, err, node)
		require.Equal(t, "old", sc.LastBootedImage(node))
	})
}

func TestLabelWithColon(t *testing.T) {
	runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.CreateGroup("rack:1", sc.nodes...)
		sc.session.StartingLabel = "rack:1"

		require.NoError(t, sc.runSession())
	})
}

// exclusiveGroups is an HSM in which "upgrading" and "failed" have the same exclusiveGroup.
type exclusiveGroups struct{ crus.Groups }

func (g exclusiveGroups) Add(ctx context.Context, label string, nodes []string) error {
	if upgrading, _ := g.Members(ctx, "upgrading"); label == "failed" && slices.Contains(upgrading, nodes[0]) {
		return lifecycle.Conflict.Errorf("in another exclusive group")
	}
	return g.Groups.Add(ctx, label, nodes)
}

func TestExclusiveGroups(t *testing.T) {
	runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.session.Groups = exclusiveGroups{sc.session.Groups}
		sc.SetBootFault(sc.nodes[0], memcompute.NotConfigured)

		err := sc.runSession()

		requireFailed(t, err, sc.nodes[0])
		requireUpgraded(t, sc.Admin, sc.nodes[0])
	})
}

func TestOutageBlamesNoNode(t *testing.T) {
	for minute := 0; minute < 10; minute += level.Sample(4, 1) {
		t.Run(fmt.Sprintf("minute %d", minute), func(t *testing.T) {
			runScenario(t, size{nodes: 4, step: 2}, func(t *testing.T, sc *scenario) {
				sc.KeepAllNodesBusy(2 * time.Minute)
				sc.session.DrainTimeout = 5 * time.Minute
				sc.session.ReadyTimeout = 5 * time.Minute
				time.AfterFunc(time.Duration(minute)*time.Minute+time.Second, func() {
					sc.KillAndRestartSlurmctld(45 * time.Minute)
				})

				require.NoError(t, sc.runSession())

				requireUpgraded(t, sc.Admin)
			})
		})
	}
}

func TestPauseReturnsDrainingNodesToService(t *testing.T) {
	runScenario(t, size{nodes: 4, step: 4}, func(t *testing.T, sc *scenario) {
		sc.KeepAllNodesBusy(time.Hour)
		jobs, id := sc.submitToService()
		time.Sleep(10 * time.Minute) // until the session is draining the nodes
		require.GreaterOrEqual(t, len(sc.outOfServiceNodes()), 3)

		require.NoError(t, jobs.Pause(t.Context(), id, "a deadline"))
		time.Sleep(3 * time.Hour) // long enough for the jobs to end
		require.Empty(t, sc.outOfServiceNodes())
		require.Zero(t, sc.BootSessionCount())

		require.NoError(t, jobs.Continue(t.Context(), id))
		status, err := jobs.Wait(t.Context(), id)
		require.NoError(t, errors.Join(err, status.Err()))
		requireUpgraded(t, sc.Admin)
	})
}

// Between the halt and its end, an administrator drains a node that the session had resumed.
func TestContinueAfterAHalt(t *testing.T) {
	runScenario(t, size{nodes: 4, step: 2}, func(t *testing.T, sc *scenario) {
		sc.session.MaxFailed = 1
		sc.SetBootFault(sc.nodes[0], memcompute.NotConfigured)
		sc.RunJobs(sc.nodes[3], 5*time.Hour)

		jobs, id := sc.submitToService()
		status, err := jobs.Wait(t.Context(), id)
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateFailed, status.State)
		time.Sleep(time.Minute) // Slurm pings a resumed node first
		require.Equal(t, sc.nodes[:1], sc.outOfServiceNodes())

		sc.SetBootFault(sc.nodes[0], "")
		sc.Drain(sc.nodes[3], "ticket 4711")
		require.NoError(t, jobs.Continue(t.Context(), id))
		status, err = jobs.Wait(t.Context(), id)
		require.NoError(t, errors.Join(err, status.Err()))
		require.Equal(t, sc.nodes[3:], sc.outOfServiceNodes())
		require.Empty(t, sc.GroupMembers("failed"))
	})
}

func TestLimitsOfDrainingAndBooting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, compute := newTestCluster(t, 20)
		compute.KeepAllNodesBusy(time.Hour)
		session := newTestSession(cluster)
		session.Spec = crus.Spec{Partition: "batch", Order: crus.OrderAsFree, MaxDraining: 5, UpgradeStepSize: 2,
			UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm"}
		session.Groups = nil

		require.NoError(t, runSession(t, cluster, session))

		require.Equal(t, session.MaxDraining+session.UpgradeStepSize, compute.PeakDrainedNodes())
		sessions, err := fakeaccess.ClusterOf(cluster).ComputeStore().ListBootSessions(t.Context())
		require.NoError(t, err)
		for _, b := range sessions {
			require.LessOrEqual(t, strings.Count(b.Limit, "x"), 2)
		}
	})
}
