package backup

import (
	"context"
	"encoding/hex"
	"errors"
	"hash"
	"io"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/deadline"
	"github.com/ncnkit/lifecycle/internal/tarfile"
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

func (r *hashingContextReader) Read(p []byte) (int, error) {
	if r.err == nil {
		r.err = r.ctx.Err()
	}
	if r.err != nil {
		return 0, r.err
	}

	n, err := r.r.Read(p)
	r.n += int64(n)
	if n > 0 || err == io.EOF {
		deadline.ReportProgress(r.ctx)
	}
	if r.hash != nil {
		r.hash.Write(p[:n])
	}
	if err != nil && err != io.EOF {
		r.err = err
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

func (r *limitedReader) Read(p []byte) (int, error) {
	if r.err != nil {
		return 0, r.err
	}

	n, err := r.r.Read(p)
	r.n += int64(n)
	if r.hash != nil {
		r.hash.Write(p[:n])
	}

	if r.n > r.limit {
		err = r.newLimitError()
	}
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}

// countHoles counts the holes of a sparse file as if they had been read, in whole blocks.
func (r *limitedReader) countHoles(size int64) error {
	if size > r.limit-r.n {
		return r.newLimitError()
	}
	r.n += tarfile.RoundUp(size)
	return nil
}

func (r *limitedReader) newLimitError() error {
	return preconditionErrorf("the tar is larger than the permitted %d bytes", r.limit)
}

// countingWriter counts the bytes written. err is the first error.
type countingWriter struct {
	w   io.Writer
	n   int64
	err error
}

func (w *countingWriter) Write(p []byte) (int, error) {
	n, err := w.w.Write(p)
	w.n += int64(n)
	if w.err == nil {
		w.err = err
	}
	return n, err
}

func hexDigest(h hash.Hash) string { return hex.EncodeToString(h.Sum(nil)) }

// errReaderStopped is the error of a pipe's writer when the reader ended early.
var errReaderStopped = errors.New("the archive was not read to the end")
