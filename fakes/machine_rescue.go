package fakes

import (
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
)

// printRescueFiles simulates rescue-list.sh. No fake file belongs to a package.
func (m *Machine) printRescueFiles(patterns []string, w io.Writer) {
	patterns = append([]string{"/dev", "/proc", "/sys"}, patterns...) // mounts without a disk
	letters := map[fs.FileMode]string{0: "f", fs.ModeDir: "d", fs.ModeSymlink: "l"}

	fmt.Fprintln(w, "now", m.cluster.clock.Now().Unix())
	for _, name := range slices.Sorted(maps.Keys(m.files)) {
		f := m.files[name]
		if letter, ok := letters[f.Mode.Type()]; ok && !isPruned(patterns, name) {
			changed := max(f.ModTime.Unix(), m.changed[f].Unix())
			fmt.Fprintln(w, letter, len(f.Data), f.ModTime.Unix(), changed, strings.ReplaceAll(name, "\n", "\x01"))
		}
	}
	fmt.Fprintln(w, "complete")
}

// writeRescueArchive simulates rescue.sh.
func (m *Machine) writeRescueArchive(lines []string, stdout io.Writer) error {
	var names []string
	for _, line := range lines {
		if name := strings.TrimPrefix(line, "."); m.files[name] != nil {
			names = append(names, name)
		}
	}
	return m.writeTar(names, stdout)
}
