package backup

import (
	"context"
	"encoding/hex"
	"errors"
	"hash"
	"io"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/deadline"
)

// hashingContextReader reads from a store until the context ends, and keeps the store's own error,
// which the layers above would wrap.
type hashingContextReader struct {
	ctx  context.Context
	r    io.Reader
	hash hash.Hash // nil: not hashed
	n    int64     // bytes read
	err  error     // the first error other than io.EOF
}

func (s *hashingContextReader) Read(p []byte) (int, error) {
	if s.err == nil {
		s.err = s.ctx.Err()
	}
	if s.err != nil {
		return 0, s.err
	}
	n, err := s.r.Read(p)
	s.n += int64(n)
	if n > 0 || err == io.EOF {
		deadline.ReportProgress(s.ctx)
	}
	if s.hash != nil {
		s.hash.Write(p[:n])
	}
	if err != nil && err != io.EOF {
		s.err = err
	}
	return n, err
}

// newStoreReadError returns the error for a failed read from the store. Without a kind, the error
// is Unavailable, because most stores have no kind for a broken connection.
func newStoreReadError(key string, err error) error {
	kind := lifecycle.KindOf(err)
	if kind == lifecycle.Internal {
		kind = lifecycle.Unavailable
	}
	return kind.Errorf("reading %s from the store: %w; try again", key, err)
}

// limitedReader counts the bytes read, up to a limit. err is the first error other than io.EOF.
type limitedReader struct {
	r     io.Reader
	limit int64
	hash  hash.Hash // nil: not hashed
	n     int64
	err   error
}

func (m *limitedReader) Read(p []byte) (int, error) {
	if m.err != nil {
		return 0, m.err
	}
	n, err := m.r.Read(p)
	m.n += int64(n)
	if m.hash != nil {
		m.hash.Write(p[:n])
	}
	if m.n > m.limit {
		err = preconditionErrorf("the tar is larger than the permitted %d bytes", m.limit)
	}
	if err != nil && err != io.EOF {
		m.err = err
	}
	return n, err
}

// countingWriter counts the bytes written. err is the first error.
type countingWriter struct {
	w   io.Writer
	n   int64
	err error
}

func (t *countingWriter) Write(p []byte) (int, error) {
	n, err := t.w.Write(p)
	t.n += int64(n)
	if t.err == nil {
		t.err = err
	}
	return n, err
}

func hexDigest(h hash.Hash) string { return hex.EncodeToString(h.Sum(nil)) }

// errReaderStopped is the error of a pipe's writer when the reader ended early.
var errReaderStopped = errors.New("the archive was not read to the end")
