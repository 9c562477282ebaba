package disk

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// This file selects the disks for an installer that erases them itself.

// ChoiceError means that a person must name the disks to erase.
type ChoiceError struct {
	Reason     string
	Candidates []string // IDs
}

func (e *ChoiceError) Error() string { return e.Reason }

// SelectForInstaller returns the disks to erase as System, those of the running system first, and
// the other local disks that have a unique ID as Kept. Without named IDs, it selects the disks
// under the root file system, unless they have other data. isSaved reports whether the backup has
// the files at a mount point. The devices are those of ListDevicesWithMounts.
func SelectForInstaller(devices []Device, named []string, isSaved func(string) bool) (Selection, error) {
	disks := physicalDisks(devices)
	erased, err := chooseDisks(disks, named, isSaved)
	if err != nil {
		return Selection{}, err
	}
	var s Selection
	for _, d := range erased {
		id, err := d.StableIdentity()
		if err != nil {
			return Selection{}, err
		}
		if at := slices.IndexFunc(named, func(name string) bool { return containsID(d.listIDs(), name) }); at >= 0 {
			id.ID = named[at] // an installer may see another WWN
		}
		if len(findDisks(disks, id.ID)) > 1 {
			return Selection{}, newRefusal("%s and another device have the same ID, %s: they are two paths to one "+
				"disk, or a disk and its clone; remove one of them", d.Name, id.ID)
		}
		s.System = append(s.System, id)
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
			s.Kept = append(s.Kept, id)
		}
	}
	return s, nil
}

func chooseDisks(disks []*Device, named []string, isSaved func(string) bool) ([]*Device, error) {
	system := slices.DeleteFunc(slices.Clone(disks), func(d *Device) bool { return !d.holdsRoot() })
	if len(named) == 0 {
		if len(system) == 0 {
			return nil, &ChoiceError{Reason: "lsblk shows no disk under the root file system", Candidates: idsOf(disks)}
		}
		if data := findOtherData(system, isSaved); data != "" {
			return nil, &ChoiceError{Reason: data + ", and would be erased with the system", Candidates: idsOf(system)}
		}
		return system, nil
	}
	var further []*Device
	isNamed := map[*Device]bool{}
	for _, id := range named {
		found := findDisks(disks, id)
		if len(found) != 1 {
			return nil, &ChoiceError{
				Reason: fmt.Sprintf("%d disks have the ID %s, not one", len(found), id), Candidates: idsOf(disks),
			}
		}
		if d := found[0]; !isNamed[d] && !d.holdsRoot() {
			further = append(further, d)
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
	return append(system, further...), nil
}

// SurveyForInstaller is SelectForInstaller for an installer that chooses the disks itself. A disk
// without an ID gets its name. atRisk describes data besides the system, or is empty.
func SurveyForInstaller(devices []Device, isSaved func(string) bool) (s Selection, atRisk string) {
	var system []*Device
	for _, d := range physicalDisks(devices) {
		id, _ := d.StableIdentity()
		listed := Disk{ID: cmp.Or(id.ID, d.Name), Size: d.Size, Model: d.Model, Name: d.Name}
		switch {
		case d.holdsRoot():
			system = append(system, d)
			s.System = append(s.System, listed)
		case d.Tran != "iscsi": // the running system has logged in, usually for a pod
			s.Kept = append(s.Kept, listed)
			atRisk = cmp.Or(atRisk, "the node has the further disk "+d.Name)
		}
	}
	return s, cmp.Or(atRisk, findOtherData(system, isSaved))
}

// CheckSameSystemDisks refuses a later selection that would erase other disks.
func (s Selection) CheckSameSystemDisks(now Selection) error {
	return Selection{System: s.System}.checkUnchanged(Selection{System: now.System})
}

// physicalDisks leaves out the devices that exist only in the running system, and empty drives.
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

// containsID ignores the case of a WWN, which is a hexadecimal number.
func containsID(ids []string, id string) bool {
	return slices.ContainsFunc(ids, func(other string) bool {
		return other == id || strings.HasPrefix(id, "wwn-") && strings.EqualFold(other, id)
	})
}

// listIDs returns the IDs by which a person can name the disk.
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

// holdsRoot reports whether the root file system is on the disk. ostree mounts it at /sysroot.
func (d *Device) holdsRoot() (found bool) {
	d.Walk(func(part *Device) {
		targets := part.mountPoints()
		found = found || slices.Contains(targets, "/") || slices.Contains(targets, "/sysroot")
	})
	return found
}

// mountPoints returns the oldest mount point first.
func (d *Device) mountPoints() []string {
	if len(d.mounts) == 0 && d.Mountpoint != "" {
		return []string{d.Mountpoint}
	}
	return Targets(d.mounts)
}

// findOtherData describes the first volume on the disks that belongs neither to the system nor to
// the backup, or returns "".
func findOtherData(disks []*Device, isSaved func(string) bool) (found string) {
	for _, d := range disks {
		d.Walk(func(part *Device) { found = cmp.Or(found, part.describeData(isSaved)) })
	}
	return found
}

// describeData returns "" for a device that has only the system, saved files, or other devices.
func (d *Device) describeData(isSaved func(string) bool) string {
	const maxBootPartition = 1 << 30
	isDispensable := func(at string) bool {
		m := Mount{Target: at}
		isOfSystem := at == "/sysroot" || at == "[SWAP]" || !m.IsData()
		return isOfSystem && !m.isTransient() || isSaved(at)
	}
	switch targets := d.mountPoints(); {
	case slices.ContainsFunc(targets, isDispensable):
		return ""
	case len(targets) > 0:
		return fmt.Sprintf("%s is mounted at %s", d.Name, targets[0])
	case len(d.Children) > 0, d.isSpareEFIPartition():
		return ""
	case d.Signature == "" && d.Size > maxBootPartition:
		return d.Name + " may be a raw volume"
	case !slices.Contains([]string{"", "gpt", "dos", "gpt dos", "PMBR", "swap"}, d.Signature):
		return fmt.Sprintf("%s carries %q", d.Name, d.Signature)
	}
	return ""
}

// isSpareEFIPartition reports whether an unmounted partition looks like the second one of a mirror.
func (d *Device) isSpareEFIPartition() bool {
	const maxSize = 2 << 30
	return strings.HasPrefix(d.Signature, "vfat") && d.Size <= maxSize
}

// sharedWith returns a volume, volume group or array that is on the disk and on one of the others.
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
		if part.Signature == "LVM2_member" && len(part.Owner) > 0 && part.Owner[0] != "-" {
			holders["the volume group "+part.Owner[0]] = true
		}
	})
	return holders
}
