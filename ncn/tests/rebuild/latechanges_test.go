package rebuild_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// prepareLateChanges gives the node labels, annotations and taints. change adds, changes and
// removes one of each, and requireKept checks that the new Node has the result.
func prepareLateChanges(f *rig.Fixture, name string) (change, requireKept func()) {
	const added, changed, removed = "example.com/added", "example.com/changed", "example.com/removed"
	set := func(values map[string]string) {
		f.Kubernetes().ChangeNode(name, func(n *kube.Node) {
			if n.Annotations == nil {
				n.Annotations = map[string]string{}
			}
			for _, key := range []string{added, changed, removed} {
				delete(n.Labels, key)
				delete(n.Annotations, key)
				n.Taints = slices.DeleteFunc(n.Taints, func(t kube.Taint) bool { return t.Key == key })
				if value := values[key]; value != "" {
					n.Labels[key], n.Annotations[key] = value, value
					n.Taints = append(n.Taints, kube.Taint{Key: key, Value: value, Effect: "PreferNoSchedule"})
				}
			}
		})
	}

	set(map[string]string{changed: "old", removed: "old"})
	old := rig.KubeNode(f.T, f.Kubernetes(), name)
	want := map[string]string{added: "new", changed: "new"}

	change = func() { set(want) }
	requireKept = func() {
		node := rig.KubeNode(f.T, f.Kubernetes(), name)
		require.NotEqual(f.T, old.UID, node.UID)
		require.False(f.T, node.Unschedulable)

		taints := map[string]string{}
		for _, taint := range node.Taints {
			if taint.Key != "cps-pm-node" { // CSM's own
				taints[taint.Key] = taint.Value
			}
		}
		require.Equal(f.T, want, taints, "neither our taint nor those of Kubernetes are carried over")
		for _, key := range []string{added, changed, removed} {
			require.Equal(f.T, want[key], node.Labels[key], "label %s", key)
			require.Equal(f.T, want[key], node.Annotations[key], "annotation %s", key)
		}
	}
	return change, requireKept
}

func TestTaintThatIsAddedDuringTheDrainSurvivesTheRebuild(t *testing.T) {
	tests := map[string]struct{ node, step string }{
		"drain":             {node: "worker1", step: "drain"},
		"installer":         {node: "worker1", step: "admit"},
		"drain on CSM":      {node: "ncn-w001", step: "drain"},
		"wiped node on CSM": {node: "ncn-w001", step: "power-off"},
	}

	for name, tt := range level.SampleNamed(t, tests, "drain", "wiped node on CSM") {
		rig.Subtest(t, name, rig.LayoutWith(tt.node), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			change, requireKept := prepareLateChanges(f, tt.node)
			f.After(tt.step, change)

			f.RunAll(tt.node, ncn.OpRebuild)

			requireKept()
		})
	}
}

func TestLateChangesToTheNodeSurviveAnInterruptedRebuild(t *testing.T) {
	tests := map[string]struct {
		step     string // the run ends at its first call in this step, once the old Node is deleted
		isKilled bool   // otherwise, the call fails
	}{
		"killed without a Node":  {step: "remove", isKilled: true},
		"killed with a new Node": {step: "restore", isKilled: true},
		"failed without a Node":  {step: "remove"},
		"failed with a new Node": {step: "restore"},
	}

	for name, tt := range level.SampleNamed(t, tests, "killed without a Node", "failed with a new Node") {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			change, requireKept := prepareLateChanges(f, "worker1")
			f.After("drain", change)

			ctx, kill := context.WithCancel(t.Context())
			defer kill()
			var isDeleted atomic.Bool
			f.OnCall(func(c fakes.Call) error {
				if !isDeleted.Load() || c.By.Step != tt.step {
					return nil
				}
				if tt.isKilled {
					kill()
				}
				return lifecycle.Denied.Errorf("injected")
			}, func(c fakes.Call) error {
				if c.Op == fakes.KubeDeleteNode && c.By.Step == "remove" {
					isDeleted.Store(true)
				}
				return nil
			})
			require.Error(t, f.Jobs().Run(ctx, f.NewSpec(ncn.OpRebuild, "worker1"), job.WithID("j")))
			f.OnCall(nil, nil)
			f.Wait(time.Hour)

			require.NoError(t, f.Jobs().Continue(t.Context(), "j"))
			require.NoError(t, f.Jobs().Execute(t.Context(), "j"))

			requireKept()
		})
	}
}

func TestChangesToTheNodeWhileNoProgramRunsSurviveTheRebuild(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		change, requireKept := prepareLateChanges(f, "worker1")
		require.ErrorIs(t, f.InterruptAfter("drain", ncn.OpRebuild, "worker1"), lifecycle.Canceled)
		change()

		require.NoError(t, f.Jobs().Execute(t.Context(), "j"))

		requireKept()
	})
}
