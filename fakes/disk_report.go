package fakes

import (
	"encoding/json"
	"fmt"
	"slices"
	"sort"
	"strconv"
	"strings"
)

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
