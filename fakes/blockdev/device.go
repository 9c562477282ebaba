// Package blockdev simulates the block devices of a machine in a fakes.Cluster: disks, partitions,
// arrays, volumes and mounts, their layout by role, the commands that change them, and the reports
// about them. Tests use a [Device] with fakes.Machine.ChangeDisks.
package blockdev

import (
	"path"
	"strings"
)

// Device is a block device of a machine, with the devices on top of it. Change a Device only
// through fakes.Machine.ChangeDisks.
type Device struct {
	Name      string // "/dev/sda1"
	Type      string // lsblk's TYPE: disk, part, raid1, lvm, crypt
	Size      int64  // bytes
	Tran      string // of a disk: sata, sas, nvme, usb
	WWN       string
	Serial    string
	Model     string
	ReadOnly  bool
	Signature string // as found by blkid: gpt, LVM2_member, linux_raid_member, xfs; "" means none
	Label     string // of the file system, array member or LUKS container
	UUID      string // of the file system; only the disks of a stock machine have one
	Mount     string
	Bind      string // a second mount point of the file system; lsblk's MOUNTPOINT shows only Mount
	Overlay   string // mount point of an overlay with its upper directory on this file system; not shown by lsblk
	Held      bool   // opened exclusively by a process, or mounted in another namespace; not shown in any list
	inPods    bool   // unmounted, except in the namespaces of the machine's pods
	Children  []*Device
	Tags      string // of a logical volume

	// Owner is the volume group of an LVM2_member ("-" means none), or the array name of a
	// linux_raid_member, such as "any:ROOT". If Owner is empty, only the active volumes tell the
	// volume group.
	Owner string
	// Transport is the transport of an NVMe disk: pcie, or the networks tcp, rdma and fc.
	Transport  string
	Unreadable bool // every read fails
}

// WalkTree calls visit for the device, and then for all devices on top of it.
func (d *Device) WalkTree(visit func(*Device)) {
	visit(d)
	for _, child := range d.Children {
		child.WalkTree(visit)
	}
}

// Set has the block devices of one machine. A Set is not safe for concurrent use.
type Set struct {
	Disks []*Device
	// ErasedTables names the disks of the running system whose partition table was erased. The
	// kernel keeps their partitions until the next boot.
	ErasedTables []string
	// OnErase is called after a command has erased a device. Required.
	OnErase func(*Device)
	// HasRootOnDisk means that the system runs from a partition, and not from a live image.
	HasRootOnDisk bool

	inactive      []inactiveVolume
	diskReport    []byte // the last report, and its cache key
	diskReportKey string
}

// rootDevices returns the roots of lsblk's tree: the image of the running system, and the disks.
func (s *Set) rootDevices() []*Device {
	if s.HasRootOnDisk {
		return s.Disks
	}
	image := &Device{
		Name: "/dev/loop0", Type: "loop", Size: 2_469_606_195, Signature: "squashfs", Mount: "/run/rootfsbase",
	}
	return append([]*Device{image}, s.Disks...)
}

// FindDevice returns the device of that path, or nil.
func (s *Set) FindDevice(name string) *Device {
	var found *Device
	for _, d := range s.rootDevices() {
		d.WalkTree(func(d *Device) {
			if d.Name == name {
				found = d
			}
		})
	}
	return found
}

// ListDevices returns the device and those on top of it, in lsblk's order, or all devices for "".
func (s *Set) ListDevices(name string) []Device {
	roots := s.rootDevices()
	if name != "" {
		roots = nil
		if d := s.FindDevice(name); d != nil {
			roots = []*Device{d}
		}
	}
	var out []Device
	for _, root := range roots {
		root.WalkTree(func(d *Device) { out = append(out, *d) })
	}
	return out
}

// ProbeSignature returns the signature that `blkid --probe` finds on the device, or "".
func (s *Set) ProbeSignature(name string) string {
	if d := s.FindDevice(name); d != nil {
		return d.Signature
	}
	return ""
}

// VolumeGroup returns the volume group of a physical volume: "-" for none, and "" if unknown.
func (d *Device) VolumeGroup() string {
	if d.Signature != "LVM2_member" {
		return ""
	}
	for _, child := range d.Children {
		if d.Owner == "" && child.Type == "lvm" {
			group, _, _ := strings.Cut(strings.ReplaceAll(path.Base(child.Name), "--", "\x00"), "-")
			return strings.ReplaceAll(group, "\x00", "-")
		}
	}
	return d.Owner
}

// DiskOf returns the disk below the device.
func (s *Set) DiskOf(name string) *Device {
	for _, root := range s.Disks {
		hit := false
		root.WalkTree(func(d *Device) { hit = hit || d.Name == name })
		if hit {
			return root
		}
	}
	return nil
}
