package hostservice

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// Use is a process that works in a directory, or has a file open for writing. A container also
// uses each directory that it mounts for writing.
type Use struct {
	PID  int
	Unit string // "" for a process outside any service
	Path string // absolute

	isWorkingDir bool
}

// FindUses returns the uses of the absolute paths, and of everything beneath them. It ignores
// pods and login sessions.
func FindUses(ctx context.Context, m machine.Machine, paths []string) (uses []Use, err error) {
	if len(paths) == 0 {
		return nil, nil
	}
	listing, err := query(ctx, m, machine.ScriptCommand("ncn.file-users", machine.PrefixWithCount(paths)...))
	if err != nil {
		return nil, fmt.Errorf("cannot list the open files of the node: %w", err)
	}

	for line := range strings.Lines(listing) {
		pid, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		unit, name, _ := strings.Cut(rest, " ")
		use := Use{Path: path.Join("/", name), isWorkingDir: strings.HasSuffix(name, "/")}
		use.PID, _ = strconv.Atoi(pid)
		if unitName.MatchString(unit) {
			use.Unit = unit
		}
		uses = append(uses, use)
	}
	return uses, nil
}

// Dir returns the directory that is in use.
func (u Use) Dir() string {
	if u.isWorkingDir {
		return u.Path
	}
	return path.Dir(u.Path)
}

// IsEndedByStopping reports whether stopping the database is expected to end the use.
func (u Use) IsEndedByStopping(s Status) bool {
	isInDir := u.isIn(s.Dir)
	// The service may shut down a virtual machine or a container that runs outside its cgroup.
	mayBeGuest := u.Unit == "" || u.Unit == "docker.service"
	if mayBeGuest && isInDir && s.HasUnit() {
		return true
	}

	// A database may also write elsewhere, such as to a log. But if it does so while its declared
	// directory is empty, the declaration probably names the wrong directory.
	isDeclarationPlausible := isInDir || s.HasData
	return isDeclarationPlausible && u.BelongsTo(s)
}

func (u Use) isIn(dir string) bool { return strings.HasPrefix(u.Path+"/", dir+"/") }

// BelongsTo reports whether stopping the database stops the process's unit.
func (u Use) BelongsTo(s Status) bool { return slices.Contains(s.affected, u.Unit) }

// OnePerUnit returns the use that most likely shows the data directory of each unit: its working
// directory, or else its file with the shortest directory name. The result is sorted by unit.
func OnePerUnit(uses []Use) []Use {
	rank := func(u Use) int {
		if u.isWorkingDir {
			return 0
		}
		return 1
	}
	sorted := slices.SortedFunc(slices.Values(uses), func(a, b Use) int {
		return cmp.Or(cmp.Compare(a.Unit, b.Unit), cmp.Compare(rank(a), rank(b)),
			cmp.Compare(len(a.Dir()), len(b.Dir())))
	})
	return slices.CompactFunc(sorted, func(a, b Use) bool { return a.Unit == b.Unit })
}
