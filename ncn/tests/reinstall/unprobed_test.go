package reinstall_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// Root on LVM is Ubuntu's default layout.
func TestInactiveVolumeOnAnUnreadableMemberNeedsConsent(t *testing.T) {
	for name, isUnreadable := range map[string]bool{"readable": false, "unreadable": true} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.Machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
					root := *disks[0].Children[0]
					root.Name, root.Type = "/dev/mapper/vg-root", "lvm"
					disks[0].Children[0] = &blockdev.Device{
						Name: "/dev/sda1", Type: "part", Size: root.Size, Signature: "LVM2_member",
						Children: []*blockdev.Device{&root}, InactiveVolumes: []string{"old-db"},
					}
					disks[0].WalkTree(func(d *blockdev.Device) { d.Unreadable = isUnreadable })
					return disks
				})

				err := n.Rebuild()

				require.ErrorAs(t, err, new(*ncn.ConsentError))
				require.Equal(t, rig.NeverReinstalled, n.Machine.Generation())
			})
		})
	}
}
