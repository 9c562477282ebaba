package fakes

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/disks"
	"github.com/ncnkit/lifecycle/internal/fakemodel/memceph"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
)

// BlockDevice returns the block device at that path, or nil.
func (m *Machine) BlockDevice(name string) *blockdev.Device {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.FindDevice(name)
}

// ListDevices returns the device and those on top of it, in lsblk's order, or all devices for "".
func (m machineInternals) ListDevices(name string) []blockdev.Device {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.ListDevices(name)
}

// ProbeSignature returns the signature that `blkid --probe` finds on the device, or "".
func (m machineInternals) ProbeSignature(name string) string {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.ProbeSignature(name)
}

// VolumeGroup returns the volume group of a physical volume, or "" if it is in no group. known is
// false if LVM cannot tell.
func (m machineInternals) VolumeGroup(name string) (group string, known bool) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	if d := m.devices.FindDevice(name); d != nil {
		group = disks.VolumeGroup(d)
	}
	return strings.TrimPrefix(group, "-"), group != ""
}

// ChangeDisks calls change with the machine's disks, and stores the result. change runs under the
// cluster's lock, and must not call the cluster.
func (m *Machine) ChangeDisks(change func(disks []*blockdev.Device) []*blockdev.Device) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.devices.Disks = change(m.devices.Disks)
}

// Unmount simulates `umount --recursive`.
func (m machineInternals) Unmount(at string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.Unmount(at, m.hasPods)
}

// RunningPodIDs returns the IDs of the pods that are still running after a drain: a single pod,
// which represents those of DaemonSets. The pod has its own mount namespace, so an unmounted disk
// stays in use until the pod is stopped.
func (m machineInternals) RunningPodIDs() []string {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	if !m.hasPods {
		return nil
	}
	return []string{strings.ReplaceAll(stableid.UUID("pod", m.node.Name), "-", "")}
}

// StopPods simulates `crictl stopp` for all pods.
func (m machineInternals) StopPods() {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.stopPods()
}

// Mount simulates mount(8). The arguments are the first four fields of /proc/mounts.
func (m machineInternals) Mount(source, at, kind, options string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.Mount(source, at, kind, options)
}

// DeactivateVolumeGroup simulates `vgchange --activate n`.
func (m machineInternals) DeactivateVolumeGroup(group string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.DeactivateVolumeGroup(group)
}

// ActivateVolumeGroup simulates `vgchange --activate y`.
func (m machineInternals) ActivateVolumeGroup(group string) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.devices.ActivateVolumeGroup(group)
}

// RemoveVolumeGroup simulates `vgremove --force`. The physical volumes stay, without a group.
func (m machineInternals) RemoveVolumeGroup(group string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.removeVolumeGroup(group)
}

// StopRAIDArray simulates `mdadm --stop`.
func (m machineInternals) StopRAIDArray(name string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.StopRAIDArray(name)
}

// CloseLUKSDevice simulates `cryptsetup close`.
func (m machineInternals) CloseLUKSDevice(name string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.CloseLUKSDevice(name)
}

// Eject simulates `eject`.
func (m machineInternals) Eject(name string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.Eject(name)
}

// TryOpenExclusive simulates open(2) with O_RDONLY and O_EXCL. TryOpenExclusive returns nil if the
// device is free, and otherwise an error with the text of strerror(3).
func (m machineInternals) TryOpenExclusive(name string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.TryOpenExclusive(name)
}

// Wipefs simulates `wipefs --all` without --force, which refuses a device in use.
func (m machineInternals) Wipefs(name string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.WipeSignatures(name)
}

// ForceWipefs simulates `wipefs --all --force` on a disk in use. The kernel keeps the partitions
// until the next boot.
func (m machineInternals) ForceWipefs(name string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.ForceWipeSignatures(name)
}

// ZeroStart simulates dd writing zeros to the first MiB of a device.
func (m machineInternals) ZeroStart(name string) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.devices.ZeroStart(name)
}

// ZapPartitionTable simulates `sgdisk --zap-all`.
func (m machineInternals) ZapPartitionTable(name string) error {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.ZapPartitionTable(name)
}

// LsblkJSON returns the output of `lsblk --json --bytes --paths --output
// NAME,TYPE,SIZE,TRAN,WWN,SERIAL,MODEL,RO,MOUNTPOINT` (util-linux 2.38.1).
func (m machineInternals) LsblkJSON() []byte {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.LsblkJSON()
}

// FormatLVSOutput returns the output of `lvs --noheadings --separator ' ' --options
// lv_dm_path,lv_tags`.
func (m machineInternals) FormatLVSOutput() string {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.devices.FormatLVSOutput()
}

func (m *Machine) stopPods() {
	m.hasPods = false
	m.devices.ReleasePodMounts()
}

// removeVolumeGroup removes a volume group, and with it the data of Ceph or etcd.
func (m *Machine) removeVolumeGroup(group string) error {
	if group == "metalvg0" && m.node.Role == lifecycle.Storage {
		for _, name := range slices.Concat(m.filesUnder("/etc/ceph"), m.filesUnder("/var/lib/ceph")) {
			delete(m.files, name)
		}
	}
	if group == etcdGroup && m.node.Role == lifecycle.Master {
		_ = m.cluster.etcd.Erase(m.node.Name)
	}
	return m.devices.RemoveVolumeGroup(group)
}

// layOutDisks partitions and formats the machine's empty disks, like an installation.
func (m *Machine) layOutDisks() {
	m.devices.LayOutDisks(disks.Installation{
		Role:            m.node.Role,
		Reinstall:       m.generation > 0,
		MountContainerd: m.cluster.Release() >= CSM16,
		CreateOSD:       func(d *blockdev.Device) { disks.LayOutOSD(d, memceph.FSID, m.cluster.ceph.AddOSD(m.node.Name)) },
	})
}
