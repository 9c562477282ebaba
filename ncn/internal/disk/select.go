// Package disk selects and erases the disks of a wipe. The plan lists them by stable ID, and they
// are compared again before the wipe (I3). A second wipe on the same boot does nothing (I5).
//
// A node is armed if it is set to reinstall itself at its next boot, which also erases disks.
package disk

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// Disk identifies a disk by an ID that does not change when devices are renumbered.
type Disk struct {
	ID    string `json:"id"` // "wwn-…", or "serial-…" for a disk without a WWN of its own
	Size  int64  `json:"size"`
	Model string `json:"model,omitempty"`
	// Serial is set for a disk that an installer must keep, because the installer may see a
	// different WWN.
	Serial string `json:"serial,omitempty"`
	Name   string `json:"name"` // kernel name, for display only, because it may change
}

// FormatSize returns a size in decimal units, such as "88 MB" or "480.1 GB".
func FormatSize(bytes int64) string {
	switch {
	case bytes < 1e3:
		return fmt.Sprintf("%d B", bytes)
	case bytes < 1e6:
		return fmt.Sprintf("%d kB", bytes/1e3)
	case bytes < 1e9:
		return fmt.Sprintf("%d MB", bytes/1e6)
	}
	return fmt.Sprintf("%.1f GB", float64(bytes)/1e9)
}

// Selection lists the devices that a wipe would erase, release or keep.
type Selection struct {
	WipeTargets []Disk `json:"wipeTargets"`    // disks to erase
	Kept        []Disk `json:"kept,omitempty"` // a storage node's OSD disks, or other data disks
	// System lists the disks of the running system, which an armed node erases at its next boot.
	System  []Disk   `json:"system,omitempty"`
	Umounts []string `json:"umounts,omitempty"`
	Groups  []string `json:"groups,omitempty"` // volume groups
	Arrays  []string `json:"arrays,omitempty"` // MD arrays
	Crypts  []string `json:"crypts,omitempty"` // LUKS containers, by their open devices
	Media   []string `json:"media,omitempty"`  // installation USB sticks to eject
}

// Device is a block device as lsblk prints it, with the results of a probe.
type Device struct {
	Name       string   `json:"name"`
	Type       string   `json:"type"`
	Size       int64    `json:"size"`
	Tran       string   `json:"tran"`
	WWN        string   `json:"wwn"`
	Serial     string   `json:"serial"`
	Model      string   `json:"model"`
	RO         bool     `json:"ro"`
	Mountpoint string   `json:"mountpoint"`
	Children   []Device `json:"children"`

	Signature string   `json:"-"` // signature that a probe found, or "unreadable"
	Owner     []string `json:"-"` // volume group or array of a member; "-" for none, nil for unknown
	mounts    []Mount  // set by ListDevicesWithMounts
	shares    []Mount  // likewise
	label     string
	transport string // for an NVMe disk, the transport of each path, such as "pcie"
	overlay   string // mount point of an overlay whose upper directory is on this device
	isNonzero bool   // it has no signature, but its first MiB is not blank
	sharesWWN bool   // another disk has the same WWN but a different serial number
	details
}

// ListBlockDevices returns the machine's block devices, and the digest of the listing.
func ListBlockDevices(ctx context.Context, m machine.Machine) (devices []Device, digest string, err error) {
	out, err := m.Run(ctx, machine.ScriptCommand("ncn.disks"))
	if err != nil {
		return nil, "", err
	}
	devices, err = parseDisks(out.Stdout)
	if err != nil {
		return nil, "", err
	}
	return devices, fmt.Sprintf("%x", sha256.Sum256(out.Stdout)), nil
}

// maxListedValues allows for about 40,000 block devices. A Device needs a hundred times the memory
// of its shortest JSON form, so the output size limit alone would not protect the controller.
const maxListedValues = 500_000

// Before util-linux 2.33, as in RHEL 8, lsblk's JSON has strings instead of numbers and booleans.
var (
	quotedSize     = regexp.MustCompile(`"size": "(\d+)"`)
	quotedReadOnly = strings.NewReplacer(`"ro": "0"`, `"ro": false`, `"ro": "1"`, `"ro": true`)
)

// parseDisks parses the output of disks.sh: lsblk's JSON, and lines with more properties.
func parseDisks(out []byte) ([]Device, error) {
	fail := func(format string, args ...any) ([]Device, error) {
		return nil, lifecycle.Precondition.Errorf("the list of disks cannot be read: "+format, args...)
	}
	if bytes.Count(out, []byte(","))+bytes.Count(out, []byte("{")) > maxListedValues {
		return fail("it has more than %d values", maxListedValues)
	}

	out = quotedSize.ReplaceAll([]byte(quotedReadOnly.Replace(string(out))), []byte(`"size": $1`))
	dec := json.NewDecoder(bytes.NewReader(out))
	var list struct {
		Blockdevices []Device `json:"blockdevices"`
	}
	if err := dec.Decode(&list); err != nil {
		return fail("%w", err)
	}

	properties := map[string]map[string]string{
		"signature": {}, "label": {}, "owner": {}, "transport": {}, "overlay": {}, "nonzero": {},
	}
	for line := range bytes.Lines(out[dec.InputOffset():]) {
		fields := strings.Fields(string(line))
		if len(fields) == 0 {
			continue
		}
		if len(fields) < 2 || properties[fields[0]] == nil {
			return fail("unexpected line %.200q", line)
		}
		properties[fields[0]][fields[1]] = strings.Join(fields[2:], " ")
	}

	var missing string
	for i := range list.Blockdevices {
		list.Blockdevices[i].Walk(func(d *Device) {
			signature, ok := properties["signature"][d.Name]
			if !ok {
				missing = d.Name
			}
			d.Signature = signature
			_, d.isNonzero = properties["nonzero"][d.Name]
			d.dropUnsafeIDs()
			d.label = properties["label"][d.Name]
			d.transport = properties["transport"][d.Name]
			d.Owner = strings.Fields(properties["owner"][d.Name])
			for at, upper := range properties["overlay"] {
				if d.Mountpoint != "" && strings.HasPrefix(upper, d.Mountpoint+"/") {
					d.overlay = at
				}
			}
		})
	}
	if missing != "" {
		return fail("%s was not probed", missing)
	}
	markSharedWWNs(list.Blockdevices)
	return list.Blockdevices, nil
}

// dropUnsafeIDs keeps a forged ID out of the installer's commands. The ID is dropped rather than
// rejected, so that the odd serial number of a virtual CD does not block a rebuild.
func (d *Device) dropUnsafeIDs() {
	if !machine.IsSafeValue("wwn-" + d.WWN) {
		d.WWN = ""
	}
	if !machine.IsSafeValue("serial-" + d.Serial) {
		d.Serial = ""
	}
}

// markSharedWWNs marks disks that share a WWN but have different serial numbers, as some cheap SSDs
// do. Multiple paths to one disk keep their common ID, and are later rejected as duplicates.
func markSharedWWNs(devices []Device) {
	disks := physicalDisks(devices)
	isAmbiguous := func(d *Device) bool {
		isPath := slices.ContainsFunc(d.Children, func(child Device) bool { return child.Type == "mpath" })
		return isPath || len(findDisks(disks, "serial-"+d.Serial)) != 1
	}
	for _, d := range disks {
		twins := findDisks(disks, "wwn-"+d.WWN)
		d.sharesWWN = len(twins) > 1 && !slices.ContainsFunc(twins, isAmbiguous)
	}
}

// Walk visits the device and all its descendants.
func (d *Device) Walk(visit func(*Device)) {
	visit(d)
	for i := range d.Children {
		d.Children[i].Walk(visit)
	}
}

// StableIdentity returns the stable ID of a disk, or an error if it has none.
func (d *Device) StableIdentity() (Disk, error) {
	var id string
	switch {
	case d.WWN != "" && !d.sharesWWN:
		id = "wwn-" + d.WWN
	case d.Serial != "":
		id = "serial-" + d.Serial
	default:
		return Disk{}, newRefusal("%s has neither a WWN nor a serial number, so it cannot be identified; "+
			"give a virtual disk a serial number in its hypervisor (VMware: disk.EnableUUID), power the node off "+
			"and on, and check with lsblk -d -o NAME,WWN,SERIAL; replace a physical disk", d.Name)
	}
	return Disk{ID: id, Size: d.Size, Model: d.Model, Name: d.Name}, nil
}

func newRefusal(format string, args ...any) error {
	return lifecycle.Precondition.Errorf(format, args...)
}

// Layout mirrors ncn.DiskLayout, which documents the fields.
type Layout struct {
	SystemMounts []string
	Mounts       []string
	Services     []string
	MediumMounts []string
	ImageMounts  []string
	VolumeGroups []string
	Labels       []string
	Arrays       []string
	Crypt        string
}

// ownsVolumeGroup reports whether a volume group belongs to the node's own installation.
func (l Layout) ownsVolumeGroup(group string) bool {
	return slices.ContainsFunc(l.VolumeGroups, func(pattern string) bool {
		matches, _ := path.Match(pattern, group) // a malformed pattern owns nothing
		return matches
	})
}

var (
	// cephDevices is the name prefix of Ceph volumes that pods have mounted. lsblk lists them as
	// disks, but they are not in the machine.
	cephDevices = "/dev/rbd"
	// networkTransports are the transports of disks outside the machine, which an armed boot would
	// erase too.
	networkTransports = []string{"fc", "fcoe", "iscsi"}
	// knownSignatures are the signatures that a node's own installation uses. Those in fileSystems
	// also need a label from Layout.Labels.
	knownSignatures = []string{
		"", "gpt", "dos", "gpt dos", "PMBR", "LVM2_member", "linux_raid_member", "xfs", "ext4", "vfat", "vfat dos",
	}
	fileSystems = []string{"xfs", "ext4", "vfat", "vfat dos"}
)

// SelectForWipe returns the devices that a wipe would erase, or an error if a wipe is unsafe. It is
// a pure function. It runs during planning and again right before the wipe, and both selections
// must be equal.
func SelectForWipe(devices []Device, role lifecycle.Role, own Layout) (Selection, error) {
	var s Selection
	nameByID := map[string]string{}
	for i := range devices {
		d := &devices[i]
		s.addInstallerUSBStick(own, d)
		if d.Type != "disk" || d.Tran == "usb" || d.RO || d.Size == 0 || strings.HasPrefix(d.Name, cephDevices) {
			continue
		}
		if err := d.checkNotOnStorageNetwork(); err != nil {
			return s, err
		}

		disk, err := d.StableIdentity()
		if err != nil {
			return s, err
		}
		if other, twice := nameByID[disk.ID]; twice {
			return s, newRefusal("%s and %s have the same ID, %s: they are two paths to one disk, or a disk and its "+
				"clone; remove one of them", other, disk.Name, disk.ID)
		}
		nameByID[disk.ID] = disk.Name

		if d.holdsRunningSystem(own) {
			if err := d.checkNoForeignData(own, disk); err != nil {
				return s, err
			}
			s.System = append(s.System, disk)
			if role == lifecycle.Storage {
				s.addSystemVolumes(own, d)
			}
			continue
		}
		if role == lifecycle.Storage {
			s.Kept = append(s.Kept, disk)
			continue
		}
		if err := s.addWipeTarget(own, d, disk); err != nil {
			return s, err
		}
	}

	if role == lifecycle.Storage {
		if err := s.checkSystemDisksSmallest(); err != nil {
			return s, err
		}
	} else if len(s.WipeTargets) == 0 {
		return s, newRefusal(
			"no disk would be erased: each disk is missing, on USB, read-only or used by the running system")
	}

	s.normalize(own)
	return s, nil
}

func (d *Device) checkNotOnStorageNetwork() error {
	if slices.Contains(networkTransports, d.Tran) {
		return newRefusal("%s is attached over a storage network (%s), and other machines may use it; "+
			"disconnect it from this node first", d.Name, d.Tran)
	}
	if d.Tran == "nvme" && !isLocalNVMe(d.transport) {
		return newRefusal("%s is an NVMe disk whose transport is %q, not pcie, and other machines may use it; "+
			"disconnect it from this node first", d.Name, d.transport)
	}
	return nil
}

// normalize sorts the disks by ID, removes duplicates, and puts the mounts in the layout's order.
func (s *Selection) normalize(own Layout) {
	byID := func(a, b Disk) int { return strings.Compare(a.ID, b.ID) }
	slices.SortFunc(s.WipeTargets, byID)
	slices.SortFunc(s.System, byID)
	slices.SortFunc(s.Kept, byID)

	for _, list := range []*[]string{&s.Umounts, &s.Groups, &s.Arrays, &s.Crypts} { // a device may span several disks
		slices.Sort(*list)
		*list = slices.Compact(*list)
	}

	order := slices.Concat(own.MediumMounts, own.Mounts)
	slices.SortFunc(s.Umounts, func(a, b string) int { return slices.Index(order, a) - slices.Index(order, b) })
}

// addInstallerUSBStick selects the installation USB stick for ejection, because booting from it
// would start another installation.
func (s *Selection) addInstallerUSBStick(own Layout, d *Device) {
	if d.Tran != "usb" && d.Type != "loop" { // an image on the stick is loop-mounted too
		return
	}
	before := len(s.Umounts)
	d.Walk(func(part *Device) {
		if slices.Contains(own.MediumMounts, part.Mountpoint) {
			s.Umounts = append(s.Umounts, part.Mountpoint)
		}
	})
	if d.Tran == "usb" && len(s.Umounts) > before {
		s.Media = append(s.Media, d.Name)
	}
}

// addSystemVolumes adds the volumes of a storage node's own installation, which are on the disks of
// the running system.
func (s *Selection) addSystemVolumes(own Layout, d *Device) {
	d.Walk(func(part *Device) {
		for _, at := range own.Mounts {
			if part.Mountpoint == at || strings.HasPrefix(part.Mountpoint, at+"/") {
				s.Umounts = append(s.Umounts, at)
				s.Groups = append(s.Groups, volumeGroupOf(part.Name))
			}
		}
	})
}

// checkSystemDisksSmallest returns an error if a storage node's next boot might install the system
// on an OSD disk. The boot uses the two smallest disks.
func (s *Selection) checkSystemDisksSmallest() error {
	if len(s.System) != 2 {
		return newRefusal("the running system must be on 2 disks, but is on %d", len(s.System))
	}
	for _, osd := range s.Kept {
		for _, system := range s.System {
			if osd.Size <= system.Size {
				return newRefusal("%s is not larger than %s, which carries the running system: the next boot might "+
					"install the system on it", osd.Name, system.Name)
			}
		}
	}
	return nil
}

// isLocalNVMe reports whether every path to an NVMe disk is inside the machine.
func isLocalNVMe(transport string) bool {
	paths := strings.Fields(transport)
	return len(paths) > 0 && !slices.ContainsFunc(paths, func(path string) bool { return path != "pcie" })
}

func (d *Device) holdsRunningSystem(own Layout) bool {
	found := false
	d.Walk(func(d *Device) {
		for _, at := range own.SystemMounts {
			isBeneath := at != "/" && strings.HasPrefix(d.Mountpoint, at+"/")
			if d.Mountpoint == at || isBeneath {
				found = true
			}
		}
	})
	return found
}

// checkNoForeignData returns an error if a system disk may also hold foreign data, which the armed
// boot would erase too.
func (d *Device) checkNoForeignData(own Layout, disk Disk) (refused error) {
	d.Walk(func(part *Device) {
		if why := part.whyContentIsForeign(own); why != "" && refused == nil {
			refused = newRefusal("%s (%s) %s; find its owner, or remove the disk from this node",
				part.Name, disk.ID, why)
		}
	})
	return refused
}

// addWipeTarget selects a disk for erasing, or returns an error if its content must not be erased.
func (s *Selection) addWipeTarget(own Layout, d *Device, disk Disk) error {
	var refused error
	d.Walk(func(part *Device) {
		if refused != nil {
			return
		}
		refused = s.addResourcesToRelease(own, disk, part)
	})
	if refused != nil {
		return refused
	}
	s.WipeTargets = append(s.WipeTargets, disk)
	return nil
}

// addResourcesToRelease checks one device on a disk and adds the mounts, volume groups, arrays and
// LUKS containers that the wipe must release.
func (s *Selection) addResourcesToRelease(own Layout, disk Disk, d *Device) error {
	if d.Mountpoint != "" && !slices.Contains(own.Mounts, d.Mountpoint) {
		return newRefusal("%s (%s) is mounted at %s, which does not belong to this node's installation; unmount it, "+
			"or remove the disk", d.Name, disk.ID, d.Mountpoint)
	}
	if why := d.whyContentIsForeign(own); why != "" {
		return newRefusal("%s (%s) %s; find its owner, or remove the disk from this node", d.Name, disk.ID, why)
	}

	if d.Signature == "LVM2_member" && len(d.Owner) > 0 && d.Owner[0] != "-" {
		s.Groups = append(s.Groups, d.Owner[0])
	}
	if d.Mountpoint != "" {
		s.Umounts = append(s.Umounts, d.Mountpoint)
	}
	if d.overlay != "" {
		s.Umounts = append(s.Umounts, d.overlay)
	}
	switch {
	case d.Type == "disk" || d.Type == "part": // nothing to release
	case strings.HasPrefix(d.Type, "raid"):
		s.Arrays = append(s.Arrays, d.Name)
	case d.Type == "lvm":
		group := volumeGroupOf(d.Name)
		if !own.ownsVolumeGroup(group) {
			return newRefusal("%s (%s) belongs to the volume group %s, which does not belong to this node's own "+
				"installation", d.Name, disk.ID, group)
		}
		s.Groups = append(s.Groups, group)
	case d.Type == "crypt" && path.Base(d.Name) == own.Crypt:
		s.Crypts = append(s.Crypts, d.Name)
	default:
		return newRefusal("%s (%s) is held by a device of type %s", d.Name, disk.ID, d.Type)
	}
	return nil
}

// whyContentIsForeign returns why the device's content may not belong to this node's own
// installation, or "" if it does or the device is empty.
func (d *Device) whyContentIsForeign(own Layout) string {
	switch {
	case d.Signature == "crypto_LUKS" && d.label == own.Crypt && own.Crypt != "":
		return ""
	case d.Signature == "unreadable":
		return "cannot be read"
	case !slices.Contains(knownSignatures, d.Signature):
		return fmt.Sprintf("carries %q, which does not belong to this node's own installation", d.Signature)
	case d.Signature == "LVM2_member" && len(d.Owner) == 0:
		return "belongs to an unknown volume group (see pvs)"
	case d.Signature == "LVM2_member" && d.Owner[0] != "-" && !own.ownsVolumeGroup(d.Owner[0]):
		return fmt.Sprintf("belongs to the volume group %s, which does not belong to this node's own installation",
			d.Owner[0])
	case d.Signature == "linux_raid_member" && len(d.Children) == 0:
		// A running array appears as a child device, and is checked separately.
		name := strings.TrimPrefix(strings.TrimPrefix(strings.Join(d.Owner, " "), "MD_NAME="), "any:")
		if !slices.Contains(own.Arrays, name) {
			return fmt.Sprintf("belongs to an array that is not running, and does not belong to this node's own "+
				"installation (its name is %q)", name)
		}
	case slices.Contains(fileSystems, d.Signature) && d.Type != "lvm" && d.Mountpoint == "" &&
		!slices.Contains(own.Labels, d.label):
		return fmt.Sprintf("has a file system (%s, label %q) that does not belong to this node's own installation",
			d.Signature, d.label)
	}
	return ""
}

// volumeGroupOf returns the volume group of a device-mapper name, such as metalvg0 for
// "/dev/mapper/metalvg0-CONLIB". Hyphens within the group's name are doubled (lvm(8), "Naming").
func volumeGroupOf(name string) string {
	base := strings.ReplaceAll(path.Base(name), "--", "\x00")
	group, _, _ := strings.Cut(base, "-")
	return strings.ReplaceAll(group, "\x00", "-")
}

// checkUnchanged returns an error for the first difference between the planned selection and the
// current one.
func (s Selection) checkUnchanged(current Selection) error {
	ids := func(disks []Disk) []string {
		var list []string
		for _, d := range disks {
			list = append(list, d.ID)
		}
		return list
	}
	comparisons := []struct {
		what             string
		planned, current []string
	}{
		{"disk to erase", ids(s.WipeTargets), ids(current.WipeTargets)},
		{"disk of the running system", ids(s.System), ids(current.System)},
		{"disk for OSDs", ids(s.Kept), ids(current.Kept)},
		{"mount", s.Umounts, current.Umounts},
		{"volume group", s.Groups, current.Groups},
		{"array", s.Arrays, current.Arrays},
		{"LUKS container", s.Crypts, current.Crypts},
		{"USB stick", s.Media, current.Media},
	}

	for _, c := range comparisons {
		for _, v := range c.current {
			if !slices.Contains(c.planned, v) {
				return newRefusal("the %s %s appeared since the plan was made; make a new plan", c.what, v)
			}
		}
		for _, v := range c.planned {
			if !slices.Contains(c.current, v) {
				return newRefusal("the %s %s has disappeared since the plan was made; make a new plan", c.what, v)
			}
		}
	}
	return nil
}

// SystemDiskLacksPartitionTable reports whether a disk of the running system has lost its partition
// table.
func SystemDiskLacksPartitionTable(devices []Device, own Layout) bool {
	return slices.ContainsFunc(devices, func(d Device) bool {
		return d.Type == "disk" && d.holdsRunningSystem(own) && d.Signature == ""
	})
}
