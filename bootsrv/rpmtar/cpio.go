package rpmtar

import (
	"bytes"
	"errors"
	"fmt"
	"io"
)

const (
	newcSize = 110 // bytes in an entry's header
	trailer  = "TRAILER!!!"
)

var (
	newcMagic = []byte("070701")
	// rpm's format for packages with files over 4 GiB; an entry has only the file's index in the
	// header
	rpmMagic = []byte("07070X")

	errPayload = errors.New("its payload ends early, or is not a cpio archive in rpm's format")
)

// cpioReader reads a cpio archive, entry by entry (cpio(5), "New ASCII Format").
type cpioReader struct {
	r            io.Reader
	left         int64 // unread bytes of the current entry
	pad          int64 // padding after the current entry
	maxNameBytes int   // maximum length of a name in bytes
}

// cpioEntry is an entry. The newc format has the name and size, and rpm's own format has only the
// number.
type cpioEntry struct {
	name   string
	size   int64
	number int64
	bare   bool // has only a number; the caller must call setSizeAndPadding
}

// nextEntry returns the next entry, or io.EOF after the last.
func (r *cpioReader) nextEntry() (cpioEntry, error) {
	if err := r.skipRestOfEntry(); err != nil {
		return cpioEntry{}, err
	}

	magic := make([]byte, len(newcMagic))
	if _, err := io.ReadFull(r.r, magic); err != nil {
		return cpioEntry{}, mapEOFToPayloadError(err)
	}

	switch {
	case bytes.Equal(magic, rpmMagic):
		var text [8]byte
		if _, err := io.ReadFull(r.r, text[:]); err != nil {
			return cpioEntry{}, mapEOFToPayloadError(err)
		}
		n, ok := parseHex(text[:])
		if !ok {
			return cpioEntry{}, errPayload
		}
		r.setSizeAndPadding(0, int64(len(magic)+len(text)))
		return cpioEntry{number: n, bare: true}, r.skipRestOfEntry()
	case bytes.Equal(magic, newcMagic):
		return r.readNewcHeader()
	}
	return cpioEntry{}, errPayload
}

// readNewcHeader reads the rest of an entry's header after the magic, and the name.
func (r *cpioReader) readNewcHeader() (cpioEntry, error) {
	var fields [newcSize - 6]byte
	if _, err := io.ReadFull(r.r, fields[:]); err != nil {
		return cpioEntry{}, mapEOFToPayloadError(err)
	}

	size, sizeOK := parseHex(fields[48:56])
	length, lengthOK := parseHex(fields[88:96]) // including the NUL at the end
	if !sizeOK || !lengthOK || length < 1 {
		return cpioEntry{}, errPayload
	}
	if length > int64(r.maxNameBytes)+3 { // rpm writes "./" before it
		return cpioEntry{}, fmt.Errorf("its payload has a name of %d bytes, more than %d (in Go, Config.MaxNameBytes)",
			length, r.maxNameBytes)
	}

	name := make([]byte, length)
	if _, err := io.ReadFull(r.r, name); err != nil {
		return cpioEntry{}, mapEOFToPayloadError(err)
	}
	r.setSizeAndPadding(0, newcSize+length)
	if err := r.skipRestOfEntry(); err != nil {
		return cpioEntry{}, err
	}

	name = name[:length-1]
	if string(name) == trailer {
		return cpioEntry{}, io.EOF
	}
	r.setSizeAndPadding(size, size)
	return cpioEntry{name: string(name), size: size}, nil
}

// setSizeAndPadding starts a part of size bytes. The padding after the part rounds align up to a
// multiple of 4.
func (r *cpioReader) setSizeAndPadding(size, align int64) {
	r.left = size
	r.pad = (4 - align%4) % 4
}

// Read reads from the current entry.
func (r *cpioReader) Read(p []byte) (int, error) {
	if r.left == 0 {
		return 0, io.EOF
	}

	n, err := r.r.Read(p[:min(int64(len(p)), r.left)])
	r.left -= int64(n)
	if err == io.EOF && r.left > 0 {
		err = errPayload
	}
	return n, err
}

// skipRestOfEntry skips the rest of the current entry, and the padding.
func (r *cpioReader) skipRestOfEntry() error {
	rest := r.left + r.pad
	r.left, r.pad = 0, 0
	if _, err := io.CopyN(io.Discard, r.r, rest); err != nil {
		return mapEOFToPayloadError(err)
	}
	return nil
}

// mapEOFToPayloadError returns errPayload for an unexpected end of the payload, and other errors
// unchanged.
func mapEOFToPayloadError(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return errPayload
	}
	return err
}

// parseHex parses hexadecimal digits. Unlike strconv, it accepts neither signs nor underscores.
func parseHex(text []byte) (int64, bool) {
	var v int64
	for _, c := range text {
		switch {
		case c >= '0' && c <= '9':
			c -= '0'
		case c >= 'a' && c <= 'f':
			c -= 'a' - 10
		case c >= 'A' && c <= 'F':
			c -= 'A' - 10
		default:
			return 0, false
		}
		v = v<<4 | int64(c)
	}
	return v, true
}
