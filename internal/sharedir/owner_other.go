//go:build !unix

package sharedir

import (
	"io/fs"
	"os"
)

func ownerOf(fs.FileInfo) (uid, gid int) { return os.Geteuid(), os.Getegid() }
