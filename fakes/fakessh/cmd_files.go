package fakessh

import (
	"archive/tar"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// runMkdir simulates `mkdir [-p] DIRECTORY...`.
func runMkdir(c *invocation) int {
	set, dirs, ok := c.parseFlags("-p")
	if !ok || len(dirs) == 0 {
		return c.failUnsupportedArgs()
	}
	status := 0
	for _, dir := range dirs {
		name := c.absPath(dir)
		if set["-p"] {
			for _, above := range parentDirs(name) {
				if err := c.sh.system.Mkdir(above, c.sh.applyUmask(0o777)|0o300); err != nil &&
					!errors.Is(err, fs.ErrExist) {
					return c.failWithMessage(1, "cannot create directory '%s': %s", dir, errnoText(err))
				}
			}
		}
		err := c.sh.system.Mkdir(name, c.sh.applyUmask(0o777))
		if err != nil && set["-p"] && errors.Is(err, fs.ErrExist) {
			if fi, serr := statFile(c.sh.m, name, true); serr == nil && fi.IsDir() {
				err = nil
			}
		}
		if err != nil {
			status = c.failWithMessage(1, "cannot create directory '%s': %s", dir, errnoText(err))
		}
	}
	return status
}

// parentDirs returns the directories above name, outermost first, without the root.
func parentDirs(name string) []string {
	var above []string
	for d := path.Dir(name); d != "/" && d != "."; d = path.Dir(d) {
		above = append(above, d)
	}
	slices.Reverse(above)
	return above
}

// runRm simulates `rm [-f] [-r] FILE...`, and -rf for both.
func runRm(c *invocation) int {
	set, files, ok := c.parseFlags("-f", "-r", "-rf")
	if !ok || len(files) == 0 {
		return c.failUnsupportedArgs()
	}
	force, recurse := set["-f"] || set["-rf"], set["-r"] || set["-rf"]
	status := 0
	for _, file := range files {
		name := c.absPath(file)
		fi, err := statFile(c.sh.m, name, false)
		switch {
		case err != nil && force:
		case err != nil:
			status = c.failWithMessage(1, "cannot remove '%s': %s", file, errnoText(err))
		case name == "/":
			status = c.failWithMessage(1, "it is dangerous to operate recursively on '/'")
		case fi.IsDir() && !recurse:
			status = c.failWithMessage(1, "cannot remove '%s': Is a directory", file)
		default:
			all := []string{name}
			if fi.IsDir() {
				all = c.sh.m.ListPathsUnder(name)
			}
			for _, one := range slices.Backward(all) {
				if err := c.sh.m.Remove(one); err != nil {
					status = c.failWithMessage(1, "cannot remove '%s': %s", file, errnoText(err))
				}
			}
		}
	}
	return status
}

// runMv simulates `mv [-f] SOURCE DEST`.
func runMv(c *invocation) int {
	_, files, ok := c.parseFlags("-f")
	if !ok || len(files) != 2 {
		return c.failUnsupportedArgs()
	}
	from, to := c.absPath(files[0]), c.absPath(files[1])
	if fi, err := statFile(c.sh.m, to, true); err == nil && fi.IsDir() {
		to = path.Join(to, path.Base(from))
	}
	if err := c.sh.system.Rename(from, to); err != nil {
		if errors.Is(err, syscall.ENOENT) {
			return c.failWithMessage(1, "cannot stat '%s': %s", files[0], errnoText(err))
		}
		return c.failWithMessage(1, "cannot move '%s' to '%s': %s", files[0], files[1], errnoText(err))
	}
	return 0
}

// runChmod simulates `chmod 0MODE FILE…`. MODE needs five digits, which also sets the complete mode
// of a directory.
func runChmod(c *invocation) int {
	if len(c.args) < 2 || len(c.args[0]) != 5 {
		return c.failUnsupportedArgs()
	}
	bits, err := strconv.ParseInt(c.args[0], 8, 64)
	if err != nil {
		return c.failWithMessage(1, "invalid mode: '%s'", c.args[0])
	}
	status := 0
	for _, name := range c.args[1:] {
		status = max(status, c.updateFileMetadata(name, func(f *fakes.File) {
			f.Mode = f.Mode.Type() | (&tar.Header{Typeflag: tar.TypeReg, Mode: bits}).FileInfo().Mode()
		}))
	}
	return status
}

// runChown simulates `chown UID:GID FILE`.
func runChown(c *invocation) int {
	var uid, gid int
	if len(c.args) != 2 {
		return c.failUnsupportedArgs()
	}
	if _, err := fmt.Sscanf(c.args[0], "%d:%d", &uid, &gid); err != nil {
		return c.failUnsupportedArgs()
	}
	return c.updateFileMetadata(c.args[1], func(f *fakes.File) { f.UID, f.GID = uid, gid })
}

func (inv *invocation) updateFileMetadata(name string, do func(*fakes.File)) int {
	f, err := fakeaccess.MachineOf(inv.sh.m).Lstat(inv.absPath(name))
	if err == nil {
		do(&f)
		err = inv.sh.m.PutFile(inv.absPath(name), f)
	}
	if err != nil {
		return inv.failWithMessage(1, "cannot access '%s': %s", name, errnoText(err))
	}
	return 0
}

// runHead simulates `head -c 1024 /dev/zero`.
func runHead(c *invocation) int {
	if !c.argsEqual("-c", "1024", "/dev/zero") {
		return c.failUnsupportedArgs()
	}
	_, _ = c.out.Write(make([]byte, 1024))
	return 0
}

// runStat simulates `stat -c %f:%u:%g FILE`: the mode as inode(7) has it, in hex, and the owner.
// The format %.9Y prints the modification time.
func runStat(c *invocation) int {
	if len(c.args) < 3 || c.args[0] != "-c" || !slices.Contains([]string{"%f:%u:%g", "%.9Y", "%.9W"}, c.args[1]) {
		return c.failUnsupportedArgs()
	}
	status := 0
	for _, name := range c.args[2:] {
		status = max(status, printStat(c, name))
	}
	return status
}

func printStat(c *invocation, name string) int {
	f, err := fakeaccess.MachineOf(c.sh.m).Lstat(c.absPath(name))
	if err != nil {
		return c.failWithMessage(1, "cannot statx '%s': %s", name, errnoText(err))
	}
	if t, isTime := map[string]time.Time{"%.9Y": f.ModTime, "%.9W": f.BirthTime}[c.args[1]]; isTime {
		c.printf("%d.%09d\n", max(0, t.Unix()), t.Nanosecond()) // 0 is an unknown time
		return 0
	}
	kind := int64(0x8000)
	switch {
	case f.Mode.IsDir():
		kind = 0x4000
	case f.Mode&fs.ModeSymlink != 0:
		kind = 0xa000
	}
	c.printf("%x:%d:%d\n", kind|specialModeBits(f.Mode)|int64(f.Mode.Perm()), f.UID, f.GID)
	return 0
}

// runReadlink simulates `readlink -n FILE`.
func runReadlink(c *invocation) int {
	if len(c.args) != 2 || c.args[0] != "-n" {
		return c.failUnsupportedArgs()
	}
	f, err := fakeaccess.MachineOf(c.sh.m).Lstat(c.absPath(c.args[1]))
	if err != nil || f.Mode&fs.ModeSymlink == 0 {
		return 1
	}
	c.printf("%s", f.Link)
	return 0
}

// listTree returns name and all paths under it: each directory before its content, and siblings
// sorted by name.
func listTree(m *fakes.Machine, name string) []string {
	files := m.ListPathsUnder(name)
	slices.SortStableFunc(files, func(a, b string) int {
		return slices.Compare(strings.Split(a, "/"), strings.Split(b, "/"))
	})
	return files
}

// runFind simulates `find PATH ( -type f -o -type l ) -cnewer FILE`.
func runFind(c *invocation) int {
	if len(c.args) != 10 || strings.Join(c.args[1:9], " ") != "( -type f -o -type l ) -cnewer" {
		return c.failUnsupportedArgs()
	}
	since, err := c.sh.m.Stat(c.absPath(c.args[9]))
	if err != nil {
		return c.failWithMessage(1, "'%s': %s", c.args[9], errnoText(err))
	}
	for _, name := range c.sh.system.FilesChangedAfter(c.absPath(c.args[0]), since.ModTime) {
		fmt.Fprintln(c.out, name)
	}
	return 0
}
