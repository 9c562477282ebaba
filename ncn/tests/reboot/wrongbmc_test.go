package reboot_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// reachesOtherBMC is the violation of a boot override, or of a power-on that tests the account.
const reachesOtherBMC = "I2 broken: a step of the run for"

// mistypeBMC returns a site in which node has the BMC address of bystander, a server of another
// team that is not in the inventory.
func mistypeBMC(t *testing.T, cluster *fakes.Cluster, node, bystander string) *ncn.Site {
	nodes, err := cluster.Nodes(t.Context())
	require.NoError(t, err)
	nodes = slices.DeleteFunc(nodes, func(n lifecycle.Node) bool { return n.Name == bystander })
	i := slices.IndexFunc(nodes, func(n lifecycle.Node) bool { return n.Name == node })
	nodes[i].BMC = cluster.Machine(bystander).BMC()

	site := cluster.Site()
	site.Inventory = lifecycle.StaticInventory(nodes)
	return site
}

func countStopCommands(cluster *fakes.Cluster) int {
	return rig.CountCalls(cluster, fakes.PowerSet, "") - rig.CountCalls(cluster, fakes.PowerSet, string(power.ActionOn))
}

func TestMistypedBMCAddressStopsNoOtherMachine(t *testing.T) {
	drainFirst := func(operation rig.Operation) rig.Operation {
		return func(ctx context.Context, h ncn.Host, opts ...ncn.Option) error {
			if err := ncn.Drain(ctx, h); err != nil {
				return err
			}
			return operation(ctx, h, opts...)
		}
	}
	tests := map[string]struct {
		run     rig.Operation
		wantErr string
	}{
		"reboot":      {run: ncn.Reboot},
		"rebuild":     {ncn.Rebuild, "check its address"},
		"power off":   {drainFirst(ncn.PowerOff), "check its address"},
		"power cycle": {drainFirst(ncn.PowerCycle), "check its address"},
	}

	for _, bmc := range []string{"another UUID", "no UUID"} {
		for name, tt := range tests {
			t.Run(bmc+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var violations []string
					if tt.wantErr != "" {
						violations = []string{reachesOtherBMC}
					}
					layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 4}
					cluster := rig.NewClusterWithViolations(t, layout, "the address is wrong", violations...)
					site := mistypeBMC(t, cluster, "worker2", "worker3")
					if bmc == "no UUID" {
						site.Power = rig.WithoutUUID{Controller: site.Power}
					}

					err := tt.run(t.Context(), site.Host("worker2"), ncn.Worker)

					require.Zero(t, countStopCommands(cluster))
					if tt.wantErr == "" {
						require.NoError(t, err)
						return
					}
					require.ErrorContains(t, err, tt.wantErr)
					require.NotRegexp(t, "power.cycle", err.Error())
				})
			})
		}
	}
}

// A BMC that reports off from the start would pass the proof without following anything.
func TestBMCOfAMachineThatIsOffProvesNothing(t *testing.T) {
	for name, run := range map[string]rig.Operation{"power off": ncn.PowerOff, "power cycle": ncn.PowerCycle} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3, Standalone: 1})
				require.NoError(t, ncn.PowerOff(t.Context(), cluster.Site().Host("host1")))
				site := mistypeBMC(t, cluster, "worker2", "host1")
				site.Limits.MaxUnavailable = 2
				require.NoError(t, ncn.Drain(t.Context(), site.Host("worker2")))
				commands := rig.CountCalls(cluster, fakes.PowerSet, "")

				err := run(t.Context(), site.Host("worker2"))

				require.ErrorContains(t, err, "correct the BMC's address")
				require.Equal(t, commands, rig.CountCalls(cluster, fakes.PowerSet, ""), "host1 stays off")
			})
		})
	}
}

// The node is unreachable by then, and such a node's BMC is normally trusted.
func TestBMCThatHasFailedItsProofStaysUnused(t *testing.T) {
	const node, bystander = "ncn-w002", "ncn-w003"
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpPowerCycle, ncn.OpPowerOff} {
		t.Run(string(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := rig.NewClusterWithViolations(t, fakes.Layout{Masters: 1, Workers: 5}, "the address is wrong",
					reachesOtherBMC)
				site := mistypeBMC(t, cluster, node, bystander)
				jobs := rig.NewJobService(site)
				require.NoError(t, ncn.Drain(t.Context(), site.Host(node)))
				err := jobs.Run(t.Context(), ncn.Spec{Op: op, Hosts: []string{node}}, job.WithID("j"))
				require.ErrorContains(t, err, "check its address")
				require.NotContains(t, err.Error(), "run the operation power-cycle")
				require.Equal(t, power.DeviceNone, overrideOf(t, cluster, cluster.Machine(bystander)).Device)
				time.Sleep(time.Hour) // until the cluster has noticed
				status, err := jobs.Get(t.Context(), "j", job.WithSteps)
				require.NoError(t, err)
				for _, advice := range status.Advice {
					require.NotRegexp(t, "power.cycle", advice.Reason)
					require.NotContains(t, string(advice.Spec), "power-cycle")
				}

				require.NoError(t, jobs.Continue(t.Context(), "j"))
				require.ErrorContains(t, jobs.Execute(t.Context(), "j"), "stayed on")
				require.ErrorContains(t, ncn.PowerCycle(t.Context(), site.Host(node)), "stayed on")
				require.ErrorContains(t, ncn.Reboot(t.Context(), site.Host(node)), "stayed on")

				require.Zero(t, countStopCommands(cluster))
				site.Inventory = cluster // with the right address
				require.NoError(t, ncn.Reboot(t.Context(), site.Host(node)))
			})
		})
	}
}

func TestOwnBMCWithoutUUID(t *testing.T) {
	const node = "ncn-w002"
	onCluster := func(name string, test func(*testing.T, *rig.NodeFixture)) {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, node, func(t *testing.T, n *rig.NodeFixture) {
				n.Site.Power = rig.WithoutUUID{Controller: n.Site.Power}
				test(t, n)
			})
		})
	}

	onCluster("a reboot proves it", func(t *testing.T, n *rig.NodeFixture) {
		require.NoError(t, n.RunOp(ncn.Reboot))
		require.Zero(t, countStopCommands(n.Cluster))
		require.Positive(t, rig.CountCalls(n.Cluster, fakes.PowerSet, string(power.ActionOn)))
	})

	onCluster("consent lets it cut the power", func(t *testing.T, n *rig.NodeFixture) {
		n.Machine.IgnoreShutdown()
		require.ErrorContains(t, n.RunOp(ncn.Reboot), "check its address")
		require.Zero(t, countStopCommands(n.Cluster))

		require.NoError(t, n.RunOp(ncn.Reboot, acceptOutlet()))
	})

	onCluster("a wiped node cannot prove it", func(t *testing.T, n *rig.NodeFixture) {
		n.MustRunOps(ncn.PreRebuild, ncn.Backup, ncn.Drain)
		require.ErrorContains(t, n.RunOp(ncn.Wipe), "outlet")
		require.NoError(t, n.RunOp(ncn.Wipe, acceptOutlet()))

		require.ErrorContains(t, n.RunOp(ncn.Reboot), "outlet")
		require.NoError(t, n.RunOp(ncn.Reboot, acceptOutlet()))
	})

	onCluster("a wiped node cannot prove it, even if disarmed", func(t *testing.T, n *rig.NodeFixture) {
		n.MustRunOps(ncn.PreRebuild, ncn.Backup, ncn.Drain)
		require.NoError(t, n.RunOp(ncn.Wipe, acceptOutlet()))
		n.MustRunOps(ncn.Disarm)

		require.ErrorContains(t, n.RunOp(ncn.Reboot), "outlet")
	})

	onCluster("force needs no proof", func(t *testing.T, n *rig.NodeFixture) {
		n.MustRunOps(ncn.Drain)
		rig.ArmByHand(t, n.Cluster, node)
		require.NoError(t, n.RunOp(ncn.PowerOff, ncn.Force("it is on fire")))
	})

	onCluster("a dead node needs no proof", func(t *testing.T, n *rig.NodeFixture) {
		n.Machine.Crash()
		time.Sleep(time.Hour) // until the cluster has noticed
		require.NoError(t, n.RunOp(ncn.Reboot))
	})
}
