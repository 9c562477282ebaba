package crus_test

import (
	"context"
	"errors"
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
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/power"
)

// runWithBMCs runs f with the defaults of ncnctl, on nodes that are booted through their BMCs.
func runWithBMCs(t *testing.T, nodes, booting int, f func(*testing.T, *scenario)) {
	synctest.Test(t, func(t *testing.T) {
		w, c := newTestCluster(t, nodes)
		boot := direct.New(direct.Config{
			Power: c.Power(), WLM: w.Slurm(),
			BMC: func(_ context.Context, x string) (power.BMC, error) { return c.BMC(x), nil },
		})
		s := crus.Session{Boot: boot, WLM: w.Slurm(), Journal: w.Journal(), Spec: crus.Spec{
			Partition: "batch", Order: crus.OrderAsFree, UpgradeStepSize: booting, WorkloadManagerType: "slurm",
		}}
		f(t, &scenario{c, t, w, s, c.Nodes()})
	})
}

// useScontrolReboot boots the nodes as docs/guides/slurm.md says.
func (s *scenario) useScontrolReboot(cfg memcompute.SlurmConfig) {
	s.ConfigureSlurm(cfg)
	s.s.Boot = direct.New(direct.Config{WLM: s.s.WLM, Command: s.ScontrolReboot, CommandUsesWLM: true})
}

var slurmForReboots = memcompute.SlurmConfig{HasRebootProgram: true, ResumeTimeout: 20 * time.Minute}

func (s *scenario) killNodes(nodes ...string) {
	for _, x := range nodes {
		s.SetBootFault(x, memcompute.NeverBoots)
		s.PowerOff(x)
	}
}

// runJob returns the session when it has ended.
func (s *scenario) runJob() job.Status {
	jobs, id := s.submitToService()
	_, err := jobs.Wait(s.t.Context(), id)
	require.NoError(s.t, err)
	status, err := jobs.Get(s.t.Context(), id, job.WithSteps)
	require.NoError(s.t, err)
	return status
}

func hostNamed(status job.Status, name string) job.HostStatus {
	return status.Hosts[slices.IndexFunc(status.Hosts, func(h job.HostStatus) bool { return h.Name == name })]
}

func (s *scenario) requireBoots(want int, nodes ...string) {
	s.t.Helper()
	for _, x := range nodes {
		require.Equal(s.t, want, s.BootCount(x), x)
	}
}

// watchEmptyNodes samples the drained nodes without a job, until the function is called. The result
// is the most that two samples in a row have seen, because a session needs one poll to notice.
func (s *scenario) watchEmptyNodes() func() int {
	stop, result := make(chan struct{}), make(chan int)
	go func() {
		most, last := 0, 0
		for {
			select {
			case <-stop:
				result <- most
				return
			case <-time.After(15 * time.Second):
			}
			now := 0
			for _, x := range s.nodes {
				if state, _ := s.SlurmState(x); strings.Contains(state, "+DRAIN") && !strings.Contains(state, "ALLOC") {
					now++
				}
			}
			most = max(most, min(last, now))
			last = now
		}
	}()
	return func() int { close(stop); return <-result }
}

// 5 of 100 nodes have been dead for weeks, and Slurm knows it. The others are healthy and busy.
func TestNodesThatWereDeadBeforeDoNotStopTheUpgrade(t *testing.T) {
	runWithBMCs(t, 100, 5, func(t *testing.T, c *scenario) {
		healthy, dead := c.nodes[:95], c.nodes[95:]
		c.killNodes(dead...)
		for _, x := range dead {
			c.SetDownInSlurm(x, "mainboard, ticket 4711")
		}
		time.Sleep(time.Hour)
		c.KeepAllNodesBusy(20 * time.Minute)
		status := c.runJob()
		require.ErrorIs(t, status.Err(), lifecycle.Deferred)
		c.requireBoots(1, healthy...)
		for _, x := range dead {
			require.Equal(t, job.HostDeferred, hostNamed(status, x).State)
			require.Contains(t, hostNamed(status, x).Message, "ticket 4711")
			state, _ := c.SlurmState(x)
			require.Equal(t, "DOWN+NOT_RESPONDING", state)
		}
	})
}

// Clients of the CRUS API take each node outside the failed group for upgraded.
func TestDeadNodesJoinTheFailedGroupAndUseNoBudget(t *testing.T) {
	runScenario(t, 6, 2, func(t *testing.T, c *scenario) {
		dead := []string{c.nodes[0], c.nodes[2]}
		c.killNodes(dead...)
		time.Sleep(time.Hour)
		status := c.runJob()
		require.Equal(t, lifecycle.StateDeferred, status.State)
		requireUpgraded(t, c.Admin, dead...)
		require.Contains(t, hostNamed(status, dead[1]).Message, "dead")
		if c.s.Order == crus.OrderSteps {
			require.Equal(t, 2, c.BootSessionCount(), "the dead nodes take no place in a step")
		}
	})
}

// Slurm needs five minutes to set a silent node down. The nodes die before the session begins, or
// while they wait for their jobs.
func TestNodesThatDieBeforeTheirTurnAreDeferred(t *testing.T) {
	for _, at := range []time.Duration{0, 3 * time.Minute} {
		runScenario(t, 6, 2, func(t *testing.T, c *scenario) {
			c.KeepAllNodesBusy(time.Hour)
			dead := []string{c.nodes[0], c.nodes[5]}
			time.AfterFunc(at, func() { c.killNodes(dead...) })
			time.Sleep(2 * time.Minute)
			requireDeferred(t, c.runSession(), dead...)
			requireUpgraded(t, c.Admin, dead...)
			require.ElementsMatch(t, dead, c.outOfServiceNodes())
		})
	}
}

// The nodes were drained because they are broken.
func TestDrainedNodesThatFailDoNotStopTheHealthyOnes(t *testing.T) {
	runScenario(t, 10, 2, func(t *testing.T, c *scenario) {
		for _, x := range c.nodes[:4] {
			c.Drain(x, "bad DIMM")
			c.SetBootFault(x, memcompute.NeverBoots)
		}
		c.KeepAllNodesBusy(time.Hour)
		require.Error(t, c.runSession())
		c.requireBoots(1, c.nodes[4:]...)
		require.Equal(t, c.nodes[:4], c.outOfServiceNodes())
	})
}

func TestNodeThatStaysOutIsListedWithItsReason(t *testing.T) {
	runWithBMCs(t, 2, 2, func(t *testing.T, c *scenario) {
		c.Drain(c.nodes[0], "Kill task failed")
		selection, err := previewSelection(t.Context(), c.s)
		require.NoError(t, err)
		require.Equal(t, []crus.Exception{
			{Node: c.nodes[0], Condition: crus.OutOfService, Detail: "IDLE+DRAIN: Kill task failed"},
		}, selection.Exceptions)
		status := c.runJob()
		require.Equal(t, job.HostDone, hostNamed(status, c.nodes[0]).State)
		require.Contains(t, hostNamed(status, c.nodes[0]).Message, "Kill task failed")
		require.Empty(t, hostNamed(status, c.nodes[1]).Message)
	})
}

func TestNodesThatRunTheImageAreLeftAlone(t *testing.T) {
	for name, tt := range map[string]struct {
		change    func(*crus.Spec)
		wantBoots int
	}{
		"by default":         {func(s *crus.Spec) { s.Order = crus.OrderAsFree }, 1},
		"unless asked":       {func(s *crus.Spec) { s.Order, s.RebootCurrent = crus.OrderAsFree, true }, 2},
		"not for six fields": {func(*crus.Spec) {}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, c := newTestCluster(t, 4)
				nodes := c.Nodes()
				s := newTestSession(w)
				s.Image = func(_ context.Context, x string) (string, error) { return c.LastBootedImage(x), nil }
				s.Health = func(_ context.Context, x string) error {
					if x == nodes[1] && c.BootCount(x) == 1 {
						return errors.New("no GPU")
					}
					return nil
				}
				c.CreateGroup("to-upgrade", nodes[:2]...)
				requireFailed(t, runSession(t, w, s), nodes[1])
				c.CreateGroup("to-upgrade", nodes...)
				c.CreateGroup("failed")
				tt.change(&s.Spec)
				require.NoError(t, runSession(t, w, s))
				requireUpgraded(t, c)
				require.Equal(t, tt.wantBoots, c.BootCount(nodes[0]))
				require.Equal(t, 2, c.BootCount(nodes[1]), "it runs the image, but has failed its check")
			})
		})
	}
}

func TestUnknownImageIsNoReasonToLeaveANode(t *testing.T) {
	runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
		c.s.UpgradeTemplateID = "v2"
		c.s.Image = func(context.Context, string) (string, error) { return "v2", lifecycle.Unavailable }
		selection, err := previewSelection(t.Context(), c.s)
		require.NoError(t, err)
		require.Equal(t, c.nodes, selection.Nodes)
		require.Len(t, selection.Warnings, 1)
	})
}

// Slurm drops the reason of a node that wakes.
func TestSleepingNodesAreTurnedOn(t *testing.T) {
	runScenario(t, 3, 3, func(t *testing.T, c *scenario) {
		c.Drain(c.nodes[1], "ticket 4711")
		for _, x := range c.nodes {
			c.Suspend(x)
		}
		require.NoError(t, c.runSession())
		c.requireBoots(1, c.nodes...)
		require.Equal(t, c.nodes[1:2], c.outOfServiceNodes())
		_, reason := c.SlurmState(c.nodes[1])
		require.Contains(t, reason, "ticket 4711")
	})
}

func TestDrainDuringTheBootOfASleepingNodeIsKept(t *testing.T) {
	runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
		c.Suspend(c.nodes[0])
		time.AfterFunc(2*time.Minute, func() { c.Drain(c.nodes[0], "ticket 4711") })
		require.NoError(t, c.runSession())
		state, reason := c.SlurmState(c.nodes[0])
		require.Contains(t, state, "+DRAIN")
		require.Contains(t, reason, "ticket 4711")
	})
}

// Whenever Slurm turns a node off, the node does not fail. It is upgraded, or deferred.
func TestNoNodeFailsForSleeping(t *testing.T) {
	for _, usesScript := range []bool{false, true} {
		for at := time.Duration(0); at < 16*time.Minute; at += 11 * time.Second {
			runWithBMCs(t, 2, 1, func(t *testing.T, c *scenario) {
				c.ConfigureSlurm(slurmForReboots)
				if usesScript {
					c.useScontrolReboot(slurmForReboots)
				}
				x := c.nodes[1]
				var firstCheck atomic.Int64
				c.s.Health = func(ctx context.Context, node string) error {
					if state, _ := c.Power().State(ctx, c.BMC(node)); state != power.On {
						return errors.New("no route to host")
					}
					if firstCheck.Add(1)%3 != 0 {
						return errors.New("not yet")
					}
					return nil
				}
				timer := time.AfterFunc(at, func() { c.Suspend(x) })
				defer timer.Stop()
				status := c.runJob()
				isLeft := hostNamed(status, x).State == job.HostDeferred
				want := map[bool]lifecycle.Kind{true: lifecycle.Deferred}[isLeft]
				require.Equal(t, want, lifecycle.KindOf(status.Err()), "script %t, at %v", usesScript, at)
				require.Equal(t, isLeft, c.BootCount(x) == 0, "script %t, at %v", usesScript, at)
				require.True(t, usesScript || !isLeft, "at %v", at)
				state, _ := c.SlurmState(x)
				require.NotRegexp(t, `DRAIN|FAIL|^DOWN`, state, "script %t, at %v", usesScript, at)
			})
		}
	}
}

// Slurm 22.05 removes the drain at ResumeTimeout, which is shorter than a boot by default.
func TestBootLongerThanResumeTimeout(t *testing.T) {
	runWithBMCs(t, 3, 2, func(t *testing.T, c *scenario) {
		c.useScontrolReboot(memcompute.SlurmConfig{HasRebootProgram: true})
		time.AfterFunc(50*time.Second, func() { c.Drain(c.nodes[0], "ticket 4711") })
		status := c.runJob()
		require.NoError(t, status.Err())
		require.Equal(t, c.nodes[:1], c.outOfServiceNodes())
		require.Contains(t, hostNamed(status, c.nodes[0]).Message, "ticket 4711")
		require.Empty(t, hostNamed(status, c.nodes[1]).Message, "nobody has resumed the node")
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
	shortTimeout := memcompute.SlurmConfig{HasRebootProgram: true}
	for name, tt := range map[string]struct {
		setUp    func(*scenario)
		want     lifecycle.Kind
		warnings int
	}{
		"BMCs need no setting": {setUp: func(*scenario) {}},
		"a good configuration": {setUp: func(c *scenario) { c.useScontrolReboot(slurmForReboots) }},
		"a short timeout":      {setUp: func(c *scenario) { c.useScontrolReboot(shortTimeout) }, warnings: 1},
		"a short timeout, after which nodes take jobs": {want: lifecycle.Precondition, setUp: func(c *scenario) {
			c.useScontrolReboot(shortTimeout)
			c.s.WLM = returnsToService{c.s.WLM}
		}},
		"no RebootProgram": {want: lifecycle.Precondition, setUp: func(c *scenario) {
			c.useScontrolReboot(memcompute.SlurmConfig{ResumeTimeout: time.Hour})
		}},
		"no permissions": {want: lifecycle.Precondition, setUp: func(c *scenario) {
			c.ConfigureSlurm(memcompute.SlurmConfig{IsUnprivileged: true})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
				tt.setUp(c)
				warnings, err := crus.Check(t.Context(), c.s)
				require.Equal(t, tt.want, lifecycle.KindOf(err))
				require.Len(t, warnings, tt.warnings)
				require.Equal(t, tt.want, lifecycle.KindOf(c.runSession()))
				require.Equal(t, tt.want == "", c.PeakDrainedNodes() > 0)
			})
		})
	}
}

// The image does not boot. Until that is known, the rest of the machine continues working.
func TestBadImageDoesNotEmptyTheMachine(t *testing.T) {
	runWithBMCs(t, 100, 5, func(t *testing.T, c *scenario) {
		c.KeepAllNodesBusy(20 * time.Minute)
		for _, x := range c.nodes {
			c.SetBootFault(x, memcompute.NeverBoots)
		}
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(c.runSession()))
		require.Equal(t, 3, c.PeakDrainedNodes())
		require.Len(t, c.outOfServiceNodes(), 2)
	})
}

// The reboot script can never work, as `scontrol reboot` without a RebootProgram.
func TestScriptThatNeverWorksCostsAtMostOneNode(t *testing.T) {
	for _, result := range []error{errors.New("no RebootProgram"), nil} {
		runWithBMCs(t, 40, 30, func(t *testing.T, c *scenario) {
			c.s.Boot = direct.New(direct.Config{
				WLM: c.s.WLM, Command: func(context.Context, string, string) error { return result },
			})
			began := time.Now()
			requireFailed(t, c.runSession(), c.nodes[0])
			require.Equal(t, c.nodes[:1], c.outOfServiceNodes())
			if result != nil {
				require.Less(t, time.Since(began), 15*7*time.Second, "the wait for the queue of BOS")
			}
		})
	}
}

func TestBrokenFirstNodeDoesNotStopTheUpgrade(t *testing.T) {
	runWithBMCs(t, 10, 3, func(t *testing.T, c *scenario) {
		c.SetBootFault(c.nodes[0], memcompute.NeverBoots)
		requireFailed(t, c.runSession(), c.nodes[0])
		c.requireBoots(1, c.nodes[1:]...)
	})
}

func TestMaxFailedAlsoAppliesToTheVerification(t *testing.T) {
	runWithBMCs(t, 10, 5, func(t *testing.T, c *scenario) {
		for _, x := range c.nodes {
			c.SetBootFault(x, memcompute.NeverBoots)
		}
		c.s.MaxFailed = 4
		requireFailed(t, c.runSession(), c.nodes[:4]...)
		require.Equal(t, 1, c.PeakDrainedNodes())
	})
}

func TestContinueAfterAFailedVerificationTakesAnotherNode(t *testing.T) {
	runWithBMCs(t, 4, 2, func(t *testing.T, c *scenario) {
		c.s.Boot, c.s.UpgradeTemplateID = c.w.BOS(), "cos-2.5"
		c.DisableInHSM(c.nodes[0])
		jobs, id := c.submitToService()
		_, err := jobs.Wait(t.Context(), id)
		require.NoError(t, err)
		c.requireBoots(0, c.nodes...)
		require.NoError(t, jobs.Continue(t.Context(), id))
		_, err = jobs.Wait(t.Context(), id)
		require.NoError(t, err)
		c.requireBoots(1, c.nodes[1:]...)
	})
}

// One wide job frees all nodes at once, long after they were drained.
func TestEmptyNodesAreBoundedAsThePreviewSays(t *testing.T) {
	for _, isRestarted := range []bool{false, true} {
		runWithBMCs(t, 16, 3, func(t *testing.T, c *scenario) {
			for _, x := range c.nodes[1:] {
				c.RunJobs(x, 2*time.Hour)
			}
			time.AfterFunc(time.Hour, func() { c.KeepAllNodesBusy(20 * time.Minute) })
			selection, err := previewSelection(t.Context(), c.s)
			require.NoError(t, err)
			c.s.ID = "5d1f7e0a-3c42-4b8e-9a67-2e81c0d4f5b3"
			if isRestarted { // no process sees the end of the job
				stop := make(chan struct{})
				time.AfterFunc(100*time.Minute, func() { close(stop) })
				require.Error(t, runSession(t, c.w, c.s, lifecycle.WithStop(stop)))
				time.Sleep(time.Hour)
			}
			mostEmpty := c.watchEmptyNodes()
			require.NoError(t, c.runSession())
			require.Equal(t, selection.MaxEmpty, mostEmpty())
			require.Equal(t, 6, selection.MaxEmpty)
			require.Equal(t, selection.MaxUnavailable, c.PeakDrainedNodes())
			c.requireBoots(1, c.nodes...)
			require.Empty(t, c.outOfServiceNodes())
		})
	}
}

func TestShortJobsAreDrainedOnlyAsFastAsNodesBoot(t *testing.T) {
	runWithBMCs(t, 100, 5, func(t *testing.T, c *scenario) {
		c.KeepAllNodesBusy(20 * time.Minute)
		require.NoError(t, c.runSession())
		require.Equal(t, 10, c.PeakDrainedNodes())
	})
}

func TestReturnedNodesAreNotDrainedOutsideTheWindow(t *testing.T) {
	runWithBMCs(t, 20, 2, func(t *testing.T, c *scenario) { // the clock begins at midnight
		c.s.Windows = []rollout.Window{{Start: "00:00", End: "06:00"}}
		c.s.PollInterval = time.Minute
		for _, x := range c.nodes[1:] {
			c.RunJobs(x, 8*time.Hour)
		}
		time.AfterFunc(12*time.Hour, func() {
			isUpgraded := func(x string) bool { return c.BootCount(x) > 0 }
			require.Len(t, slices.DeleteFunc(slices.Clone(c.nodes), isUpgraded), 20-1-4)
		})
		require.NoError(t, c.runSession())
		time.Sleep(12 * time.Hour)
	})
}

// slurmd registers half a minute before the parallel file system is mounted.
func TestHealthCheckThatPassesSoonAfterTheBoot(t *testing.T) {
	runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
		var first time.Time
		c.s.Health = func(context.Context, string) error {
			if first.IsZero() {
				first = time.Now()
			}
			if time.Since(first) < 30*time.Second {
				return &lifecycle.ExitError{Command: "health", Status: 1}
			}
			return nil
		}
		require.NoError(t, c.runSession())
	})
}

func TestNodeThatIsResumedDuringItsGraceIsDrainedAgain(t *testing.T) {
	runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
		var states []string
		c.s.Health = func(_ context.Context, x string) error {
			state, _ := c.SlurmState(x)
			if states = append(states, state); len(states) == 1 {
				c.resumeNodes(x)
				return errors.New("not yet")
			}
			return nil
		}
		require.NoError(t, c.runSession())
		require.Contains(t, states[1], "+DRAIN")
	})
}

func TestFailedHealthCheckIsInErrorAndReason(t *testing.T) {
	runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
		c.s.HealthGrace = time.Minute
		for _, fault := range []string{"/scratch is not mounted", "/home is not mounted"} {
			var first, last time.Time
			c.s.Health = func(context.Context, string) error {
				if last = time.Now(); first.IsZero() {
					first = last
				}
				return errors.New(strings.Repeat("ok (1)\n", 100) + "ERROR : " + fault)
			}
			require.ErrorContains(t, c.runSession(), fault)
			require.InDelta(t, 60, last.Sub(first).Seconds(), 10)
			_, reason := c.SlurmState(c.nodes[0])
			require.Contains(t, reason, fault)
			require.Less(t, len(reason), 300)
		}
		c.s.Health = nil
		require.NoError(t, c.runSession())
		require.Empty(t, c.outOfServiceNodes(), "the reason is that of a failed upgrade")
	})
}

// A short boot must not wait for a long polling interval, and a long one needs no short one.
func TestPollingFollowsTheTimeOfABoot(t *testing.T) {
	for boot, want := range map[time.Duration]time.Duration{time.Second: 3 * time.Second, time.Hour: 10 * time.Second} {
		runWithBMCs(t, 2, 1, func(t *testing.T, c *scenario) {
			var checks []time.Time
			c.s.ReadyTimeout = 2 * time.Hour
			c.SetBootTime(c.nodes[0], boot)
			c.s.Health = func(_ context.Context, x string) error {
				if x == c.nodes[1] && len(checks) < 3 {
					checks = append(checks, time.Now())
					return errors.New("not yet")
				}
				return nil
			}
			require.NoError(t, c.runSession())
			require.Equal(t, want, checks[2].Sub(checks[1]))
		})
	}
}

// Clients of the CRUS API take each node outside the failed group for upgraded.
func TestSleepingNodeThatIsLeftJoinsTheFailedGroup(t *testing.T) {
	runWithBMCs(t, 2, 2, func(t *testing.T, c *scenario) {
		c.useScontrolReboot(slurmForReboots)
		c.s.Spec, c.s.Groups = spec, c.w.Groups()
		c.Suspend(c.nodes[1])
		requireDeferred(t, c.runSession(), c.nodes[1])
		c.requireBoots(0, c.nodes[1])
		require.Equal(t, c.nodes[1:], c.GroupMembers("failed"))
	})
}

// The node keeps the administrator's reason, so Slurm has no mark of the failure.
func TestContinueDoesNotSkipANodeThatTheUpgradeBroke(t *testing.T) {
	runScenario(t, 2, 1, func(t *testing.T, c *scenario) {
		x := c.nodes[1]
		c.Drain(x, "ticket 4711")
		c.SetBootFault(x, memcompute.NeverBoots)
		jobs, id := c.submitToService()
		for range 3 {
			status, err := jobs.Wait(t.Context(), id)
			require.NoError(t, err)
			require.Error(t, status.Err(), "%+v", hostNamed(status, x))
			require.NotEqual(t, job.HostDeferred, hostNamed(status, x).State)
			require.NoError(t, jobs.Continue(t.Context(), id))
		}
	})
}
