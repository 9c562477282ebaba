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
	store     *Store
	free      chan []byte // buffers whose parts have been uploaded
	allocated int         // number of full-size buffers
	lookahead []byte      // the byte that was read ahead to detect the end
	partCount int32       // parts read so far
	total     int64       // bytes read so far
	err       error       // the error that ended the stream
}

func newPartReader(r io.Reader, s *Store) *partReader {
	return &partReader{r: r, store: s, free: make(chan []byte, s.cfg.Concurrency+1)}
}

// nextPart reads a part, and waits for a free buffer if necessary.
func (pr *partReader) nextPart(ctx context.Context) (part, error) {
	buf, err := pr.nextBuffer(ctx)
	if err != nil {
		return part{}, err
	}

	data, err := pr.readPartData(ctx, buf)
	pr.partCount++
	pr.total += int64(len(data))
	isLast := err == io.EOF
	if err != nil && !isLast {
		return part{}, newNotStoredError(err)
	}

	needsTooManyParts := pr.partCount == maxParts && !isLast
	if pr.total > pr.store.cfg.MaxObjectSize || needsTooManyParts {
		return part{}, lifecycle.Precondition.Errorf("nothing was stored: the object is larger than %d bytes"+
			" (in Go, raise Config.PartSize or Config.MaxObjectSize)", pr.store.cfg.MaxObjectSize)
	}
	return part{number: pr.partCount, data: data, last: isLast}, nil
}

// nextBuffer returns a small buffer for the first part, and a full-size one for the others.
func (pr *partReader) nextBuffer(ctx context.Context) ([]byte, error) {
	if pr.partCount == 0 {
		return pr.store.alloc(firstReadSize), nil
	}
	return pr.acquireBuffer(ctx)
}

// readPartData reads one part into buf, or into a larger copy. The last part comes with io.EOF.
func (pr *partReader) readPartData(ctx context.Context, buf []byte) ([]byte, error) {
	n := copy(buf, pr.lookahead)
	pr.lookahead = nil

	more, err := pr.fillBuffer(ctx, buf[n:])
	n += more
	for err == nil && int64(len(buf)) < pr.store.cfg.PartSize {
		buf = pr.growFirstBuffer(ctx, buf)
		more, err = pr.fillBuffer(ctx, buf[n:])
		n += more
	}
	if err != nil {
		return buf[:n], err
	}

	// The part is full. Read one more byte to find out whether it is the last part.
	var next [1]byte
	more, err = pr.fillBuffer(ctx, next[:])
	pr.lookahead = next[:more]
	return buf[:n], err
}

// growFirstBuffer returns a larger copy of buf, of at most the size of a part.
func (pr *partReader) growFirstBuffer(ctx context.Context, buf []byte) (larger []byte) {
	if size := 8 * int64(len(buf)); size < pr.store.cfg.PartSize {
		larger = pr.store.alloc(size)
	} else {
		larger, _ = pr.acquireBuffer(ctx) // the first part never waits
	}
	copy(larger, buf)
	return larger
}

// acquireBuffer returns memory for one part.
func (pr *partReader) acquireBuffer(ctx context.Context) ([]byte, error) {
	select {
	case buf := <-pr.free:
		return buf, nil
	default:
	}

	if pr.allocated < cap(pr.free) {
		pr.allocated++
		return pr.store.alloc(pr.store.cfg.PartSize), nil
	}

	select {
	case buf := <-pr.free:
		return buf, nil
	case <-ctx.Done():
		return nil, newNotStoredError(context.Cause(ctx))
	}
}

func newNotStoredError(err error) error {
	return lifecycle.KindOf(err).Errorf("nothing was stored: %w", err)
}

// releaseBuffer makes the memory of a part available for reuse.
func (pr *partReader) releaseBuffer(p part) { pr.free <- p.data[:cap(p.data)] }

// fillBuffer reads until buf is full, or returns an error, which is io.EOF at the end of the
// stream.
func (pr *partReader) fillBuffer(ctx context.Context, buf []byte) (int, error) {
	n := 0
	for n < len(buf) && pr.err == nil {
		if ctx.Err() != nil {
			return n, context.Cause(ctx)
		}
		var more int
		more, pr.err = pr.r.Read(buf[n:])
		n += more
	}
	if n < len(buf) {
		return n, pr.err
	}
	return n, nil
}
