package disk

import (
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// This file parses the lines of mounts.sh output that do not describe mounts.

// details are the properties of a device that only ListDevicesWithMounts reads.
type details struct {
	kernelName, uuid, partUUID, partType string

	volumes         []logicalVolume // for an LVM member, the volumes in its group
	hasKnownVolumes bool            // volumes is complete
	volume          logicalVolume   // set if the device is an active logical volume
	btrfs           string          // UUID of the mounted btrfs that uses the device
	btrfsProfile    string          // the RAID level of its data
	subvolumes      []subvolume     // of that btrfs
	keys            []keyFile       // key files stored in the file system
}

// logicalVolume is one line of lvs output.
type logicalVolume struct {
	group, name, uuid string
	size              int64
	traits            []string // lv_role and lv_layout
}

// isInternal reports whether the volume exists only to back other volumes.
func (v logicalVolume) isInternal() bool {
	return slices.Contains(v.traits, "private") || slices.Contains(v.traits, "pool")
}

// fullName returns GROUP/VOLUME.
func (v logicalVolume) fullName() string { return v.group + "/" + v.name }

// volumeNameOf returns GROUP/VOLUME for a mapped device, and GROUP/VOLUME/LAYER for an inner one.
func volumeNameOf(device string) string {
	return strings.NewReplacer("--", "-", "-", "/").Replace(path.Base(device))
}

// keyFile is a key file or a detached LUKS header that is listed in crypttab.
type keyFile struct {
	path      string
	container string // kernel name of the encrypted device, or the crypttab source if it is absent
}

// detailListing holds the parsed lines.
type detailListing struct {
	devices  map[string]details         // by name
	counts   map[string][]string        // volume counts by group name, which may not be unique
	volumes  map[string][]logicalVolume // by group
	btrfs    map[string]string          // UUIDs by kernel device name
	profiles map[string]string          // by UUID
	keys     map[string][]keyFile       // by the device that stores them
}

func parseDetails(listing string) detailListing {
	l := detailListing{
		devices: map[string]details{}, counts: map[string][]string{}, volumes: map[string][]logicalVolume{},
		btrfs: map[string]string{}, profiles: map[string]string{}, keys: map[string][]keyFile{},
	}

	for line := range strings.Lines(listing) {
		switch f := splitEscaped(line); {
		case f[0] == "device" && len(f) == 6:
			l.devices[f[1]] = details{kernelName: f[2], uuid: f[3], partUUID: f[4], partType: f[5]}
		case f[0] == "group" && len(f) == 3:
			l.counts[f[1]] = append(l.counts[f[1]], f[2])
		case f[0] == "volume" && len(f) == 7:
			v := logicalVolume{group: f[1], name: strings.Trim(f[2], "[]"), uuid: f[3]}
			v.size, _ = strconv.ParseInt(f[4], 10, 64) // only for the description
			v.traits = strings.Split(f[5]+","+f[6], ",")
			l.volumes[v.group] = append(l.volumes[v.group], v)
		case f[0] == "btrfs" && len(f) == 2:
			if uuid, name, ok := strings.Cut(f[1], "/devices/"); ok {
				l.btrfs["/dev/"+name] = uuid
			} else if uuid, profile, ok := strings.Cut(f[1], "/allocation/data/"); ok {
				l.profiles[uuid] = profile
			}
		case f[0] == "key" && len(f) >= 4:
			l.keys[f[2]] = append(l.keys[f[2]], keyFile{container: f[1], path: strings.Join(f[3:], " ")})
		}
	}
	return l
}

func (l detailListing) describe(d *Device) details {
	found := l.devices[d.Name]
	found.keys = l.keys[d.Name]
	found.btrfs = l.btrfs[found.kernelName]
	found.btrfsProfile = l.profiles[found.btrfs]
	if d.isLVMMember() && len(d.Owner) > 0 {
		group := d.Owner[0]
		found.volumes = l.volumes[group]
		found.hasKnownVolumes = group == "-" || l.hasAllVolumesOf(group, len(d.Children) > 0)
	}
	for _, v := range l.volumes[volumeGroupOf(d.Name)] {
		if d.Type == "lvm" && pathtree.IsWithin(volumeNameOf(d.Name), v.fullName()) {
			found.volume = v
		}
	}
	return found
}

// hasAllVolumesOf reports whether lvs listed all volumes of the group. It compares with the count
// from vgs, because lvs skips exported groups. If two groups share a name, the inactive one counts
// as unknown, because its volumes could be mistaken for those of the active one.
func (l detailListing) hasAllVolumesOf(group string, isActive bool) bool {
	counts := l.counts[group]
	isAmbiguous := len(counts) > 1 && !isActive
	if len(counts) == 0 || isAmbiguous {
		return false
	}
	count, err := strconv.Atoi(counts[0])
	return err == nil && len(l.volumes[group]) >= count
}

// isLVMMember reports whether the device is an LVM physical volume. If the probe failed, active
// logical volumes on the device identify it, and it may hold inactive ones too.
func (d *Device) isLVMMember() bool {
	carriesVolumes := slices.ContainsFunc(d.Children, func(child Device) bool { return child.Type == "lvm" })
	isUnprobed := d.Signature == "unreadable" || d.Signature == "ambivalent" || d.isNonzero
	isUnprobedMember := isUnprobed && d.Type != "lvm" && carriesVolumes
	return isUnprobedMember || strings.HasPrefix(d.Signature, "LVM2_member")
}
