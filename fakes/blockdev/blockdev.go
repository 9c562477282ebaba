// Package blockdev describes the disks of a machine in a fakes.Cluster, with their partitions,
// arrays, volumes and mounts. Tests read a [Device] with fakes.Machine.BlockDevice, and change it
// with fakes.Machine.ChangeDisks.
//
// This package is unstable: its Go API may change in any minor release.
package blockdev

// Device is a block device of a machine, with the devices on top of it. Change a Device only
// through fakes.Machine.ChangeDisks.
type Device struct {
	Name      string // "/dev/sda1"
	Type      string // lsblk's TYPE: disk, part, raid1, lvm, crypt
	Size      int64  // bytes
	Tran      string // a disk's transport: sata, sas, nvme, usb
	WWN       string
	Serial    string
	Model     string
	ReadOnly  bool
	Signature string // as found by blkid: gpt, LVM2_member, linux_raid_member, xfs; "" means none
	Label     string // of the file system, array member or LUKS container
	UUID      string // of the file system; only the disks of a kubeadm machine have one
	Mount     string
	Bind      string // a second mount point of the file system; lsblk's MOUNTPOINT shows only Mount
	Overlay   string // mount point of an overlay with its upper directory on this file system; not shown by lsblk
	Held      bool   // opened exclusively by a process, or mounted in another namespace; not shown in any list
	Children  []*Device
	Tags      string // LVM tags of a logical volume
	// InactiveVolumes names additional logical volumes of an LVM2_member. Only lvs shows them.
	InactiveVolumes []string

	// Owner is the volume group of an LVM2_member ("-" means none), or the array name of a
	// linux_raid_member, such as "any:ROOT". If Owner is empty, the volume group is derived from
	// the active volumes.
	Owner string
	// Transport is the transport of an NVMe disk: pcie, or the networks tcp, rdma and fc.
	Transport  string
	Unreadable bool // every read fails
	// HasRawData means that the first MiB of a device without a signature is not blank. Erasing a
	// signature leaves the rest of its header there.
	HasRawData bool
}

// WalkTree calls visit for the device, and then for all devices on top of it.
func (d *Device) WalkTree(visit func(*Device)) {
	visit(d)
	for _, child := range d.Children {
		child.WalkTree(visit)
	}
}
