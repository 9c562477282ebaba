//go:build !unix

package fileinfo

import (
	"io/fs"
	"time"
)

// inodeAndChangeTime returns 0 and the time of modification, because package os has no inodes on
// this system.
func inodeAndChangeTime(info fs.FileInfo) (inode uint64, changed time.Time) { return 0, info.ModTime() }

// HardLinkCount returns 1, because package os does not report hard links on this system.
func HardLinkCount(fs.FileInfo) uint64 { return 1 }
