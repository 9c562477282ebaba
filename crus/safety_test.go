package crus_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/bos"
	"github.com/ncnkit/lifecycle/crus/hsm"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
)

// scenario is a session with default settings on a cluster in memory.
type scenario struct {
	memcompute.Admin
	t     *testing.T
	w     *fakes.Cluster
	s     crus.Session
	nodes []string
}

type handlerTransport struct{ http.Handler }

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	response := httptest.NewRecorder()
	h.ServeHTTP(response, r.Clone(r.Context()))
	return response.Result(), nil
}

// runScenario runs f in each order, once with the fake of BOS and once with package bos over the
// wire.
func runScenario(t *testing.T, nodes, step int, f func(*testing.T, *scenario)) {
	for _, order := range []crus.Order{crus.OrderSteps, crus.OrderAsFree} {
		t.Run(string(order), func(t *testing.T) {
			for _, face := range []string{"memory", "wire"} {
				t.Run(face, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						w, c := newTestCluster(t, nodes)
						s := newTestSession(w)
						s.UpgradeStepSize, s.Order, s.Journal = step, order, w.Journal()
						if face == "wire" {
							client := &http.Client{
								Transport: handlerTransport{fakehttp.New(fakehttp.Config{Cluster: w})},
							}
							groups := hsm.New(hsm.Config{URL: "http://gw.test/apis/smd/hsm/v2", HTTP: client})
							s.Boot = bos.New(bos.Config{
								URL: "http://gw.test/apis/bos", HTTP: client, Inventory: groups,
							})
						}
						f(t, &scenario{c, t, w, s, c.Nodes()})
					})
				})
			}
		})
	}
}

func (s *scenario) runSession() error { return runSession(s.t, s.w, s.s) }

// firstNodes returns the nodes that boot first on an idle machine.
func (s *scenario) firstNodes() []string {
	if s.s.Order == crus.OrderAsFree {
		return s.nodes[:1]
	}
	return s.nodes[:s.s.UpgradeStepSize]
}

// outOfServiceNodes returns the nodes that take no jobs.
func (s *scenario) outOfServiceNodes() []string {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(x string) bool {
		state, _ := s.SlurmState(x)
		return state == "IDLE" || state == "ALLOCATED"
	})
}

// afterFirstStart calls f some time after the first request for a reboot.
func (s *scenario) afterFirstStart(delay time.Duration, f func()) {
	var isSeen atomic.Bool
	s.w.OnCall(nil, func(call fakes.Call) error {
		if call.Op == fakes.BOSStart && !isSeen.Swap(true) {
			time.AfterFunc(delay, f)
		}
		return nil
	})
}

func (s *scenario) resumeNodes(nodes ...string) {
	require.NoError(s.t, s.s.WLM.Resume(context.Background(), nodes))
}

func (s *scenario) requireNoJobKilled() {
	time.Sleep(6 * time.Hour)
	require.Empty(s.t, s.KilledJobs())
}

// submitToService submits the session to a service that runs until the test ends.
func (s *scenario) submitToService() (*job.Service, string) {
	jobs := job.New(s.w.Journal(), crus.Kind(s.s))
	go func() { _ = jobs.Serve(s.t.Context()) }()
	id, err := jobs.Submit(s.t.Context(), s.s.Spec)
	require.NoError(s.t, err)
	return jobs, id
}

func TestBadImageDoesNotTakeTheWholeMachine(t *testing.T) {
	runScenario(t, 100, 10, func(t *testing.T, c *scenario) {
		c.KeepAllNodesBusy(time.Hour)
		for _, x := range c.nodes {
			c.SetBootFault(x, memcompute.NeverBoots)
		}
		err := c.runSession()
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		requireFailed(t, err, c.outOfServiceNodes()...)
		require.ElementsMatch(t, c.outOfServiceNodes(), c.GroupMembers("failed"))
		require.Less(t, len(c.outOfServiceNodes()), 20)
	})
}

// drainsAfterBoot is a boot service after whose boots a health check drains the nodes.
type drainsAfterBoot struct {
	crus.Boot
	c *scenario
}

func (b drainsAfterBoot) Status(ctx context.Context, id string, nodes []string) ([]crus.BootStatus, error) {
	all, err := b.Boot.Status(ctx, id, nodes)
	for i, status := range all {
		if status.State == crus.BootDone {
			b.c.Drain(nodes[i], "GPU driver is missing")
		}
	}
	return all, err
}

func TestNodesDrainedOnTheNewImageCount(t *testing.T) {
	runScenario(t, 100, 10, func(t *testing.T, c *scenario) {
		c.s.Boot = drainsAfterBoot{c.s.Boot, c}
		requireFailed(t, c.runSession(), c.outOfServiceNodes()...)
		require.Less(t, len(c.outOfServiceNodes()), 20)
		_, reason := c.SlurmState(c.nodes[0])
		require.Contains(t, reason, "GPU driver is missing")
	})
}

func TestChecksComeBeforeTheResume(t *testing.T) {
	runScenario(t, 4, 4, func(t *testing.T, c *scenario) {
		c.KeepAllNodesBusy(time.Minute)
		c.s.MaxFailed = 4
		var isReachable atomic.Bool
		c.s.Image = func(_ context.Context, x string) (string, error) {
			if x == c.nodes[0] {
				return "the old image", nil
			}
			if x == c.nodes[2] && c.BootCount(x) > 0 && !isReachable.Swap(true) {
				return "", lifecycle.Unavailable
			}
			return c.LastBootedImage(x), nil
		}
		c.s.Health = func(_ context.Context, x string) error {
			if state, _ := c.SlurmState(x); x == c.nodes[1] || !strings.Contains(state, "DRAIN") {
				return errors.New("/scratch is not mounted")
			}
			return nil
		}
		requireFailed(t, c.runSession(), c.nodes[:2]...)
		require.Equal(t, c.nodes[:2], c.outOfServiceNodes())
	})
}

// Deleting a session in BOS removes its record; BOS continues rebooting the nodes.
func TestBOSSessionDeleted(t *testing.T) {
	runScenario(t, 4, 4, func(t *testing.T, c *scenario) {
		c.KeepAllNodesBusy(time.Hour)
		c.afterFirstStart(18*time.Second, func() {
			all, _ := fakeaccess.ClusterOf(c.w).ComputeStore().ListBootSessions(context.Background())
			require.NoError(
				t,
				fakeaccess.ClusterOf(c.w).ComputeStore().DeleteBootSession(context.Background(), all[0].Name),
			)
		})
		require.NoError(t, c.runSession())
		require.Equal(t, 1, c.BootCount(c.nodes[0]))
		c.requireNoJobKilled()
	})
}

// The operators of BOS are down for 5 hours, so its sessions stay pending.
func TestAbandonedRebootIsWithdrawn(t *testing.T) {
	runScenario(t, 4, 4, func(t *testing.T, c *scenario) {
		c.StallBOS(5 * time.Hour)
		requireFailed(t, c.runSession(), c.firstNodes()...)
		require.Empty(t, c.outOfServiceNodes())
		c.KeepAllNodesBusy(24 * time.Hour)
		c.requireNoJobKilled()
	})
}

// Somebody resumes a node while its session is pending, or has been set up. The others still boot.
func TestResumedBeforePowerOff(t *testing.T) {
	for _, delay := range []time.Duration{time.Second, 12 * time.Second} {
		runScenario(t, 4, 4, func(t *testing.T, c *scenario) {
			c.RunJobs(c.nodes[0], time.Minute) // so that this node goes first
			c.KeepAllNodesBusy(time.Hour)
			c.s.MaxFailed = 4
			c.afterFirstStart(delay, func() { c.resumeNodes(c.nodes[0]) })
			err := c.runSession()
			requireFailed(t, err, c.nodes[0])
			require.ErrorContains(t, err, "may have been killed")
			c.requireNoJobKilled()
			require.Zero(t, c.BootCount(c.nodes[0]))
		})
	}
}

func TestRefusedTemplateStopsTheSession(t *testing.T) {
	runScenario(t, 100, 10, func(t *testing.T, c *scenario) {
		c.MarkTemplateInvalid("cos-2.5", "the image is missing")
		require.ErrorAs(t, c.runSession(), &crus.FieldErrors{})
		require.Zero(t, c.PeakDrainedNodes())

		c.MarkTemplateInvalid("cos-2.5", "")
		time.AfterFunc(time.Second, func() { c.MarkTemplateInvalid("cos-2.5", "the image is missing") })
		requireFailed(t, c.runSession(), c.firstNodes()...)
		require.Empty(t, c.outOfServiceNodes())
	})
}

// The template covers other nodes, so BOS touches none.
func TestUntouchedNodesStayInService(t *testing.T) {
	runScenario(t, 100, 10, func(t *testing.T, c *scenario) {
		c.CreateGroup("others")
		c.CreateBOSTemplate("cos-2.5", "others")
		require.ErrorAs(t, c.runSession(), &crus.FieldErrors{})
		require.Zero(t, c.PeakDrainedNodes())

		c.CreateBOSTemplate("cos-2.5", "to-upgrade")
		time.AfterFunc(time.Second, func() { c.CreateBOSTemplate("cos-2.5", "others") })
		requireFailed(t, c.runSession(), c.firstNodes()...)
		require.Empty(t, c.outOfServiceNodes())
	})
}

func TestDrainOfDeadSessionDoesNotHoldTheStep(t *testing.T) {
	runScenario(t, 10, 10, func(t *testing.T, c *scenario) {
		c.Drain(c.nodes[0], "rolling-upgrade of the BIOS, ask Kim")
		began := time.Now()
		require.NoError(t, c.runSession())
		require.Less(t, time.Since(began), time.Hour)
		require.Equal(t, c.nodes[:1], c.outOfServiceNodes())
	})
}

func TestNodeThatWasDownStaysOut(t *testing.T) {
	runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
		c.SetDownInSlurm(c.nodes[0], "ticket 4711")
		require.NoError(t, c.runSession())
		require.Equal(t, c.nodes[:1], c.outOfServiceNodes())
		_, reason := c.SlurmState(c.nodes[0])
		require.Contains(t, reason, "ticket 4711")
	})
}

// With a drain left on it, Slurm's ReturnToService would not bring the node back.
func TestUntouchedNodeThatWasDownLosesTheDrain(t *testing.T) {
	runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
		c.KeepAllNodesBusy(time.Hour)
		x := c.nodes[0]
		c.SetDownInSlurm(x, "ticket 4711")
		jobs, id := c.submitToService()
		time.Sleep(10 * time.Minute)
		require.NoError(t, jobs.Cancel(t.Context(), id, "not today"))
		time.Sleep(10 * time.Minute)
		state, reason := c.SlurmState(x)
		require.Equal(t, "DOWN", state)
		require.Contains(t, reason, "ticket 4711")
	})
}

// A site's cron job resumes each idle node that is drained.
func TestDrainThatNeverHoldsEndsTheWait(t *testing.T) {
	runScenario(t, 1, 1, func(t *testing.T, c *scenario) {
		c.s.DrainTimeout = time.Hour
		c.s.WLM = resumingWLM{c.s.WLM}
		ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
		defer cancel()
		err := crus.Run(ctx, c.s)
		requireFailed(t, err, c.nodes...)
		require.Zero(t, c.BootCount(c.nodes[0]))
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
	runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
		x := c.nodes[0]
		c.CreateBOSTemplate("old", "to-upgrade")
		c.SetBootTime(c.nodes[1], time.Hour)
		c.afterFirstStart(2*time.Minute, func() {
			_, _ = fakeaccess.ClusterOf(
				c.w,
			).ComputeStore().CreateRebootSession(
				context.Background(),
				"by-hand",
				"old",
				x,
			)
		})
		time.AfterFunc(40*time.Minute, func() { c.resumeNodes(x) })
		requireFailed(t, c.runSession(), x)
		require.Equal(t, "old", c.LastBootedImage(x))
	})
}

func TestLabelWithColon(t *testing.T) {
	runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
		c.CreateGroup("rack:1", c.nodes...)
		c.s.StartingLabel = "rack:1"
		require.NoError(t, c.runSession())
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
	runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
		c.s.Groups = exclusiveGroups{c.s.Groups}
		c.SetBootFault(c.nodes[0], memcompute.NotConfigured)
		requireFailed(t, c.runSession(), c.nodes[0])
		requireUpgraded(t, c.Admin, c.nodes[0])
	})
}

func TestOutageBlamesNoNode(t *testing.T) {
	for minute := 0; minute < 10; minute += level.Sample(4, 1) {
		runScenario(t, 4, 2, func(t *testing.T, c *scenario) {
			c.KeepAllNodesBusy(2 * time.Minute)
			c.s.DrainTimeout, c.s.ReadyTimeout = 5*time.Minute, 5*time.Minute
			time.AfterFunc(time.Duration(minute)*time.Minute+time.Second, func() {
				c.KillAndRestartSlurmctld(45 * time.Minute)
			})
			require.NoError(t, c.runSession(), "minute %d", minute)
			requireUpgraded(t, c.Admin)
		})
	}
}

func TestPauseReturnsDrainingNodesToService(t *testing.T) {
	runScenario(t, 4, 4, func(t *testing.T, c *scenario) {
		c.KeepAllNodesBusy(time.Hour)
		jobs, id := c.submitToService()
		time.Sleep(10 * time.Minute)
		require.GreaterOrEqual(t, len(c.outOfServiceNodes()), 3)
		require.NoError(t, jobs.Pause(t.Context(), id, "a deadline"))
		time.Sleep(3 * time.Hour)
		require.Empty(t, c.outOfServiceNodes())
		require.Zero(t, c.BootSessionCount())
		require.NoError(t, jobs.Continue(t.Context(), id))
		status, err := jobs.Wait(t.Context(), id)
		require.NoError(t, errors.Join(err, status.Err()))
		requireUpgraded(t, c.Admin)
	})
}

// Between the halt and its end, an administrator drains a node that the session had given back.
func TestContinueAfterAHalt(t *testing.T) {
	runScenario(t, 4, 2, func(t *testing.T, c *scenario) {
		c.s.MaxFailed = 1
		c.SetBootFault(c.nodes[0], memcompute.NotConfigured)
		c.RunJobs(c.nodes[3], 5*time.Hour)
		jobs, id := c.submitToService()
		status, err := jobs.Wait(t.Context(), id)
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateFailed, status.State)
		time.Sleep(time.Minute)
		require.Equal(t, c.nodes[:1], c.outOfServiceNodes())
		c.SetBootFault(c.nodes[0], "")
		c.Drain(c.nodes[3], "ticket 4711")
		require.NoError(t, jobs.Continue(t.Context(), id))
		status, err = jobs.Wait(t.Context(), id)
		require.NoError(t, errors.Join(err, status.Err()))
		require.Equal(t, c.nodes[3:], c.outOfServiceNodes())
		require.Empty(t, c.GroupMembers("failed"))
	})
}

func TestLimitsOfDrainingAndBooting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, c := newTestCluster(t, 20)
		c.KeepAllNodesBusy(time.Hour)
		s := newTestSession(w)
		s.Spec = crus.Spec{Partition: "batch", Order: crus.OrderAsFree, MaxDraining: 5, UpgradeStepSize: 2,
			UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm"}
		s.Groups = nil
		require.NoError(t, runSession(t, w, s))
		require.Equal(t, 5+2, c.PeakDrainedNodes())
		sessions, err := fakeaccess.ClusterOf(w).ComputeStore().ListBootSessions(t.Context())
		require.NoError(t, err)
		for _, b := range sessions {
			require.LessOrEqual(t, strings.Count(b.Limit, "x"), 2)
		}
	})
}
