package fakes

import (
	"path"
	"strings"
)

// Device is a block device of a machine, with the devices on top of it. Change a Device only through [Machine.ChangeDisks].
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
	Mount     string
	Bind      string // a second mount point of the file system; lsblk's MOUNTPOINT shows only Mount
	Overlay   string // mount point of an overlay with its upper directory on this file system; not shown by lsblk
	Held      bool   // opened exclusively by a process, or mounted in another namespace; not shown in any list
	inPods    bool   // unmounted, except in the namespaces of the machine's pods
	Children  []*Device
	Tags      string // of a logical volume

	// Owner is the volume group of an LVM2_member ("-" means none), or the array name of a linux_raid_member, such as
	// "any:ROOT". If Owner is empty, only the active volumes tell the volume group.
	Owner string
	// Transport is the transport of an NVMe disk: pcie, or the networks tcp, rdma and fc.
	Transport  string
	Unreadable bool // every read fails
}

func (d *Device) walkTree(visit func(*Device)) {
	visit(d)
	for _, child := range d.Children {
		child.walkTree(visit)
	}
}

// rootDevices returns the roots of lsblk's tree: the image of the running system, and the disks.
func (m *Machine) rootDevices() []*Device {
	image := &Device{Name: "/dev/loop0", Type: "loop", Size: 2_469_606_195, Signature: "squashfs", Mount: "/run/rootfsbase"}
	return append([]*Device{image}, m.disks...)
}

// Device returns the block device of that path, or nil.
func (m *Machine) Device(name string) *Device {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.findDevice(name)
}

func (m *Machine) findDevice(name string) *Device {
	var found *Device
	for _, d := range m.rootDevices() {
		d.walkTree(func(d *Device) {
			if d.Name == name {
				found = d
			}
		})
	}
	return found
}

// ListDevices returns the device and those on top of it, in lsblk's order, or all devices for "".
func (m *Machine) ListDevices(name string) []Device {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.listDevices(name)
}

func (m *Machine) listDevices(name string) []Device {
	roots := m.rootDevices()
	if name != "" {
		roots = nil
		if d := m.findDevice(name); d != nil {
			roots = []*Device{d}
		}
	}
	var out []Device
	for _, root := range roots {
		root.walkTree(func(d *Device) { out = append(out, *d) })
	}
	return out
}

// ProbeSignature returns the signature that `blkid --probe` finds on the device, or "".
func (m *Machine) ProbeSignature(name string) string {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.probeSignature(name)
}

func (m *Machine) probeSignature(name string) string {
	if d := m.findDevice(name); d != nil {
		return d.Signature
	}
	return ""
}

// VolumeGroup returns the volume group of a physical volume, or "" if it is in no group. known is false if LVM cannot tell.
func (m *Machine) VolumeGroup(name string) (group string, known bool) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	if d := m.findDevice(name); d != nil {
		group = d.volumeGroup()
	}
	return strings.TrimPrefix(group, "-"), group != ""
}

func (d *Device) volumeGroup() string {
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

// ChangeDisks calls change with the machine's disks, and stores the result. change runs under the cluster's lock, and must not call the cluster.
func (m *Machine) ChangeDisks(change func(disks []*Device) []*Device) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.disks = change(m.disks)
}

// diskOf returns the disk below the device.
func (m *Machine) diskOf(name string) *Device {
	for _, root := range m.disks {
		hit := false
		root.walkTree(func(d *Device) { hit = hit || d.Name == name })
		if hit {
			return root
		}
	}
	return nil
}
