package fileinfo

import (
	"io/fs"
	"syscall"
	"time"
)

// inodeAndChangeTime returns a file's inode and ctime. Unlike the mtime, no program can set the
// ctime.
func inodeAndChangeTime(info fs.FileInfo) (inode uint64, changed time.Time) {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, info.ModTime()
	}
	return st.Ino, time.Unix(st.Ctim.Unix())
}

// HardLinkCount returns how many names a file has.
func HardLinkCount(info fs.FileInfo) uint64 {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 1
	}
	return uint64(st.Nlink) //nolint:unconvert // 32 bits on arm64
}
