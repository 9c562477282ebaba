// Package fileinfo reads the file metadata that differ between operating systems, and derives a
// version of the content from them.
package fileinfo

import (
	"io/fs"
	"strconv"
	"sync/atomic"
	"time"
)

// TimestampResolution is the time after which another change also changes a file's timestamps.
// Within one tick of the file system, two changes may get the same timestamp.
const TimestampResolution = 50 * time.Millisecond

var versionCounter atomic.Uint64

// Version returns a version of the file's content, made of the size, timestamps and inode. A file
// that has just changed may change again without a change of its timestamps. Therefore each call
// returns a new version until TimestampResolution has passed.
func Version(info fs.FileInfo) string {
	b := strconv.AppendInt(nil, info.Size(), 16)
	b = strconv.AppendInt(append(b, '-'), info.ModTime().UnixNano(), 16)
	inode, changed := inodeAndChangeTime(info)
	b = strconv.AppendUint(append(b, '-'), inode, 16)
	b = strconv.AppendInt(append(b, '-'), changed.UnixNano(), 16)
	if time.Since(changed).Abs() < TimestampResolution {
		b = strconv.AppendUint(append(b, '-', 'u'), versionCounter.Add(1), 16)
	}
	return string(b)
}
