package volume

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// The states that volumes.sh prints.
const (
	stateUnknown = ""
	stateAbsent  = "absent"
	stateEmpty   = "empty"
	stateData    = "data"
	stateDevice  = "device"
	stateSpecial = "special" // a socket, a pipe or a character device
)

// location is what a volume's path resolves to. For an unreachable node, only the path is known.
type location struct {
	path   string // with symbolic links resolved
	state  string
	links  []string // symbolic links that were followed, except for udev's
	mount  mount    // the mount that holds the path; zero for the root file system or a device
	mounts []string // all mount points of the node
	nested []string // mount points of local file systems beneath the path
}

type mount struct{ target, fsType string }

// isVolatile reports whether each reboot empties the file system.
func (m mount) isVolatile() bool {
	return slices.Contains([]string{"tmpfs", "ramfs", "devtmpfs", "hugetlbfs", "proc", "sysfs"}, m.fsType)
}

func (m mount) isRemote() bool {
	return slices.Contains([]string{
		"nfs", "nfs4", "cifs", "smb3", "ceph", "lustre", "gpfs", "beegfs", "dvs", "wekafs", "panfs", "afs", "9p",
		"virtiofs", "fuse.glusterfs", "fuse.ceph-fuse", "fuse.s3fs", "fuse.sshfs", "fuse.juicefs", "fuse.rclone",
	}, m.fsType)
}

// locate queries the node and sets the location of each volume that has a path.
func locate(ctx context.Context, m machine.Machine, volumes []Volume) error {
	var paths []string
	for _, v := range volumes {
		if v.path != "" {
			paths = append(paths, v.path)
		}
	}
	if len(paths) == 0 {
		return nil
	}

	cmd := machine.ScriptCommand("ncn.volumes", machine.PrefixWithCount(paths)...)
	out, err := output.Collect(ctx, m.Run, cmd)
	if err != nil {
		return fmt.Errorf("the paths of the node's volumes cannot be read: %w; check its file systems", err)
	}
	found := parseLocations(string(out.Stdout), len(paths))
	if len(found) != len(paths) {
		return lifecycle.Precondition.Errorf("the node reported %d of its %d volumes; check its file systems",
			len(found), len(paths))
	}

	for i, v := range volumes {
		if v.path != "" {
			volumes[i].location = found[0]
			found = found[1:]
		}
	}
	return nil
}

// maxMounts is the default of fs.mount-max in Linux.
const maxMounts = 100_000

// parseLocations parses the output of volumes.sh. It returns nil if the listing has more mounts
// than a node can have, or more locations than expected. Each location copies the mounts, so a
// small listing could otherwise exhaust the memory.
func parseLocations(listing string, expected int) (found []location) {
	var links, targets []string
	mounts := map[string]mount{}
	for line := range strings.Lines(listing) {
		switch word, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " "); word {
		case "mount":
			if m := parseMount(rest); m.target != "/" {
				mounts[m.target] = m
				targets = append(targets, m.target)
			}
		case "link":
			if !pathtree.IsWithin(rest, "/dev") {
				links = append(links, rest)
			}
		case stateAbsent, stateEmpty, stateData, stateDevice, stateSpecial:
			l := location{path: rest, state: word, links: links, mounts: targets}
			if word != stateDevice {
				l.mount = mounts[findInnermost(targets, rest)]
			}
			l.nested = slices.DeleteFunc(slices.Clone(targets), func(target string) bool {
				isNested := target != rest && pathtree.IsWithin(target, rest)
				return !isNested || mounts[target].isVolatile() || mounts[target].isRemote()
			})
			found = append(found, l)
			links = nil
		}

		if len(targets) > maxMounts || len(found) > expected {
			return nil
		}
	}
	return found
}

func parseMount(fields string) mount {
	target, fsType, _ := strings.Cut(fields, " ")
	if plain, err := strconv.Unquote(`"` + strings.ReplaceAll(target, `"`, `\"`) + `"`); err == nil {
		target = plain
	}
	return mount{target, fsType}
}
