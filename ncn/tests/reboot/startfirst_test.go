package reboot_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

type startFirstCluster struct {
	plainCluster
	fixture *rig.Fixture
}

// runWithSingleReplica runs a test on a cluster with the Deployment shop/single, whose only pod is
// on worker1 and behind a budget with minAvailable 1.
func runWithSingleReplica(t *testing.T, w memkube.Workload, test func(*testing.T, startFirstCluster)) {
	rig.Run(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 3}, func(t *testing.T, f *rig.Fixture) {
		c := startFirstCluster{
			plainCluster{Cluster: f.Cluster, t: t, k8s: f.Kubernetes(), site: f.Site, jobs: f.Jobs()}, f,
		}
		w.Kind, w.Namespace, w.Name = "Deployment", "shop", "single"
		w.Replicas, w.On, w.ReadinessProbe = 1, []string{"worker1"}, true
		c.k8s.AddWorkload(w)
		c.k8s.AddBudget(kube.PodDisruptionBudget{
			Meta: kube.Meta{Namespace: "shop", Name: "single"}, MinAvailable: "1",
			Selector: &kube.Selector{MatchLabels: map[string]string{"app": "single"}},
		})
		test(t, c)
	})
}

func startFirstSpec(op ncn.Op, hosts ...string) ncn.Spec {
	return ncn.Spec{Op: op, Hosts: hosts, Drain: &ncn.DrainArgs{StartFirst: lifecycle.Duration(5 * time.Minute)}}
}

// runAndKill runs the job "job" on worker1, and kills its process at a kill point.
func (c startFirstCluster) runAndKill(op ncn.Op, install func(kill func())) {
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	site, process := *c.site, c.Journal().Process("killed")
	site.Journal = process
	install(func() { process.Kill(); cancel() })

	_ = rig.NewJobService(&site).Run(ctx, startFirstSpec(op, "worker1"), job.WithID("job"))

	c.OnCall(nil, nil)
	c.Journal().OnAppend(nil)
}

func (c startFirstCluster) killAfterLending(op ncn.Op) {
	c.runAndKill(op, func(kill func()) {
		var isDead atomic.Bool
		c.OnCall(func(fakes.Call) error {
			if isDead.Load() {
				return rig.ErrKilled
			}
			return nil
		}, func(call fakes.Call) error {
			if call.Op == fakes.KubeUpdateObject && call.Name == "pods" && call.Writes {
				isDead.Store(true)
				kill()
			}
			return nil
		})
	})
	require.True(c.t, slices.ContainsFunc(c.podsIn("shop"), kube.Pod.IsLent))
}

func (c startFirstCluster) cancelKilledJob() error {
	if err := c.jobs.Cancel(c.t.Context(), "job", rig.Reason); err != nil {
		return err
	}
	if err := c.jobs.Execute(c.t.Context(), "job"); !errors.Is(err, lifecycle.Canceled) {
		return err
	}
	return nil
}

func (c startFirstCluster) requireOnePodAndNoneLent(when string) {
	c.t.Helper()
	time.Sleep(time.Minute) // a surplus pod has to stop
	require.Len(c.t, c.podsIn("shop"), 1, when)
	require.Nil(c.t, c.podsIn("shop")[0].LentBy(), when)
}

func TestRollingRebootWithStartFirstHasNoOutage(t *testing.T) {
	runWithSingleReplica(t, memkube.Workload{}, func(t *testing.T, c startFirstCluster) {
		spec := startFirstSpec(ncn.OpReboot, threeWorkers...)
		_, err := c.jobs.Preview(t.Context(), spec)
		require.NoError(t, err)
		require.Empty(t, c.Calls())

		fewest := rig.MeasureMinimum(c.Cluster, func() int { return c.countServing("single") }, func() {
			require.NoError(t, c.jobs.Run(t.Context(), spec))
		})

		require.Equal(t, 1, fewest)
		require.Equal(t, threeWorkers, c.listRebooted())
		c.requireOnePodAndNoneLent("")
		c.AssertInService(t)
	})
}

func TestNodeIsLeftAloneIfTheNewPodNeverBecomesReady(t *testing.T) {
	runWithSingleReplica(t, memkube.Workload{NeverReady: true}, func(t *testing.T, c startFirstCluster) {
		err := c.jobs.Run(t.Context(), startFirstSpec(ncn.OpReboot, "worker1"))

		require.ErrorContains(t, err, "the new pod did not become ready within 5m0s")
		require.False(t, c.isCordoned("worker1"))
		c.requireOnePodAndNoneLent("")
	})
}

func TestStartFirstWithoutItsRoleIsRefusedBeforeTheCordon(t *testing.T) {
	runWithSingleReplica(t, memkube.Workload{}, func(t *testing.T, c startFirstCluster) {
		c.Fail(fakes.Match{Op: fakes.KubeUpdateObject, Name: "pods", Count: rig.EveryCall}, lifecycle.Denied)

		err := c.jobs.Run(t.Context(), startFirstSpec(ncn.OpReboot, "worker1"))

		require.ErrorContains(t, err, "bind the ClusterRole lifecycle-start-first")
		require.Empty(t, c.Calls())
	})
}

func TestLentPodIsSettledAfterAKill(t *testing.T) {
	// In the killed job's own journal, new jobs are refused until it is continued or canceled.
	run := func(spec ncn.Spec) func(startFirstCluster) error {
		spec.Hosts = []string{"worker1"}
		return func(c startFirstCluster) error {
			return rig.NewJobService(c.fixture.SiteWithOtherJournal()).Run(c.t.Context(), spec)
		}
	}
	ways := map[string]func(startFirstCluster) error{
		"continue":      func(c startFirstCluster) error { return c.jobs.Execute(c.t.Context(), "job") },
		"cancel":        startFirstCluster.cancelKilledJob,
		"uncordon":      run(ncn.Spec{Op: ncn.OpUncordon}),
		"unlock":        run(ncn.Spec{Op: ncn.OpUnlock}),
		"forced unlock": run(ncn.Spec{Op: ncn.OpUnlock, Force: rig.Reason}),
		"plain drain":   run(ncn.Spec{Op: ncn.OpDrain}),
	}
	cordons := []string{"own cordon", "kubectl uncordon", "operator's cordon", "cordon of an earlier drain"}

	for way, settle := range ways {
		for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpDrain} {
			for _, cordon := range cordons {
				if way == "uncordon" && cordon == "operator's cordon" {
					continue // it refuses to touch such a node
				}
				t.Run(fmt.Sprint(way, ", ", op, ", ", cordon), func(t *testing.T) {
					runWithSingleReplica(t, memkube.Workload{}, func(t *testing.T, c startFirstCluster) {
						switch cordon {
						case "operator's cordon":
							c.k8s.Cordon("worker1", "an operator")
						case "cordon of an earlier drain":
							skip := &ncn.DrainArgs{Default: kube.Rule{Action: kube.Skip}}
							require.NoError(t, run(ncn.Spec{Op: ncn.OpDrain, Drain: skip})(c))
						}
						c.killAfterLending(op)
						if cordon == "kubectl uncordon" {
							c.k8s.Uncordon("worker1")
						}
						time.Sleep(time.Hour)

						require.NoError(t, settle(c))

						c.requireOnePodAndNoneLent("")
					})
				})
			}
		}
	}
}

func TestDrainWithNothingToEvictGivesALentPodBack(t *testing.T) {
	runWithSingleReplica(t, memkube.Workload{}, func(t *testing.T, c startFirstCluster) {
		c.killAfterLending(ncn.OpDrain)
		time.Sleep(time.Hour)
		skip := &ncn.DrainArgs{Default: kube.Rule{Action: kube.Skip}}
		jobs := rig.NewJobService(c.fixture.SiteWithOtherJournal())

		require.NoError(t, jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpDrain, Hosts: []string{"worker1"}, Drain: skip}))

		c.requireOnePodAndNoneLent("")
	})
}

func TestLentPodIsGivenBackOnANodeThatStaysOutOfService(t *testing.T) {
	runWithSingleReplica(t, memkube.Workload{}, func(t *testing.T, c startFirstCluster) {
		c.fixture.AddFailingCheck(ncn.Return, "worker1")
		c.fixture.Spec.Drain = &ncn.DrainArgs{Namespaces: map[string]kube.Rule{"shop": {Action: kube.Skip}}}
		require.Error(t, c.fixture.Run(ncn.OpReboot, "worker1"))
		c.killAfterLending(ncn.OpReboot)

		require.NoError(t, c.cancelKilledJob())

		require.True(t, c.isCordoned("worker1"))
		c.requireOnePodAndNoneLent("")
	})
}

func TestForcedUnlockNeedsNoPermissionForLentPods(t *testing.T) {
	runWithSingleReplica(t, memkube.Workload{}, func(t *testing.T, c startFirstCluster) {
		c.killAfterLending(ncn.OpReboot)
		time.Sleep(time.Hour)
		c.Fail(fakes.KubeUpdateObject.On("worker1"), lifecycle.Denied)
		spec := ncn.Spec{Op: ncn.OpUnlock, Hosts: []string{"worker1"}, Force: rig.Reason}

		require.NoError(t, rig.NewJobService(c.fixture.SiteWithOtherJournal()).Run(t.Context(), spec))

		require.Empty(t, c.fixture.MaintenanceLocks())
	})
}

func TestOtherOperationsThatDrainStartFirst(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpMaintain, ncn.OpRebuild, ncn.OpUpgrade} {
		rig.Subtest(t, string(op), rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			c := plainCluster{Cluster: f.Cluster, t: t, k8s: f.Kubernetes()}
			c.k8s.AddWorkload(memkube.Workload{
				Kind: "Deployment", Namespace: "shop", Name: "single", Replicas: 1, On: []string{rig.Worker},
				ReadinessProbe: true,
			})
			patch := ncn.Func(func(context.Context, ncn.Task) error { return nil })
			f.Site.Actions = []ncn.Action{rig.AlwaysAction("patch", ncn.Drained, patch)}
			f.Spec.Drain = startFirstSpec(op).Drain

			fewest := rig.MeasureMinimum(f.Cluster, func() int { return c.countServing("single") }, func() {
				require.NoError(t, f.Run(op, rig.Worker))
			})

			require.Equal(t, 1, fewest)
			require.Equal(t, 1, c.countEvictions("shop/"))
			f.AssertInService(t)
		})
	}
}

func TestStartFirstSurvivesAKillAtEachPoint(t *testing.T) {
	ways := map[string]func(startFirstCluster, ncn.Op) error{
		"continue": func(c startFirstCluster, op ncn.Op) error {
			return c.jobs.Run(c.t.Context(), startFirstSpec(op, "worker1"), job.WithID("job"))
		},
		"cancel": func(c startFirstCluster, _ ncn.Op) error { return c.cancelKilledJob() },
	}

	for way, settle := range ways {
		for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpDrain} {
			t.Run(fmt.Sprint(way, ", ", op), func(t *testing.T) {
				for at, isInDrain := 1, true; isInDrain; at += level.Size(23, 5, 1) {
					runWithSingleReplica(t, memkube.Workload{}, func(t *testing.T, c startFirstCluster) {
						injector := &rig.CrashInjector{At: at}
						c.runAndKill(op, func(kill func()) {
							injector.OnKill = kill
							injector.InstallHooks(c.Cluster)
						})
						isInDrain = injector.Dead && len(c.listRebooted()) == 0
						status, err := c.jobs.Get(t.Context(), "job")
						if errors.Is(err, lifecycle.NotFound) || status.State != lifecycle.StateOpen {
							return
						}

						require.NoError(t, settle(c, op), injector.Where)

						c.requireOnePodAndNoneLent(injector.Where)
						require.Equal(t, 1, c.countServing("single"), injector.Where)
					})
				}
			})
		}
	}
}

func TestStartFirstSurvivesALostReplyToEachCall(t *testing.T) {
	// A pod whose replacement a quota forbids is given back, which adds a write.
	for _, w := range []memkube.Workload{{}, {Quota: 1}} {
		t.Run(fmt.Sprint("quota ", w.Quota), func(t *testing.T) {
			for at, wasLost := int32(1), true; wasLost; at += int32(level.Size(13, 3, 1)) {
				runWithSingleReplica(t, w, func(t *testing.T, c startFirstCluster) {
					var seen atomic.Int32
					c.OnCall(nil, func(call fakes.Call) error {
						switch {
						case !strings.HasPrefix(string(call.Op), "kube.") || seen.Add(1) != at:
							return nil
						case call.Op == fakes.KubeRead:
							return lifecycle.Unavailable.Errorf("the reply was lost")
						}
						return lifecycle.Unknown.Errorf("the reply was lost")
					})
					spec := startFirstSpec(ncn.OpDrain, "worker1")
					spec.Drain.Timeout = lifecycle.Duration(40 * time.Second)

					err := c.jobs.Run(t.Context(), spec, job.WithID("job"))
					if _, missing := c.jobs.Get(t.Context(), "job"); err != nil && missing == nil {
						err = c.continueJob("job")
						require.Equal(t, w.Quota == 0, err == nil, "call %d: %v", at, err)
					}

					wasLost = seen.Load() >= at
					c.requireOnePodAndNoneLent(fmt.Sprint("call ", at))
					require.Equal(t, 1, c.countServing("single"), "call %d", at)
				})
			}
		})
	}
}
