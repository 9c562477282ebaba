package fakes

import (
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
)

// printUnsavedFiles simulates unsaved.sh.
func (m *Machine) printUnsavedFiles(patterns []string, w io.Writer) {
	patterns = append([]string{"/dev", "/proc", "/sys"}, patterns...) // mounts without a disk
	byLocation := map[string][]string{}
	for name, f := range m.files {
		if f.Mode.IsRegular() && len(f.Data) > 0 && !isPruned(patterns, name) {
			at := locationOf(name)
			byLocation[at] = append(byLocation[at], name)
		}
	}

	for _, at := range slices.Sorted(maps.Keys(byLocation)) {
		names := slices.Sorted(slices.Values(byLocation[at]))
		size := 0
		for _, name := range names {
			size += len(m.files[name].Data)
		}
		largest := slices.MaxFunc(names, func(a, b string) int { return len(m.files[a].Data) - len(m.files[b].Data) })
		fmt.Fprintf(w, "%d %d %s\t%s\n", len(names), size, maskControls(at), maskControls(largest))
	}
	fmt.Fprintln(w, "complete")
}

// isPruned reports whether find skips the file or one of its parent directories.
func isPruned(patterns []string, name string) bool {
	if name == path.Dir(name) {
		return false
	}
	if isPruned(patterns, path.Dir(name)) || strings.HasPrefix(path.Base(name), ".lifecycle-restore-") {
		return true
	}
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		matches, _ := path.Match(pattern, name)
		return matches
	})
}

// locationOf returns the path under which a file is reported, such as /var/lib/redis for
// /var/lib/redis/dump.rdb.
func locationOf(name string) string {
	shared := []string{
		"/", "/etc", "/home", "/media", "/mnt", "/opt", "/srv", "/usr", "/usr/local",
		"/var", "/var/lib", "/var/lib/private", "/var/local", "/var/opt", "/var/snap", "/var/spool",
	}
	for !slices.Contains(shared, path.Dir(name)) {
		name = path.Dir(name)
	}
	return name
}

func maskControls(name string) string {
	masked := []byte(name)
	for i, c := range masked {
		if c < ' ' {
			masked[i] = '?'
		}
	}
	return string(masked)
}
