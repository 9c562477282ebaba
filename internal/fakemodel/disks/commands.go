package disks

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// Unmount simulates `umount --recursive`. If hasPods is set, the namespaces of pods keep the
// mounts.
func (s *Set) Unmount(at string, hasPods bool) error {
	found := false
	s.walkDevices(func(d *blockdev.Device) {
		found = found || d.Mount == at || d.Overlay == at || d.Bind == at
	})
	if at == "" || !found {
		return commandErrorf("umount: %s: not mounted.", at)
	}

	var busy error
	s.walkDevices(func(d *blockdev.Device) {
		for _, mount := range []*string{&d.Overlay, &d.Bind, &d.Mount} {
			switch {
			case *mount == "" || !pathtree.IsWithin(*mount, at):
			case mount == &d.Mount && d.Overlay != "":
				busy = commandErrorf("umount: %s: target is busy.", at)
			default:
				*mount = ""
				if hasPods && mount == &d.Mount {
					s.inPods = append(s.inPods, d.Name)
				}
			}
		}
	})
	return busy
}

// Mount simulates mount(8). The arguments are the first four fields of /proc/mounts.
func (s *Set) Mount(source, at, kind, options string) error {
	_, upper, _ := strings.Cut(options, "upperdir=")
	found := false
	s.walkDevices(func(d *blockdev.Device) {
		switch {
		case kind == "overlay" && d.Mount != "" && pathtree.IsWithin(upper, d.Mount):
			d.Overlay = at
			found = true
		case kind != "overlay" && d.Name == source:
			d.Mount = at
			found = true
		}
	})

	if !found {
		return commandErrorf("mount: %s: special device %s does not exist.", at, source)
	}
	return nil
}

// DeactivateVolumeGroup simulates `vgchange --activate n`.
func (s *Set) DeactivateVolumeGroup(group string) error {
	prefix := "/dev/mapper/" + strings.ReplaceAll(group, "-", "--") + "-"
	busy := ""
	for _, d := range s.ListDevices("") {
		isInUse := d.Mount != "" || slices.Contains(s.inPods, d.Name) || d.Held
		if d.Type == "lvm" && strings.HasPrefix(d.Name, prefix) && isInUse {
			busy = d.Name
		}
	}
	if busy != "" {
		return commandErrorf("  Logical volume %s/%s contains a filesystem in use.", group,
			strings.TrimPrefix(busy, prefix))
	}

	s.walkDevices(func(d *blockdev.Device) {
		d.Children = slices.DeleteFunc(d.Children, func(volume *blockdev.Device) bool {
			off := volume.Type == "lvm" && strings.HasPrefix(volume.Name, prefix)
			if off {
				s.inactive = append(s.inactive, inactiveVolume{group, d, volume})
			}
			return off
		})
	})
	return nil
}

// inactiveVolume is a deactivated logical volume, and the device below it.
type inactiveVolume struct {
	group  string
	on     *blockdev.Device
	volume *blockdev.Device
}

// ActivateVolumeGroup simulates `vgchange --activate y`.
func (s *Set) ActivateVolumeGroup(group string) {
	s.inactive = slices.DeleteFunc(s.inactive, func(v inactiveVolume) bool {
		if v.group == group {
			v.on.Children = append(v.on.Children, v.volume)
		}
		return v.group == group
	})
}

// RemoveVolumeGroup simulates `vgremove --force`. The physical volumes stay, without a group.
func (s *Set) RemoveVolumeGroup(group string) error {
	found := slices.ContainsFunc(s.inactive, func(v inactiveVolume) bool { return v.group == group })
	for _, d := range s.ListDevices("") {
		found = found || VolumeGroup(&d) == group
	}
	if !found {
		return commandErrorf("  Volume group %q not found", group)
	}

	if err := s.DeactivateVolumeGroup(group); err != nil {
		return err
	}

	s.inactive = slices.DeleteFunc(s.inactive, func(v inactiveVolume) bool {
		if v.group == group {
			v.on.Owner = "-"
		}
		return v.group == group
	})
	s.walkDevices(func(d *blockdev.Device) {
		if VolumeGroup(d) == group {
			d.Owner = "-"
		}
	})
	return nil
}

// StopRAIDArray simulates `mdadm --stop`.
func (s *Set) StopRAIDArray(name string) error {
	d := s.FindDevice(name)
	if d == nil {
		return fmt.Errorf("mdadm: error opening %s: No such file or directory", name)
	}
	if s.IsInUse(d) {
		return fmt.Errorf("mdadm: Cannot get exclusive access to %s:Perhaps a running process, mounted filesystem or "+
			"active volume group?", name)
	}

	s.dropChildDevices(func(d *blockdev.Device) bool { return d.Name == name })
	return nil
}

// CloseLUKSDevice simulates `cryptsetup close`.
func (s *Set) CloseLUKSDevice(name string) error {
	d := s.FindDevice("/dev/mapper/" + path.Base(name))
	switch {
	case d == nil || d.Type != "crypt":
		return commandErrorf("Device %s is not active.", name)
	case s.IsInUse(d):
		return commandErrorf("Device %s is still in use.", name)
	}
	s.dropChildDevices(func(other *blockdev.Device) bool { return other.Name == d.Name })
	return nil
}

// Eject simulates `eject`.
func (s *Set) Eject(name string) error {
	d := s.FindDevice(name)
	if d == nil || d.Tran != "usb" {
		return commandErrorf("eject: unable to eject")
	}
	d.Size = 0
	d.Signature = ""
	d.Children = nil
	return nil
}

// dropChildDevices removes all matching devices that are on top of others.
func (s *Set) dropChildDevices(match func(*blockdev.Device) bool) {
	s.walkDevices(func(d *blockdev.Device) { d.Children = slices.DeleteFunc(d.Children, match) })
}

// IsInUse reports whether the kernel would refuse an exclusive open of the device with EBUSY,
// because it is mounted, or because a device other than a partition is on top of it.
func (s *Set) IsInUse(d *blockdev.Device) bool {
	if d.Mount != "" || d.Bind != "" || d.Held || slices.Contains(s.inPods, d.Name) {
		return true
	}
	for _, child := range d.Children {
		if child.Type != "part" || s.IsInUse(child) {
			return true
		}
	}
	return false
}

// isDeviceBusy reports whether an exclusive open of the device fails. An exclusively opened disk
// also blocks its partitions.
func (s *Set) isDeviceBusy(d *blockdev.Device) bool {
	disk := s.DiskOf(d.Name)
	isOnHeldDisk := d.Type == "part" && disk != nil && disk.Held
	return s.IsInUse(d) || isOnHeldDisk
}

// TryOpenExclusive simulates open(2) with O_RDONLY and O_EXCL, and returns nil if the device is
// free.
func (s *Set) TryOpenExclusive(name string) error {
	d := s.FindDevice(name)
	switch {
	case d == nil:
		return commandErrorf("No such file or directory")
	case s.isDeviceBusy(d):
		return commandErrorf("Device or resource busy")
	}
	return nil
}

// WipeSignatures simulates `wipefs --all` without --force, which refuses a device in use.
func (s *Set) WipeSignatures(name string) error {
	d := s.FindDevice(name)
	switch {
	case d == nil:
		return fmt.Errorf("wipefs: error: %s: probing initialization failed: No such file or directory", name)
	case s.isDeviceBusy(d):
		return fmt.Errorf("wipefs: error: %s: probing initialization failed: Device or resource busy", name)
	}
	if d.Unreadable { // libblkid finds nothing
		return nil
	}

	d.HasRawData = d.HasRawData || d.Signature != "" // only the magic bytes are erased
	d.Signature, d.Label, d.Owner = "", "", ""
	// Only writes to disks are checked, after their arrays were stopped.
	if !strings.HasPrefix(d.Type, "raid") && d.Type != "crypt" {
		s.OnErase(d)
	}
	return nil
}

// ForceWipeSignatures simulates `wipefs --all --force`, and adds the disk to ErasedTables.
func (s *Set) ForceWipeSignatures(name string) error {
	d := s.FindDevice(name)
	if d == nil {
		return fmt.Errorf("wipefs: error: %s: probing initialization failed: No such file or directory", name)
	}
	d.Signature, d.Label, d.Owner = "", "", ""
	s.ErasedTables = append(s.ErasedTables, name)
	s.OnErase(d)
	return nil
}

// ZapPartitionTable simulates `sgdisk --zap-all`.
func (s *Set) ZapPartitionTable(name string) error {
	d := s.FindDevice(name)
	if d == nil {
		return commandErrorf("Problem opening %s for reading! Error is 2.", name)
	}
	d.Children = slices.DeleteFunc(d.Children, func(c *blockdev.Device) bool { return c.Type == "part" })
	d.Signature = ""
	s.OnErase(d)
	return nil
}

// ZeroStart simulates dd writing zeros to the first MiB of a device.
func (s *Set) ZeroStart(name string) {
	if d := s.FindDevice(name); d != nil {
		d.HasRawData = false
	}
}

// ReleasePodMounts drops the mounts that only the namespaces of pods still have.
func (s *Set) ReleasePodMounts() { s.inPods = nil }

// ForgetInactiveVolumes drops the deactivated logical volumes, so that nothing activates them
// again.
func (s *Set) ForgetInactiveVolumes() { s.inactive = nil }

// commandErrorf returns an error with the output of a failed command.
func commandErrorf(format string, args ...any) error {
	return commandError(fmt.Sprintf(format, args...))
}

type commandError string

func (e commandError) Error() string { return string(e) }
