package rpmtar

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"
	"github.com/xi2/xz"
)

// maxDictionaryBytes is the maximum dictionary size of a compressed payload: that of "xz -9", and
// eight times that of rpm.
const maxDictionaryBytes = 64 << 20

// newDecompressor returns the unpacked payload, and a function that frees the decoder. The first
// bytes of the payload identify the compression, because the header may not name it.
func newDecompressor(r *bufio.Reader) (plain io.Reader, stop func(), err error) {
	stop = func() {}
	start, err := r.Peek(6)
	if err != nil {
		return nil, stop, mapEOFToPayloadError(err)
	}

	switch {
	case bytes.HasPrefix(start, []byte{0x1f, 0x8b}):
		plain, err = gzip.NewReader(r)
	case bytes.HasPrefix(start, []byte("BZh")):
		plain = bzip2.NewReader(r)
	case bytes.HasPrefix(start, []byte("\xfd7zXZ\x00")):
		plain, err = xz.NewReader(r, maxDictionaryBytes)
	case bytes.HasPrefix(start, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		var z *zstd.Decoder
		z, err = zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxDictionaryBytes),
			zstd.WithDecoderMaxMemory(maxDictionaryBytes))
		if err == nil {
			plain, stop = z, z.Close
		}
	case bytes.Equal(start, newcMagic), bytes.Equal(start, rpmMagic):
		plain = r
	case bytes.HasPrefix(start, []byte{0x5d, 0, 0}):
		err = errors.New("its payload is compressed with lzma: build it with xz, zstd or gzip")
	default:
		err = errPayload
	}
	if err != nil {
		return nil, stop, fmt.Errorf("its payload cannot be unpacked: %w", err)
	}
	return plain, stop, nil
}
