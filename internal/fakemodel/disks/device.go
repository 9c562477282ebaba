// Package disks simulates the block devices of a machine in a fakes.Cluster: disks, partitions,
// arrays, volumes and mounts, their layout by role, the commands that change them, and the reports
// about them.
package disks

import (
	"path"
	"strings"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
)

// Set has the block devices of one machine. A Set is not safe for concurrent use.
type Set struct {
	Disks []*blockdev.Device
	// ErasedTables names the disks of the running system whose partition table was erased. The
	// kernel keeps their partitions until the next boot.
	ErasedTables []string
	// OnErase is called after a command has erased a device. Required.
	OnErase func(*blockdev.Device)
	// HasRootOnDisk means that the system runs from a partition, and not from a live image.
	HasRootOnDisk bool

	inactive      []inactiveVolume
	inPods        []string // devices that are unmounted, except in the namespaces of the machine's pods
	diskReport    []byte   // the last report, and its cache key
	diskReportKey string
}

// rootDevices returns the roots of lsblk's tree: the image of the running system, and the disks.
func (s *Set) rootDevices() []*blockdev.Device {
	if s.HasRootOnDisk {
		return s.Disks
	}
	image := &blockdev.Device{
		Name: "/dev/loop0", Type: "loop", Size: 2_469_606_195, Signature: "squashfs", Mount: "/run/rootfsbase",
	}
	return append([]*blockdev.Device{image}, s.Disks...)
}

// walkDevices visits the disks and all devices on top of them.
func (s *Set) walkDevices(visit func(*blockdev.Device)) {
	for _, disk := range s.Disks {
		disk.WalkTree(visit)
	}
}

// FindDevice returns the device of that path, or nil.
func (s *Set) FindDevice(name string) *blockdev.Device {
	var found *blockdev.Device
	for _, d := range s.rootDevices() {
		d.WalkTree(func(d *blockdev.Device) {
			if d.Name == name {
				found = d
			}
		})
	}
	return found
}

// ListDevices returns the device and those on top of it, in lsblk's order, or all devices for "".
func (s *Set) ListDevices(name string) []blockdev.Device {
	roots := s.rootDevices()
	if name != "" {
		roots = nil
		if d := s.FindDevice(name); d != nil {
			roots = []*blockdev.Device{d}
		}
	}

	var out []blockdev.Device
	for _, root := range roots {
		root.WalkTree(func(d *blockdev.Device) { out = append(out, *d) })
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
func VolumeGroup(d *blockdev.Device) string {
	if d.Signature != "LVM2_member" {
		return ""
	}

	for _, child := range d.Children {
		if d.Owner == "" && child.Type == "lvm" {
			// The name of the group ends at the first hyphen that is not doubled.
			group, _, _ := strings.Cut(strings.ReplaceAll(path.Base(child.Name), "--", "\x00"), "-")
			return strings.ReplaceAll(group, "\x00", "-")
		}
	}
	return d.Owner
}

// DiskOf returns the disk below the device.
func (s *Set) DiskOf(name string) *blockdev.Device {
	for _, root := range s.Disks {
		hit := false
		root.WalkTree(func(d *blockdev.Device) { hit = hit || d.Name == name })
		if hit {
			return root
		}
	}
	return nil
}
