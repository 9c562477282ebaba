package checks_test

import (
	"context"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

const probeNamespace = "lifecycle-probe"

// runtimeFixture is a cluster with three actions, which "break", "repair" or "keep" the container
// runtime of their node.
type runtimeFixture struct {
	*rig.Fixture
	changed []string // the nodes on which an action has run
}

func onRuntimes(t *testing.T, name string, layout fakes.Layout, test func(*testing.T, *runtimeFixture)) {
	rig.Subtest(t, name, layout, func(t *testing.T, base *rig.Fixture) {
		f := &runtimeFixture{Fixture: base}
		for action, change := range map[string]func(string){
			"break": f.Kubernetes().BreakRuntime, "repair": f.Kubernetes().RepairRuntime, "keep": func(string) {},
		} {
			f.AddAction(action, ncn.Drained, func(_ context.Context, task ncn.Task) error {
				change(task.Node.Name)
				f.changed = append(f.changed, task.Node.Name)
				return nil
			})
		}
		test(t, f)
		require.Empty(t, f.listProbes(), "no probe pod is left")
	})
}

func (f *runtimeFixture) maintain(node, action string, opts ...ncn.Option) error {
	return ncn.Maintain(f.T.Context(), f.Site.Host(node), append(opts, ncn.WithAction(action, nil))...)
}

func (f *runtimeFixture) unlock(node string, opts ...ncn.Option) error {
	return ncn.Unlock(f.T.Context(), f.Site.Host(node), opts...)
}

func (f *runtimeFixture) listProbes() []kube.Pod {
	return slices.DeleteFunc(f.Kubernetes().Pods(), func(p kube.Pod) bool { return p.Namespace != probeNamespace })
}

func (f *runtimeFixture) countCreatedPods() int {
	return len(slices.DeleteFunc(f.Calls(), func(c fakes.Call) bool { return c.Op != fakes.KubeCreatePod }))
}

// refusePods makes all further creations of pods fail.
func (f *runtimeFixture) refusePods(kind lifecycle.Kind) {
	f.Fail(fakes.Match{Op: fakes.KubeCreatePod, Count: math.MaxInt}, kind)
}

// rejectingKubelets shows each probe pod as rejected by its kubelet.
type rejectingKubelets struct {
	kube.API
	reason string
}

func (k rejectingKubelets) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, err := k.API.Pods(ctx, q)
	list.Pods = slices.Clone(list.Pods)
	for i, p := range list.Pods {
		if p.Namespace == probeNamespace {
			list.Pods[i].Phase, list.Pods[i].Reason, list.Pods[i].Conditions = kube.Failed, k.reason, nil
		}
	}
	return list, err
}

func (f *runtimeFixture) rejectProbes(reason string) {
	f.Site.Kube = rejectingKubelets{f.Site.Kube, reason}
}

// listWarnings returns the steps of a job that have ended with a warning.
func (f *runtimeFixture) listWarnings(id string) (steps []string) {
	status, err := f.Jobs().Get(f.T.Context(), id, job.WithSteps)
	require.NoError(f.T, err)
	for _, s := range status.Hosts[0].Steps {
		if s.Warning {
			steps = append(steps, s.ID)
		}
	}
	return steps
}

// killDuringProbe stops the job "j" once its probe pod has a status, and leaves that pod behind.
func (f *runtimeFixture) killDuringProbe(node, action string) {
	ctx, kill := context.WithCancel(f.T.Context())
	defer kill()
	f.OnCall(nil, func(call fakes.Call) error {
		if call.Op == fakes.KubeCreatePod && call.Writes {
			kill()
		}
		return nil
	})
	err := ncn.Maintain(ctx, f.Site.Host(node), ncn.WithAction(action, nil), ncn.WithID("j"))
	require.Equal(f.T, lifecycle.StateOpen, lifecycle.StateOf(err), "%v", err)
	f.Wait(time.Minute)
	require.Len(f.T, f.listProbes(), 1)
}

func requestNewPods() ncn.Spec { return ncn.Spec{Checks: []ncn.Use{{Name: "new-pods"}}} }

func TestUpdateThatKeepsPodsFromStartingStopsAtTheFirstNode(t *testing.T) {
	for _, c := range []struct {
		name   string
		layout fakes.Layout
		nodes  []string
	}{
		{"workers", rig.PlainLayout(), []string{"worker1", "worker2", "worker3"}},
		{"all nodes", rig.PlainLayout(), []string{"master1", "master2", "master3", "worker1", "worker2", "worker3"}},
		{"kubelets before 1.29", rig.CSM(fakes.CSM16), []string{"ncn-w001", "ncn-w002"}},
	} {
		onRuntimes(t, c.name, c.layout, func(t *testing.T, f *runtimeFixture) {
			f.Site.Kube = struct{ kube.API }{f.Site.Kube} // a user's wrapper must not hide the probe
			f.Spec.Actions = []ncn.Use{{Name: "break"}}

			err := f.Run(ncn.OpMaintain, c.nodes...)

			rig.RequireFailedCheck(t, err, "new-pods")
			require.Len(t, f.changed, 1)
			require.True(t, f.IsCordoned(f.changed[0]))
		})
	}
}

func TestHealthyNodeIsProbedOnce(t *testing.T) {
	for _, c := range []struct {
		name, node string
		layout     fakes.Layout
		probes     int
	}{
		{"worker", "worker2", rig.PlainLayout(), 1},
		{"master", "master2", rig.PlainLayout(), 1},
		{"kubelet before 1.29", "ncn-w002", rig.CSM(fakes.CSM16), 1},
		{"storage nodes have no pods", "ncn-s002", rig.SmallestCSM(), 0},
	} {
		onRuntimes(t, c.name, c.layout, func(t *testing.T, f *runtimeFixture) {
			require.NoError(t, f.maintain(c.node, "keep", ncn.WithID("j")))

			require.Equal(t, c.probes, f.countCreatedPods())
			require.Empty(t, f.listWarnings("j"))
		})
	}
}

func TestNodeThatFailedTheProbeReturnsOnlyOnceItStartsPods(t *testing.T) {
	for name, retry := range map[string]func(*runtimeFixture) error{
		"continue":         func(f *runtimeFixture) error { return f.maintain("worker1", "break", ncn.WithID("j")) },
		"another maintain": func(f *runtimeFixture) error { return f.maintain("worker1", "keep") },
		"unlock":           func(f *runtimeFixture) error { return f.unlock("worker1") },
		"uncordon":         func(f *runtimeFixture) error { return f.Run(ncn.OpUncordon, "worker1") },
	} {
		onRuntimes(t, name, rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
			require.Error(t, f.maintain("worker1", "break", ncn.WithID("j")))

			rig.RequireFailedCheck(t, retry(f), "new-pods")
			require.False(t, f.TakesPods("worker1"))

			f.Kubernetes().RepairRuntime("worker1")
			require.NoError(t, retry(f))
			require.False(t, f.IsCordoned("worker1"))
		})
	}
}

func TestAfterAFailedProbe(t *testing.T) {
	afterFailure := func(name string, test func(*testing.T, *runtimeFixture)) {
		onRuntimes(t, name, rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
			rig.RequireFailedCheck(t, f.maintain("worker1", "break"), "new-pods")
			test(t, f)
		})
	}

	afterFailure("a second maintain repairs the node", func(t *testing.T, f *runtimeFixture) {
		require.NoError(t, f.maintain("worker1", "repair"))
		require.True(t, f.TakesPods("worker1"))
	})
	afterFailure("a waiver returns the node", func(t *testing.T, f *runtimeFixture) {
		require.NoError(t, f.unlock("worker1", ncn.Waive("new-pods", rig.Reason)))
		require.True(t, f.TakesPods("worker1"))
	})
	afterFailure("a reboot inherits the check", func(t *testing.T, f *runtimeFixture) {
		rig.RequireFailedCheck(t, f.Reboot("worker1", ncn.Waive("daemonsets", rig.Reason)), "new-pods")
	})
	afterFailure("a job on another node does not unlock it", func(t *testing.T, f *runtimeFixture) {
		require.Error(t, f.maintain("worker2", "break"))
		require.Equal(t, []string{"worker1"}, f.changed)
		require.True(t, f.IsCordoned("worker1"))
	})
	afterFailure("a timer names the check, and goes on after a repair", func(t *testing.T, f *runtimeFixture) {
		timer := ncn.Timer{Site: f.Site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker2"}}}

		_, err := timer.Run(t.Context())
		require.ErrorAs(t, err, new(*ncn.TimerBlockedError))
		require.ErrorContains(t, err, "new-pods")

		f.Kubernetes().RepairRuntime("worker1")
		_, err = timer.Run(t.Context())
		require.NoError(t, err)
		require.True(t, f.TakesPods("worker1"))
	})
	afterFailure("a program without the permission does not unlock it", func(t *testing.T, f *runtimeFixture) {
		f.refusePods(lifecycle.Denied)
		for range 2 {
			rig.RequireFailedCheck(t, ncn.Unlock(t.Context(), f.Elsewhere().Host("worker1")), "new-pods")
		}
		require.True(t, f.IsCordoned("worker1"))
	})
}

func TestRefusedProbeWarnsInPreviewAndResult(t *testing.T) {
	for name, prevent := range map[string]func(*runtimeFixture){
		"RBAC":      func(f *runtimeFixture) { f.refusePods(lifecycle.Denied) },
		"admission": func(f *runtimeFixture) { f.refusePods(lifecycle.Invalid) },
		"no namespace": func(f *runtimeFixture) {
			f.Kubernetes().RemoveObjects(kube.ObjectQuery{Resource: "namespaces", Name: probeNamespace})
		},
	} {
		onRuntimes(t, name, rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
			f.Spec.Actions = []ncn.Use{{Name: "keep"}}
			prevent(f)

			preview, err := rig.ReadPreviewDetails(t.Context(), f.Site, f.NewSpec(ncn.OpMaintain, "worker1"))
			require.NoError(t, err)
			require.NoError(t, f.maintain("worker1", "keep", ncn.WithID("j")))

			require.NotEmpty(t, preview.Nodes[0].ProbeRefusal)
			require.Equal(t, []string{"check-new-pods"}, f.listWarnings("j"))
			require.True(t, f.TakesPods("worker1"))
			require.Error(t, ncn.CheckProbePermissions(t.Context(), f.Site.Host("worker1")))
		})
	}
}

func TestProbeThatIsPreventedOnlyAtRunTimeWarns(t *testing.T) {
	for name, prevent := range map[string]func(*runtimeFixture){
		"revoked permission": func(f *runtimeFixture) {
			f.After("drain", func() { f.refusePods(lifecycle.Denied) })
		},
		// The admission plugin PodNodeSelector can add a selector to every pod.
		"injected node selector": func(f *runtimeFixture) { f.rejectProbes("NodeAffinity") },
	} {
		onRuntimes(t, name, rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
			prevent(f)

			require.NoError(t, f.maintain("worker1", "keep", ncn.WithID("j")))

			require.Equal(t, []string{"check-new-pods"}, f.listWarnings("j"))
		})
	}
}

func TestFullNodeIsExcusedOnlyIfItWasNotDrained(t *testing.T) {
	for name, fill := range map[string]func(*runtimeFixture){
		"pod limit": func(f *runtimeFixture) {
			f.Kubernetes().ChangeNode("worker1", func(n *kube.Node) { n.Capacity["pods"] = "2" })
		},
		"requests from a LimitRange": func(f *runtimeFixture) { f.rejectProbes("OutOfcpu") },
	} {
		onRuntimes(t, name+", not drained", rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
			fill(f)

			require.NoError(t, f.maintain("worker1", "keep", ncn.NoDrain(), ncn.WithID("j")))

			require.Contains(t, f.listWarnings("j"), "check-new-pods")
		})
		onRuntimes(t, name+", drained", rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
			fill(f)

			rig.RequireFailedCheck(t, f.maintain("worker1", "keep"), "new-pods")

			require.True(t, f.IsCordoned("worker1"))
		})
	}
}

func TestOutageDuringARefusedProbeDoesNotCountAsAFailedProbe(t *testing.T) {
	rig.Run(t, rig.PlainLayout(), func(t *testing.T, f *rig.Fixture) {
		f.Fail(fakes.Match{Op: fakes.KubeCreatePod, Count: math.MaxInt}, lifecycle.Denied)
		patch := f.AddAction("patch", ncn.Drained, func(context.Context, ncn.Task) error { return nil })
		f.After("check-daemonsets", sync.OnceFunc(func() { f.Kubernetes().StopAPIServer(23 * time.Minute) }))
		rig.RequireFailedCheck(t, ncn.Maintain(t.Context(), f.Site.Host("worker1"), patch), "new-pods")

		require.NoError(t, ncn.Unlock(t.Context(), f.Site.Host("worker1")))

		require.True(t, f.TakesPods("worker1"))
	})
}

func TestFaultsOfTheAPIDoNotExcuseABrokenRuntime(t *testing.T) {
	creation := fakes.KubeCreatePod.On("worker1")
	for name, inject := range map[string]func(*runtimeFixture){
		"refused dry run":        func(f *runtimeFixture) { f.Fail(creation, lifecycle.Denied) },
		"brief outage":           func(f *runtimeFixture) { f.Fail(creation.Times(3), lifecycle.Unavailable) },
		"unreachable webhook":    func(f *runtimeFixture) { f.refusePods(lifecycle.Unavailable) },
		"lost response":          func(f *runtimeFixture) { f.LoseReply(creation) },
		"refusal of the 2nd pod": func(f *runtimeFixture) { f.Fail(creation.After(2), lifecycle.Denied) },
	} {
		onRuntimes(t, name, rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
			inject(f)

			rig.RequireFailedCheck(t, f.maintain("worker1", "break"), "new-pods")

			require.Empty(t, f.UnfiredFaults())
		})
	}
}

func TestOnlyANodeThatReturnsToServiceIsProbed(t *testing.T) {
	onRuntimes(t, "gates, previews and plain reboots", rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
		ctx, host := t.Context(), f.Site.Host("worker1")

		require.NoError(t, ncn.CheckHealthy(ctx, host))
		require.NoError(t, ncn.CheckSafeToDisrupt(ctx, host))
		require.NoError(t, ncn.CheckProbePermissions(ctx, host))
		f.RunAll("worker1", ncn.OpUnlock, ncn.OpReboot)
		f.Spec.Actions = []ncn.Use{{Name: "keep"}}
		preview, err := rig.ReadPreviewDetails(ctx, f.Site, f.NewSpec(ncn.OpMaintain, "worker1"))

		require.NoError(t, err)
		require.Empty(t, preview.Nodes[0].ProbeRefusal)
		require.Zero(t, f.countCreatedPods())
	})
	onRuntimes(t, "validate with a pending probe", rig.SmallestCSM(), func(t *testing.T, f *runtimeFixture) {
		require.Error(t, f.maintain("ncn-w002", "break"))
		before := f.countCreatedPods()

		_ = f.Run(ncn.OpValidate, "ncn-w002") // its verdict on a locked node does not matter here

		require.Equal(t, before, f.countCreatedPods())
	})
	onRuntimes(t, "between waves", rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
		f.Spec.Actions = []ncn.Use{{Name: "keep"}}
		f.Spec.Policy.Canary, f.Spec.Policy.Waves.Soak = 1, lifecycle.Duration(10*time.Minute)

		require.NoError(t, f.Run(ncn.OpMaintain, "worker1", "worker2", "worker3"))

		require.Equal(t, 3, f.countCreatedPods())
	})
	onRuntimes(t, "already back in service", rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
		repair := f.AddFailingCheck(ncn.NextNode, "worker1")
		require.Error(t, f.maintain("worker1", "keep"))
		repair()

		require.NoError(t, f.unlock("worker1"))

		require.Equal(t, 1, f.countCreatedPods())
	})
	onRuntimes(t, "back in service, but requested", rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
		repair := f.AddFailingCheck(ncn.NextNode, "worker1")
		require.Error(t, f.maintain("worker1", "keep"))
		repair()
		request := ncn.Spec{Op: ncn.OpUnlock, Hosts: []string{"worker1"}, Checks: []ncn.Use{{Name: "new-pods"}}}

		require.NoError(t, f.Jobs().Run(t.Context(), request))

		require.Equal(t, 2, f.countCreatedPods())
	})
	onRuntimes(t, "waived", rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
		require.NoError(t, f.maintain("worker1", "break", ncn.Waive("new-pods", rig.Reason)))

		require.Zero(t, f.countCreatedPods())
	})
}

func TestRebootsAndRebuildsCanRequestTheProbe(t *testing.T) {
	for _, node := range []string{"worker2", "ncn-w002"} {
		for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpRebuild, ncn.OpUpgrade} {
			onRuntimes(t, string(op)+" "+node, rig.LayoutWith(node), func(t *testing.T, f *runtimeFixture) {
				f.Spec = requestNewPods()

				require.NoError(t, f.Run(op, node))

				require.Equal(t, 1, f.countCreatedPods())
			})
		}
	}
	onRuntimes(t, "where it cannot run", rig.SmallestCSM(), func(t *testing.T, f *runtimeFixture) {
		f.Spec = requestNewPods()

		require.ErrorIs(t, f.Run(ncn.OpValidate, "ncn-w002"), lifecycle.Invalid)
		require.ErrorIs(t, f.Run(ncn.OpReboot, "ncn-s002"), lifecycle.Invalid)
	})
}

// The network plugin may depend on a pod that can run only after the uncordon.
func TestProbeIsPostponedForPodsThatNeedTheUncordon(t *testing.T) {
	pinned := memkube.Workload{
		Kind: "StatefulSet", Namespace: "network", Name: "ipam", Replicas: 1, On: []string{"worker1"}, Pinned: true,
	}
	onlyWorker := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 1}
	for name, c := range map[string]struct {
		layout                             fakes.Layout
		hasPinnedPod, recovers, isCordoned bool
	}{
		"pinned pod":                    {layout: rig.PlainLayout(), hasPinnedPod: true, recovers: true},
		"pinned pod, broken runtime":    {layout: rig.PlainLayout(), hasPinnedPod: true, isCordoned: true},
		"no other node":                 {layout: onlyWorker, recovers: true},
		"no other node, broken runtime": {layout: onlyWorker},
	} {
		onRuntimes(t, name, c.layout, func(t *testing.T, f *runtimeFixture) {
			if c.hasPinnedPod {
				f.Kubernetes().AddWorkload(pinned)
			}
			if c.recovers {
				f.After("uncordon", func() { f.Kubernetes().RepairRuntime("worker1") })
			}

			err := f.maintain("worker1", "break")

			if c.recovers {
				require.NoError(t, err)
			} else {
				rig.RequireFailedCheck(t, err, "new-pods")
			}
			require.Equal(t, c.isCordoned, f.IsCordoned("worker1"))
			require.Equal(t, c.recovers, f.unlock("worker1") == nil, "an unlock repeats a failed probe")
		})
	}
}

func TestLeftoverProbeBlocksNothingAndIsRemoved(t *testing.T) {
	afterKill := func(name string, test func(*testing.T, *runtimeFixture)) {
		onRuntimes(t, name, rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
			f.killDuringProbe("worker1", "keep")
			test(t, f)
		})
	}

	afterKill("continue", func(t *testing.T, f *runtimeFixture) {
		require.NoError(t, f.Jobs().Execute(t.Context(), "j"))
	})
	afterKill("its old result does not count", func(t *testing.T, f *runtimeFixture) {
		f.Kubernetes().BreakRuntime("worker1")
		rig.RequireFailedCheck(t, f.Jobs().Execute(t.Context(), "j"), "new-pods")
	})
	afterKill("cancel", func(t *testing.T, f *runtimeFixture) {
		require.NoError(t, f.Jobs().Cancel(t.Context(), "j", rig.Reason))
		require.ErrorIs(t, f.Jobs().Execute(t.Context(), "j"), lifecycle.Canceled)
	})
	for name, op := range map[string]func(context.Context, ncn.Host) error{
		"reboot": func(ctx context.Context, h ncn.Host) error { return ncn.Reboot(ctx, h) },
		"waived unlock": func(ctx context.Context, h ncn.Host) error {
			return ncn.Unlock(ctx, h, ncn.Waive("new-pods", rig.Reason))
		},
		"forced unlock": func(ctx context.Context, h ncn.Host) error {
			return ncn.Unlock(ctx, h, ncn.Force(rig.Reason))
		},
	} {
		afterKill(name+" with another journal", func(t *testing.T, f *runtimeFixture) {
			f.Wait(time.Hour)
			require.NoError(t, op(t.Context(), f.Elsewhere().Host("worker1")))
		})
	}

	for _, op := range []ncn.Op{ncn.OpDrain, ncn.OpReboot, ncn.OpRebuild} {
		onRuntimes(t, string(op)+" after a failed deletion", rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
			f.Fail(fakes.KubeDeletePod.On("worker1").Times(2), lifecycle.Unavailable)
			require.NoError(t, f.maintain("worker1", "keep", ncn.WithID("j")))
			require.Equal(t, []string{"final-probe"}, f.listWarnings("j"))

			require.NoError(t, f.Run(op, "worker1"))
		})
	}
	onRuntimes(t, "power off after a newer cordon", rig.PlainLayout(), func(t *testing.T, f *runtimeFixture) {
		f.Fail(fakes.KubeDeletePod.On("master2").Times(2), lifecycle.Unavailable)
		require.NoError(t, f.maintain("master2", "keep"))
		f.Wait(time.Minute)
		f.Kubernetes().Cordon("master2", "an administrator")

		f.RunAll("master2", ncn.OpPowerCycle)

		f.Kubernetes().RemovePod(f.listProbes()[0].Ref())
	})
}
