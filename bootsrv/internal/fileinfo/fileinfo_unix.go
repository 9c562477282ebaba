//go:build unix && !linux

package fileinfo

import (
	"io/fs"
	"syscall"
	"time"
)

// inodeAndChangeTime returns a file's inode and mtime. The ctime would be safer, but its field
// differs between systems.
func inodeAndChangeTime(info fs.FileInfo) (inode uint64, changed time.Time) {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, info.ModTime()
	}
	return uint64(st.Ino), info.ModTime() //nolint:unconvert // its width differs
}

// HardLinkCount returns how many names a file has.
func HardLinkCount(info fs.FileInfo) uint64 {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 1
	}
	return uint64(st.Nlink) //nolint:unconvert // its width differs
}
