package disks

import (
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
)

const (
	systemDiskSize    = 480_103_981_056
	containerDiskSize = 1_920_383_410_176
)

// OSDDiskSize is the size of a storage node's OSD disks, in bytes.
const OSDDiskSize = 3_840_755_982_336

// NewBlankDisks returns the empty disks of a node: two for the system, followed by those for its
// role.
func NewBlankDisks(n lifecycle.Node) []*blockdev.Device {
	disk := func(letter string, size int64, tran, model string) *blockdev.Device {
		wwn, serial := stableid.DiskWWNAndSerial(n.Name, letter)
		return &blockdev.Device{
			Name: "/dev/sd" + letter, Type: "disk", Size: size, Tran: tran, WWN: wwn, Serial: serial, Model: model,
		}
	}
	system := func(letter string) *blockdev.Device { return disk(letter, systemDiskSize, "sata", "SAMSUNG_MZ7LH480") }

	switch n.Role {
	case lifecycle.Master:
		return []*blockdev.Device{system("a"), system("b"), system("c")}
	case lifecycle.Storage:
		osd := func(letter string) *blockdev.Device { return disk(letter, OSDDiskSize, "sas", "SAMSUNG_MZILT3T8") }
		return []*blockdev.Device{system("e"), system("f"), osd("g"), osd("h")}
	}
	return []*blockdev.Device{system("a"), system("b"), disk("c", containerDiskSize, "sata", "SAMSUNG_MZ7LH1T9")}
}

// Installation describes how [Set.LayOutDisks] formats the disks.
type Installation struct {
	Role lifecycle.Role
	// Reinstall is set if the machine had a system before.
	Reinstall bool
	// MountContainerd mounts containerd's partition directly, without an overlay, as in CSM 1.6.
	MountContainerd bool
	// CreateOSD creates an OSD on an empty disk. Required for storage nodes.
	CreateOSD func(disk *blockdev.Device)
}

// LayOutDisks partitions and formats the machine's empty disks, like an installation. Other disks
// stay unchanged.
func (s *Set) LayOutDisks(in Installation) {
	empty := func(d *blockdev.Device) bool { return d.Tran != "usb" && d.Signature == "" && len(d.Children) == 0 }
	if len(s.Disks) < 2 {
		return
	}

	if empty(s.Disks[0]) && empty(s.Disks[1]) {
		layOutSystemRAID(s.Disks[0], s.Disks[1], in.Role)
	}
	for i, d := range s.Disks[2:] {
		switch {
		case !empty(d):
		case in.Role == lifecycle.Storage && in.Reinstall: // an installation does not create OSDs again
		case in.Role == lifecycle.Storage:
			in.CreateOSD(d)
		case i > 0: // dracut uses one disk for containers or etcd
		case in.Role == lifecycle.Master:
			layOutEtcdDisk(d)
		default:
			layOutContainerDisk(d, in.MountContainerd)
		}
	}
}

// layOutSystemRAID creates the arrays of the system on two disks (dracut-metal-mdsquash), and the
// role's volumes on the last array (cloud-init).
func layOutSystemRAID(a, b *blockdev.Device, role lifecycle.Role) {
	arrays := []*blockdev.Device{
		{
			Name: "/dev/md124", Type: "raid1", Size: 499_056_640, Signature: "vfat", Label: "BOOTRAID",
			Mount: "/metal/recovery",
		},
		{
			Name: "/dev/md126", Type: "raid1", Size: 24_481_103_872, Signature: "xfs", Label: "SQFSRAID",
			Mount: "/run/initramfs/live",
		},
		{
			Name: "/dev/md125", Type: "raid1", Size: 149_896_036_352, Signature: "xfs", Label: "ROOTRAID",
			Mount: "/run/initramfs/overlayfs",
		},
		{
			Name: "/dev/md127", Type: "raid0", Size: 299_720_769_536, Signature: "LVM2_member", Owner: "metalvg0",
			Children: logicalVolumesForRole(role),
		},
	}
	members := []blockdev.Device{ // the partition below each array
		{Size: 499_122_176},
		{Size: 24_498_929_664, Label: "SQFS"},
		{Size: 150_000_893_952, Label: "ROOT"},
		{Size: 150_000_893_952, Label: "AUX"},
	}

	a.Signature, b.Signature = "gpt", "gpt"
	for i, array := range arrays {
		member := members[i]
		for _, disk := range []*blockdev.Device{a, b} {
			disk.Children = append(disk.Children, &blockdev.Device{
				Name: fmt.Sprintf("%s%d", disk.Name, i+1), Type: "part", Size: member.Size,
				Signature: "linux_raid_member", Label: member.Label, Owner: raidArrayName(member.Label),
				Children: []*blockdev.Device{array},
			})
		}
	}
}

// raidArrayName returns the array name in a member's superblock. Superblocks of version 0.90 have
// no name.
func raidArrayName(label string) string {
	if label == "" {
		return ""
	}
	return "any:" + label
}

// logicalVolumesForRole returns the logical volumes on the array AUX.
func logicalVolumesForRole(role lifecycle.Role) []*blockdev.Device {
	volume := func(label string, gib int64, fs, mount string) *blockdev.Device {
		return &blockdev.Device{
			Name: "/dev/mapper/metalvg0-" + label, Type: "lvm", Size: gib << 30, Signature: fs,
			Label: label, Mount: mount,
		}
	}

	if role != lifecycle.Storage {
		return []*blockdev.Device{volume("CRAYS3CACHE", 200, "ext4", "/var/lib/s3fs_cache")}
	}
	containers := volume("CONTAIN", 60, "xfs", "/var/lib/containers")
	containers.Bind = "/var/lib/containers/storage/overlay"
	return []*blockdev.Device{
		volume("CEPHETC", 10, "ext4", "/etc/ceph"), volume("CEPHVAR", 60, "ext4", "/var/lib/ceph"), containers,
	}
}

// CreateMissingLogicalVolumes creates the volumes on the array AUX if there are none, like
// cloud-init.
func (s *Set) CreateMissingLogicalVolumes(role lifecycle.Role) {
	s.walkDevices(func(d *blockdev.Device) {
		if d.Name == "/dev/md127" && len(d.Children) == 0 {
			d.Signature = "LVM2_member"
			d.Owner = "metalvg0"
			d.Children = logicalVolumesForRole(role)
		}
	})
}

// layOutContainerDisk simulates dracut-metal-dmk8s.
func layOutContainerDisk(disk *blockdev.Device, mountContainerd bool) {
	disk.Signature = "gpt"
	disk.Children = []*blockdev.Device{
		{
			Name: disk.Name + "1", Type: "part", Size: 74_999_398_400, Signature: "xfs", Label: "CONRUN",
			Mount: "/run/containerd",
		},
		{
			Name: disk.Name + "2", Type: "part", Size: 693_153_497_088, Signature: "xfs", Label: "CONLIB",
			Mount: "/run/lib-containerd", Overlay: "/var/lib/containerd",
		},
		{
			Name: disk.Name + "3", Type: "part", Size: 192_037_781_504, Signature: "xfs", Label: "K8SLET",
			Mount: "/var/lib/kubelet",
		},
	}
	if mountContainerd {
		disk.Children[1].Mount, disk.Children[1].Overlay = "/var/lib/containerd", ""
	}
}

// layOutEtcdDisk simulates dracut-metal-luksetcd.
func layOutEtcdDisk(disk *blockdev.Device) {
	volume := &blockdev.Device{
		Name: "/dev/mapper/etcdvg0-ETCDK8S", Type: "lvm", Size: 32 << 30, Signature: "xfs", Label: "ETCDK8S",
		Mount: "/run/lib-etcd", Overlay: "/var/lib/etcd",
	}
	decrypted := &blockdev.Device{
		Name: "/dev/mapper/ETCDLVM", Type: "crypt", Size: disk.Size - 16<<20, Signature: "LVM2_member",
		Children: []*blockdev.Device{volume},
	}

	disk.Signature = "crypto_LUKS"
	disk.Label = "ETCDLVM"
	disk.Children = []*blockdev.Device{decrypted}
}

// LayOutOSD creates an OSD on an empty disk, like Ceph.
func LayOutOSD(disk *blockdev.Device, fsid string, osd int) {
	group := strings.ReplaceAll(stableid.UUID("ceph", disk.WWN), "-", "--")
	volume := strings.ReplaceAll(stableid.UUID("osd-block", disk.WWN), "-", "--")

	disk.Signature = "LVM2_member"
	disk.Children = []*blockdev.Device{{
		Name: "/dev/mapper/ceph--" + group + "-osd--block--" + volume,
		Type: "lvm", Size: disk.Size - 4<<20, Signature: "ceph_bluestore",
		Tags: fmt.Sprintf("ceph.cluster_fsid=%s,ceph.cluster_name=ceph,ceph.osd_id=%d,ceph.type=block", fsid, osd),
	}}
}

// HasInstalledOS reports whether the disks have the mirrors of an installed system.
func (s *Set) HasInstalledOS() bool {
	mirrors := 0
	for _, d := range s.Disks {
		for _, part := range d.Children {
			if part.Signature == "linux_raid_member" {
				mirrors++
			}
		}
	}
	return mirrors >= 3
}
