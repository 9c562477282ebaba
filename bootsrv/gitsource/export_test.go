package gitsource

import (
	"io"

	"github.com/ncnkit/lifecycle/bootsrv"
)

// NewWithoutHandshakeTimeout is New for tests on real sockets: only the fetch's timeout limits TLS.
func NewWithoutHandshakeTimeout(cfg Config) bootsrv.Source {
	s := New(cfg)
	s.(*source).transport.TLSHandshakeTimeout = 0
	return s
}

// ParseLocation returns the parts of a URL.
func ParseLocation(url string) (repo, file, ref string, ok bool) {
	l, err := parseGitFileURL(url)
	return l.repo, l.file, l.ref, err == nil
}

// ReadPack reads a pack, and returns the number of unpacked bytes.
func ReadPack(r io.Reader, maxObjects int, budget int64) (int64, error) {
	o, err := readPack(r, maxObjects, budget)
	if err != nil {
		return 0, err
	}

	unpacked := int64(0)
	for _, found := range o.byOffset {
		unpacked += int64(len(found.data))
	}
	return unpacked, nil
}
