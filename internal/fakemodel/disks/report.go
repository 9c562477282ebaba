package disks

import (
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"sort"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
)

// lsblkDevice is a device in the JSON output of lsblk 2.38.1. The fields have the order of ncn's
// --output list.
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

func toLsblkDevice(d *blockdev.Device) *lsblkDevice {
	nullIfEmpty := func(s string) *string {
		if s == "" {
			return nil
		}
		return &s
	}

	out := &lsblkDevice{
		Name:       d.Name,
		Type:       d.Type,
		Size:       d.Size,
		Tran:       nullIfEmpty(d.Tran),
		WWN:        nullIfEmpty(d.WWN),
		Serial:     nullIfEmpty(d.Serial),
		Model:      nullIfEmpty(d.Model),
		RO:         d.ReadOnly,
		Mountpoint: nullIfEmpty(d.Mount),
	}
	for _, child := range d.Children {
		out.Children = append(out.Children, toLsblkDevice(child))
	}
	return out
}

// LsblkJSON returns the output of `lsblk --json` (util-linux 2.38.1), with the columns that ncn
// requests.
func (s *Set) LsblkJSON() []byte {
	var list struct {
		Blockdevices []*lsblkDevice `json:"blockdevices"`
	}
	for _, d := range s.rootDevices() {
		list.Blockdevices = append(list.Blockdevices, toLsblkDevice(d))
	}
	out, _ := json.MarshalIndent(list, "", "   ")
	return append(out, '\n')
}

// CachedDiskReport returns the output of disks.sh, cached until a device changes.
func (s *Set) CachedDiskReport() []byte {
	var key []byte
	s.walkDevices(func(d *blockdev.Device) { key = appendCacheKey(d, key) })
	if string(key) != s.diskReportKey {
		s.diskReport, s.diskReportKey = s.formatDiskReport(), string(key)
	}
	return slices.Clone(s.diskReport)
}

// appendCacheKey appends all fields of the device that disks.sh prints.
func appendCacheKey(d *blockdev.Device, key []byte) []byte {
	for _, field := range [...]string{
		d.Name, d.Type, d.Tran, d.WWN, d.Serial, d.Model, d.Signature, d.Mount, d.Overlay, d.Label,
		d.Owner, d.Transport,
	} {
		key = append(append(key, field...), 0)
	}
	key = strconv.AppendInt(key, d.Size, 10)
	key = strconv.AppendBool(strconv.AppendBool(key, d.ReadOnly), d.Unreadable)
	key = strconv.AppendBool(key, d.HasRawData)
	return strconv.AppendInt(key, int64(len(d.Children)), 10)
}

func (s *Set) formatDiskReport() []byte {
	out := s.LsblkJSON()

	var names []string
	for _, d := range s.ListDevices("") {
		names = append(names, d.Name)
	}
	sort.Strings(names)
	for _, name := range slices.Compact(names) {
		out = appendDeviceReport(out, s.FindDevice(name))
	}

	for _, d := range s.ListDevices("") {
		if d.Overlay == "/var/lib/containerd" || d.Overlay == "/var/lib/etcd" {
			out = fmt.Appendf(out, "overlay %s %s/overlayfs\n", d.Overlay, d.Mount)
		}
	}
	return out
}

// appendDeviceReport appends the lines that disks.sh prints about one device.
func appendDeviceReport(out []byte, d *blockdev.Device) []byte {
	name := d.Name
	addLine := func(what, value string) {
		if value != "" {
			out = fmt.Appendf(out, "%s %s %s\n", what, name, value)
		}
	}

	switch {
	case d.Unreadable:
		addLine("signature", "unreadable")
		return out
	case d.Signature == "":
		out = fmt.Appendf(out, "signature %s\n", name)
		if d.HasRawData {
			out = fmt.Appendf(out, "nonzero %s\n", name)
		}
	default:
		addLine("signature", d.Signature)
	}

	switch group := VolumeGroup(d); {
	case group == "-":
		addLine("owner", "-")
	case group != "":
		addLine("owner", group+" used -")
	case d.Signature == "linux_raid_member" && d.Owner != "":
		addLine("owner", "MD_NAME="+d.Owner)
	case d.Signature != "linux_raid_member" && d.Signature != "LVM2_member" &&
		!strings.HasPrefix(d.Signature, "gpt"):
		addLine("label", d.Label)
	}

	if strings.HasPrefix(name, "/dev/nvme") {
		addLine("transport", d.Transport)
	}
	return out
}

// FormatProcMounts returns the lines of /proc/mounts for disks.
func (s *Set) FormatProcMounts() []byte {
	var out []byte
	seen := map[string]bool{}
	line := func(source, at, kind, options string) {
		if at != "" && !seen[at] {
			seen[at] = true
			out = fmt.Appendf(out, "%s %s %s %s 0 0\n", source, at, kind, options)
		}
	}

	for _, d := range s.ListDevices("") {
		line(d.Name, d.Mount, d.Signature, "rw,relatime")
		line(d.Name, d.Bind, d.Signature, "rw,relatime")
		line(path.Base(d.Overlay)+"_overlayfs", d.Overlay, "overlay",
			fmt.Sprintf("rw,relatime,lowerdir=%s,upperdir=%s/overlayfs,workdir=%[2]s/ovlwork", d.Overlay, d.Mount))
	}
	return out
}

// FormatLVSOutput returns the output of `lvs` with the path and the tags of each volume.
func (s *Set) FormatLVSOutput() (out string) {
	var seen []string
	for _, d := range s.ListDevices("") {
		if d.Type == "lvm" && !slices.Contains(seen, d.Name) {
			seen = append(seen, d.Name)
			out += "  " + d.Name + " " + d.Tags + "\n"
		}
	}
	return out
}
