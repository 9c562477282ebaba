package gitsource_test

import (
	"bytes"
	"compress/zlib"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/format/pktline"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// packBuilder builds a pack file byte by byte, so that it can be malformed.
type packBuilder struct{ bytes.Buffer }

func newPackBuilder(count uint32) *packBuilder {
	p := &packBuilder{}
	p.WriteString("PACK")
	_ = binary.Write(p, binary.BigEndian, [2]uint32{2, count})
	return p
}

// The types of a pack's entries (gitformat-pack).
const (
	typeCommit = 1
	typeTree   = 2
	typeBlob   = 3
	typeOffset = 6 // a delta whose base is given by its offset
	typeRef    = 7 // a delta whose base is given by its hash
)

// writeEntryHeader writes an entry's type and declared length.
func (p *packBuilder) writeEntryHeader(kind byte, length uint64) *packBuilder {
	b := kind<<4 | byte(length&0xf)
	for length >>= 4; length > 0; length >>= 7 {
		p.WriteByte(b | 0x80)
		b = byte(length & 0x7f)
	}
	p.WriteByte(b)
	return p
}

func (p *packBuilder) writeCompressed(data []byte) *packBuilder {
	w := zlib.NewWriter(p)
	_, _ = w.Write(data)
	_ = w.Close()
	return p
}

func (p *packBuilder) writeEntry(kind byte, data string) *packBuilder {
	return p.writeEntryHeader(kind, uint64(len(data))).writeCompressed([]byte(data))
}

func encodeUvarint(n uint64) string { return string(binary.AppendUvarint(nil, n)) }

// startHostileServer serves a pack that supposedly contains the commit of the branch main.
func startHostileServer(t *testing.T, commit string, p *packBuilder) *httptest.Server {
	return startServer(t, newSmartHTTPHandler(
		func(w io.Writer) {
			e := pktline.NewEncoder(w)
			_ = e.EncodeString(commit + " refs/heads/main\x00ofs-delta\n")
			_ = e.Flush()
		},
		func(w io.Writer) {
			_ = pktline.NewEncoder(w).EncodeString("NAK\n")
			_, _ = w.Write(p.Bytes())
		},
	))
}

func TestFetchHostilePacks(t *testing.T) {
	tree := formatTreeEntry("100644", "f", plumbing.ComputeHash(plumbing.BlobObject, []byte("x")))
	zeros := string(make([]byte, 1<<20))
	bomb := newPackBuilder(1000)
	one := (&packBuilder{}).writeEntry(typeBlob, zeros).Bytes()
	for range 1000 {
		bomb.Write(one)
	}

	blob := plumbing.ComputeHash(plumbing.BlobObject, []byte(zeros))
	// Each delta makes 3 MiB of a few bytes: copy 64 KiB from the base, 48 times.
	grow := encodeUvarint(1<<20) + encodeUvarint(3<<20) + strings.Repeat("\x80", 48)
	deltas := newPackBuilder(100).writeEntry(typeBlob, zeros)
	for range 99 {
		deltas.writeEntryHeader(typeRef, uint64(len(grow))).Write(blob[:])
		deltas.writeCompressed([]byte(grow))
	}

	self := newPackBuilder(1).writeEntryHeader(typeOffset, 2)
	self.WriteByte(0)
	self.writeCompressed([]byte("xx"))
	before := newPackBuilder(1).writeEntryHeader(typeOffset, 2)
	before.Write([]byte{0xff, 0xff, 0x7f})
	before.writeCompressed([]byte("xx"))

	lie := encodeUvarint(5) + encodeUvarint(1<<62)
	lies := newPackBuilder(2).writeEntry(typeBlob, "hello")
	hello := plumbing.ComputeHash(plumbing.BlobObject, []byte("hello"))
	lies.writeEntryHeader(typeRef, uint64(len(lie))).Write(hello[:])

	tests := map[string]struct {
		pack    *packBuilder
		wantErr string
	}{
		"empty":     {pack: newPackBuilder(0), wantErr: "is missing"},
		"truncated": {pack: newPackBuilder(2).writeEntry(typeTree, tree), wantErr: "cannot be read"},
		"no pack": {
			pack:    &packBuilder{*bytes.NewBufferString("JUNK" + strings.Repeat("x", 100))},
			wantErr: "cannot be read",
		},
		"nothing": {pack: &packBuilder{}, wantErr: "cannot be read"},
		"too many objects": {
			pack:    newPackBuilder(1 << 31),
			wantErr: "the commit has 2147483648 objects, and 100000 are allowed",
		},
		"a bomb of blobs":  {pack: bomb, wantErr: "unpacks to too many bytes"},
		"a bomb of deltas": {pack: deltas, wantErr: "unpacks to too many bytes"},
		"an object that declares 2^50 bytes": {
			pack:    newPackBuilder(1).writeEntryHeader(typeBlob, 1<<50),
			wantErr: "unpacks to too many bytes",
		},
		"an object that is longer": {
			pack:    newPackBuilder(1).writeEntryHeader(typeBlob, 1).writeCompressed([]byte(zeros)),
			wantErr: "exceeds declared size",
		},
		"an object that is shorter": {
			pack:    newPackBuilder(1).writeEntryHeader(typeBlob, 1000).writeCompressed([]byte("x")),
			wantErr: "an object has 1 bytes, and not 1000",
		},
		"an unknown type": {
			pack:    newPackBuilder(1).writeEntry(5, "x"),
			wantErr: "an object is of type 5",
		},
		"a delta of itself":                    {pack: self, wantErr: "cannot be read"},
		"a delta whose base precedes the pack": {pack: before, wantErr: "cannot be read"},
		"a delta without a base": {
			pack:    newPackBuilder(1).writeEntry(typeRef, strings.Repeat("x", 20)),
			wantErr: "cannot be read",
		},
		"a delta with a huge declared size": {
			pack:    lies.writeCompressed([]byte(lie)),
			wantErr: "unpacks to too many bytes",
		},
		"not the commit": {
			pack:    newPackBuilder(1).writeEntry(typeCommit, "tree "+strings.Repeat("4", 40)+"\n"),
			wantErr: "is missing",
		},
		"not zlib": {
			pack: &packBuilder{
				*bytes.NewBuffer(append(newPackBuilder(1).writeEntryHeader(typeBlob, 5).Bytes(),
					"hello hello hello"...)),
			},
			wantErr: "cannot be read",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			srv := startHostileServer(t, strings.Repeat("3", 40), tt.pack)
			cfg := newTestConfig(srv)
			cfg.MaxUnpackedBytes = 8 << 20

			_, _, err := fetchString(t, cfg, repoURL(srv, "//f?ref=main"))

			requireKind(t, lifecycle.Unavailable, err)
			require.ErrorContains(t, err, tt.wantErr)
		})
	}
}

// A delta may precede its base, and its base may be another delta.
func TestFetchDeltasInAnyOrder(t *testing.T) {
	base := "hello hello"
	middle := base + " " + base
	want := middle + middle
	blob := plumbing.ComputeHash(plumbing.BlobObject, []byte(want))
	tree := formatTreeEntry("100644", "f", blob)
	commit := fmt.Sprintf("tree %s\n", plumbing.ComputeHash(plumbing.TreeObject, []byte(tree)))

	p := newPackBuilder(5)
	delta := func(from, to, ops string) {
		h := plumbing.ComputeHash(plumbing.BlobObject, []byte(from))
		text := encodeUvarint(uint64(len(from))) + encodeUvarint(uint64(len(to))) + ops
		p.writeEntryHeader(typeRef, uint64(len(text))).Write(h[:])
		p.writeCompressed([]byte(text))
	}
	delta(middle, want, "\x90\x17\x90\x17")      // copy 23 bytes from 0, twice
	delta(base, middle, "\x90\x0b\x01 \x90\x0b") // copy 11, insert a space, copy 11
	p.writeEntry(typeTree, tree).writeEntry(typeCommit, commit).writeEntry(typeBlob, base)
	srv := startHostileServer(t, plumbing.ComputeHash(plumbing.CommitObject, []byte(commit)).String(), p)

	_, data, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//f?ref=main"))

	require.NoError(t, err)
	require.Equal(t, want, data)
}

// Objects with a matching hash but the wrong type or content are refused.
func TestFetchHostileObjects(t *testing.T) {
	tests := map[string]struct {
		build func(r *testRepo) plumbing.Hash // returns the commit
		kind  lifecycle.Kind
	}{
		"a truncated tree": {
			build: func(r *testRepo) plumbing.Hash {
				return r.writeCommit(r.writeObject(plumbing.TreeObject, "100644 f\x00short"))
			},
			kind: lifecycle.Unavailable,
		},
		"a tree without modes": {
			build: func(r *testRepo) plumbing.Hash {
				return r.writeCommit(r.writeTree("f\x00" + strings.Repeat("x", 20)))
			},
			kind: lifecycle.Unavailable,
		},
		"an invalid mode": {
			build: func(r *testRepo) plumbing.Hash {
				return r.writeCommit(r.writeTree(formatTreeEntry("777777777777", "f", r.writeBlob("x"))))
			},
			kind: lifecycle.Unavailable,
		},
		"a mode of a device": {
			build: func(r *testRepo) plumbing.Hash {
				return r.writeCommit(r.writeTree(formatTreeEntry("20644", "f", r.writeBlob("x"))))
			},
			kind: lifecycle.NotFound,
		},
		"a file that is a tree": {
			build: func(r *testRepo) plumbing.Hash {
				return r.writeCommit(r.writeTree(
					formatTreeEntry("100644", "f", r.writeTree(formatTreeEntry("100644", "g", r.writeBlob("x"))))))
			},
			kind: lifecycle.Unavailable,
		},
		"a commit without a tree": {
			build: func(r *testRepo) plumbing.Hash {
				return r.writeObject(plumbing.CommitObject, "author x\n")
			},
			kind: lifecycle.NotFound,
		},
		"a commit of an empty tree": {
			build: func(r *testRepo) plumbing.Hash { return r.writeCommit(r.writeTree()) },
			kind:  lifecycle.NotFound,
		},
		"a commit whose tree is a blob": {
			build: func(r *testRepo) plumbing.Hash { return r.writeCommit(r.writeBlob("x")) },
			kind:  lifecycle.Unavailable,
		},
		"a long chain of tags": {
			build: func(r *testRepo) plumbing.Hash {
				h := r.writeCommit(r.writeTree(formatTreeEntry("100644", "f", r.writeBlob("x"))))
				h = r.writeTag(h, "commit")
				for range 9 {
					h = r.writeTag(h, "tag")
				}
				return h
			},
			kind: lifecycle.NotFound,
		},
		"unsafe names": {
			build: func(r *testRepo) plumbing.Hash {
				x := r.writeBlob("x")
				return r.writeCommit(r.writeTree(
					formatTreeEntry("100644", "../f", x), formatTreeEntry("100644", "..", x),
					formatTreeEntry("100644", ".git", x), formatTreeEntry("100644", "/f", x),
					formatTreeEntry("40000", "", r.writeTree())))
			},
			kind: lifecycle.NotFound,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			r := newTestRepo(t)
			r.setRef("refs/heads/main", tt.build(r))
			srv := startServer(t, r.inProcessHandler())

			_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//f?ref=main"))

			requireKind(t, tt.kind, err)
		})
	}
}

// The size of a server's response is limited, in every form.
func TestFetchEndlessServers(t *testing.T) {
	line := encodePktLine("0123456789012345678901234567890123456789 refs/heads/" + strings.Repeat("x", 1000) + "\n")
	endless := func(text []byte) func(io.Writer) {
		return func(w io.Writer) {
			for {
				if _, err := w.Write(text); err != nil {
					return
				}
			}
		}
	}
	first := func(w io.Writer) {
		_ = pktline.NewEncoder(w).EncodeString(strings.Repeat("3", 40) + " refs/heads/main\x00shallow\n")
		_ = pktline.NewEncoder(w).Flush()
	}
	tests := map[string]http.Handler{
		"refs": newSmartHTTPHandler(func(w io.Writer) {
			_ = pktline.NewEncoder(w).EncodeString(strings.Repeat("3", 40) + " refs/heads/main\x00\n")
			endless(line)(w)
		}, nil),
		"shallow": newSmartHTTPHandler(first, endless(encodePktLine("shallow "+strings.Repeat("3", 40)))),
		"acks": newSmartHTTPHandler(func(w io.Writer) {
			_ = pktline.NewEncoder(w).EncodeString(strings.Repeat("3", 40) + " refs/heads/main\x00\n")
			_ = pktline.NewEncoder(w).Flush()
		}, endless(encodePktLine("ACK "+strings.Repeat("3", 40)+"\n"))),
	}
	for name, h := range tests {
		t.Run(name, func(t *testing.T) {
			srv := startServer(t, h)
			cfg := newTestConfig(srv)
			cfg.MaxPackBytes = 1 << 20

			_, _, err := fetchString(t, cfg, repoURL(srv, "//f?ref=main"))

			requireKind(t, lifecycle.Unavailable, err)
			require.ErrorContains(t, err, "is too large")
		})
	}
}

func encodePktLine(text string) []byte {
	var b bytes.Buffer
	_ = pktline.NewEncoder(&b).EncodeString(text)
	return b.Bytes()
}
