package disk

import (
	"slices"

	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// subvolume is a btrfs subvolume that is not a read-only snapshot.
type subvolume struct {
	id   string
	path string // from the top of the file system; "/" if the subvolumes could not be listed
}

// listUnmountedSubvolumes returns the subvolumes that are not visible under any mount, and which
// the scan therefore misses. Nested subvolumes, such as Docker's, count as part of their parent.
func (l *layer) listUnmountedSubvolumes(mounts []Mount) (data []Content) {
	unmounted := slices.DeleteFunc(slices.Clone(l.subvolumes), func(s subvolume) bool {
		return slices.ContainsFunc(mounts, func(m Mount) bool {
			// SUSE keeps the root in /@/.snapshots/N/snapshot, and never mounts the empty /@.
			enclosesSystem := m.Target == "/" && s.path != "/" && pathtree.IsWithin(m.root, s.path)
			return enclosesSystem || m.root == "/" || pathtree.IsWithin(s.path, m.root)
		})
	})

	for _, s := range unmounted {
		isParent := func(other subvolume) bool { return other != s && pathtree.IsWithin(s.path, other.path) }
		switch {
		case s.path == "/":
			data = append(data, l.newContent("btrfs whose subvolumes could not be listed"))
		case !slices.ContainsFunc(unmounted, isParent):
			c := l.newContent("unmounted subvolume " + s.path[1:])
			c.Name += s.path
			c.Identity += "/" + s.id
			data = append(data, c)
		}
	}
	return data
}
