package disk

import (
	"cmp"
	"slices"
	"strings"
)

// layer is a block device together with the devices beneath it. lsblk repeats a device under each
// of its parents, and a layer merges those repetitions. The members of a btrfs file system, a ZFS
// pool or a stopped array also form one layer.
type layer struct {
	*Device
	name    string // stable across device renumbering
	parents []*layer
	disks   []*Device
	keys    []keyFile // key files stored on any member
}

// listLayers returns the layers on the disks, without duplicates.
func listLayers(disks []*Device) (all []*layer) {
	byKey := map[string]*layer{}
	var visit func(d, disk *Device, parent *layer, below string)
	visit = func(d, disk *Device, parent *layer, below string) {
		name := d.stableName(below)
		l := byKey[d.layerKey()]
		if l == nil {
			l = &layer{Device: d, name: name}
			byKey[d.layerKey()] = l
			all = append(all, l)
		}

		l.name = min(l.name, name)
		l.disks = appendNew(l.disks, disk)
		l.keys = appendNew(l.keys, d.keys...)
		if parent != nil {
			l.parents = appendNew(l.parents, parent)
		}

		for i := range d.Children {
			visit(&d.Children[i], disk, l, name)
		}
	}

	for _, d := range disks {
		visit(d, d, nil, "")
	}
	return all
}

func appendNew[T comparable](list []T, values ...T) []T {
	for _, v := range values {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}

// layerKey returns a key that is the same for all devices of one layer.
func (d *Device) layerKey() string {
	isMember := slices.Contains([]string{"btrfs", "zfs_member", "linux_raid_member"}, d.Signature)
	switch {
	case d.btrfs != "":
		return "mounted " + d.btrfs
	case isMember && d.uuid != "" && !d.carriesDevices() && len(d.mountPoints()) == 0:
		return "idle " + d.uuid
	}
	return d.Name
}

// stableName derives the name of a device from the stable name of its parent.
func (d *Device) stableName(parent string) string {
	switch d.Type {
	case "disk":
		id, _ := d.StableIdentity()
		return cmp.Or(id.ID, d.Name)
	case "lvm":
		return volumeNameOf(d.Name)
	case "part":
		return parent + "-part" + d.Name[len(strings.TrimRight(d.Name, "0123456789")):]
	}
	return parent
}

// isIdleArray reports whether the device is an array that has not started, or an IMSM container.
func (d *Device) isIdleArray() bool {
	return strings.HasPrefix(d.Name, "/dev/md") && d.Size == 0 && len(d.Children)+len(d.mountPoints()) == 0
}

func (d *Device) carriesDevices() bool {
	return slices.ContainsFunc(d.Children, func(child Device) bool { return !child.isIdleArray() })
}

// walkDown visits the layer, and all layers beneath it.
func (l *layer) walkDown(visit func(*layer)) {
	visit(l)
	for _, parent := range l.parents {
		parent.walkDown(visit)
	}
}

// redundantLevel returns the RAID level that lets the layer survive a disk failure, or "".
func (l *layer) redundantLevel() string {
	if len(l.disks) < 2 {
		return ""
	}
	for _, level := range append([]string{l.Type, l.btrfsProfile}, l.volume.traits...) {
		switch level {
		case "mirror":
			return "raid1"
		case "raid1", "raid1c3", "raid1c4", "raid4", "raid5", "raid6", "raid10":
			return level
		}
	}
	return ""
}

// describeRedundancy describes the redundant arrays at or beneath the layer and reports whether
// every disk holds a full copy of the layer.
func (l *layer) describeRedundancy() (description string, isMirror bool) {
	var arrays []string
	isMirror = true
	l.walkDown(func(below *layer) {
		level := below.redundantLevel()
		if level == "" {
			return
		}
		var names []string
		for _, d := range below.disks {
			names = append(names, d.Name)
		}
		arrays = appendNew(arrays, level+" on "+strings.Join(names, ", "))
		// btrfs raid1 always keeps two copies, so with more disks none of them has everything.
		isSpread := below.btrfsProfile != "" && len(below.disks) > 2
		isMirror = isMirror && level == "raid1" && len(below.disks) == len(l.disks) && !isSpread
	})
	return strings.Join(arrays, " and "), isMirror && len(arrays) > 0
}
