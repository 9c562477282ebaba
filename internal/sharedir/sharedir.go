// Package sharedir keeps one account from creating files that lock the others out of a directory.
//
// A directory that is group-writable and setgid is shared: every member of its group may write
// there, except root. Any other directory is private to its owner, unless it belongs to root and
// others may write to it, like a container's volume.
package sharedir

import (
	"errors"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/ncnkit/lifecycle"
)

const (
	root = 0

	groupWrite  = 0o020
	othersWrite = 0o002
)

// Access creates files in a directory and beneath it. The zero value creates private files.
type Access struct {
	isShared bool
	gid      int
}

// Check returns the Access with which to create files in dir. The error is Denied if this process's
// account must not write to dir, or create it. An empty path is not checked.
func Check(dir string) (Access, error) {
	if dir == "" {
		return Access{}, nil
	}
	info, err := os.Stat(dir)
	if err != nil { // The write will create the directory, or report the error.
		return Access{}, checkMayCreate(dir)
	}

	uid, gid := ownerOf(info)
	mode := info.Mode()
	// Group-writable alone is not enough, because umask 002 makes every directory so.
	isShared := mode&fs.ModeSetgid != 0 && mode&groupWrite != 0
	isWorldVolume := uid == root && mode&othersWrite != 0
	isGroupVolume := uid == root && mode&groupWrite != 0

	switch {
	case isShared && os.Geteuid() == root: // With a symbolic link, a member could make root overwrite any file.
		return Access{}, lifecycle.Denied.Errorf(
			"the directory %s is shared by the group %s; run the command as a member, not as root", dir, nameGroup(gid))
	case isShared && isMemberOf(gid):
		return Access{isShared: true, gid: gid}, nil
	case isShared && !isWorldVolume: // Not even the owner could give new files to the group.
		return Access{}, lifecycle.Denied.Errorf(
			"the directory %s is shared by the group %s; join that group and log in again", dir, nameGroup(gid))
	case uid == os.Geteuid(), isWorldVolume, isGroupVolume:
		return Access{}, nil
	}
	return Access{}, lifecycle.Denied.Errorf(
		"the directory %s belongs to another account; run the command with sudo -u %s", dir, nameUser(uid))
}

// checkMayCreate keeps root from creating a directory among the files of an account that could not
// use it afterwards.
func checkMayCreate(dir string) error {
	if uid := findOwner(dir); os.Geteuid() == root && uid != root {
		return lifecycle.Denied.Errorf("the directory %s does not exist, and its parent belongs to another account; "+
			"run the command with sudo -u %s, or create the directory if root should own it", dir, nameUser(uid))
	}
	return nil
}

// FileMode returns the mode for new files: 0660 in a shared directory, and otherwise 0600.
func (a Access) FileMode() fs.FileMode {
	if a.isShared {
		return 0o660
	}
	return 0o600
}

// OpenFile is [os.OpenFile] for a file that the flags may create.
func (a Access) OpenFile(name string, flag int) (*os.File, error) {
	f, err := os.OpenFile(name, flag, a.FileMode())
	if err != nil {
		return nil, err
	}
	if err := a.share(f, a.FileMode()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Mkdir is [os.Mkdir] with the mode 2770 in a shared directory, and otherwise 0700.
func (a Access) Mkdir(name string) error {
	if !a.isShared {
		return os.Mkdir(name, 0o700)
	}

	if err := os.Mkdir(name, 0o770); err != nil {
		return err
	}
	dir, err := os.Open(name)
	if err != nil {
		return err
	}
	defer dir.Close()

	err = a.share(dir, fs.ModeDir|fs.ModeSetgid|0o770)
	if errors.Is(err, fs.ErrPermission) {
		// systemd's RestrictSUIDSGID forbids the setgid bit. We can do without it, because share
		// sets the group of each new file.
		return dir.Chmod(0o770)
	}
	return err
}

// share sets a file's group and mode, regardless of the umask. It skips other accounts' files,
// which only their owners can change.
func (a Access) share(f *os.File, mode fs.FileMode) error {
	if !a.isShared {
		return nil
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}

	uid, gid := ownerOf(info)
	isDone := gid == a.gid && info.Mode() == mode
	if isDone || uid != os.Geteuid() {
		return nil
	}
	if err := f.Chown(-1, a.gid); err != nil {
		return err
	}
	return f.Chmod(mode)
}

// findOwner returns the owner of a file, or of its nearest parent that exists.
func findOwner(path string) (uid int) {
	for ; ; path = filepath.Dir(path) {
		if info, err := os.Stat(path); err == nil {
			uid, _ = ownerOf(info)
			return uid
		}
		if path == filepath.Dir(path) {
			return root
		}
	}
}

func isMemberOf(gid int) bool {
	groups, _ := os.Getgroups()
	return gid == os.Getegid() || slices.Contains(groups, gid)
}

func nameUser(uid int) string {
	if u, err := user.LookupId(strconv.Itoa(uid)); err == nil {
		return u.Username
	}
	return "'#" + strconv.Itoa(uid) + "'"
}

func nameGroup(gid int) string {
	if g, err := user.LookupGroupId(strconv.Itoa(gid)); err == nil {
		return g.Name
	}
	return strconv.Itoa(gid)
}
