package bootsrv

import (
	"context"
	"io"
	"time"
)

// Content provides the files to serve, under slash-separated names as [io/fs.ValidPath] defines
// them:
//
//	kickstarts/<name>                    kickstart files, ZTP scripts, Ignition configs
//	clientpkgs/{rpm,deb,tar}/<name>      client packages
//	ignition/{x86_64,aarch64}/ignition   the Ignition binary
//	install/<name>                       what the head node's installers need
//
// Implementations are safe for concurrent use.
type Content interface {
	// Open opens a regular file. An invalid name, a directory, a device or a link out of the
	// content is a NotFound error.
	Open(ctx context.Context, name string) (*File, error)
	// List returns the names of the regular files directly in dir, sorted. A missing directory has
	// no files, and is not an error.
	List(ctx context.Context, dir string) ([]string, error)
}

// Storer is an optional interface of a [Content] that can store converted packages.
type Storer interface {
	// Store saves the output of write under name atomically: Open never returns an incomplete file.
	// Store does not replace an existing file.
	Store(ctx context.Context, name string, write func(io.Writer) error) error
}

// File is an open file. A File belongs to one goroutine, which closes Body.
type File struct {
	Body     io.ReadSeekCloser // if possible an *os.File, which the kernel can copy to the connection
	Size     int64             // bytes
	Modified time.Time         // time of the last change
	Version  string            // changes whenever the content changes; printable ASCII without quotes
}
