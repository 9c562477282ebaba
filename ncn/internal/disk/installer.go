package disk

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// This file selects the disks for an installer that erases them itself.

// ChoiceError is returned if an operator must name the disks to erase.
type ChoiceError struct {
	Reason     string
	Candidates []string // IDs
}

func (e *ChoiceError) Error() string { return e.Reason }

// SelectForInstaller selects the disks that an installer erases: those in named or, if that is
// empty, the system disks. The devices must come from ListDevicesWithMounts.
//
// In the result, System lists the disks to erase, starting with those of the running system. Kept
// lists the other local disks that have a unique ID.
func SelectForInstaller(devices []Device, named []string) (Selection, error) {
	disks := physicalDisks(devices)
	erased, err := chooseDisks(disks, named)
	if err != nil {
		return Selection{}, err
	}

	var selection Selection
	for _, d := range erased {
		id, err := d.StableIdentity()
		if err != nil {
			return Selection{}, err
		}
		if i := slices.IndexFunc(named, func(name string) bool { return containsID(d.listIDs(), name) }); i >= 0 {
			id.ID = named[i] // keep the given ID, because an installer may see a different WWN
		}
		if len(findDisks(disks, id.ID)) > 1 {
			return Selection{}, newRefusal("%s and another device have the same ID, %s: they are two paths to one "+
				"disk, or a disk and its clone; remove one of them", d.Name, id.ID)
		}
		selection.System = append(selection.System, id)
	}

	for _, d := range disks {
		if slices.Contains(erased, d) {
			continue
		}
		if shared := d.sharedWith(erased); shared != "" {
			return Selection{}, &ChoiceError{
				Reason:     fmt.Sprintf("%s would be kept, but shares %s with a disk that is erased", d.Name, shared),
				Candidates: idsOf(append(slices.Clip(erased), d)),
			}
		}
		if id, err := d.StableIdentity(); err == nil && len(findDisks(disks, id.ID)) == 1 && d.isLocal() {
			id.Serial = d.Serial
			selection.Kept = append(selection.Kept, id)
		}
	}
	return selection, nil
}

func chooseDisks(disks []*Device, named []string) ([]*Device, error) {
	system := listSystemDisks(disks)
	for _, d := range system {
		if _, err := d.StableIdentity(); err != nil { // an operator could not name this disk either
			return nil, err
		}
	}

	if len(named) == 0 {
		if len(system) == 0 {
			return nil, &ChoiceError{Reason: "lsblk shows no disk under the root file system", Candidates: idsOf(disks)}
		}
		if boot := findBootDisk(disks); boot != system[0] {
			return nil, &ChoiceError{Candidates: idsOf(system), Reason: fmt.Sprintf(
				"the firmware boots %s (%s), which is too small for the new system, so check that it can boot %s too",
				boot.Name, FormatSize(boot.Size), system[0].Name)}
		}
		return system, nil
	}
	return addNamedDisks(disks, system, named)
}

// addNamedDisks returns the system disks, followed by the other named disks. Every system disk must
// be named.
func addNamedDisks(disks, system []*Device, named []string) ([]*Device, error) {
	var additional []*Device
	isNamed := map[*Device]bool{}
	for _, id := range named {
		found := findDisks(disks, id)
		if len(found) != 1 {
			return nil, &ChoiceError{
				Reason:     fmt.Sprintf("%d disks have the ID %s, but it must match exactly one", len(found), id),
				Candidates: idsOf(disks),
			}
		}
		if d := found[0]; !isNamed[d] && !slices.Contains(system, d) {
			additional = append(additional, d)
		}
		isNamed[found[0]] = true
	}

	for _, d := range system {
		if !isNamed[d] {
			return nil, &ChoiceError{
				Reason:     d.Name + " is not named, but carries the running system, which could boot again",
				Candidates: idsOf(system),
			}
		}
	}
	return append(system, additional...), nil
}

// PredictForInstaller is like SelectForInstaller, for an installer that chooses the disks itself. A
// disk without an ID is identified by its device name.
func PredictForInstaller(devices []Device) (s Selection) {
	disks := physicalDisks(devices)
	system := listSystemDisks(disks)
	for _, d := range appendNew(slices.Clone(system), disks...) {
		listed := Disk{ID: d.stableName(""), Size: d.Size, Model: d.Model, Name: d.Name}
		switch {
		case slices.Contains(system, d):
			s.System = append(s.System, listed)
		case d.Tran != "iscsi": // iSCSI disks are attached by the running system, usually for a pod
			s.Kept = append(s.Kept, listed)
		}
	}
	return s
}

// CheckSameSystemDisks returns an error if a later selection would erase different disks.
func (s Selection) CheckSameSystemDisks(current Selection) error {
	return Selection{System: s.System}.checkUnchanged(Selection{System: current.System})
}

// physicalDisks returns the writable disks, excluding empty drives and virtual devices that exist
// only in the running system.
func physicalDisks(devices []Device) (disks []*Device) {
	for i := range devices {
		d := &devices[i]
		isVirtual := slices.ContainsFunc([]string{cephDevices, "/dev/zram", "/dev/nbd", "/dev/drbd", "/dev/zd"},
			func(prefix string) bool { return strings.HasPrefix(d.Name, prefix) })
		if d.Type == "disk" && d.Size > 0 && !d.RO && !isVirtual {
			disks = append(disks, d)
		}
	}
	return disks
}

// isLocal reports whether an installer is certain to see the disk too.
func (d *Device) isLocal() bool {
	isRemoteNVMe := d.Tran == "nvme" && !isLocalNVMe(d.transport)
	return d.Tran != "usb" && !slices.Contains(networkTransports, d.Tran) && !isRemoteNVMe
}

func findDisks(disks []*Device, id string) []*Device {
	return slices.DeleteFunc(slices.Clone(disks), func(d *Device) bool { return !containsID(d.listIDs(), id) })
}

// containsID reports whether ids contains id. WWNs are hexadecimal, so their case is ignored.
func containsID(ids []string, id string) bool {
	if strings.HasPrefix(id, "wwn-") {
		return slices.ContainsFunc(ids, func(other string) bool { return strings.EqualFold(other, id) })
	}
	return slices.Contains(ids, id)
}

// listIDs returns the IDs by which an operator can name the disk.
func (d *Device) listIDs() (ids []string) {
	if d.WWN != "" {
		ids = append(ids, "wwn-"+d.WWN)
	}
	if d.Serial != "" {
		ids = append(ids, "serial-"+d.Serial)
	}
	return ids
}

func idsOf(disks []*Device) (ids []string) {
	for _, d := range disks {
		if id, err := d.StableIdentity(); err == nil && !slices.Contains(ids, id.ID) {
			ids = append(ids, id.ID)
		}
	}
	return ids
}

// listSystemDisks returns the disks that hold the root file system, /boot or the EFI partition.
//
// An installer puts the whole system on the first one. The boot disk comes first if it is large
// enough, because the firmware may not see the others. The root disks follow.
func listSystemDisks(disks []*Device) (system []*Device) {
	root := filterDisks(disks, (*Device).holdsRoot)
	if len(root) == 0 {
		return nil
	}
	if boot := findBootDisk(disks); !boot.isTooSmallToReplace(root[0]) {
		system = append(system, boot)
	}
	return appendNew(system, append(root, filterDisks(disks, (*Device).holdsSystem)...)...)
}

// findBootDisk returns the disk with the boot loader. At least one disk must hold the root.
func findBootDisk(disks []*Device) *Device {
	rootFirst := appendNew(filterDisks(disks, (*Device).holdsRoot), disks...)
	for _, target := range bootMounts {
		if i := slices.IndexFunc(rootFirst, func(d *Device) bool { return d.holdsMount(target) }); i >= 0 {
			return rootFirst[i]
		}
	}
	return rootFirst[0]
}

// isTooSmallToReplace reports whether a boot disk, such as an SD card, has no room for the root.
func (d *Device) isTooSmallToReplace(root *Device) bool {
	const ampleSize = 64 << 30
	return !d.holdsRoot() && d.Size < min(root.Size, ampleSize)
}

func filterDisks(disks []*Device, keep func(*Device) bool) []*Device {
	return slices.DeleteFunc(slices.Clone(disks), func(d *Device) bool { return !keep(d) })
}

var (
	rootMounts = []string{"/", "/sysroot"}                                // ostree uses /sysroot
	bootMounts = []string{"/boot/efi", "/efi", "/boot/firmware", "/boot"} // in boot order
)

// swapMount is the mount point that lsblk shows for active swap space.
const swapMount = "[SWAP]"

func (d *Device) isRoot() bool { return d.isMountedAt(rootMounts) }

func (d *Device) holdsRoot() bool { return d.holdsMount(rootMounts...) }

func (d *Device) holdsSystem() bool { return d.holdsRoot() || d.holdsMount(bootMounts...) }

func (d *Device) holdsMount(targets ...string) (found bool) {
	d.Walk(func(part *Device) { found = found || part.isMountedAt(targets) })
	return found
}

func (d *Device) isMountedAt(targets []string) bool {
	return slices.ContainsFunc(d.mountPoints(), func(at string) bool { return slices.Contains(targets, at) })
}

// listMounts returns the device's mounts, oldest first. It falls back to lsblk's mount point if
// findmnt uses another name for the device, such as /dev/root.
func (d *Device) listMounts() []Mount {
	if len(d.mounts) == 0 && d.Mountpoint != "" && d.Mountpoint != swapMount {
		return []Mount{{Target: d.Mountpoint, root: "/"}}
	}
	return slices.Clone(d.mounts)
}

func (d *Device) mountPoints() []string { return Targets(d.listMounts()) }

// sharedWith returns a volume, volume group or array that spans the disk and one of the others, or
// "".
func (d *Device) sharedWith(others []*Device) string {
	own := d.listHolders()
	for _, other := range others {
		for _, holder := range slices.Sorted(maps.Keys(other.listHolders())) {
			if own[holder] {
				return holder
			}
		}
	}
	return ""
}

func (d *Device) listHolders() map[string]bool {
	holders := map[string]bool{}
	d.Walk(func(part *Device) {
		holders[part.Name] = true
		if part.btrfs != "" {
			holders["the btrfs "+part.btrfs] = true
		}
		if part.Signature == "LVM2_member" && len(part.Owner) > 0 && part.Owner[0] != "-" {
			holders["the volume group "+part.Owner[0]] = true
		}
	})
	return holders
}
