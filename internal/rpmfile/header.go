package rpmfile

import (
	"bytes"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"strings"
)

const (
	leadSize = 96
	maxTags  = 1 << 12 // a package of a distribution has some 100

	// The types of a tag's values.
	typeInt16   = 3
	typeInt32   = 4
	typeInt64   = 5
	typeString  = 6
	typeStrings = 8

	// The tags of the main header's digests in the signature header.
	sigSHA1   = 269
	sigSHA256 = 273
)

var (
	leadMagic   = []byte{0xed, 0xab, 0xee, 0xdb}
	headerMagic = []byte{0x8e, 0xad, 0xe8, 0x01}

	errNoPackage = errors.New("it is not an RPM package, or it is truncated")

	// ErrTooLarge is in the error chain if a header exceeds the size limit.
	ErrTooLarge = errors.New("a header is too large")
)

// Header is the metadata of a package: values of several types, by tag (rpm.org, "RPM Tags").
type Header struct {
	index map[uint32]indexEntry
	store []byte
}

type indexEntry struct{ Tag, Type, Offset, Count uint32 }

// ReadHeader reads up to the beginning of the payload, and verifies the header's digest if the
// package has one. The main header and the signature header may each have at most limit bytes. The
// signature header is dropped.
func ReadHeader(r io.Reader, limit int64) (Header, error) {
	lead := make([]byte, leadSize)
	if _, err := io.ReadFull(r, lead); err != nil || !bytes.HasPrefix(lead, leadMagic) {
		return Header{}, errNoPackage
	}

	signature, err := readHeaderSection(r, limit)
	if err != nil {
		return Header{}, err
	}
	padding := (8 - len(signature.store)%8) % 8
	if _, err := io.CopyN(io.Discard, r, int64(padding)); err != nil {
		return Header{}, errNoPackage
	}

	return readVerifiedHeader(r, limit, signature)
}

// readVerifiedHeader reads the main header, and verifies it against the digest in the signature
// header, if any.
func readVerifiedHeader(r io.Reader, limit int64, signature Header) (Header, error) {
	var sum hash.Hash
	var tag uint32
	switch {
	case signature.HasTag(sigSHA256):
		sum, tag = sha256.New(), sigSHA256
	case signature.HasTag(sigSHA1):
		sum, tag = sha1.New(), sigSHA1
	default:
		return readHeaderSection(r, limit)
	}
	want, err := signature.Strings(tag, 1)
	if err != nil {
		return Header{}, err
	}

	h, err := readHeaderSection(io.TeeReader(r, sum), limit)
	if err != nil {
		return h, err
	}
	if !strings.EqualFold(hex.EncodeToString(sum.Sum(nil)), want[0]) {
		return h, errors.New("its header is damaged: it differs from its digest")
	}
	return h, nil
}

func readHeaderSection(r io.Reader, limit int64) (Header, error) {
	var intro [16]byte
	if _, err := io.ReadFull(r, intro[:]); err != nil || !bytes.HasPrefix(intro[:], headerMagic) {
		return Header{}, errNoPackage
	}
	tags, size := binary.BigEndian.Uint32(intro[8:]), binary.BigEndian.Uint32(intro[12:])
	if tags > maxTags {
		return Header{}, fmt.Errorf("%w: a header has %d tags, more than %d", errNoPackage, tags, maxTags)
	}
	if int64(size) > limit {
		return Header{}, fmt.Errorf("%w: %w: it has %d bytes, more than %d", errNoPackage, ErrTooLarge, size, limit)
	}

	index := make([]indexEntry, tags)
	if err := binary.Read(r, binary.BigEndian, index); err != nil {
		return Header{}, errNoPackage
	}
	// Allocate memory only for data that the file really has, whatever its header claims.
	var store bytes.Buffer
	if _, err := io.CopyN(&store, r, int64(size)); err != nil {
		return Header{}, errNoPackage
	}

	h := Header{index: make(map[uint32]indexEntry, tags), store: store.Bytes()}
	for _, e := range index {
		if _, twice := h.index[e.Tag]; !twice {
			h.index[e.Tag] = e
		}
	}
	return h, nil
}

// HasTag reports whether the header has a tag.
func (h Header) HasTag(tag uint32) bool {
	_, ok := h.index[tag]
	return ok
}

// ValueCount returns the number of values that a tag declares. Check the count before reading the
// values, which allocates memory.
func (h Header) ValueCount(tag uint32) int { return int(h.index[tag].Count) }

// tagData returns the index entry of a tag, and the store from the tag's offset on.
func (h Header) tagData(tag uint32) (indexEntry, []byte, error) {
	e, ok := h.index[tag]
	if !ok {
		return e, nil, fmt.Errorf("its header has no tag %d", tag)
	}
	if int64(e.Offset) > int64(len(h.store)) {
		return e, nil, fmt.Errorf("tag %d of its header lies outside of the header", tag)
	}
	return e, h.store[e.Offset:], nil
}

// Uints returns the unsigned integers of a tag. A count other than n is an error.
func (h Header) Uints(tag uint32, n int) ([]uint64, error) {
	e, data, err := h.tagData(tag)
	if err != nil {
		return nil, err
	}
	width := map[uint32]int{typeInt16: 2, typeInt32: 4, typeInt64: 8}[e.Type]
	if width == 0 || int64(e.Count)*int64(width) > int64(len(data)) || int64(e.Count) != int64(n) {
		return nil, fmt.Errorf("tag %d of its header is of the wrong type or number", tag)
	}

	values := make([]uint64, e.Count)
	for i := range values {
		switch b := data[i*width:]; width {
		case 2:
			values[i] = uint64(binary.BigEndian.Uint16(b))
		case 4:
			values[i] = uint64(binary.BigEndian.Uint32(b))
		case 8:
			values[i] = binary.BigEndian.Uint64(b)
		}
	}
	return values, nil
}

// Strings returns the strings of a tag. A count other than n is an error. Together, the strings are
// no longer than the header.
func (h Header) Strings(tag uint32, n int) ([]string, error) {
	e, data, err := h.tagData(tag)
	if err != nil {
		return nil, err
	}
	isText := e.Type == typeStrings || e.Type == typeString
	if !isText || int64(e.Count) > int64(len(data)) || int64(e.Count) != int64(n) {
		return nil, fmt.Errorf("tag %d of its header is of the wrong type or number", tag)
	}

	values := make([]string, e.Count)
	for i := range values {
		end := bytes.IndexByte(data, 0)
		if end < 0 {
			return nil, fmt.Errorf("tag %d of its header ends early", tag)
		}
		values[i], data = string(data[:end]), data[end+1:]
	}
	return values, nil
}
