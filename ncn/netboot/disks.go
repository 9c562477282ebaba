package netboot

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// device is a disk as the installer sees it.
type device struct {
	path        string
	size        int64
	wwn, serial string // may be empty
}

// diskLine matches "DEVICE SIZE WWN SERIAL". It restricts the device name, which is used in
// scripts.
var diskLine = regexp.MustCompile(`^(/dev/[A-Za-z0-9][A-Za-z0-9_/-]{0,63}) +([0-9]{1,18}) +(\S+) +(\S.*)$`)

// parseDevices parses the values of a request's "disk" lines.
func parseDevices(lines []string) ([]device, error) {
	var devices []device
	for _, line := range lines {
		m := diskLine.FindStringSubmatch(line)
		if m == nil {
			return nil, fmt.Errorf("the installer sent the malformed disk %.100q: use the shipped guard script", line)
		}
		size, _ := strconv.ParseInt(m[2], 10, 64) // 18 digits fit
		d := device{path: m[1], size: size, wwn: dashToEmpty(m[3]), serial: dashToEmpty(m[4])}
		if slices.ContainsFunc(devices, func(other device) bool { return other.path == d.path }) {
			return nil, fmt.Errorf("the installer sent %s twice: use the shipped guard script", d.path)
		}
		devices = append(devices, d)
	}
	return devices, nil
}

func dashToEmpty(value string) string {
	if value == "-" {
		return ""
	}
	return value
}

// hasID reports whether id, an [ncn.Disk] ID, identifies the device.
func (d device) hasID(id string) bool {
	if wwn, ok := strings.CutPrefix(id, "wwn-"); ok {
		return d.wwn != "" && strings.EqualFold(wwn, d.wwn)
	}
	serial, ok := strings.CutPrefix(id, "serial-")
	return ok && d.serial != "" && strings.TrimSpace(serial) == d.serial
}

// String describes the device with the IDs by which an operator can name it.
func (d device) String() string {
	text := fmt.Sprintf("%s (%d bytes", d.path, d.size)
	if d.wwn != "" {
		text += ", wwn-" + d.wwn
	}
	if d.serial != "" {
		text += ", serial-" + d.serial
	}
	return text + ")"
}

// selectDevices returns the device path of each disk in t.Erase, in the same order, or an error
// with the reason for rejecting the request. It never substitutes one disk for another. A kept disk
// may also be matched by serial number, because different udev versions report different WWNs for
// the same disk.
func selectDevices(t terms, uuid string, diskLines []string) ([]string, error) {
	if t.UUID != "" && !strings.EqualFold(t.UUID, uuid) {
		return nil, fmt.Errorf("the board has the UUID %.40q, not %s: check which machine has the node's address",
			uuid, t.UUID)
	}
	seen, err := parseDevices(diskLines)
	if err != nil {
		return nil, err
	}

	var paths []string
	for i, disk := range slices.Concat(t.Erase, t.Keep) {
		isKept := i >= len(t.Erase)
		isMissing := !slices.ContainsFunc(seen, func(d device) bool { return d.hasID(disk.ID) })
		id := disk.ID
		if isKept && isMissing && disk.Serial != "" {
			id = "serial-" + disk.Serial
		}
		d, problem := matchDisk(id, disk.Size, seen)
		if problem == "" && slices.Contains(paths, d.path) {
			problem = "is " + d.path + ", which is selected twice"
		}
		if problem != "" {
			return nil, fmt.Errorf("disk %s %s: check the node's disks; the installer sees %v", disk.ID, problem, seen)
		}
		paths = append(paths, d.path)
	}
	return paths[:len(t.Erase)], nil
}

// matchDisk returns the only device with the ID. Size is verified, but never used to choose between
// devices.
func matchDisk(id string, size int64, seen []device) (d device, problem string) {
	matches := slices.DeleteFunc(slices.Clone(seen), func(d device) bool { return !d.hasID(id) })
	switch {
	case len(matches) == 0:
		return device{}, "is missing"
	case len(matches) > 1:
		return device{}, fmt.Sprintf("matches %d devices", len(matches))
	case size != 0 && size != matches[0].size:
		return device{}, fmt.Sprintf("has %d bytes instead of %d", matches[0].size, size)
	}
	return matches[0], ""
}
