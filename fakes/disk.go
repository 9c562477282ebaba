package fakes

import (
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"sort"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/internal/stableid"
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

const (
	systemDisk    = 480_103_981_056
	containerDisk = 1_920_383_410_176
	osdDisk       = 3_840_755_982_336
)

// newDisks returns the empty disks of a node: two for the system, followed by those for its role.
func newDisks(n lifecycle.Node) []*Device {
	disk := func(letter string, size int64, tran, model string) *Device {
		wwn, serial := stableid.Disk(n.Name, letter)
		return &Device{Name: "/dev/sd" + letter, Type: "disk", Size: size, Tran: tran, WWN: wwn, Serial: serial, Model: model}
	}
	system := func(letter string) *Device { return disk(letter, systemDisk, "sata", "SAMSUNG_MZ7LH480") }
	switch n.Role {
	case lifecycle.Master:
		return []*Device{system("a"), system("b"), system("c")}
	case lifecycle.Storage:
		osd := func(letter string) *Device { return disk(letter, osdDisk, "sas", "SAMSUNG_MZILT3T8") }
		return []*Device{system("e"), system("f"), osd("g"), osd("h")}
	}
	return []*Device{system("a"), system("b"), disk("c", containerDisk, "sata", "SAMSUNG_MZ7LH1T9")}
}

// layOutDisks partitions and formats the machine's empty disks, like an installation. Other disks stay unchanged.
func (m *Machine) layOutDisks() {
	empty := func(d *Device) bool { return d.Tran != "usb" && d.Signature == "" && len(d.Children) == 0 }
	if len(m.disks) < 2 {
		return
	}
	if empty(m.disks[0]) && empty(m.disks[1]) {
		layOutSystem(m.disks[0], m.disks[1], m.node.Role)
	}
	for i, d := range m.disks[2:] {
		switch {
		case !empty(d):
		case m.node.Role == lifecycle.Storage && m.generation > 0: // an installation does not create OSDs again
		case m.node.Role == lifecycle.Storage:
			layOutOSD(d, m.c.newOSD(m.node.Name))
		case i > 0: // dracut uses one disk for containers or etcd
		case m.node.Role == lifecycle.Master:
			layOutEtcd(d)
		default:
			m.layOutContainers(d)
		}
	}
}

// layOutSystem creates the arrays of the system on two disks (dracut-metal-mdsquash), and the role's volumes on the last array
// (cloud-init).
func layOutSystem(a, b *Device, role lifecycle.Role) {
	a.Signature, b.Signature = "gpt", "gpt"
	for i, array := range []*Device{
		{Name: "/dev/md124", Type: "raid1", Size: 499_056_640, Signature: "vfat", Label: "BOOTRAID", Mount: "/metal/recovery"},
		{Name: "/dev/md126", Type: "raid1", Size: 24_481_103_872, Signature: "xfs", Label: "SQFSRAID", Mount: "/run/initramfs/live"},
		{Name: "/dev/md125", Type: "raid1", Size: 149_896_036_352, Signature: "xfs", Label: "ROOTRAID", Mount: "/run/initramfs/overlayfs"},
		{Name: "/dev/md127", Type: "raid0", Size: 299_720_769_536, Signature: "LVM2_member", Owner: "metalvg0", Children: systemVolumes(role)},
	} {
		member := []Device{{Size: 499_122_176}, {Size: 24_498_929_664, Label: "SQFS"}, {Size: 150_000_893_952, Label: "ROOT"}, {Size: 150_000_893_952, Label: "AUX"}}[i]
		for _, disk := range []*Device{a, b} {
			disk.Children = append(disk.Children, &Device{
				Name: fmt.Sprintf("%s%d", disk.Name, i+1), Type: "part", Size: member.Size,
				Signature: "linux_raid_member", Label: member.Label, Owner: arrayName(member.Label), Children: []*Device{array},
			})
		}
	}
}

// arrayName returns the array name in a member's superblock. Superblocks of version 0.90 have no name.
func arrayName(label string) string {
	if label == "" {
		return ""
	}
	return "any:" + label
}

// systemVolumes returns the logical volumes on the array AUX.
func systemVolumes(role lifecycle.Role) []*Device {
	volume := func(label string, gib int64, fs, mount string) *Device {
		return &Device{Name: "/dev/mapper/metalvg0-" + label, Type: "lvm", Size: gib << 30, Signature: fs, Label: label, Mount: mount}
	}
	if role != lifecycle.Storage {
		return []*Device{volume("CRAYS3CACHE", 200, "ext4", "/var/lib/s3fs_cache")}
	}
	containers := volume("CONTAIN", 60, "xfs", "/var/lib/containers")
	containers.Bind = "/var/lib/containers/storage/overlay"
	return []*Device{volume("CEPHETC", 10, "ext4", "/etc/ceph"), volume("CEPHVAR", 60, "ext4", "/var/lib/ceph"), containers}
}

// layOutVolumes creates the volumes on the array AUX if there are none, like cloud-init.
func (m *Machine) layOutVolumes() {
	for _, root := range m.disks {
		root.walkTree(func(d *Device) {
			if d.Name == "/dev/md127" && len(d.Children) == 0 {
				d.Signature, d.Owner, d.Children = "LVM2_member", "metalvg0", systemVolumes(m.node.Role)
			}
		})
	}
}

// layOutContainers simulates dracut-metal-dmk8s.
func (m *Machine) layOutContainers(disk *Device) {
	disk.Signature = "gpt"
	disk.Children = []*Device{
		{Name: disk.Name + "1", Type: "part", Size: 74_999_398_400, Signature: "xfs", Label: "CONRUN", Mount: "/run/containerd"},
		{Name: disk.Name + "2", Type: "part", Size: 693_153_497_088, Signature: "xfs", Label: "CONLIB", Mount: "/run/lib-containerd", Overlay: "/var/lib/containerd"},
		{Name: disk.Name + "3", Type: "part", Size: 192_037_781_504, Signature: "xfs", Label: "K8SLET", Mount: "/var/lib/kubelet"},
	}
	if m.c.Release() >= CSM16 {
		disk.Children[1].Mount, disk.Children[1].Overlay = "/var/lib/containerd", ""
	}
}

// layOutEtcd simulates dracut-metal-luksetcd.
func layOutEtcd(disk *Device) {
	disk.Signature, disk.Label = "crypto_LUKS", "ETCDLVM"
	disk.Children = []*Device{{Name: "/dev/mapper/ETCDLVM", Type: "crypt", Size: disk.Size - 16<<20, Signature: "LVM2_member", Children: []*Device{
		{Name: "/dev/mapper/etcdvg0-ETCDK8S", Type: "lvm", Size: 32 << 30, Signature: "xfs", Label: "ETCDK8S", Mount: "/run/lib-etcd", Overlay: "/var/lib/etcd"},
	}}}
}

// layOutOSD creates an OSD on an empty disk, like Ceph.
func layOutOSD(disk *Device, osd int) {
	group, volume := stableid.UUID("ceph", disk.WWN), stableid.UUID("osd-block", disk.WWN)
	disk.Signature = "LVM2_member"
	disk.Children = []*Device{{
		Name: "/dev/mapper/ceph--" + strings.ReplaceAll(group, "-", "--") + "-osd--block--" + strings.ReplaceAll(volume, "-", "--"),
		Type: "lvm", Size: disk.Size - 4<<20, Signature: "ceph_bluestore",
		Tags: fmt.Sprintf("ceph.cluster_fsid=%s,ceph.cluster_name=ceph,ceph.osd_id=%d,ceph.type=block", cephFSID, osd),
	}}
}

// lsblkDevice is a device in the JSON output of lsblk 2.38.1. The fields have the order of ncn's --output list.
type lsblkDevice struct {
	Name       string         `json:"name"`
	Type       string         `json:"type"`
	Size       int64          `json:"size"`
	Tran       *string        `json:"tran"`
	WWN        *string        `json:"wwn"`
	Serial     *string        `json:"serial"`
	Model      *string        `json:"model"`
	RO         bool           `json:"ro"`
	Mountpoint *string        `json:"mountpoint"`
	Children   []*lsblkDevice `json:"children,omitempty"`
}

func toLsblkDevice(d *Device) *lsblkDevice {
	null := func(s string) *string {
		if s == "" {
			return nil
		}
		return &s
	}
	out := &lsblkDevice{Name: d.Name, Type: d.Type, Size: d.Size, Tran: null(d.Tran), WWN: null(d.WWN), Serial: null(d.Serial),
		Model: null(d.Model), RO: d.ReadOnly, Mountpoint: null(d.Mount)}
	for _, child := range d.Children {
		out.Children = append(out.Children, toLsblkDevice(child))
	}
	return out
}

// LsblkJSON returns the output of `lsblk --json --bytes --paths --output NAME,TYPE,SIZE,TRAN,WWN,SERIAL,MODEL,RO,MOUNTPOINT`
// (util-linux 2.38.1).
func (m *Machine) LsblkJSON() []byte {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.lsblkJSON()
}

func (m *Machine) lsblkJSON() []byte {
	var list struct {
		Blockdevices []*lsblkDevice `json:"blockdevices"`
	}
	for _, d := range m.rootDevices() {
		list.Blockdevices = append(list.Blockdevices, toLsblkDevice(d))
	}
	out, _ := json.MarshalIndent(list, "", "   ")
	return append(out, '\n')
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
func (m *Machine) List(name string) []Device {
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
func (m *Machine) Probe(name string) string {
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

// cachedDiskReport returns the output of disks.sh, cached until a device changes.
func (m *Machine) cachedDiskReport() []byte {
	var key []byte
	for _, root := range m.disks {
		root.walkTree(func(d *Device) { key = d.appendCacheKey(key) })
	}
	if string(key) != m.diskReportKey {
		m.diskReport, m.diskReportKey = m.formatDiskReport(), string(key)
	}
	return slices.Clone(m.diskReport)
}

// appendCacheKey appends all fields of the device that disks.sh prints.
func (d *Device) appendCacheKey(key []byte) []byte {
	for _, field := range [...]string{d.Name, d.Type, d.Tran, d.WWN, d.Serial, d.Model, d.Signature, d.Mount, d.Overlay, d.Label, d.Owner, d.Transport} {
		key = append(append(key, field...), 0)
	}
	key = strconv.AppendInt(key, d.Size, 10)
	key = strconv.AppendBool(strconv.AppendBool(key, d.ReadOnly), d.Unreadable)
	return strconv.AppendInt(key, int64(len(d.Children)), 10)
}

func (m *Machine) formatDiskReport() []byte {
	out := m.lsblkJSON()
	var names []string
	for _, d := range m.listDevices("") {
		names = append(names, d.Name)
	}
	sort.Strings(names)
	for _, name := range slices.Compact(names) {
		d := m.findDevice(name)
		tell := func(what, value string) {
			if value != "" {
				out = fmt.Appendf(out, "%s %s %s\n", what, name, value)
			}
		}
		switch {
		case d.Unreadable:
			tell("signature", "unreadable")
			continue
		case d.Signature == "":
			out = fmt.Appendf(out, "signature %s\n", name)
		default:
			tell("signature", d.Signature)
		}
		switch group := d.volumeGroup(); {
		case group == "-":
			tell("owner", "-")
		case group != "":
			tell("owner", group+" used -")
		case d.Signature == "linux_raid_member" && d.Owner != "":
			tell("owner", "MD_NAME="+d.Owner)
		case d.Signature != "linux_raid_member" && d.Signature != "LVM2_member" && !strings.HasPrefix(d.Signature, "gpt"):
			tell("label", d.Label)
		}
		if strings.HasPrefix(name, "/dev/nvme") {
			tell("transport", d.Transport)
		}
	}
	for _, d := range m.listDevices("") {
		if d.Overlay == "/var/lib/containerd" || d.Overlay == "/var/lib/etcd" {
			out = fmt.Appendf(out, "overlay %s %s/overlayfs\n", d.Overlay, d.Mount)
		}
	}
	return out
}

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
func (m *Machine) Deactivate(group string) error {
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
func (m *Machine) Activate(group string) {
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
func (m *Machine) RemoveGroup(group string) error {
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

// ChangeDisks calls change with the machine's disks, and stores the result. change runs under the cluster's lock, and must not call the cluster.
func (m *Machine) Disks(change func(disks []*Device) []*Device) {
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

// commandErrorf returns an error with the output of a failed command.
func commandErrorf(format string, args ...any) error {
	return commandError(fmt.Sprintf(format, args...))
}

type commandError string

func (e commandError) Error() string { return string(e) }

func isUnder(dir, file string) bool {
	return file == dir || strings.HasPrefix(file, strings.TrimSuffix(path.Clean(dir), "/")+"/")
}
