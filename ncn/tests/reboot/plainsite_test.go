package reboot_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// As with Kubespray, a worker runs the third etcd member from etcd.service.
func TestWorkerThatRunsEtcdIsNotRebootedWhileAnotherMemberIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3})
		nodes, err := cluster.Nodes(t.Context())
		require.NoError(t, err)
		nodes[slices.IndexFunc(nodes, func(n lifecycle.Node) bool { return n.Name == "ncn-m003" })].Role = ncn.Worker
		site := rig.PlainSite(cluster)
		site.Inventory = lifecycle.StaticInventory(nodes)
		cluster.Machine("ncn-m002").Crash()
		time.Sleep(10 * time.Minute)

		err = ncn.Reboot(t.Context(), site.Host("ncn-m003"))

		require.Error(t, err)
		require.Equal(t, 1, cluster.Machine("ncn-m003").BootCount())
	})
}

// CSM's procedure sets metal.no-wipe=0 before a rebuild, and an abandoned attempt leaves it set.
func TestRebootDoesNotEraseAnArmedCSMNode(t *testing.T) {
	for _, lastBoot := range []string{"network", "disk"} {
		for name, run := range map[string]rig.Operation{"reboot": ncn.Reboot, "power cycle": ncn.PowerCycle} {
			t.Run(name+" after a boot from "+lastBoot, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
					worker := cluster.Machine("ncn-w002")
					if lastBoot == "disk" {
						fromDisk := power.Boot{Device: power.Disk, EFI: true}
						bmc := rig.BMCOfNode(cluster, worker.Name())
						require.NoError(t, cluster.Power().SetBoot(t.Context(), bmc, fromDisk))
						worker.Reboot()
						time.Sleep(time.Hour) // long enough for a boot
					}
					worker.PutNetworkFirst()
					rig.ArmByHand(t, cluster, worker.Name())
					site := rig.PlainSite(cluster)
					require.NoError(t, ncn.Drain(t.Context(), site.Host(worker.Name())))
					site.Exec, site.Power = cluster.Exec(), cluster.Power()

					err := run(t.Context(), site.Host(worker.Name()))

					require.ErrorContains(t, err, "this is a CSM node")
					require.Equal(t, rig.NeverReinstalled, worker.Generation())
				})
			})
		}
	}
}

func TestCSMNodeWithAnotherRootLabelIsRecognized(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		fakeaccess.MachineOf(f.Machine("worker2")).SetCmdline("metal.server=http://pit/rootfs root=live:LABEL=OTHER")

		require.ErrorContains(t, ncn.Reboot(t.Context(), f.Site.Host("worker2")), "this is a CSM node")
	})
}
