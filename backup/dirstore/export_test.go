package dirstore

import (
	"io"
	"os"
)

// WrapFileWriter makes s write objects through the writer that wrap returns.
func WrapFileWriter(s *Store, wrap func(io.Writer) io.Writer) {
	s.wrapFile = func(f *os.File) io.Writer { return wrap(f) }
}
