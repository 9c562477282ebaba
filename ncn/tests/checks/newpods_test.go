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

// addRuntimeActions registers three actions, which "break", "repair" or "keep" the container
// runtime of their node, and returns the nodes on which they have run. The test fails if it leaves
// a probe pod behind.
func addRuntimeActions(f *rig.Fixture) (changedNodes func() []string) {
	actions := map[string]func(node string){
		"break":  f.Kubernetes().BreakRuntime,
		"repair": f.Kubernetes().RepairRuntime,
		"keep":   func(string) {},
	}
	var changed []string
	for name, change := range actions {
		f.AddAction(name, ncn.Drained, func(_ context.Context, task ncn.Task) error {
			change(task.Node.Name)
			changed = append(changed, task.Node.Name)
			return nil
		})
	}

	f.T.Cleanup(func() { require.Empty(f.T, listProbes(f), "no probe pod is left") })
	return func() []string { return changed }
}

func maintain(f *rig.Fixture, node, action string, opts ...ncn.Option) error {
	return ncn.Maintain(f.T.Context(), f.Site.Host(node), append(opts, ncn.WithAction(action, nil))...)
}

// failProbe leaves the node locked, with a broken runtime.
func failProbe(f *rig.Fixture, node string) {
	rig.RequireFailedCheck(f.T, maintain(f, node, "break"), "new-pods")
}

func unlock(f *rig.Fixture, node string, opts ...ncn.Option) error {
	return ncn.Unlock(f.T.Context(), f.Site.Host(node), opts...)
}

func listProbes(f *rig.Fixture) []kube.Pod {
	return slices.DeleteFunc(f.Kubernetes().Pods(), func(p kube.Pod) bool { return p.Namespace != probeNamespace })
}

func countCreatedPods(f *rig.Fixture) int {
	return len(slices.DeleteFunc(f.Calls(), func(c fakes.Call) bool { return c.Op != fakes.KubeCreatePod }))
}

// refusePods makes all further creations of pods fail.
func refusePods(f *rig.Fixture, kind lifecycle.Kind) {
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

func rejectProbes(f *rig.Fixture, reason string) {
	f.Site.Kube = rejectingKubelets{f.Site.Kube, reason}
}

// listWarnings returns the steps of a job that have ended with a warning.
func listWarnings(f *rig.Fixture, id string) (steps []string) {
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
func killDuringProbe(f *rig.Fixture, node, action string) {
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
	require.Len(f.T, listProbes(f), 1)
}

func requestNewPods() ncn.Spec { return ncn.Spec{Checks: []ncn.Use{{Name: "new-pods"}}} }

func TestUpdateThatKeepsPodsFromStartingStopsAtTheFirstNode(t *testing.T) {
	tests := []struct {
		name   string
		layout fakes.Layout
		nodes  []string
	}{
		{name: "workers", layout: rig.KubeadmLayout(), nodes: []string{"worker1", "worker2", "worker3"}},
		{
			name:   "all nodes",
			layout: rig.KubeadmLayout(),
			nodes:  []string{"master1", "master2", "master3", "worker1", "worker2", "worker3"},
		},
		{name: "kubelets before 1.29", layout: rig.CSM(fakes.CSM16), nodes: []string{"ncn-w001", "ncn-w002"}},
	}

	for _, tt := range tests {
		rig.Subtest(t, tt.name, tt.layout, func(t *testing.T, f *rig.Fixture) {
			changedNodes := addRuntimeActions(f)
			f.Site.Kube = struct{ kube.API }{f.Site.Kube} // a user's wrapper must not hide the probe
			f.Spec.Actions = []ncn.Use{{Name: "break"}}

			err := f.Run(ncn.OpMaintain, tt.nodes...)

			rig.RequireFailedCheck(t, err, "new-pods")
			require.Len(t, changedNodes(), 1)
			require.True(t, f.IsCordoned(changedNodes()[0]))
		})
	}
}

func TestHealthyNodeIsProbedOnce(t *testing.T) {
	tests := []struct {
		name, node string
		layout     fakes.Layout
		probes     int
	}{
		{name: "worker", node: "worker2", layout: rig.KubeadmLayout(), probes: 1},
		{name: "master", node: "master2", layout: rig.KubeadmLayout(), probes: 1},
		{name: "kubelet before 1.29", node: "ncn-w002", layout: rig.CSM(fakes.CSM16), probes: 1},
		{name: "storage nodes have no pods", node: "ncn-s002", layout: rig.SmallestCSM(), probes: 0},
	}

	for _, tt := range tests {
		rig.Subtest(t, tt.name, tt.layout, func(t *testing.T, f *rig.Fixture) {
			addRuntimeActions(f)

			require.NoError(t, maintain(f, tt.node, "keep", ncn.WithID("j")))

			require.Equal(t, tt.probes, countCreatedPods(f))
			require.Empty(t, listWarnings(f, "j"))
		})
	}
}

func TestNodeThatFailedTheProbeReturnsOnlyOnceItStartsPods(t *testing.T) {
	tests := map[string]func(*rig.Fixture) error{
		"continue":         func(f *rig.Fixture) error { return maintain(f, "worker1", "break", ncn.WithID("j")) },
		"another maintain": func(f *rig.Fixture) error { return maintain(f, "worker1", "keep") },
		"unlock":           func(f *rig.Fixture) error { return unlock(f, "worker1") },
		"uncordon":         func(f *rig.Fixture) error { return f.Run(ncn.OpUncordon, "worker1") },
	}

	for name, retry := range tests {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			addRuntimeActions(f)
			rig.RequireFailedCheck(t, maintain(f, "worker1", "break", ncn.WithID("j")), "new-pods")

			rig.RequireFailedCheck(t, retry(f), "new-pods")
			require.False(t, f.TakesPods("worker1"))

			f.Kubernetes().RepairRuntime("worker1")
			require.NoError(t, retry(f))
			require.False(t, f.IsCordoned("worker1"))
		})
	}
}

func TestAfterAFailedProbe(t *testing.T) {
	layout := rig.KubeadmLayout()

	rig.Subtest(t, "a second maintain repairs the node", layout, func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		failProbe(f, "worker1")

		require.NoError(t, maintain(f, "worker1", "repair"))

		require.True(t, f.TakesPods("worker1"))
	})

	rig.Subtest(t, "a waiver returns the node", layout, func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		failProbe(f, "worker1")

		require.NoError(t, unlock(f, "worker1", ncn.Waive("new-pods", rig.Reason)))

		require.True(t, f.TakesPods("worker1"))
	})

	rig.Subtest(t, "a reboot inherits the check", layout, func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		failProbe(f, "worker1")

		rig.RequireFailedCheck(t, f.Reboot("worker1", ncn.Waive("daemonsets", rig.Reason)), "new-pods")
	})

	rig.Subtest(t, "another node's job does not unlock it", layout, func(t *testing.T, f *rig.Fixture) {
		changedNodes := addRuntimeActions(f)
		failProbe(f, "worker1")

		require.ErrorAs(t, maintain(f, "worker2", "break"), new(*ncn.DisruptionLimitError))

		require.Equal(t, []string{"worker1"}, changedNodes())
		require.True(t, f.IsCordoned("worker1"))
	})

	rig.Subtest(t, "a timer is blocked until the repair", layout, func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		failProbe(f, "worker1")

		timer := ncn.Timer{Site: f.Site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker2"}}}

		_, err := timer.Run(t.Context())
		require.ErrorAs(t, err, new(*ncn.TimerBlockedError))
		require.ErrorContains(t, err, "new-pods")

		f.Kubernetes().RepairRuntime("worker1")
		_, err = timer.Run(t.Context())
		require.NoError(t, err)
		require.True(t, f.TakesPods("worker1"))
	})

	rig.Subtest(t, "no unlock without permission to probe", layout, func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		failProbe(f, "worker1")

		refusePods(f, lifecycle.Denied)
		for range 2 {
			rig.RequireFailedCheck(t, ncn.Unlock(t.Context(), f.SiteWithOtherJournal().Host("worker1")), "new-pods")
		}

		require.True(t, f.IsCordoned("worker1"))
	})
}

func TestRefusedProbeIsNotAPass(t *testing.T) {
	tests := map[string]func(*rig.Fixture){
		"RBAC":      func(f *rig.Fixture) { refusePods(f, lifecycle.Denied) },
		"admission": func(f *rig.Fixture) { refusePods(f, lifecycle.Invalid) },
		"no namespace": func(f *rig.Fixture) {
			f.Kubernetes().RemoveObjects(kube.ObjectQuery{Resource: "namespaces", Name: probeNamespace})
		},
	}

	for name, prevent := range tests {
		rig.Subtest(t, name+" blocks a maintenance", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			changedNodes := addRuntimeActions(f)
			prevent(f)

			rig.RequireFailedCheck(t, maintain(f, "worker1", "break"), "new-pods")
			rig.RequireFailedCheck(t, f.Reboot("worker1", requestNewPods()), "new-pods")

			require.Empty(t, changedNodes())
			require.True(t, f.TakesPods("worker1"))
			require.NoError(t, maintain(f, "worker1", "keep", ncn.Waive("new-pods", rig.Reason)))
		})

		// The reboot itself would not have probed the node.
		rig.Subtest(t, name+" only warns after a reboot", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			prevent(f)
			repair := f.AddFailingCheck(ncn.Return, "worker1")
			rig.RequireFailedCheck(t, f.Reboot("worker1"), "sensor")
			rig.RequireFailedCheck(t, unlock(f, "worker1"), "sensor")
			repair()

			preview, err := rig.ReadPreviewDetails(t.Context(), f.Site, f.NewSpec(ncn.OpUnlock, "worker1"))
			require.NoError(t, err)
			require.NoError(t, unlock(f, "worker1", ncn.WithID("j")))

			require.NotEmpty(t, preview.Nodes[0].ProbeRefusal)
			require.Equal(t, []string{"check-new-pods"}, listWarnings(f, "j"))
			require.True(t, f.TakesPods("worker1"))
			require.Error(t, ncn.CheckProbePermissions(t.Context(), f.Site.Host("worker1")))
		})
	}
}

func TestProbeThatIsPreventedOnlyAtRunTimeFails(t *testing.T) {
	tests := map[string]func(*rig.Fixture){
		"revoked permission": func(f *rig.Fixture) {
			f.After("drain", func() { refusePods(f, lifecycle.Denied) })
		},
		// The admission plugin PodNodeSelector can add a selector to every pod.
		"injected node selector": func(f *rig.Fixture) { rejectProbes(f, "NodeAffinity") },
	}

	for name, prevent := range tests {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			addRuntimeActions(f)
			prevent(f)

			rig.RequireFailedCheck(t, maintain(f, "worker1", "keep"), "new-pods")
			rig.RequireFailedCheck(t, unlock(f, "worker1"), "new-pods")

			require.True(t, f.IsCordoned("worker1"))
		})
	}
}

func TestFullNodeDoesNotPass(t *testing.T) {
	tests := map[string]func(*rig.Fixture){
		"pod limit": func(f *rig.Fixture) {
			f.Kubernetes().ChangeNode("worker1", func(n *kube.Node) { n.Capacity["pods"] = "2" })
		},
		"requests from a webhook": func(f *rig.Fixture) { rejectProbes(f, "OutOfcpu") },
	}

	for name, fill := range tests {
		rig.Subtest(t, name+", not drained", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			addRuntimeActions(f)
			fill(f)

			err := maintain(f, "worker1", "keep", ncn.NoDrain())

			rig.RequireFailedCheck(t, err, "new-pods")
			require.ErrorContains(t, err, "no room")
		})
		rig.Subtest(t, name+", drained", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			addRuntimeActions(f)
			fill(f)

			rig.RequireFailedCheck(t, maintain(f, "worker1", "keep"), "new-pods")

			require.True(t, f.IsCordoned("worker1"))
		})
	}
}

func TestOutageDuringARefusedProbeDoesNotCountAsAFailedProbe(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.Fail(fakes.Match{Op: fakes.KubeCreatePod, Count: math.MaxInt}, lifecycle.Denied)
		repair := f.AddFailingCheck(ncn.Return, "worker1")
		rig.RequireFailedCheck(t, f.Reboot("worker1"), "sensor")
		repair()
		f.After("check-daemonsets", sync.OnceFunc(func() { f.Kubernetes().StopAPIServer(23 * time.Minute) }))
		rig.RequireFailedCheck(t, unlock(f, "worker1"), "new-pods")

		require.NoError(t, ncn.Unlock(t.Context(), f.Site.Host("worker1")))

		require.True(t, f.TakesPods("worker1"))
	})
}

func TestFaultsOfTheAPIDoNotExcuseABrokenRuntime(t *testing.T) {
	creation := fakes.KubeCreatePod.On("worker1")
	tests := map[string]func(*rig.Fixture){
		"refused dry run":        func(f *rig.Fixture) { f.Fail(creation, lifecycle.Denied) },
		"brief outage":           func(f *rig.Fixture) { f.Fail(creation.Times(3), lifecycle.Unavailable) },
		"unreachable webhook":    func(f *rig.Fixture) { refusePods(f, lifecycle.Unavailable) },
		"lost response":          func(f *rig.Fixture) { f.LoseReply(creation) },
		"refusal of the 2nd pod": func(f *rig.Fixture) { f.Fail(creation.After(2).Times(2), lifecycle.Denied) },
	}

	for name, inject := range tests {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			addRuntimeActions(f)
			inject(f)

			rig.RequireFailedCheck(t, maintain(f, "worker1", "break"), "new-pods")

			require.Empty(t, f.UnfiredFaults())
		})
	}
}

func TestOnlyANodeThatReturnsToServiceIsProbed(t *testing.T) {
	rig.Subtest(t, "gates, previews and plain reboots", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		ctx := t.Context()
		host := f.Site.Host("worker1")

		require.NoError(t, ncn.CheckHealthy(ctx, host))
		require.NoError(t, ncn.CheckSafeToDisrupt(ctx, host))
		require.NoError(t, ncn.CheckProbePermissions(ctx, host))
		f.RunAll("worker1", ncn.OpUnlock, ncn.OpReboot)
		f.Spec.Actions = []ncn.Use{{Name: "keep"}}
		preview, err := rig.ReadPreviewDetails(ctx, f.Site, f.NewSpec(ncn.OpMaintain, "worker1"))

		require.NoError(t, err)
		require.Empty(t, preview.Nodes[0].ProbeRefusal)
		require.Zero(t, countCreatedPods(f))
	})

	rig.Subtest(t, "validate with a pending probe", rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		rig.RequireFailedCheck(t, maintain(f, "ncn-w002", "break"), "new-pods")
		before := countCreatedPods(f)

		_ = f.Run(ncn.OpValidate, "ncn-w002") // its verdict on a locked node does not matter here

		require.Equal(t, before, countCreatedPods(f))
	})

	rig.Subtest(t, "between waves", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		f.Spec.Actions = []ncn.Use{{Name: "keep"}}
		f.Spec.Policy.Canary = 1
		f.Spec.Policy.Waves.Soak = lifecycle.Duration(10 * time.Minute)

		require.NoError(t, f.Run(ncn.OpMaintain, "worker1", "worker2", "worker3"))

		require.Equal(t, 3, countCreatedPods(f))
	})

	rig.Subtest(t, "already back in service", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		repair := f.AddFailingCheck(ncn.NextNode, "worker1")
		rig.RequireFailedCheck(t, maintain(f, "worker1", "keep"), "sensor")
		repair()

		require.NoError(t, unlock(f, "worker1"))

		require.Equal(t, 1, countCreatedPods(f))
	})

	rig.Subtest(t, "back in service, but requested", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		repair := f.AddFailingCheck(ncn.NextNode, "worker1")
		rig.RequireFailedCheck(t, maintain(f, "worker1", "keep"), "sensor")
		repair()
		request := ncn.Spec{Op: ncn.OpUnlock, Hosts: []string{"worker1"}, Checks: []ncn.Use{{Name: "new-pods"}}}

		require.NoError(t, f.Jobs().Run(t.Context(), request))

		require.Equal(t, 2, countCreatedPods(f))
	})

	rig.Subtest(t, "waived", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)

		require.NoError(t, maintain(f, "worker1", "break", ncn.Waive("new-pods", rig.Reason)))

		require.Zero(t, countCreatedPods(f))
	})
}

func TestRebootsAndRebuildsCanRequestTheProbe(t *testing.T) {
	for _, node := range []string{"worker2", "ncn-w002"} {
		for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpRebuild, ncn.OpUpgrade} {
			rig.Subtest(t, string(op)+" "+node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
				addRuntimeActions(f)
				f.Spec = requestNewPods()

				require.NoError(t, f.Run(op, node))

				require.Equal(t, 1, countCreatedPods(f))
			})
		}
	}

	rig.Subtest(t, "where it cannot run", rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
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
	tests := map[string]struct {
		layout                             fakes.Layout
		hasPinnedPod, recovers, isCordoned bool
	}{
		"pinned pod":                    {layout: rig.KubeadmLayout(), hasPinnedPod: true, recovers: true},
		"pinned pod, broken runtime":    {layout: rig.KubeadmLayout(), hasPinnedPod: true, isCordoned: true},
		"no other node":                 {layout: onlyWorker, recovers: true},
		"no other node, broken runtime": {layout: onlyWorker},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, tt.layout, func(t *testing.T, f *rig.Fixture) {
			addRuntimeActions(f)
			if tt.hasPinnedPod {
				f.Kubernetes().AddWorkload(pinned)
			}
			if tt.recovers {
				f.After("uncordon", func() { f.Kubernetes().RepairRuntime("worker1") })
			}

			err := maintain(f, "worker1", "break")

			require.Equal(t, tt.isCordoned, f.IsCordoned("worker1"))
			if tt.recovers {
				require.NoError(t, err)
				require.NoError(t, unlock(f, "worker1"))
			} else {
				rig.RequireFailedCheck(t, err, "new-pods")
				rig.RequireFailedCheck(t, unlock(f, "worker1"), "new-pods")
			}
		})
	}
}

func TestLeftoverProbeBlocksNothingAndIsRemoved(t *testing.T) {
	layout := rig.KubeadmLayout()

	rig.Subtest(t, "continue", layout, func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		killDuringProbe(f, "worker1", "keep")

		require.NoError(t, f.Jobs().Execute(t.Context(), "j"))
	})

	rig.Subtest(t, "its old result does not count", layout, func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		killDuringProbe(f, "worker1", "keep")

		f.Kubernetes().BreakRuntime("worker1")
		rig.RequireFailedCheck(t, f.Jobs().Execute(t.Context(), "j"), "new-pods")
	})

	rig.Subtest(t, "cancel", layout, func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		killDuringProbe(f, "worker1", "keep")

		require.NoError(t, f.Jobs().Cancel(t.Context(), "j", rig.Reason))
		require.ErrorIs(t, f.Jobs().Execute(t.Context(), "j"), lifecycle.Canceled)
	})

	tests := map[string]func(context.Context, ncn.Host) error{
		"reboot": func(ctx context.Context, h ncn.Host) error { return ncn.Reboot(ctx, h) },
		"waived unlock": func(ctx context.Context, h ncn.Host) error {
			return ncn.Unlock(ctx, h, ncn.Waive("new-pods", rig.Reason))
		},
		"forced unlock": func(ctx context.Context, h ncn.Host) error {
			return ncn.Unlock(ctx, h, ncn.Force(rig.Reason))
		},
	}

	for name, op := range tests {
		rig.Subtest(t, name+" with another journal", layout, func(t *testing.T, f *rig.Fixture) {
			addRuntimeActions(f)
			killDuringProbe(f, "worker1", "keep")

			f.Wait(time.Hour)
			require.NoError(t, op(t.Context(), f.SiteWithOtherJournal().Host("worker1")))
		})
	}

	for _, op := range []ncn.Op{ncn.OpDrain, ncn.OpReboot, ncn.OpRebuild} {
		rig.Subtest(t, string(op)+" after a failed deletion", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			addRuntimeActions(f)
			f.Fail(fakes.KubeDeletePod.On("worker1").Times(2), lifecycle.Unavailable)
			require.NoError(t, maintain(f, "worker1", "keep", ncn.WithID("j")))
			require.Equal(t, []string{"final-probe"}, listWarnings(f, "j"))

			require.NoError(t, f.Run(op, "worker1"))
		})
	}

	rig.Subtest(t, "power off after a newer cordon", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		addRuntimeActions(f)
		f.Fail(fakes.KubeDeletePod.On("master2").Times(2), lifecycle.Unavailable)
		require.NoError(t, maintain(f, "master2", "keep"))
		f.Wait(time.Minute)
		f.Kubernetes().Cordon("master2", "an administrator")

		f.RunAll("master2", ncn.OpPowerCycle)

		f.Kubernetes().RemovePod(listProbes(f)[0].Ref())
	})
}
