package reboot_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// An operator lifts a budget that allows nothing only when it sees the cordon, so no operation may
// wait for the budget before it cordons.
func TestOperatorLiftsBudget(t *testing.T) {
	operators := map[string]func(memkube.Admin){
		"Longhorn removes the budget": func(k memkube.Admin) { k.RemoveBudget("user", "db-never") },
		"CloudNativePG relabels the primary": func(k memkube.Admin) {
			for _, p := range k.Pods() {
				if p.Namespace == "user" {
					k.ChangePod(p.Ref(), func(p *kube.Pod) { p.Labels = map[string]string{"app": "replica"} })
				}
			}
		},
	}
	operations := map[string]func(context.Context, ncn.Host) error{
		"drain":   func(ctx context.Context, h ncn.Host) error { return ncn.Drain(ctx, h) },
		"reboot":  func(ctx context.Context, h ncn.Host) error { return ncn.Reboot(ctx, h) },
		"rebuild": func(ctx context.Context, h ncn.Host) error { return ncn.Rebuild(ctx, h, ncn.Worker) },
	}

	for operator, lift := range operators {
		for name, operation := range operations {
			rig.Subtest(t, operator+"/"+name, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
				addBlockingBudget(f.Kubernetes(), "ncn-w001")
				time.Sleep(time.Minute)

				done := make(chan error, 1)
				go func() { done <- operation(t.Context(), f.Site.Host("ncn-w001")) }()
				for len(done) == 0 && !rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable {
					time.Sleep(5 * time.Second)
				}
				time.Sleep(time.Minute)
				require.Empty(t, done, "the drain waits for the budget")

				lift(f.Kubernetes())
				require.NoError(t, <-done)
			})
		}
	}
}

// Rook keeps a blocking budget for as long as an OSD is down.
func TestLastingBudgetIsNamed(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		addBlockingBudget(f.Kubernetes(), "ncn-w001")
		time.Sleep(time.Minute)

		err := ncn.Drain(t.Context(), f.Site.Host("ncn-w001"))

		require.ErrorContains(t, err, "PodDisruptionBudget user/db-never")
		require.False(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
	})
}

func TestJobGoesOnBesideABlockedDrain(t *testing.T) {
	for name, mustFinish := range map[string][]string{"a budget": nil, "a pod must finish": {"app=db"}} {
		rig.Subtest(t, name, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			addBlockingBudget(f.Kubernetes(), "ncn-w001")
			if mustFinish != nil {
				f.Kubernetes().RemoveBudget("user", "db-never")
			}
			pods := f.Kubernetes().Pods()
			bootID := rig.KubeNode(t, f.Kubernetes(), "ncn-w002").BootID

			err := rig.NewJobService(f.Site).Run(t.Context(), ncn.Spec{
				Op: ncn.OpReboot, Hosts: []string{"ncn-w001", "ncn-w002"},
				Drain: &ncn.DrainArgs{Policy: kube.Policy{EmptyDir: true, MustFinish: mustFinish}},
			})

			require.ErrorContains(t, err, "1 done, 1 deferred")
			require.NotEqual(t, bootID, rig.KubeNode(t, f.Kubernetes(), "ncn-w002").BootID)
			require.False(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
			for _, old := range pods {
				isSame := func(p kube.Pod) bool { return p.UID == old.UID }
				isKept := slices.ContainsFunc(f.Kubernetes().Pods(), isSame)
				require.True(t, isKept || old.Node != "ncn-w001", old.Name)
			}
		})
	}
}
