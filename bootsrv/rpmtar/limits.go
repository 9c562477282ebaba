package rpmtar

import (
	"context"
	"crypto/md5"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"fmt"
	"hash"
	"io"
)

// ratioCheckThreshold is the unpacked size above which the compression ratio is checked.
const ratioCheckThreshold = 16 << 20

// trackingReader counts the bytes read from a package, and records the reader's error, so that
// Convert can tell it from a bad package.
type trackingReader struct {
	ctx  context.Context
	r    io.Reader
	read int64
	err  error
}

func (in *trackingReader) Read(p []byte) (int, error) {
	if err := in.ctx.Err(); err != nil {
		return 0, err
	}

	n, err := in.r.Read(p)
	in.read += int64(n)
	if err != nil && err != io.EOF {
		in.err = err
	}
	return n, err
}

// trackingWriter records the writer's error.
type trackingWriter struct {
	ctx context.Context
	w   io.Writer
	err error
}

func (out *trackingWriter) Write(p []byte) (int, error) {
	if err := out.ctx.Err(); err != nil {
		return 0, err
	}

	n, err := out.w.Write(p)
	if err != nil {
		out.err = err
	}
	return n, err
}

// limitedPayloadReader reads an unpacked payload, and returns an error when the payload exceeds a
// limit.
type limitedPayloadReader struct {
	r    io.Reader
	in   *trackingReader
	cfg  Config
	left int64
	read int64
}

func (r *limitedPayloadReader) Read(p []byte) (int, error) {
	if err := r.in.ctx.Err(); err != nil {
		return 0, err
	}

	n, err := r.r.Read(p)
	r.left -= int64(n)
	r.read += int64(n)

	if r.left < 0 {
		return 0, fmt.Errorf("its payload has more than %d bytes (in Go, Config.MaxBytes)", r.cfg.MaxBytes)
	}
	if r.read > ratioCheckThreshold && r.read/r.cfg.MaxRatio > r.in.read {
		return 0, fmt.Errorf("its payload unpacks to more than %d times its size (in Go, Config.MaxRatio)",
			r.cfg.MaxRatio)
	}
	return n, err
}

// maxPayloadOverhead returns an upper bound for the size of the payload without the contents of the
// files.
func (l *fileList) maxPayloadOverhead() int64 {
	n := int64(1 << 20)
	for i := range l.files {
		n += newcSize + 16 + int64(len(l.files[i].name)+len(l.files[i].link))
	}
	return n
}

// newDigestHash returns the hash with that number (RFC 4880, 9.4), or nil for an unknown one, whose
// digests are not checked. Weak hashes are fine, because the digests only detect damage: an
// attacker who changes a package can change its digests, too.
func newDigestHash(algo uint64) hash.Hash {
	switch algo {
	case 1:
		return md5.New()
	case 2:
		return sha1.New()
	case 8:
		return sha256.New()
	case 9:
		return sha512.New384()
	case 10:
		return sha512.New()
	case 11:
		return sha256.New224()
	}
	return nil
}
