package disks

import (
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
)

// PrintDetails prints the lines that mounts.sh collects from lsblk 2.38.1, and from vgs and lvs of
// LVM 2.03.16. Partitions have no type, and all volumes are linear.
func (s *Set) PrintDetails(w io.Writer) {
	groups := map[string]map[string]int64{}
	for _, d := range s.ListDevices("") {
		fmt.Fprintf(w, "device %s %[1]s %s  \n", d.Name, d.UUID)
		if group := VolumeGroup(&d); group != "" && group != "-" {
			sizes := s.listVolumeSizes(&d)
			maps.Copy(sizes, groups[group])
			groups[group] = sizes
		}
	}

	for _, group := range slices.Sorted(maps.Keys(groups)) {
		sizes := groups[group]
		fmt.Fprintln(w, "group", group, len(sizes))
		for _, name := range slices.Sorted(maps.Keys(sizes)) {
			fmt.Fprintln(w, "volume", group, name, stableid.UUID(group, name), sizes[name], "public linear")
		}
	}
}

// listVolumeSizes returns the active and inactive volumes of an LVM member, by name.
func (s *Set) listVolumeSizes(member *blockdev.Device) map[string]int64 {
	volumes := slices.Clone(member.Children)
	for _, v := range s.inactive {
		if v.on.Name == member.Name {
			volumes = append(volumes, v.volume)
		}
	}

	sizes := map[string]int64{}
	for _, v := range volumes {
		// The device mapper names a volume GROUP-VOLUME, and doubles the hyphens within both parts.
		sizes[path.Base(strings.NewReplacer("--", "-", "-", "/").Replace(v.Name))] = v.Size
	}
	for _, name := range member.InactiveVolumes {
		sizes[name] = 1 << 30
	}
	return sizes
}
