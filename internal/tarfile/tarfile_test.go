package tarfile

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
)

// forgeSparse returns an archive with one sparse file, whose content is a map and zeros.
func forgeSparse(t *testing.T, size, extents string, dataSize int, changes ...func(*tar.Header)) io.Reader {
	content := extents + strings.Repeat("\x00", -len(extents)&511+dataSize)
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	h := &tar.Header{
		Typeflag: tar.TypeReg, Name: "stand-in", Size: int64(len(content)), PAXRecords: map[string]string{
			"GNU.sparse_major": "1", "GNU.sparse_minor": "0", "GNU.sparse_name": "f", "GNU.sparse_realsize": size,
		},
	}
	for _, change := range changes {
		change(h)
	}
	require.NoError(t, w.WriteHeader(h))
	_, err := io.WriteString(w, content)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return iotest.OneByteReader(strings.NewReader(strings.ReplaceAll(archive.String(), "sparse_", "sparse.")))
}

func TestForgedSparseMapIsRefused(t *testing.T) {
	tests := map[string]struct {
		size, extents string
		dataSize      int
		want          string
	}{
		"too many extents": {"4096", "1048577\n", 0, "more than 1048576 holes"},
		"endless number":   {"4096", strings.Repeat("0", 19) + "\n", 0, "invalid"},
		"negative offset":  {"4096", "1\n-512\n512\n", 512, "invalid"},
		"negative size":    {"-1", "0\n", 0, "--format=posix"},
		"overlap":          {"4096", "2\n0\n1024\n512\n512\n", 1536, "invalid"},
		"beyond the end":   {"4096", "1\n4096\n512\n", 512, "invalid"},
		"unaligned":        {"4096", "1\n1\n512\n", 512, "invalid"},
		"partial block":    {"4096", "1\n0\n100\n", 100, "invalid"},
		"not a digit":      {"4096", "1\n0\n50<\n", 512, "invalid"}, // "<" is "0" plus 12
		"too little data":  {"4096", "1\n0\n1024\n", 512, "does not match"},
		"too much data":    {"4096", "1\n0\n512\n", 1024, "does not match"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := NewReader(forgeSparse(t, tt.size, tt.extents, tt.dataSize)).Next()

			require.ErrorIs(t, err, ErrSparse)
			require.ErrorContains(t, err, tt.want)
		})
	}
}

func TestOtherSparseFormatsAreRefused(t *testing.T) {
	tests := map[string]func(*tar.Header){
		"version 1.1":        func(h *tar.Header) { h.PAXRecords["GNU.sparse_minor"] = "1" },
		"not a regular file": func(h *tar.Header) { h.Typeflag = tar.TypeCont },
		"old GNU format": func(h *tar.Header) {
			h.Typeflag, h.Format, h.PAXRecords = tar.TypeGNUSparse, tar.FormatGNU, nil
		},
	}
	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := NewReader(forgeSparse(t, "4096", "1\n0\n512\n", 512, change)).Next()

			require.ErrorIs(t, err, ErrSparse)
			require.ErrorContains(t, err, "--format=posix")
		})
	}
}

func TestMalformedACLsAreDetected(t *testing.T) {
	const owner = "\x01\x00\x06\x00\xff\xff\xff\xff" // user::rw-
	tests := map[string]struct {
		acl     string
		isValid bool
	}{
		"well-formed":     {aclVersion + owner, true},
		"no version":      {owner, false},
		"truncated entry": {aclVersion + owner + owner[:4], false},
		"unknown tag":     {aclVersion + owner + "\x40" + owner[1:], false},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tt.isValid, Attributes{AccessACL: tt.acl}.HasValidACLs())
			require.Equal(t, tt.isValid, Attributes{DefaultACL: tt.acl}.HasValidACLs())
		})
	}
}

// GNU tar writes such a map for each file that its file system has compressed.
func TestSparseFileWithoutHolesIsPlain(t *testing.T) {
	h, err := NewReader(forgeSparse(t, "700", "2\n0\n700\n700\n0\n", 700)).Next()

	require.NoError(t, err)
	require.Equal(t, "f", h.Name)
	require.EqualValues(t, 700, h.Size)
	require.Nil(t, h.Extents)
}

// archive/tar refuses a map of more than 1 MiB, which a fragmented disk image exceeds.
func TestLargeMapIsRead(t *testing.T) {
	h := Header{Header: &tar.Header{Typeflag: tar.TypeReg, Name: "image", Size: 1 << 50}}
	for i := range int64(60_000) {
		h.Extents = append(h.Extents, Extent{1<<49 + i<<20, 512})
	}
	var archive bytes.Buffer
	require.NoError(t, NewWriter(&archive).Start(h))

	got, err := NewReader(&archive).Next()

	require.NoError(t, err)
	require.Equal(t, h.Extents, got.Extents)
}

func TestSparseDigestDependsOnlyOnTheContent(t *testing.T) {
	digest := func(size int64, data string, extents ...Extent) string {
		sum, err := Header{&tar.Header{Size: size}, extents}.SparseDigest(strings.NewReader(data))
		require.NoError(t, err)
		return sum
	}
	hole, block := strings.Repeat("\x00", 512), strings.Repeat("x", 512)

	sparse := digest(1536, block, Extent{512, 512})

	require.Equal(t, sparse, digest(1536, hole+block+hole), "the holes are filled")
	require.NotEqual(t, sparse, digest(1536, block, Extent{0, 512}), "the data has moved")
	require.NotEqual(t, sparse, digest(1537, block, Extent{512, 512}), "the file has grown")
	require.NotEqual(t, sparse, digest(1536, "y"+block[1:], Extent{512, 512}), "the data has changed")
}

func TestModeWithoutACLGivesNobodyMoreAccess(t *testing.T) {
	const user, owningGroup, group = 2, 4, 8
	tests := map[string]struct {
		acl        [][2]uint32 // tag and permissions
		mode, want int64
	}{
		"the mask is not the group's": {[][2]uint32{{user, 6}, {owningGroup, 0}}, 0o2660, 0o2600},
		"a user is denied":            {[][2]uint32{{user, 0}, {owningGroup, 4}}, 0o644, 0o600},
		"a group is denied":           {[][2]uint32{{owningGroup, 4}, {group, 0}}, 0o644, 0o640},
		"the mask limits a user":      {[][2]uint32{{user, 6}, {owningGroup, 4}}, 0o646, 0o644},
		"a user has more":             {[][2]uint32{{user, 7}, {owningGroup, 5}}, 0o775, 0o755},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			acl := binary.LittleEndian.AppendUint32(nil, 2)
			for _, e := range tt.acl {
				acl = binary.LittleEndian.AppendUint64(acl, uint64(e[0]|e[1]<<16)|1234<<32)
			}

			require.Equal(t, tt.want, Attributes{AccessACL: string(acl)}.ModeWithoutACL(tt.mode))
		})
	}
}
