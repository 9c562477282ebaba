package fakes

import (
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
)

// fstabEntry is a line of /etc/fstab, with blanks escaped as findmnt does.
type fstabEntry struct{ source, target, kind, options string }

// listFstab returns the entries of the file /etc/fstab, in which the fields after the type are
// optional (libmount 2.38.1).
func (m *Machine) listFstab() (entries []fstabEntry) {
	fstab, _ := m.readFile("/etc/fstab")
	for line := range strings.Lines(strings.ReplaceAll(string(fstab), `\040`, `\x20`)) {
		if f := append(strings.Fields(line), ""); len(f) > 3 && f[0][0] != '#' {
			entries = append(entries, fstabEntry{source: f[0], target: path.Clean(f[1]), kind: f[2], options: f[3]})
		}
	}
	return entries
}

// listShares returns the network and FUSE entries of fstab, which are always mounted.
func (m *Machine) listShares() []fstabEntry {
	return slices.DeleteFunc(m.listFstab(), func(s fstabEntry) bool {
		options := strings.Split(s.options, ",")
		isManual := slices.Contains(options, "noauto") && !slices.Contains(options, "x-systemd.automount")
		isRemote := strings.HasPrefix(s.kind, "fuse") || slices.Contains([]string{
			"nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "lustre", "gpfs", "beegfs", "davfs", "9p", "virtiofs",
		}, s.kind)
		return isManual || !isRemote
	})
}

// printShares prints the lines of mounts.sh about shares.
func (m *Machine) printShares(w io.Writer) {
	for _, s := range m.listShares() {
		if strings.HasPrefix(s.kind, "nfs") {
			fmt.Fprintln(w, "share", s.target, s.kind, s.source, s.options)
		} else {
			fmt.Fprintln(w, "share", s.target, s.kind)
		}
	}
}

// mountShare adds the entry to /etc/fstab, unless that has the mount point.
func (m *Machine) mountShare(target, entry string) {
	m.mkdirAll(target, 0o755)
	hasTarget := func(s fstabEntry) bool { return s.target == strings.ReplaceAll(target, " ", `\x20`) }
	if !slices.ContainsFunc(m.listFstab(), hasTarget) {
		fstab, _ := m.readFile("/etc/fstab")
		m.putFile("/etc/fstab", string(fstab)+"\n"+entry+"\n", 0o644)
	}
}
