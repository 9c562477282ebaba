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

	"github.com/ncnkit/lifecycle/fakes"
)

// mkdir is `mkdir [-p] DIRECTORY...`.
func mkdir(c *invocation) int {
	set, dirs, ok := c.flags("-p")
	if !ok || len(dirs) == 0 {
		return c.drift()
	}
	status := 0
	for _, dir := range dirs {
		name := c.path(dir)
		if set["-p"] {
			for _, above := range ancestors(name) {
				if err := c.sh.m.Mkdir(above, c.sh.mode(0o777)|0o300); err != nil && !errors.Is(err, fs.ErrExist) {
					return c.fail(1, "cannot create directory '%s': %s", dir, reason(err))
				}
			}
		}
		err := c.sh.m.Mkdir(name, c.sh.mode(0o777))
		if err != nil && set["-p"] && errors.Is(err, fs.ErrExist) {
			if fi, serr := stat(c.sh.m, name, true); serr == nil && fi.IsDir() {
				err = nil
			}
		}
		if err != nil {
			status = c.fail(1, "cannot create directory '%s': %s", dir, reason(err))
		}
	}
	return status
}

// ancestors returns the directories above name, outermost first, without the root.
func ancestors(name string) []string {
	var above []string
	for d := path.Dir(name); d != "/" && d != "."; d = path.Dir(d) {
		above = append(above, d)
	}
	slices.Reverse(above)
	return above
}

// rm is `rm [-f] [-r] FILE...`, and -rf for both.
func rm(c *invocation) int {
	set, files, ok := c.flags("-f", "-r", "-rf")
	if !ok || len(files) == 0 {
		return c.drift()
	}
	force, recurse := set["-f"] || set["-rf"], set["-r"] || set["-rf"]
	status := 0
	for _, file := range files {
		name := c.path(file)
		fi, err := stat(c.sh.m, name, false)
		switch {
		case err != nil && force:
		case err != nil:
			status = c.fail(1, "cannot remove '%s': %s", file, reason(err))
		case name == "/":
			status = c.fail(1, "it is dangerous to operate recursively on '/'")
		case fi.IsDir() && !recurse:
			status = c.fail(1, "cannot remove '%s': Is a directory", file)
		default:
			all := []string{name}
			if fi.IsDir() {
				all = c.sh.m.Files(name)
			}
			for _, one := range slices.Backward(all) {
				if err := c.sh.m.Remove(one); err != nil {
					status = c.fail(1, "cannot remove '%s': %s", file, reason(err))
				}
			}
		}
	}
	return status
}

// mv is `mv [-f] SOURCE DEST`.
func mv(c *invocation) int {
	_, files, ok := c.flags("-f")
	if !ok || len(files) != 2 {
		return c.drift()
	}
	from, to := c.path(files[0]), c.path(files[1])
	if fi, err := stat(c.sh.m, to, true); err == nil && fi.IsDir() {
		to = path.Join(to, path.Base(from))
	}
	if err := c.sh.m.Rename(from, to); err != nil {
		if errors.Is(err, syscall.ENOENT) {
			return c.fail(1, "cannot stat '%s': %s", files[0], reason(err))
		}
		return c.fail(1, "cannot move '%s' to '%s': %s", files[0], files[1], reason(err))
	}
	return 0
}

// chmod is `chmod 0MODE FILE…`: with five digits, which is the whole mode of a directory too.
func chmod(c *invocation) int {
	if len(c.args) < 2 || len(c.args[0]) != 5 {
		return c.drift()
	}
	bits, err := strconv.ParseInt(c.args[0], 8, 64)
	if err != nil {
		return c.fail(1, "invalid mode: '%s'", c.args[0])
	}
	status := 0
	for _, name := range c.args[1:] {
		status = max(status, c.change(name, func(f *fakes.File) {
			f.Mode = f.Mode.Type() | (&tar.Header{Typeflag: tar.TypeReg, Mode: bits}).FileInfo().Mode()
		}))
	}
	return status
}

// chown is `chown UID:GID FILE`.
func chown(c *invocation) int {
	var uid, gid int
	if len(c.args) != 2 {
		return c.drift()
	}
	if _, err := fmt.Sscanf(c.args[0], "%d:%d", &uid, &gid); err != nil {
		return c.drift()
	}
	return c.change(c.args[1], func(f *fakes.File) { f.UID, f.GID = uid, gid })
}

func (c *invocation) change(name string, do func(*fakes.File)) int {
	f, err := c.sh.m.Lstat(c.path(name))
	if err == nil {
		do(&f)
		err = c.sh.m.Put(c.path(name), f)
	}
	if err != nil {
		return c.fail(1, "cannot access '%s': %s", name, reason(err))
	}
	return 0
}

// head is `head -c 1024 /dev/zero`.
func head(c *invocation) int {
	if !c.are("-c", "1024", "/dev/zero") {
		return c.drift()
	}
	_, _ = c.out.Write(make([]byte, 1024))
	return 0
}

// statFile is `stat -c %f:%u:%g FILE`: the mode as inode(7) has it, in hex, and the owner. The format %.9Y prints the modification time.
func statFile(c *invocation) int {
	if len(c.args) != 3 || c.args[0] != "-c" || c.args[1] != "%f:%u:%g" && c.args[1] != "%.9Y" {
		return c.drift()
	}
	f, err := c.sh.m.Lstat(c.path(c.args[2]))
	if err != nil {
		return c.fail(1, "cannot statx '%s': %s", c.args[2], reason(err))
	}
	if c.args[1] == "%.9Y" {
		c.printf("%d.%09d\n", f.ModTime.Unix(), f.ModTime.Nanosecond())
		return 0
	}
	kind := int64(0x8000)
	switch {
	case f.Mode.IsDir():
		kind = 0x4000
	case f.Mode&fs.ModeSymlink != 0:
		kind = 0xa000
	}
	c.printf("%x:%d:%d\n", kind|special(f.Mode)|int64(f.Mode.Perm()), f.UID, f.GID)
	return 0
}

// readlink is `readlink -n FILE`.
func readlink(c *invocation) int {
	if len(c.args) != 2 || c.args[0] != "-n" {
		return c.drift()
	}
	f, err := c.sh.m.Lstat(c.path(c.args[1]))
	if err != nil || f.Mode&fs.ModeSymlink == 0 {
		return 1
	}
	c.printf("%s", f.Link)
	return 0
}

// tree returns what is at and under name, each directory before its content, siblings by name.
func tree(m *fakes.Machine, name string) []string {
	files := m.Files(name)
	slices.SortStableFunc(files, func(a, b string) int { return slices.Compare(strings.Split(a, "/"), strings.Split(b, "/")) })
	return files
}

// findChanged is `find PATH ( -type f -o -type l ) -cnewer FILE`.
func findChanged(c *invocation) int {
	if len(c.args) != 10 || strings.Join(c.args[1:9], " ") != "( -type f -o -type l ) -cnewer" {
		return c.drift()
	}
	since, err := c.sh.m.Stat(c.path(c.args[9]))
	if err != nil {
		return c.fail(1, "'%s': %s", c.args[9], reason(err))
	}
	for _, name := range c.sh.m.FindChanged(c.path(c.args[0]), since.ModTime) {
		fmt.Fprintln(c.out, name)
	}
	return 0
}
