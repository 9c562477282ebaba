package fakes_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// runOnTwoNodes runs the command "prepare" on a master and a worker. Only a check declares it
// ReadOnly.
func runOnTwoNodes(site *ncn.Site, worker string) ncn.Func {
	return func(ctx context.Context, task ncn.Task) error {
		cmd := lifecycle.Command{Name: "prepare", Script: "prepare", ReadOnly: task.Before != ""}
		if _, err := site.Host("master1").Exec(ctx, cmd); err != nil {
			return err
		}
		_, err := site.Host(worker).Exec(ctx, cmd)
		return err
	}
}

func TestActionInGoMayRunACommandOnAnotherNode(t *testing.T) {
	for _, phase := range rebootPhases() {
		t.Run(string(phase), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, smallKubeadm())
				cluster.HandleCommand("prepare", exitZero)
				site := cluster.Site()
				site.Actions = ownAction(phase, runOnTwoNodes(site, "worker2"))

				require.NoError(t, ncn.Reboot(t.Context(), site.Host("worker1")))

				require.Empty(t, cluster.Check())
			})
		})
	}
}

func TestActionMayNotTurnAnotherNodeOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(smallKubeadm())
		site := cluster.Site()
		site.Actions = ownAction(ncn.AfterJob, ncn.Func(func(ctx context.Context, _ ncn.Task) error {
			return power.TurnOff(ctx, site.Power, power.BMC{Host: cluster.Machine("worker2").BMC()})
		}))

		require.NoError(t, ncn.Reboot(t.Context(), site.Host("worker1")))

		require.Contains(t, violatedInvariants(cluster), "I2")
	})
}

// The job has a check at every stage and an action in every phase, and each of them fails in turn.
func TestFakesAcceptContinuedRebootWithShutdownCheck(t *testing.T) {
	stages := []ncn.CheckStage{ncn.Planning, ncn.Disruption, ncn.Shutdown, ncn.Return, ncn.NextNode}
	for failing := range len(stages) + len(rebootPhases()) {
		t.Run(fmt.Sprint("hook ", failing), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, smallKubeadm())
				cluster.HandleCommand("prepare", exitZero)
				site := cluster.Site()

				isRepaired := false
				hook := func(i int, worker string) ncn.Func {
					return func(ctx context.Context, task ncn.Task) error {
						if i == failing && !isRepaired {
							return errors.New("not ready")
						}
						return runOnTwoNodes(site, worker)(ctx, task)
					}
				}
				for i, stage := range stages {
					check := ncn.Check{Name: "own-" + string(stage), Before: stage, Run: hook(i, "worker1")}
					site.Checks = append(site.Checks, check)
				}
				for i, phase := range rebootPhases() {
					site.Actions = append(site.Actions, ncn.Action{
						Name: "own-" + string(phase), Phase: phase, Applies: ncn.Always,
						Do: hook(len(stages)+i, "worker2"),
					})
				}

				require.Error(t, ncn.Reboot(t.Context(), site.Host("worker1"), ncn.WithID("patch")))

				isRepaired = true
				require.NoError(t, ncn.Reboot(t.Context(), site.Host("worker1"), ncn.WithID("patch")))

				require.Empty(t, cluster.Check())
			})
		})
	}
}

func TestSkipRuleOfADrainHoldsUntilTheUncordon(t *testing.T) {
	// drainExceptShop returns a cluster whose worker1 is drained, except for one skipped pod.
	drainExceptShop := func(t *testing.T) *fakes.Cluster {
		cluster := fakes.New(smallKubeadm())
		cluster.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "shop", Name: "cache", Replicas: 1, On: []string{"worker1"},
		})
		policy := kube.Policy{Namespaces: map[string]kube.Rule{"shop": {Action: kube.Skip}}}
		require.NoError(t, kube.Drain(t.Context(), cluster.Kube(), "worker1", kube.WithPolicy(policy)))
		return cluster
	}

	t.Run("drained", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := drainExceptShop(t)

			bmc := power.BMC{Host: cluster.Machine("worker1").BMC()}
			require.NoError(t, power.TurnOff(t.Context(), cluster.Power(), bmc))

			require.Empty(t, cluster.Check())
		})
	})

	t.Run("uncordoned since", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := drainExceptShop(t)
			require.NoError(t, kube.Uncordon(t.Context(), cluster.Kube(), "worker1"))
			require.NoError(t, kube.Cordon(t.Context(), cluster.Kube(), "worker1"))

			bmc := power.BMC{Host: cluster.Machine("worker1").BMC()}
			require.NoError(t, power.TurnOff(t.Context(), cluster.Power(), bmc))

			require.NotEmpty(t, cluster.Check())
		})
	})
}
