package fakes

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/internal/stableid"
)

// Unmount simulates `umount --recursive`.
func (m *Machine) Unmount(at string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.unmountPath(at)
}

func (m *Machine) unmountPath(at string) error {
	found := false
	for _, root := range m.disks {
		root.walkTree(func(d *Device) {
			found = found || at != "" && (d.Mount == at || d.Overlay == at || d.Bind == at)
		})
	}
	if !found {
		return commandErrorf("umount: %s: not mounted.", at)
	}
	var busy error
	for _, root := range m.disks {
		root.walkTree(func(d *Device) {
			for _, mount := range []*string{&d.Overlay, &d.Bind, &d.Mount} {
				switch {
				case *mount == "" || !isUnder(at, *mount):
				case mount == &d.Mount && d.Overlay != "":
					busy = commandErrorf("umount: %s: target is busy.", at)
				default:
					*mount = ""
					d.inPods = d.inPods || m.hasPods && mount == &d.Mount
				}
			}
		})
	}
	return busy
}

// Pods returns the IDs of the pods that are still running after a drain: a single pod, which represents those of DaemonSets.
// The pod has its own mount namespace, so an unmounted disk stays in use until the pod is stopped.
func (m *Machine) Pods() []string {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	if !m.hasPods {
		return nil
	}
	return []string{strings.ReplaceAll(stableid.UUID("pod", m.node.Name), "-", "")}
}

// StopPods simulates `crictl stopp` for all pods.
func (m *Machine) StopPods() {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.stopPods()
}

func (m *Machine) stopPods() {
	m.hasPods = false
	for _, root := range m.disks {
		root.walkTree(func(d *Device) { d.inPods = false })
	}
}

// Mount simulates mount(8). The arguments are the first four fields of /proc/mounts.
func (m *Machine) Mount(source, at, kind, options string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.mountDevice(source, at, kind, options)
}

func (m *Machine) mountDevice(source, at, kind, options string) error {
	_, upper, _ := strings.Cut(options, "upperdir=")
	found := false
	for _, root := range m.disks {
		root.walkTree(func(d *Device) {
			switch {
			case kind == "overlay" && d.Mount != "" && isUnder(d.Mount, upper):
				d.Overlay, found = at, true
			case kind != "overlay" && d.Name == source:
				d.Mount, found = at, true
			}
		})
	}
	if !found {
		return commandErrorf("mount: %s: special device %s does not exist.", at, source)
	}
	return nil
}

// DeactivateVolumeGroup simulates `vgchange --activate n`.
func (m *Machine) DeactivateVolumeGroup(group string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.deactivateVolumeGroup(group)
}

func (m *Machine) deactivateVolumeGroup(group string) error {
	prefix := "/dev/mapper/" + strings.ReplaceAll(group, "-", "--") + "-"
	busy := ""
	for _, d := range m.listDevices("") {
		if d.Type == "lvm" && strings.HasPrefix(d.Name, prefix) && (d.Mount != "" || d.inPods || d.Held) {
			busy = d.Name
		}
	}
	if busy != "" {
		return commandErrorf("  Logical volume %s/%s contains a filesystem in use.", group, strings.TrimPrefix(busy, prefix))
	}
	for _, root := range m.disks {
		root.walkTree(func(d *Device) {
			d.Children = slices.DeleteFunc(d.Children, func(volume *Device) bool {
				off := volume.Type == "lvm" && strings.HasPrefix(volume.Name, prefix)
				if off {
					m.inactive = append(m.inactive, inactiveVolume{group, d, volume})
				}
				return off
			})
		})
	}
	return nil
}

// inactiveVolume is a deactivated logical volume, and the device below it.
type inactiveVolume struct {
	group  string
	on     *Device
	volume *Device
}

// ActivateVolumeGroup simulates `vgchange --activate y`.
func (m *Machine) ActivateVolumeGroup(group string) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.activateVolumeGroup(group)
}

func (m *Machine) activateVolumeGroup(group string) {
	m.inactive = slices.DeleteFunc(m.inactive, func(v inactiveVolume) bool {
		if v.group == group {
			v.on.Children = append(v.on.Children, v.volume)
		}
		return v.group == group
	})
}

// RemoveVolumeGroup simulates `vgremove --force`. The physical volumes stay, without a group.
func (m *Machine) RemoveVolumeGroup(group string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.removeVolumeGroup(group)
}

func (m *Machine) removeVolumeGroup(group string) error {
	found := slices.ContainsFunc(m.inactive, func(v inactiveVolume) bool { return v.group == group })
	if group == "metalvg0" && m.node.Role == lifecycle.Storage {
		for _, name := range slices.Concat(m.filesUnder("/etc/ceph"), m.filesUnder("/var/lib/ceph")) {
			delete(m.files, name)
		}
	}
	if group == etcdGroup && m.node.Role == lifecycle.Master {
		_ = m.c.etcd.Erase(m.node.Name)
	}
	for _, d := range m.listDevices("") {
		found = found || d.volumeGroup() == group
	}
	if !found {
		return commandErrorf("  Volume group %q not found", group)
	}
	if err := m.deactivateVolumeGroup(group); err != nil {
		return err
	}
	m.inactive = slices.DeleteFunc(m.inactive, func(v inactiveVolume) bool {
		if v.group == group {
			v.on.Owner = "-"
		}
		return v.group == group
	})
	for _, root := range m.disks {
		root.walkTree(func(d *Device) {
			if d.volumeGroup() == group {
				d.Owner = "-"
			}
		})
	}
	return nil
}

// StopArray simulates `mdadm --stop`.
func (m *Machine) StopArray(name string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.stopArray(name)
}

func (m *Machine) stopArray(name string) error {
	d := m.findDevice(name)
	if d == nil {
		return fmt.Errorf("mdadm: error opening %s: No such file or directory", name)
	}
	if isDeviceInUse(d) {
		return fmt.Errorf("mdadm: Cannot get exclusive access to %s:Perhaps a running process, mounted filesystem or active volume group?", name)
	}
	m.dropChildDevices(func(d *Device) bool { return d.Name == name })
	return nil
}

// CloseCrypt simulates `cryptsetup close`.
func (m *Machine) CloseCrypt(name string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.closeCrypt(name)
}

func (m *Machine) closeCrypt(name string) error {
	d := m.findDevice("/dev/mapper/" + path.Base(name))
	switch {
	case d == nil || d.Type != "crypt":
		return commandErrorf("Device %s is not active.", name)
	case isDeviceInUse(d):
		return commandErrorf("Device %s is still in use.", name)
	}
	m.dropChildDevices(func(other *Device) bool { return other.Name == d.Name })
	return nil
}

// Eject simulates `eject`.
func (m *Machine) Eject(name string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.ejectMedium(name)
}

func (m *Machine) ejectMedium(name string) error {
	d := m.findDevice(name)
	if d == nil || d.Tran != "usb" {
		return commandErrorf("eject: unable to eject")
	}
	d.Size, d.Signature, d.Children = 0, "", nil
	return nil
}

// dropChildDevices removes all matching devices that are on top of others.
func (m *Machine) dropChildDevices(match func(*Device) bool) {
	for _, root := range m.disks {
		root.walkTree(func(d *Device) { d.Children = slices.DeleteFunc(d.Children, match) })
	}
}

// isDeviceInUse reports whether the kernel would refuse an exclusive open of the device with EBUSY, because it is mounted, or because a
// device other than a partition is on top of it. [Machine.isDeviceBusy] also checks the disk of a partition.
func isDeviceInUse(d *Device) bool {
	if d.Mount != "" || d.Bind != "" || d.Held || d.inPods {
		return true
	}
	for _, child := range d.Children {
		if child.Type != "part" || isDeviceInUse(child) {
			return true
		}
	}
	return false
}

// isDeviceBusy reports whether an exclusive open of the device fails. An exclusively opened disk also blocks its partitions.
func (m *Machine) isDeviceBusy(d *Device) bool {
	disk := m.diskOf(d.Name)
	return isDeviceInUse(d) || d.Type == "part" && disk != nil && disk.Held
}

// OpenExclusive simulates open(2) with O_RDONLY and O_EXCL. OpenExclusive returns nil if the device is free, and otherwise an
// error with the text of strerror(3).
func (m *Machine) OpenExclusive(name string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.openExclusive(name)
}

func (m *Machine) openExclusive(name string) error {
	d := m.findDevice(name)
	switch {
	case d == nil:
		return commandErrorf("No such file or directory")
	case m.isDeviceBusy(d):
		return commandErrorf("Device or resource busy")
	}
	return nil
}

// Wipefs simulates `wipefs --all` without --force, which refuses a device in use.
func (m *Machine) Wipefs(name string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.wipeSignatures(name)
}

func (m *Machine) wipeSignatures(name string) error {
	d := m.findDevice(name)
	switch {
	case d == nil:
		return fmt.Errorf("wipefs: error: %s: probing initialization failed: No such file or directory", name)
	case m.isDeviceBusy(d):
		return fmt.Errorf("wipefs: error: %s: probing initialization failed: Device or resource busy", name)
	}
	if d.Unreadable { // libblkid finds nothing
		return nil
	}
	d.Signature, d.Label, d.Owner = "", "", ""
	if !strings.HasPrefix(d.Type, "raid") && d.Type != "crypt" { // only writes to disks are checked, after their arrays were stopped
		m.c.checkDiskErase(m, d)
	}
	return nil
}

// ForceWipefs simulates `wipefs --all --force` on a disk in use. The kernel keeps the partitions until the next boot.
func (m *Machine) ForceWipefs(name string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.forceWipeSignatures(name)
}

func (m *Machine) forceWipeSignatures(name string) error {
	d := m.findDevice(name)
	if d == nil {
		return fmt.Errorf("wipefs: error: %s: probing initialization failed: No such file or directory", name)
	}
	d.Signature, d.Label, d.Owner = "", "", ""
	m.erasedTables = append(m.erasedTables, name)
	m.c.checkDiskErase(m, d)
	return nil
}

// ZapAll simulates `sgdisk --zap-all`.
func (m *Machine) ZapAll(name string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.zapPartitionTable(name)
}

func (m *Machine) zapPartitionTable(name string) error {
	d := m.findDevice(name)
	if d == nil {
		return commandErrorf("Problem opening %s for reading! Error is 2.", name)
	}
	d.Children = slices.DeleteFunc(d.Children, func(c *Device) bool { return c.Type == "part" })
	d.Signature = ""
	m.c.checkDiskErase(m, d)
	return nil
}

// commandErrorf returns an error with the output of a failed command.
func commandErrorf(format string, args ...any) error {
	return commandError(fmt.Sprintf(format, args...))
}

type commandError string

func (e commandError) Error() string { return string(e) }
