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
	"github.com/ncnkit/lifecycle/crus/direct"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/power"
)

// 5 of 100 nodes have been dead for weeks, and Slurm knows it. The others are healthy and busy.
func TestNodesThatWereDeadBeforeDoNotStopTheUpgrade(t *testing.T) {
	runWithBMCs(t, size{nodes: 100, step: 5}, func(t *testing.T, sc *scenario) {
		healthy, dead := sc.nodes[:95], sc.nodes[95:]
		sc.killNodes(dead...)
		for _, node := range dead {
			sc.SetDownInSlurm(node, "mainboard, ticket 4711")
		}
		time.Sleep(time.Hour) // until Slurm has noticed
		sc.KeepAllNodesBusy(20 * time.Minute)

		status := sc.runJob()

		require.ErrorIs(t, status.Err(), lifecycle.Deferred)
		sc.requireBoots(1, healthy...)
		for _, node := range dead {
			require.Equal(t, job.HostDeferred, hostNamed(status, node).State)
			require.Contains(t, hostNamed(status, node).Message, "ticket 4711")
			state, _ := sc.SlurmState(node)
			require.Equal(t, "DOWN+NOT_RESPONDING", state)
		}
	})
}

// Clients of the CRUS API assume that every node outside the failed group was upgraded.
func TestDeadNodesJoinTheFailedGroupAndUseNoBudget(t *testing.T) {
	runScenario(t, size{nodes: 6, step: 2}, func(t *testing.T, sc *scenario) {
		dead := []string{sc.nodes[0], sc.nodes[2]}
		sc.killNodes(dead...)
		time.Sleep(time.Hour) // until Slurm has noticed

		status := sc.runJob()

		require.Equal(t, lifecycle.StateDeferred, status.State)
		requireUpgraded(t, sc.Admin, dead...)
		require.Contains(t, hostNamed(status, dead[1]).Message, "dead")
		if sc.session.Order == crus.OrderSteps {
			require.Equal(t, 2, sc.BootSessionCount(), "the dead nodes take no place in a step")
		}
	})
}

// Slurm needs five minutes to set a dead node down. The nodes die before the session begins, or
// while they wait for their jobs.
func TestNodesThatDieBeforeTheirTurnAreDeferred(t *testing.T) {
	for _, at := range []time.Duration{0, 3 * time.Minute} {
		t.Run("after "+at.String(), func(t *testing.T) {
			runScenario(t, size{nodes: 6, step: 2}, func(t *testing.T, sc *scenario) {
				sc.KeepAllNodesBusy(time.Hour)
				dead := []string{sc.nodes[0], sc.nodes[5]}
				time.AfterFunc(at, func() { sc.killNodes(dead...) })
				time.Sleep(2 * time.Minute) // too short for Slurm to notice

				err := sc.runSession()

				requireDeferred(t, err, dead...)
				requireUpgraded(t, sc.Admin, dead...)
				require.ElementsMatch(t, dead, sc.outOfServiceNodes())
			})
		})
	}
}

// The nodes were drained because they are broken.
func TestDrainedNodesThatFailDoNotStopTheHealthyOnes(t *testing.T) {
	runScenario(t, size{nodes: 10, step: 2}, func(t *testing.T, sc *scenario) {
		for _, node := range sc.nodes[:4] {
			sc.Drain(node, "bad DIMM")
			sc.SetBootFault(node, memcompute.NeverBoots)
		}
		sc.KeepAllNodesBusy(time.Hour)

		require.ErrorIs(t, sc.runSession(), lifecycle.Incomplete)

		sc.requireBoots(1, sc.nodes[4:]...)
		require.Equal(t, sc.nodes[:4], sc.outOfServiceNodes())
	})
}

func TestNodeThatStaysOutIsListedWithItsReason(t *testing.T) {
	runWithBMCs(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.Drain(sc.nodes[0], "Kill task failed")

		selection, err := previewSelection(t.Context(), sc.session)
		require.NoError(t, err)
		require.Equal(t, []crus.Exception{
			{Node: sc.nodes[0], Condition: crus.OutOfService, Detail: "IDLE+DRAIN: Kill task failed"},
		}, selection.Exceptions)

		status := sc.runJob()
		require.Equal(t, job.HostDone, hostNamed(status, sc.nodes[0]).State)
		require.Contains(t, hostNamed(status, sc.nodes[0]).Message, "Kill task failed")
		require.Empty(t, hostNamed(status, sc.nodes[1]).Message)
	})
}

func TestNodesThatRunTheImageAreLeftAlone(t *testing.T) {
	tests := map[string]struct {
		change    func(*crus.Spec)
		wantBoots int
	}{
		"by default": {
			change:    func(session *crus.Spec) { session.Order = crus.OrderAsFree },
			wantBoots: 1,
		},
		"unless asked": {
			change:    func(session *crus.Spec) { session.Order, session.RebootCurrent = crus.OrderAsFree, true },
			wantBoots: 2,
		},
		"not without an order": {change: func(*crus.Spec) {}, wantBoots: 2},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, compute := newTestCluster(t, 4)
				nodes := compute.Nodes()
				session := newTestSession(cluster)
				session.Image = func(_ context.Context, node string) (string, error) { return compute.LastBootedImage(node), nil }
				session.Health = func(_ context.Context, node string) error {
					if node == nodes[1] && compute.BootCount(node) == 1 {
						return errors.New("no GPU")
					}
					return nil
				}

				compute.CreateGroup("to-upgrade", nodes[:2]...)
				requireFailed(t, runSession(t, cluster, session), nodes[1])

				compute.CreateGroup("to-upgrade", nodes...)
				compute.CreateGroup("failed")
				tt.change(&session.Spec)
				require.NoError(t, runSession(t, cluster, session))

				requireUpgraded(t, compute)
				require.Equal(t, tt.wantBoots, compute.BootCount(nodes[0]))
				require.Equal(t, 2, compute.BootCount(nodes[1]), "it runs the image, but has failed its check")
			})
		})
	}
}

func TestUnknownImageIsNoReasonToLeaveANode(t *testing.T) {
	runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.session.UpgradeTemplateID = "v2"
		sc.session.Image = func(context.Context, string) (string, error) { return "v2", lifecycle.Unavailable }

		selection, err := previewSelection(t.Context(), sc.session)

		require.NoError(t, err)
		require.Equal(t, sc.nodes, selection.Nodes)
		require.Len(t, selection.Warnings, 1)
	})
}

// Slurm drops the reason of a node that wakes.
func TestSleepingNodesAreTurnedOn(t *testing.T) {
	runScenario(t, size{nodes: 3, step: 3}, func(t *testing.T, sc *scenario) {
		sc.Drain(sc.nodes[1], "ticket 4711")
		for _, node := range sc.nodes {
			sc.Suspend(node)
		}

		require.NoError(t, sc.runSession())

		sc.requireBoots(1, sc.nodes...)
		require.Equal(t, sc.nodes[1:2], sc.outOfServiceNodes())
		_, reason := sc.SlurmState(sc.nodes[1])
		require.Contains(t, reason, "ticket 4711")
	})
}

func TestDrainDuringTheBootOfASleepingNodeIsKept(t *testing.T) {
	runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.Suspend(sc.nodes[0])
		time.AfterFunc(2*time.Minute, func() { sc.Drain(sc.nodes[0], "ticket 4711") })

		require.NoError(t, sc.runSession())

		state, reason := sc.SlurmState(sc.nodes[0])
		require.Contains(t, state, "+DRAIN")
		require.Contains(t, reason, "ticket 4711")
	})
}

// Whenever Slurm turns a node off, the node does not fail. It is upgraded, or deferred.
func TestNoNodeFailsForSleeping(t *testing.T) {
	for _, usesScript := range []bool{false, true} {
		for at := time.Duration(0); at < 16*time.Minute; at += 11 * time.Second {
			t.Run(fmt.Sprintf("script=%t at %v", usesScript, at), func(t *testing.T) {
				runWithBMCs(t, size{nodes: 2, step: 1}, func(t *testing.T, sc *scenario) {
					sc.ConfigureSlurm(slurmForReboots)
					if usesScript {
						sc.useScontrolReboot(slurmForReboots)
					}
					sleeper := sc.nodes[1]
					var checks atomic.Int64
					sc.session.Health = func(ctx context.Context, node string) error {
						if state, _ := sc.Power().State(ctx, sc.BMC(node)); state != power.On {
							return errors.New("no route to host")
						}
						if checks.Add(1)%3 != 0 {
							return errors.New("not yet")
						}
						return nil
					}
					timer := time.AfterFunc(at, func() { sc.Suspend(sleeper) })
					defer timer.Stop()

					status := sc.runJob()

					if hostNamed(status, sleeper).State == job.HostDeferred {
						require.True(t, usesScript, "a BMC can power on a sleeping node")
						require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(status.Err()))
						require.Zero(t, sc.BootCount(sleeper))
					} else {
						require.NoError(t, status.Err())
						require.NotZero(t, sc.BootCount(sleeper))
					}
					state, _ := sc.SlurmState(sleeper)
					require.NotRegexp(t, `DRAIN|FAIL|^DOWN`, state)
				})
			})
		}
	}
}

// Slurm 22.05 removes the drain at ResumeTimeout, which is shorter than a boot by default.
func TestBootLongerThanResumeTimeout(t *testing.T) {
	runWithBMCs(t, size{nodes: 3, step: 2}, func(t *testing.T, sc *scenario) {
		sc.useScontrolReboot(computemodel.SlurmConfig{HasRebootProgram: true})
		time.AfterFunc(50*time.Second, func() { sc.Drain(sc.nodes[0], "ticket 4711") })

		status := sc.runJob()

		require.NoError(t, status.Err())
		require.Equal(t, sc.nodes[:1], sc.outOfServiceNodes())
		require.Contains(t, hostNamed(status, sc.nodes[0]).Message, "ticket 4711")
		require.Empty(t, hostNamed(status, sc.nodes[1]).Message, "nobody has resumed the node")
	})
}

// returnsToService is a Slurm with ReturnToService=2.
type returnsToService struct{ crus.WLM }

func (s returnsToService) Settings(ctx context.Context) (crus.WLMSettings, error) {
	settings, err := s.WLM.Settings(ctx)
	settings.ResumesBootedNodes = true
	return settings, err
}

func TestSettingsOfSlurmAreCheckedBeforehand(t *testing.T) {
	shortTimeout := computemodel.SlurmConfig{HasRebootProgram: true}
	tests := map[string]struct {
		setUp    func(*scenario)
		want     lifecycle.Kind
		warnings int
	}{
		"BMCs need no setting": {setUp: func(*scenario) {}},
		"a good configuration": {setUp: func(sc *scenario) { sc.useScontrolReboot(slurmForReboots) }},
		"a short timeout":      {setUp: func(sc *scenario) { sc.useScontrolReboot(shortTimeout) }, warnings: 1},
		"a short timeout, after which nodes take jobs": {want: lifecycle.Precondition, setUp: func(sc *scenario) {
			sc.useScontrolReboot(shortTimeout)
			sc.session.WLM = returnsToService{sc.session.WLM}
		}},
		"no RebootProgram": {want: lifecycle.Precondition, setUp: func(sc *scenario) {
			sc.useScontrolReboot(computemodel.SlurmConfig{ResumeTimeout: time.Hour})
		}},
		"no permissions": {want: lifecycle.Precondition, setUp: func(sc *scenario) {
			sc.ConfigureSlurm(computemodel.SlurmConfig{IsUnprivileged: true})
		}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
				tt.setUp(sc)

				warnings, err := crus.Check(t.Context(), sc.session)
				require.Equal(t, tt.want, lifecycle.KindOf(err))
				require.Len(t, warnings, tt.warnings)

				require.Equal(t, tt.want, lifecycle.KindOf(sc.runSession()))
				if tt.want == "" {
					require.NotZero(t, sc.PeakDrainedNodes())
				} else {
					require.Zero(t, sc.PeakDrainedNodes(), "a refused session drains no node")
				}
			})
		})
	}
}

// The image does not boot. Until that is known, the rest of the machine continues working.
func TestBadImageDoesNotEmptyTheMachine(t *testing.T) {
	runWithBMCs(t, size{nodes: 100, step: 5}, func(t *testing.T, sc *scenario) {
		sc.KeepAllNodesBusy(20 * time.Minute)
		for _, node := range sc.nodes {
			sc.SetBootFault(node, memcompute.NeverBoots)
		}

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(sc.runSession()))

		require.Equal(t, 3, sc.PeakDrainedNodes())
		require.Len(t, sc.outOfServiceNodes(), 2)
	})
}

// The reboot script can never work, as `scontrol reboot` without a RebootProgram.
func TestScriptThatNeverWorksCostsAtMostOneNode(t *testing.T) {
	for name, result := range map[string]error{"fails": errors.New("no RebootProgram"), "does nothing": nil} {
		t.Run(name, func(t *testing.T) {
			runWithBMCs(t, size{nodes: 40, step: 30}, func(t *testing.T, sc *scenario) {
				sc.session.Boot = direct.New(direct.Config{
					WLM: sc.session.WLM, Command: func(context.Context, string, string) error { return result },
				})
				began := time.Now()

				err := sc.runSession()

				requireFailed(t, err, sc.nodes[0])
				require.Equal(t, sc.nodes[:1], sc.outOfServiceNodes())
				if result != nil {
					require.Less(t, time.Since(began), 15*7*time.Second, "the wait for the queue of BOS")
				}
			})
		})
	}
}

func TestBrokenFirstNodeDoesNotStopTheUpgrade(t *testing.T) {
	runWithBMCs(t, size{nodes: 10, step: 3}, func(t *testing.T, sc *scenario) {
		sc.SetBootFault(sc.nodes[0], memcompute.NeverBoots)

		err := sc.runSession()

		requireFailed(t, err, sc.nodes[0])
		sc.requireBoots(1, sc.nodes[1:]...)
	})
}

func TestMaxFailedAlsoAppliesToTheVerification(t *testing.T) {
	runWithBMCs(t, size{nodes: 10, step: 5}, func(t *testing.T, sc *scenario) {
		for _, node := range sc.nodes {
			sc.SetBootFault(node, memcompute.NeverBoots)
		}
		sc.session.MaxFailed = 4

		err := sc.runSession()

		requireFailed(t, err, sc.nodes[:4]...)
		require.Equal(t, 1, sc.PeakDrainedNodes())
	})
}

func TestContinueAfterAFailedVerificationTakesAnotherNode(t *testing.T) {
	runWithBMCs(t, size{nodes: 4, step: 2}, func(t *testing.T, sc *scenario) {
		sc.session.Boot = sc.cluster.BOS()
		sc.session.UpgradeTemplateID = "cos-2.5"
		sc.DisableInHSM(sc.nodes[0])

		jobs, id := sc.submitToService()
		_, err := jobs.Wait(t.Context(), id)
		require.NoError(t, err)
		sc.requireBoots(0, sc.nodes...)

		require.NoError(t, jobs.Continue(t.Context(), id))
		_, err = jobs.Wait(t.Context(), id)
		require.NoError(t, err)
		sc.requireBoots(1, sc.nodes[1:]...)
	})
}

// One wide job frees all nodes at once, long after they were drained.
func TestEmptyNodesAreBoundedAsThePreviewSays(t *testing.T) {
	for _, isRestarted := range []bool{false, true} {
		t.Run(fmt.Sprintf("restarted=%t", isRestarted), func(t *testing.T) {
			runWithBMCs(t, size{nodes: 16, step: 3}, func(t *testing.T, sc *scenario) {
				for _, node := range sc.nodes[1:] {
					sc.RunJobs(node, 2*time.Hour)
				}
				time.AfterFunc(time.Hour, func() { sc.KeepAllNodesBusy(20 * time.Minute) })
				selection, err := previewSelection(t.Context(), sc.session)
				require.NoError(t, err)

				sc.session.ID = "5d1f7e0a-3c42-4b8e-9a67-2e81c0d4f5b3"
				if isRestarted { // no process sees the end of the job
					stop := make(chan struct{})
					time.AfterFunc(100*time.Minute, func() { close(stop) })
					require.Error(t, runSession(t, sc.cluster, sc.session, lifecycle.WithStop(stop)))
					time.Sleep(time.Hour) // until the job has ended
				}

				mostEmpty := sc.watchEmptyNodes()
				require.NoError(t, sc.runSession())

				require.Equal(t, selection.MaxEmpty, mostEmpty())
				require.Equal(t, 6, selection.MaxEmpty)
				require.Equal(t, selection.MaxUnavailable, sc.PeakDrainedNodes())
				sc.requireBoots(1, sc.nodes...)
				require.Empty(t, sc.outOfServiceNodes())
			})
		})
	}
}

func TestShortJobsAreDrainedOnlyAsFastAsNodesBoot(t *testing.T) {
	runWithBMCs(t, size{nodes: 100, step: 5}, func(t *testing.T, sc *scenario) {
		sc.KeepAllNodesBusy(20 * time.Minute)

		require.NoError(t, sc.runSession())

		require.Equal(t, 10, sc.PeakDrainedNodes())
	})
}

func TestReturnedNodesAreNotDrainedOutsideTheWindow(t *testing.T) {
	runWithBMCs(t, size{nodes: 20, step: 2}, func(t *testing.T, sc *scenario) { // the clock begins at midnight
		sc.session.Windows = []rollout.Window{{Start: "00:00", End: "06:00"}}
		sc.session.PollInterval = time.Minute
		for _, node := range sc.nodes[1:] {
			sc.RunJobs(node, 8*time.Hour)
		}
		time.AfterFunc(12*time.Hour, func() {
			isUpgraded := func(node string) bool { return sc.BootCount(node) > 0 }
			require.Len(t, slices.DeleteFunc(slices.Clone(sc.nodes), isUpgraded), 20-1-4)
		})

		require.NoError(t, sc.runSession())
		time.Sleep(12 * time.Hour) // so that the check at noon runs even if the session ends early
	})
}

// slurmd registers half a minute before the parallel file system is mounted.
func TestHealthCheckThatPassesSoonAfterTheBoot(t *testing.T) {
	runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		var first time.Time
		sc.session.Health = func(context.Context, string) error {
			if first.IsZero() {
				first = time.Now()
			}
			if time.Since(first) < 30*time.Second {
				return &lifecycle.ExitError{Command: "health", Status: 1}
			}
			return nil
		}

		require.NoError(t, sc.runSession())
	})
}

func TestNodeThatIsResumedDuringItsGraceIsDrainedAgain(t *testing.T) {
	runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		var states []string
		sc.session.Health = func(_ context.Context, node string) error {
			state, _ := sc.SlurmState(node)
			states = append(states, state)
			if len(states) == 1 {
				sc.resumeNodes(node)
				return errors.New("not yet")
			}
			return nil
		}

		require.NoError(t, sc.runSession())

		require.Contains(t, states[1], "+DRAIN")
	})
}

func TestFailedHealthCheckIsInErrorAndReason(t *testing.T) {
	runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.session.HealthGrace = time.Minute
		for _, fault := range []string{"/scratch is not mounted", "/home is not mounted"} {
			var first, last time.Time
			sc.session.Health = func(context.Context, string) error {
				last = time.Now()
				if first.IsZero() {
					first = last
				}
				return errors.New(strings.Repeat("ok (1)\n", 100) + "ERROR : " + fault)
			}

			require.ErrorContains(t, sc.runSession(), fault)
			require.InDelta(t, 60, last.Sub(first).Seconds(), 10)
			_, reason := sc.SlurmState(sc.nodes[0])
			require.Contains(t, reason, fault)
			require.Less(t, len(reason), 300)
		}

		sc.session.Health = nil
		require.NoError(t, sc.runSession())
		require.Empty(t, sc.outOfServiceNodes(), "the reason is that of a failed upgrade")
	})
}

// A short boot must not wait for a long polling interval, and a long one needs no short one.
func TestPollingFollowsTheTimeOfABoot(t *testing.T) {
	for boot, want := range map[time.Duration]time.Duration{time.Second: 3 * time.Second, time.Hour: 10 * time.Second} {
		t.Run("boot of "+boot.String(), func(t *testing.T) {
			runWithBMCs(t, size{nodes: 2, step: 1}, func(t *testing.T, sc *scenario) {
				var checks []time.Time
				sc.session.ReadyTimeout = 2 * time.Hour
				sc.SetBootTime(sc.nodes[0], boot)
				sc.session.Health = func(_ context.Context, node string) error {
					if node == sc.nodes[1] && len(checks) < 3 {
						checks = append(checks, time.Now())
						return errors.New("not yet")
					}
					return nil
				}

				require.NoError(t, sc.runSession())

				require.Equal(t, want, checks[2].Sub(checks[1]))
			})
		})
	}
}

// Clients of the CRUS API assume that every node outside the failed group was upgraded.
func TestSleepingNodeThatIsLeftJoinsTheFailedGroup(t *testing.T) {
	runWithBMCs(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.useScontrolReboot(slurmForReboots)
		sc.session.Spec = spec
		sc.session.Groups = sc.cluster.Groups()
		sc.Suspend(sc.nodes[1])

		err := sc.runSession()

		requireDeferred(t, err, sc.nodes[1])
		sc.requireBoots(0, sc.nodes[1])
		require.Equal(t, sc.nodes[1:], sc.GroupMembers("failed"))
	})
}

// The node keeps the administrator's reason, so Slurm has no mark of the failure.
func TestContinueDoesNotSkipANodeThatTheUpgradeBroke(t *testing.T) {
	runScenario(t, size{nodes: 2, step: 1}, func(t *testing.T, sc *scenario) {
		node := sc.nodes[1]
		sc.Drain(node, "ticket 4711")
		sc.SetBootFault(node, memcompute.NeverBoots)
		jobs, id := sc.submitToService()

		for range 3 {
			status, err := jobs.Wait(t.Context(), id)
			require.NoError(t, err)
			require.Error(t, status.Err(), "%+v", hostNamed(status, node))
			require.NotEqual(t, job.HostDeferred, hostNamed(status, node).State)
			require.NoError(t, jobs.Continue(t.Context(), id))
		}
	})
}
