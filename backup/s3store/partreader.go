package s3store

import (
	"context"
	"io"

	"github.com/ncnkit/lifecycle"
)

// firstReadSize is the initial size of the first part's buffer. The buffer grows with the object,
// because most objects are much smaller than a part, and many nodes may be backed up at once.
const firstReadSize = 64 << 10 // bytes

// part is a piece of an object.
type part struct {
	number int32 // from 1
	data   []byte
	last   bool
}

// partReader splits a stream of unknown length into parts. It needs memory for Concurrency + 1
// parts.
type partReader struct {
	r         io.Reader
	s         *Store
	free      chan []byte
	allocated int
	lookahead []byte // the byte that was read ahead to detect the end
	n         int32
	total     int64
	err       error // the error that ended the stream
}

func newPartReader(r io.Reader, s *Store) *partReader {
	return &partReader{r: r, s: s, free: make(chan []byte, s.cfg.Concurrency+1)}
}

// nextPart reads a part, and waits for a free buffer if necessary.
func (in *partReader) nextPart(ctx context.Context) (part, error) {
	var buf []byte
	if in.n == 0 {
		buf = in.s.alloc(firstReadSize)
	} else {
		var err error
		if buf, err = in.acquireBuffer(ctx); err != nil {
			return part{}, err
		}
	}
	n := copy(buf, in.lookahead)
	in.lookahead = nil
	more, err := in.fillBuffer(ctx, buf[n:])
	n += more
	for err == nil && int64(len(buf)) < in.s.cfg.PartSize {
		buf = in.growFirstBuffer(ctx, buf)
		more, err = in.fillBuffer(ctx, buf[n:])
		n += more
	}
	if err == nil {
		var one [1]byte
		more, err = in.fillBuffer(ctx, one[:])
		in.lookahead = one[:more]
	}
	in.n++
	in.total += int64(n)
	p := part{number: in.n, data: buf[:n], last: err == io.EOF}
	switch {
	case err != nil && err != io.EOF:
		return part{}, newNotStoredError(err)
	case in.total > in.s.cfg.MaxObjectSize || in.n == maxParts && !p.last:
		return part{}, lifecycle.Precondition.Errorf("nothing was stored: the object is larger than %d bytes; raise "+
			"Config.PartSize or Config.MaxObjectSize", in.s.cfg.MaxObjectSize)
	}
	return p, nil
}

// growFirstBuffer returns a larger copy of buf, of at most the size of a part.
func (in *partReader) growFirstBuffer(ctx context.Context, buf []byte) (larger []byte) {
	if size := 8 * int64(len(buf)); size < in.s.cfg.PartSize {
		larger = in.s.alloc(size)
	} else {
		larger, _ = in.acquireBuffer(ctx) // the first part never waits
	}
	copy(larger, buf)
	return larger
}

// acquireBuffer returns memory for one part.
func (in *partReader) acquireBuffer(ctx context.Context) ([]byte, error) {
	select {
	case buf := <-in.free:
		return buf, nil
	default:
	}
	if in.allocated < cap(in.free) {
		in.allocated++
		return in.s.alloc(in.s.cfg.PartSize), nil
	}
	select {
	case buf := <-in.free:
		return buf, nil
	case <-ctx.Done():
		return nil, newNotStoredError(context.Cause(ctx))
	}
}

func newNotStoredError(err error) error {
	return lifecycle.KindOf(err).Errorf("nothing was stored: %w", err)
}

// releaseBuffer makes the memory of a part available for reuse.
func (in *partReader) releaseBuffer(p part) { in.free <- p.data[:cap(p.data)] }

// fillBuffer reads until buf is full, or returns an error, which is io.EOF at the end of the
// stream.
func (in *partReader) fillBuffer(ctx context.Context, buf []byte) (int, error) {
	n := 0
	for n < len(buf) && in.err == nil {
		if ctx.Err() != nil {
			return n, context.Cause(ctx)
		}
		var more int
		more, in.err = in.r.Read(buf[n:])
		n += more
	}
	if n < len(buf) {
		return n, in.err
	}
	return n, nil
}
