package reboot_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// timedCluster has four workers, of which the first three need a reboot.
type timedCluster struct {
	plainCluster
	timer ncn.Timer
}

func withTimer(t *testing.T, test func(*testing.T, *timedCluster)) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 4}, func(t *testing.T, c plainCluster) {
		for _, node := range workersUpTo(3) {
			c.requestReboot(node)
		}
		test(t, &timedCluster{c, ncn.Timer{Site: c.site, Spec: ncn.Spec{
			Op: ncn.OpReboot, Hosts: workersUpTo(4),
			Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}},
		}}})
	})
}

// passNight makes one call, and waits for the same hour of the next day.
func (c *timedCluster) passNight(opts ...lifecycle.Option) error {
	tomorrow := time.After(24 * time.Hour)
	_, err := c.timer.Run(c.t.Context(), opts...)
	c.t.Log(err)
	<-tomorrow
	return err
}

func (c *timedCluster) interruptAfter(d time.Duration) {
	ctx, cancel := context.WithTimeout(c.t.Context(), d)
	defer cancel()
	_, err := c.timer.Run(ctx)
	require.Equal(c.t, lifecycle.StateOpen, lifecycle.StateOf(err))
}

// requireBlocked expects three nights in which the first worker stays the only one that was
// rebooted.
func (c *timedCluster) requireBlocked(node string) {
	c.t.Helper()
	for range 3 {
		var blocked *ncn.TimerBlockedError
		require.ErrorAs(c.t, c.passNight(), &blocked)
		require.Equal(c.t, node, blocked.Node)
	}
	require.Equal(c.t, workersUpTo(1), c.listRebooted())
}

func (c *timedCluster) requireCompletion() {
	c.t.Helper()
	require.NoError(c.t, c.passNight())
	require.ElementsMatch(c.t, workersUpTo(3), c.listRebooted())
	require.Empty(c.t, ncn.WaitingNodes(c.lastJob()))
	require.False(c.t, slices.ContainsFunc(workersUpTo(3), c.isCordoned))
}

// addHealthCheck returns a switch that lets a node fail its return.
func (c *timedCluster) addHealthCheck(node string) *atomic.Bool {
	var isBroken atomic.Bool
	c.site.Checks = []ncn.Check{{Name: "ecc", Run: func(_ context.Context, t ncn.Task) error {
		if isBroken.Load() && t.Node.Name == node {
			return errors.New("memory errors")
		}
		return nil
	}}}
	return &isBroken
}

func atStepOfTimer(step string, do func(node string)) lifecycle.Option {
	return lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventStep && e.Step == step {
			do(e.Node)
		}
	})
}

func TestTimerFinishesAnInterruptedNodeAndPlansAgain(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		c.interruptAfter(time.Minute)
		require.NoError(t, c.Machine("ncn-w002").Remove("/run/reboot-required"))
		c.requestReboot("ncn-w004")
		result, err := c.timer.Run(t.Context())
		require.NoError(t, err)
		require.Len(t, result.Jobs, 2)
		require.ElementsMatch(t, []string{"ncn-w001", "ncn-w003", "ncn-w004"}, c.listRebooted())
	})
}

func TestTimerThatWindsDownSubmitsNoJob(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		stop := make(chan struct{})
		close(stop)
		result, err := c.timer.Run(t.Context(), lifecycle.WithWindDown(stop))
		require.ErrorIs(t, err, lifecycle.Canceled)
		require.Empty(t, result.Jobs)
	})
}

func TestTimerIsBlockedWhileItsJobIsPaused(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		time.AfterFunc(time.Minute, func() { _ = c.jobs.Pause(t.Context(), c.lastJob().ID, "storm") })
		c.requireBlocked("")
		require.NoError(t, c.jobs.Continue(t.Context(), c.lastJob().ID))
		c.requireCompletion()
	})
}

func TestTimerGoesOnAfterACancellation(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		time.AfterFunc(time.Minute, func() { _ = c.jobs.Cancel(t.Context(), c.lastJob().ID, "storm") })
		require.ErrorIs(t, c.passNight(), lifecycle.Canceled)
		c.requireCompletion()
	})
}

func TestJobOfATimerEndsWithItsWindow(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		c.timer.Spec.Policy.Windows = []rollout.Window{{Start: "00:00", End: "00:01"}}
		began := time.Now()
		for night := range 2 {
			require.ErrorIs(t, c.passNight(), lifecycle.Deferred)
			require.Equal(t, workersUpTo(night+1), c.listRebooted())
			require.WithinDuration(t, began, ncn.WaitingNodes(c.lastJob())[0].Since, time.Minute)
		}
		c.requireCompletion()
	})
}

func TestTimerKeepsABadBootAtOneNode(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		c.timer.Retention = time.Hour
		c.k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "storage", Name: "csi"})
		require.Error(t, c.passNight(atStepOfTimer("check-daemonsets", func(node string) {
			time.Sleep(time.Minute) // the pod has started
			c.setReady("storage", node, "False")
		})))
		c.requireBlocked("ncn-w001")
		c.setReady("storage", "", "True")
		c.requireCompletion()
	})
}

func TestTimerGoesOnOnceAnEvictedPodHasStarted(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		c.k.AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "shop", Name: "web", Replicas: 1, On: workersUpTo(1),
		})
		_, err := c.timer.Run(t.Context(), atStepOfTimer("uncordon", func(string) { c.setReady("shop", "", "False") }))
		require.Error(t, err)
		_, err = c.timer.Run(t.Context())
		require.ErrorAs(t, err, new(*ncn.TimerBlockedError))
		c.setReady("shop", "", "True")
		c.requireCompletion()
	})
}

func TestTimerIsBlockedForTheNodeOfAKilledOwner(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		isBroken := c.addHealthCheck("ncn-w001")
		isBroken.Store(true)
		var running disruption.Table
		time.AfterFunc(time.Minute, func() { running, _ = disruption.Read(t.Context(), c.Kube()) })
		require.Error(t, c.passNight())
		_, err := disruption.Update(t.Context(), c.Kube(), "ncn-w001", func(r *disruption.Table) error {
			r.Reservations = running.Reservations
			return nil
		})
		require.NoError(t, err)
		c.requireBlocked("ncn-w001")
		isBroken.Store(false)
		c.requireCompletion()
	})
}

func TestTimerRunsAfterJobOnceTheLastNodeHasHealed(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		var calls [][]string
		c.site.Actions = []ncn.Action{{
			Name: "unmute", Phase: ncn.AfterJob, Applies: ncn.Always,
			Do: ncn.Func(func(_ context.Context, t ncn.Task) error {
				calls = append(calls, t.Hosts)
				return nil
			}),
		}}
		isBroken := c.addHealthCheck("ncn-w003")
		isBroken.Store(true)
		require.Error(t, c.passNight())
		require.Empty(t, calls)
		isBroken.Store(false)
		c.requireCompletion()
		c.requireCompletion()
		require.Equal(t, [][]string{workersUpTo(3)}, calls)
	})
}

func TestTimerIsBlockedForACanaryThatBreaksInItsSoak(t *testing.T) {
	for _, story := range []string{"heals", "is unlocked", "loses its owner"} {
		t.Run(story, func(t *testing.T) {
			withTimer(t, func(t *testing.T, c *timedCluster) {
				c.timer.Spec.Policy.Canary = 1
				c.timer.Spec.Policy.Waves.Soak = lifecycle.Duration(time.Hour)
				isBroken := c.addHealthCheck("ncn-w001")
				time.AfterFunc(40*time.Minute, func() { isBroken.Store(true) })
				if story == "loses its owner" {
					c.interruptAfter(20 * time.Minute)
				}
				require.Error(t, c.passNight())
				c.requireBlocked("ncn-w001")
				if story == "is unlocked" {
					unlock := ncn.Spec{Op: ncn.OpUnlock, Hosts: workersUpTo(1), Force: "an old fault"}
					require.NoError(t, c.jobs.Run(t.Context(), unlock))
				} else {
					isBroken.Store(false)
				}
				c.requireCompletion()
			})
		})
	}
}

func TestTimerIsBlockedForAConditionThatNeverEnds(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		c.site.Conditions = []ncn.Condition{{Name: "kernel", Script: "true"}}
		c.HandleCommand("condition.kernel", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			return nil
		})
		c.timer.Spec.If = "kernel"
		c.timer.Retention = time.Hour
		require.Error(t, c.passNight())
		c.requireBlocked("ncn-w001")
	})
}

func TestTimerPrunesTheJournalAndKeepsTheWait(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		began := time.Now()
		c.timer.Retention = 36 * time.Hour
		c.k.Cordon("ncn-w001", "ops")
		for range 5 {
			require.ErrorIs(t, c.passNight(), lifecycle.Deferred)
		}
		all, err := c.jobs.List(t.Context(), job.Filter{})
		require.NoError(t, err)
		require.Len(t, all, 2)
		require.WithinDuration(t, began, ncn.WaitingNodes(all[0])[0].Since, time.Minute)
	})
}

func TestParallelCallsOfATimerMakeOneJob(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		// The second call overtakes the first, and the third finds its job.
		c.Slow(fakes.Exec.On("ncn-w004"), 10*time.Second)
		var errs [3]error
		var wg sync.WaitGroup
		for i, delay := range []time.Duration{0, time.Second, time.Minute} {
			wg.Go(func() {
				time.Sleep(delay)
				errs[i] = c.passNight()
			})
		}
		wg.Wait()
		require.ErrorAs(t, errs[0], new(*lifecycle.LockedError))
		require.NoError(t, errs[1])
		require.ErrorAs(t, errs[2], new(*lifecycle.LockedError))
		c.requireCompletion()
	})
}

// refuseLogins fails as sshrun does for a wrong key, or for an unknown host.
func (c *timedCluster) refuseLogins(nodes ...string) {
	c.OnCall(func(call fakes.Call) error {
		if call.Op == fakes.Exec && slices.Contains(nodes, call.Host) {
			return lifecycle.Unauthenticated.Errorf("ssh: handshake failed")
		}
		return nil
	}, nil)
}

func TestTimerIsRefusedIfNoNodeAcceptsItsLogin(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		c.refuseLogins(append(workersUpTo(4), "ncn-m001")...)
		result, err := c.timer.Run(t.Context())
		require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err))
		require.Empty(t, result.Jobs)
		c.refuseLogins()
		c.requireCompletion()
	})
}

func TestTimerPlansEachNodeOnceBeforeItsTurn(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		var mu sync.Mutex
		plans := map[string]int{}
		c.OnCall(func(call fakes.Call) error {
			mu.Lock()
			defer mu.Unlock()
			if call.Name == "ncn.reboot-required" && call.By.Step == "" {
				plans[call.Host]++
			}
			return nil
		}, nil)
		c.requireCompletion()
		require.Equal(t, map[string]int{"ncn-w001": 2, "ncn-w002": 2, "ncn-w003": 2, "ncn-w004": 1}, plans)
	})
}

// migratingVM refuses the eviction of its pod, and moves the pod away, as the webhook of KubeVirt
// does (pod-eviction-admitter.go).
type migratingVM struct {
	kube.API
	pod     kube.PodRef
	migrate func()
}

func (v migratingVM) Evict(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	if p != v.pod {
		return v.API.Evict(ctx, p, grace)
	}
	v.migrate()
	return &kube.BlockedError{Pod: p, Message: "Eviction triggered evacuation of VMI"}
}

func (c *timedCluster) addPodOf(kind string) kube.Pod {
	return c.k.AddPod(kube.Pod{Node: "ncn-w001", Meta: kube.Meta{
		Namespace: "user", Name: "work", Labels: map[string]string{"app": "work"},
		Owners: []kube.Owner{{Kind: kind, Name: "work", Controller: true}},
	}})
}

// Several of these cases are rows of the table in docs/guides/migrate-from-kured.md.
func TestTimerBesideOrdinaryTrouble(t *testing.T) {
	for name, tt := range map[string]struct {
		deferred string
		trouble  func(*timedCluster)
	}{
		"crash loop": {"", func(c *timedCluster) {
			c.addPodOf("ReplicaSet")
			c.setReady("user", "", "False")
		}},
		"failed pod": {"", func(c *timedCluster) {
			c.k.AddPod(kube.Pod{Meta: kube.Meta{Name: "old"}, Node: "ncn-w001", Phase: "Failed"})
		}},
		"pinned pods": {"", func(c *timedCluster) {
			c.k.AddWorkload(memkube.Workload{
				Kind: "StatefulSet", Namespace: "user", Name: "db", Replicas: 4, AntiAffinity: true,
			})
		}},
		"migrating VM with a budget": {"", func(c *timedCluster) {
			pod := c.addPodOf("VirtualMachineInstance")
			c.k.AddBudget(kube.PodDisruptionBudget{
				Meta:     kube.Meta{Namespace: "user", Name: "kubevirt-disruption-budget-x"},
				Selector: &kube.Selector{MatchLabels: pod.Labels}, MinAvailable: "1",
			})
			c.site.Kube = migratingVM{c.Kube(), pod.Ref(), sync.OnceFunc(func() {
				time.AfterFunc(4*time.Minute, func() { c.k.RemovePod(pod.Ref()) })
			})}
		}},
		"dead node": {"ncn-w004", func(c *timedCluster) {
			require.NoError(c.t, ncn.Drain(c.t.Context(), c.site.Host("ncn-w004"))) // of its databases
			require.NoError(c.t, ncn.Uncordon(c.t.Context(), c.site.Host("ncn-w004")))
			c.Machine("ncn-w004").PowerOff()
		}},
		"Job that must finish": {"ncn-w001", func(c *timedCluster) {
			c.addPodOf("Job")
			c.timer.Spec.Drain = &ncn.DrainArgs{Policy: kube.Policy{EmptyDir: true, MustFinish: []string{"app=work"}}}
		}},
		"cordoned node":    {"", func(c *timedCluster) { c.k.Cordon("ncn-w004", "ops") }},
		"unknown host key": {"ncn-w004", func(c *timedCluster) { c.refuseLogins("ncn-w004") }},
		"own node":         {"ncn-w001", func(c *timedCluster) { c.site.LocalNode = "ncn-w001" }},
		"blocking budget":  {"ncn-w001", func(c *timedCluster) { addBlockingBudget(c.k, "ncn-w001") }},
		"pod without a controller": {"ncn-w001", func(c *timedCluster) {
			c.k.AddPod(kube.Pod{Meta: kube.Meta{Namespace: "user", Name: "debug"}, Node: "ncn-w001"})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withTimer(t, func(t *testing.T, c *timedCluster) {
				tt.trouble(c)
				time.Sleep(time.Hour)
				if tt.deferred == "" {
					c.requireCompletion()
					return
				}
				pods := c.podsIn("user")
				require.ErrorIs(t, c.passNight(), lifecycle.Deferred)
				others := slices.DeleteFunc(workersUpTo(3), func(node string) bool { return node == tt.deferred })
				require.Equal(t, others, c.listRebooted())
				require.Equal(t, tt.deferred, ncn.WaitingNodes(c.lastJob())[0].Node)
				require.False(t, c.isCordoned(tt.deferred))
				require.Equal(t, pods, c.podsIn("user"))
			})
		})
	}
}

func TestTimerSparesTheOtherMembersOfADeadNodesDatabase(t *testing.T) {
	for _, database := range []string{"cray-smd-postgres", "cray-bos-etcd"} {
		for _, deaths := range []int{1, 2} {
			onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 9}, func(t *testing.T, c plainCluster) {
				var members, others []string
				for _, p := range c.podsIn("services") {
					if strings.HasPrefix(p.Name, database) {
						members = append(members, p.Node)
					}
				}
				for _, node := range workersUpTo(9) {
					c.requestReboot(node)
					if !slices.Contains(members, node) {
						others = append(others, node)
					}
				}
				for _, node := range members[:deaths] {
					c.Machine(node).PowerOff()
				}
				time.Sleep(time.Hour)
				_, err := ncn.Timer{Site: c.site, Spec: ncn.Spec{
					Op: ncn.OpReboot, Hosts: workersUpTo(9),
					Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 3}},
				}}.Run(t.Context())
				require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
				require.Equal(t, others, c.listRebooted(), err)
			})
		}
	}
}

func TestTimerTakesAMasterThatFailsEachNightLast(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		c.timer.Spec.Hosts = append(c.timer.Spec.Hosts, "ncn-m001")
		c.requestReboot("ncn-m001")
		c.site.Actions = []ncn.Action{{
			Name: "prepare", Phase: ncn.BeforeDisruption, Applies: ncn.Always, Roles: []lifecycle.Role{ncn.Master},
			Do: ncn.Func(func(context.Context, ncn.Task) error { return errors.New("the disk is full") }),
		}}
		require.Error(t, c.passNight())
		require.Error(t, c.passNight())
		require.Equal(t, workersUpTo(3), c.listRebooted())
	})
}

func TestTimerIsBlockedForANodeThatBreaksBeforeItsDisruption(t *testing.T) {
	withTimer(t, func(t *testing.T, c *timedCluster) {
		isBroken := c.addHealthCheck("ncn-w001")
		c.site.Actions = []ncn.Action{{
			Name: "patch", Phase: ncn.BeforeDisruption, Applies: ncn.Always,
			Do: ncn.Func(func(context.Context, ncn.Task) error {
				isBroken.Store(true)
				return errors.New("half installed")
			}),
		}}
		require.Error(t, c.passNight())
		require.ErrorAs(t, c.passNight(), new(*ncn.TimerBlockedError))
		c.site.Actions = nil
		isBroken.Store(false)
		c.requireCompletion()
	})
}
