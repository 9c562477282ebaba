package dirstore

import (
	"io"
	"os"
)

// WrapFileWriter makes objects of s be written through what wrap returns.
func WrapFileWriter(s *Store, wrap func(io.Writer) io.Writer) {
	s.wrapFile = func(f *os.File) io.Writer { return wrap(f) }
}
