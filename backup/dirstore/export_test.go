package dirstore

import (
	"io"
	"os"

	"github.com/ncnkit/lifecycle/backup"
)

// WrapFileWriter makes s write objects through the writer that wrap returns.
func WrapFileWriter(s backup.Store, wrap func(io.Writer) io.Writer) {
	s.(*dirStore).wrapFile = func(f *os.File) io.Writer { return wrap(f) }
}
