package backup_test

import (
	"archive/tar"
	"bytes"
	"context"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

func specialEntry(flag byte, name string) tarEntry {
	return tarEntry{Header: tar.Header{Typeflag: flag, Name: name, Mode: 0o600}}
}

// maliciousTars returns tars that must be refused.
func maliciousTars(t testing.TB) map[string][]byte {
	setPAX := func(key, value string) []byte { return buildTarWithPAXRecord(t, key, value, fileEntry("f", "content")) }
	global := tarEntry{
		Header: tar.Header{Typeflag: tar.TypeXGlobalHeader, Name: "g", PAXRecords: map[string]string{"comment": "x"}},
	}

	return map[string][]byte{
		"absolute path":             buildTar(t, fileEntry("/etc/passwd", "x")),
		"dot dot":                   buildTar(t, fileEntry("../etc/passwd", "x")),
		"dot dot inside":            buildTar(t, fileEntry("a/../../etc/passwd", "x")),
		"dot dot that stays":        buildTar(t, fileEntry("a/../b", "x")),
		"dot dot at the end":        buildTar(t, dirEntry("a/..")),
		"empty name":                withHeaderByte(buildTar(t, fileEntry("x", "")), 0, 0),
		"long name":                 buildTar(t, fileEntry(strings.Repeat("a/", 2048)+"b", "x")),
		"write through a symlink":   buildTar(t, dirEntry("d"), symlinkEntry("l", "d"), fileEntry("l/x", "x")),
		"write through one far up":  buildTar(t, dirEntry("d"), symlinkEntry("l", "d"), fileEntry("l/a/b/c", "x")),
		"link in place of a dir":    buildTar(t, fileEntry("l/x", "x"), dirEntry("d"), symlinkEntry("l", "d")),
		"beneath a file":            buildTar(t, fileEntry("f", "x"), fileEntry("f/g", "x")),
		"hard link out":             buildTar(t, hardlinkEntry("h", "../etc/shadow")),
		"absolute hard link":        buildTar(t, hardlinkEntry("h", "/etc/shadow")),
		"hard link outside the set": buildTar(t, hardlinkEntry("h", "etc/shadow")),
		"hard link to itself":       buildTar(t, hardlinkEntry("h", "h")),
		"write through a hard link": buildTar(t, dirEntry("d"), symlinkEntry("l", "d"), hardlinkEntry("h", "l"),
			fileEntry("h/x", "x")),
		"hard link to a directory":  buildTar(t, dirEntry("d"), hardlinkEntry("h", "d")),
		"hard link to what follows": buildTar(t, hardlinkEntry("h", "f"), fileEntry("f", "x")),
		"character device":          buildTar(t, specialEntry(tar.TypeChar, "null")),
		"block device":              buildTar(t, specialEntry(tar.TypeBlock, "sda")),
		"contiguous file":           withTypeFlag(buildTar(t, fileEntry("f", "")), '7'),
		"unknown type":              withTypeFlag(buildTar(t, fileEntry("f", "")), 'Z'),
		"GNU multi-volume":          withTypeFlag(buildTar(t, fileEntry("f", "")), 'M'),
		"old GNU sparse": withTypeFlag(
			buildTar(t, tarEntry{Header: tar.Header{Typeflag: tar.TypeReg, Name: "f", Format: tar.FormatGNU}}), 'S'),
		"pax sparse":                setPAX("GNU.sparse.size", "99999999999999"),
		"pax sparse name":           setPAX("GNU.sparse.name", "/etc/passwd"),
		"malformed ACL":             setPAX("SCHILY.xattr.system.posix_acl_access", "u::rwx"),
		"global header":             buildTar(t, global, fileEntry("f", "x")),
		"duplicate file":            buildTar(t, fileEntry("f", "x"), fileEntry("f", "y")),
		"duplicate by spelling":     buildTar(t, fileEntry("d/f", "x"), fileEntry("./d//f", "y")),
		"duplicate directory":       buildTar(t, dirEntry("d"), dirEntry("d/")),
		"file in place of dir":      buildTar(t, fileEntry("d/f", "x"), fileEntry("d", "x")),
		"file named as a directory": withHeaderByte(buildTar(t, fileEntry("g_", "")), 1, '/'),
		"root as symlink":           buildTar(t, symlinkEntry(".", "x")),
		"name with a newline":       buildTar(t, fileEntry("a\nb", "x")),
		"link with a newline":       buildTar(t, fileEntry("a", "x"), symlinkEntry("l", "a\n")),
		"name with a NUL":           setPAX("path", "x\x00y"),
		"long part of a name":       buildTar(t, fileEntry("d/"+strings.Repeat("x", 256), "x")),
		"deep":                      buildTar(t, fileEntry(strings.Repeat("d/", 256)+"f", "x")),
		"pax size below zero":       setPAX("size", "-1"),
		"pax size too large":        setPAX("size", "9223372036854775807"),
		"pax size beyond the end":   setPAX("size", "70000"),
		"base-256 size":             withHugeSize(buildTar(t, fileEntry("f", "x"))),
		"trailing entry":            append(buildTar(t, fileEntry("f", "x")), buildTar(t, fileEntry("g", "x"))...),
		"trailing garbage":          append(buildTar(t, fileEntry("f", "x")), 0, 0, 1),
		"cut off":                   buildTar(t, fileEntry("f", "x"))[:1024],
	}
}

// buildTarWithPAXRecord returns a tar in which a file has a pax record that archive/tar may refuse
// to write (POSIX.1-2001 pax, "pax Extended Header").
func buildTarWithPAXRecord(t testing.TB, key, value string, items ...tarEntry) []byte {
	record := fmt.Sprintf(" %s=%s\n", key, value)
	n := len(record) + 2
	for len(fmt.Sprint(n))+len(record) != n {
		n++
	}
	head := fileEntry("PaxHeaders/f", fmt.Sprint(n)+record)
	return withTypeFlag(buildTar(t, append([]tarEntry{head}, items...)...), 'x')
}

// withHugeSize gives the first header a size in base 256, which GNU tar uses beyond 8 GiB.
func withHugeSize(data []byte) []byte {
	data = bytes.Clone(data)
	copy(data[124:136], "\x80\x00\x00\x00\x7f\xff\xff\xff\xff\xff\xff\xff")
	return fixHeaderChecksum(data)
}

func withMode(it tarEntry, mode int64) tarEntry {
	it.Mode = mode
	return it
}

// withTypeFlag makes the first header one of another type, with a checksum that fits.
func withTypeFlag(data []byte, flag byte) []byte {
	const typeFlagOffset = 156
	return withHeaderByte(data, typeFlagOffset, flag)
}

// withHeaderByte changes the byte at i of the first header.
func withHeaderByte(data []byte, i int, b byte) []byte {
	data = bytes.Clone(data)
	data[i] = b
	return fixHeaderChecksum(data)
}

// fixHeaderChecksum recomputes the first header's checksum, whose own field counts as blank.
func fixHeaderChecksum(data []byte) []byte {
	copy(data[148:156], "        ")
	n := 0
	for _, b := range data[:512] {
		n += int(b)
	}
	copy(data[148:156], fmt.Sprintf("%06o\x00 ", n))
	return data
}

func TestCheckRefuses(t *testing.T) {
	for name, data := range maliciousTars(t) {
		t.Run(name, func(t *testing.T) {
			_, err := backup.ValidateTar(t.Context(), bytes.NewReader(data))
			errtest.RequireKind(t, lifecycle.Precondition, err)

			store := newMemoryStore()
			_, err = backup.Create(t.Context(), store, prefix, info, newWriteFunc(data))
			errtest.RequireKind(t, lifecycle.Precondition, err)
			require.Empty(t, store.objects)

			storeForgedBackup(t, store, data, matchingManifestEntries(data))
			_, err = backup.Restore(t.Context(), store, prefix,
				func(context.Context, io.Reader, backup.Manifest) error {
					t.Error("a hostile archive reached the sink")
					return nil
				})
			errtest.RequireKind(t, lifecycle.Precondition, err)

			scratch := t.TempDir()
			_, err = backup.Extract(t.Context(), store, prefix, scratch)
			errtest.RequireKind(t, lifecycle.Precondition, err)
		})
	}
}

// A link that leaves the archive makes a backup incomplete, but not unsafe to unpack.
func TestOnlyCreateChecksLinkTargets(t *testing.T) {
	tests := map[string][]byte{
		"absolute symlink":           buildTar(t, symlinkEntry("l", "/etc/passwd")),
		"symlink out":                buildTar(t, symlinkEntry("l", "../etc/passwd")),
		"symlink out of a directory": buildTar(t, symlinkEntry("a/b/l", "../../../etc")),
		"symlink outside the set":    buildTar(t, fileEntry("a/f", "x"), symlinkEntry("a/l", "../etc/passwd")),
		"symlink into nothing":       buildTar(t, symlinkEntry("l", "nothing")),
		"symlink beneath a file":     buildTar(t, fileEntry("f", "x"), symlinkEntry("l", "f/x")),
		"symlink with nothing":       buildTar(t, fileEntry("a/f", "x"), symlinkEntry("a/l", "nothing/../f")),
		"out by two symlinks": buildTar(t, dirEntry("a/b"), symlinkEntry("a/b/up", "../.."),
			symlinkEntry("a/b/l", "up/../etc")),
		"symlink loop": buildTar(t, symlinkEntry("a", "b/x"), symlinkEntry("b", "a/x")),
	}
	for name, data := range tests {
		t.Run(name, func(t *testing.T) {
			store := newMemoryStore()
			_, err := backup.Create(t.Context(), store, prefix, info, newWriteFunc(data), backup.AllowEmpty())
			errtest.RequireKind(t, lifecycle.Precondition, err)
			require.Empty(t, store.objects)

			anyLink := backup.AllowLinks(func(backup.Entry) bool { return true })
			_, err = backup.Create(t.Context(), store, prefix, info, newWriteFunc(data), backup.AllowEmpty(), anyLink)
			require.NoError(t, err)

			written, err := backup.Extract(t.Context(), store, prefix, t.TempDir())
			require.NoError(t, err)
			for _, e := range written {
				require.NotEqual(t, "l", path.Base(e.Path), "the link would lead out of the directory")
			}
		})
	}
}

func TestManifestKeepsOrdinaryVolumeContents(t *testing.T) {
	data := buildTar(t, fileEntry("caf\xe9", "x"), fileEntry("caf\xe8", "y"), fileEntry("Icon\r", ""),
		symlinkEntry("link", "caf\xe9"), hardlinkEntry("link2", "link"), specialEntry(tar.TypeFifo, "pipe"),
		withMode(fileEntry("tool", "x"), 0o6755))
	want, err := backup.ValidateTar(t.Context(), bytes.NewReader(data))
	require.NoError(t, err)
	store := newMemoryStore()
	mustCreate(t, store, data)

	m, err := backup.Verify(t.Context(), store, prefix)
	require.NoError(t, err)
	require.Equal(t, want, m.Entries)

	written, err := backup.Extract(t.Context(), store, prefix, t.TempDir())
	require.NoError(t, err)
	require.Len(t, written, len(want)-2, "the pipe and the hard link to a symbolic link are skipped")
}

func TestCheckHeadersAgreesWithCreateAtTheLimits(t *testing.T) {
	items := []tarEntry{dirEntry("d"), fileEntry("d/f", "x"), hardlinkEntry("d/g", "d/f")}
	data := buildTar(t, items...)
	var headers []*tar.Header
	for _, item := range items {
		headers = append(headers, &item.Header)
	}

	tests := []backup.Limits{
		{MaxEntries: 3}, {MaxEntries: 2}, {MaxBytes: int64(len(data))}, {MaxBytes: int64(len(data)) - 1},
	}
	for _, limits := range tests {
		t.Run(fmt.Sprintf("%+v", limits), func(t *testing.T) {
			_, err := backup.ValidateTar(t.Context(), bytes.NewReader(data), backup.WithLimits(limits))

			predicted := backup.CheckHeaders(slices.Values(headers), backup.WithLimits(limits))
			require.Equal(t, lifecycle.KindOf(err), lifecycle.KindOf(predicted))
		})
	}
}

// matchingManifestEntries returns the entries that a manifest for a hostile tar would list, so that
// comparing alone finds nothing wrong.
func matchingManifestEntries(data []byte) []backup.Entry {
	types := map[byte]backup.Type{
		tar.TypeDir: backup.Dir, tar.TypeSymlink: backup.Symlink, tar.TypeLink: backup.Hardlink,
	}
	var out []backup.Entry
	r := tar.NewReader(bytes.NewReader(data))
	for {
		h, err := r.Next()
		if err != nil {
			return out
		}
		e := backup.Entry{
			Path: strings.TrimSuffix(h.Name, "/"), Type: types[h.Typeflag], Mode: backup.Mode(h.Mode),
			UID: h.Uid, GID: h.Gid,
			Size: h.Size, Link: h.Linkname,
		}
		if h.Typeflag == tar.TypeReg {
			content, _ := io.ReadAll(io.LimitReader(r, 1<<20))
			e.Type, e.SHA256 = backup.File, hexSum(content)
		}
		out = append(out, e)
	}
}

func TestCheckAccepts(t *testing.T) {
	owner := withMode(fileEntry("o", "x"), 0o4755)
	owner.Uid, owner.Gid = 167, 168
	owner.Uname = "ceph"
	tests := map[string]struct {
		items []tarEntry
		opts  []backup.Option
		want  []string
	}{
		"parents not listed": {items: []tarEntry{fileEntry("a/b/f", "x")}, want: []string{"a/b/f"}},
		"directory after its file": {
			items: []tarEntry{fileEntry("a/f", "x"), dirEntry("a")}, want: []string{"a/f", "a"},
		},
		"the root itself": {
			items: []tarEntry{dirEntry("./"), fileEntry("./f", "x")}, want: []string{".", "f"},
		},
		"owner and set-ID": {
			items: []tarEntry{owner}, want: []string{"o"},
		},
		"directory with set-group-ID": {
			items: []tarEntry{withMode(dirEntry("d"), 0o2775), fileEntry("d/f", "x")}, want: []string{"d", "d/f"},
		},
		"backslashes and blanks": {
			items: []tarEntry{fileEntry(`a\b c`, "x"), symlinkEntry("l", `a\b c`)}, want: []string{`a\b c`, "l"},
		},
		"symlink to a directory": {
			items: []tarEntry{fileEntry("v1/f", "x"), symlinkEntry("now", "v1")}, want: []string{"v1/f", "now"},
		},
		"symlink through a symlink": {
			items: []tarEntry{fileEntry("v1/f", "x"), symlinkEntry("now", "v1"), symlinkEntry("b/f", "../now/f")},
			want:  []string{"v1/f", "now", "b/f"},
		},
		"symlink to what follows": {
			items: []tarEntry{symlinkEntry("l", "./f"), fileEntry("f", "x")}, want: []string{"l", "f"},
		},
		"symlink to the root": {
			items: []tarEntry{fileEntry("a/f", "x"), symlinkEntry("a/l", "..")}, want: []string{"a/f", "a/l"},
		},
		"absolute, to what is there": {
			items: []tarEntry{symlinkEntry("a/l", "/a/f"), fileEntry("a/f", "x")}, want: []string{"a/l", "a/f"},
		},
		"through an absolute one": {
			items: []tarEntry{dirEntry("v1/d"), symlinkEntry("now", "/v1"), symlinkEntry("a/l", "../now/d")},
			want:  []string{"v1/d", "now", "a/l"},
		},
		"symlink beyond, allowed": {
			items: []tarEntry{symlinkEntry("ceph/block", "/dev/ceph-1/osd")},
			opts:  []backup.Option{backup.AllowLinksTo("/dev/")}, want: []string{"ceph/block"},
		},
		"relative beyond, allowed": {
			items: []tarEntry{symlinkEntry("ceph/block", "../dev/x")},
			opts:  []backup.Option{backup.AllowLinksTo("/dev")}, want: []string{"ceph/block"},
		},
		"everything beyond, allowed": {
			items: []tarEntry{symlinkEntry("l", "/etc/x")}, opts: []backup.Option{backup.AllowLinksTo("/")},
			want: []string{"l"},
		},
		"long names": {
			items: []tarEntry{fileEntry(strings.Repeat("n/", 200)+"f", "x")},
			want:  []string{strings.Repeat("n/", 200) + "f"},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			data := append(buildTar(t, tt.items...), make([]byte, 10240)...) // tar fills its records

			entries, err := backup.ValidateTar(t.Context(), bytes.NewReader(data), tt.opts...)

			require.NoError(t, err)
			var got []string
			for _, e := range entries {
				got = append(got, e.Path)
			}
			require.Equal(t, tt.want, got)
		})
	}
}

func TestAllowLinksToRejectsEscapes(t *testing.T) {
	allow := backup.AllowLinksTo("/dev", "/srv")
	tests := map[string][]tarEntry{
		"dot dot after the allowed directory": {symlinkEntry("l", "/dev/../etc/shadow")},
		"same prefix, other directory":        {symlinkEntry("l", "/device")},
		"root directory":                      {symlinkEntry("l", "/")},
		"above the root":                      {symlinkEntry("l", "../dev/x")},
		"relative, with dot dot":              {symlinkEntry("a/l", "../dev/../etc/shadow")},
		"through an allowed link":             {symlinkEntry("b", "/dev/x"), symlinkEntry("srv/l", "../b/../../etc")},
	}
	for name, items := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := backup.ValidateTar(t.Context(), bytes.NewReader(buildTar(t, items...)), allow)
			errtest.RequireKind(t, lifecycle.Precondition, err)
		})
	}
}

func TestCheckLimits(t *testing.T) {
	twoFiles := buildTar(t, fileEntry("a", "x"), fileEntry("b", "x"))
	size := int64(len(twoFiles))
	deep := buildTar(t, fileEntry("a/b/c", "x"))
	tests := map[string]struct {
		data   []byte
		limits backup.Limits
		want   lifecycle.Kind // empty if the tar is accepted
	}{
		"exactly at the limits": {data: twoFiles, limits: backup.Limits{MaxEntries: 2, MaxBytes: size}},
		"one entry too many":    {data: twoFiles, limits: backup.Limits{MaxEntries: 1}, want: lifecycle.Precondition},
		"one byte too many": {
			data:   twoFiles,
			limits: backup.Limits{MaxBytes: size - 1},
			want:   lifecycle.Precondition,
		},
		"at the maximum depth": {data: deep, limits: backup.Limits{MaxDepth: 3}},
		"one level too deep":   {data: deep, limits: backup.Limits{MaxDepth: 2}, want: lifecycle.Precondition},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := backup.ValidateTar(t.Context(), bytes.NewReader(tt.data), backup.WithLimits(tt.limits))

			if tt.want == "" {
				require.NoError(t, err)
				return
			}
			errtest.RequireKind(t, tt.want, err)
		})
	}
}

// A truncated tar is refused, both when it is stored and when it is read.
func TestTruncatedAnywhere(t *testing.T) {
	data := buildTar(t, sshDir...)
	for n := range len(data) {
		_, err := backup.ValidateTar(t.Context(), bytes.NewReader(data[:n]))
		errtest.RequireKind(t, lifecycle.Precondition, err)
	}

	store := newMemoryStore()
	for n := 0; n < len(data); n += 97 { // a sample, because Create is slower
		_, err := backup.Create(t.Context(), store, prefix, info, newWriteFunc(data[:n]))
		errtest.RequireKind(t, lifecycle.Precondition, err)
		require.Empty(t, store.objects)
	}
}

// Two concatenated tars are refused, and so is a forged end marker.
func TestCheckRefusesConcatenatedTars(t *testing.T) {
	one, two := buildTar(t, fileEntry("a", "a")), buildTar(t, fileEntry("b", "b"))
	tests := map[string][]byte{
		"end to end":     append(bytes.Clone(one), two...),
		"one zero block": append(bytes.Clone(one[:len(one)-512]), two...),
		"after a record": append(append(bytes.Clone(one), make([]byte, 10240)...), two...),
	}
	for name, data := range tests {
		t.Run(name, func(t *testing.T) {
			entries, err := backup.ValidateTar(t.Context(), bytes.NewReader(data))

			errtest.RequireKind(t, lifecycle.Precondition, err)
			require.Empty(t, entries)
		})
	}
}

// A pax record with a larger size than the header hides data that another program would read as an
// entry. The rewritten tar has only one size.
func TestPAXSizeHidesNothing(t *testing.T) {
	hidden := buildTar(t, fileEntry("etc/cron.d/x", "* * * * * root x\n"))
	carrier := buildTar(t, fileEntry("f", string(hidden)))
	small := bytes.Clone(carrier)
	copy(small[124:136], "00000000000\x00") // another program continues right behind the header
	small = fixHeaderChecksum(small)
	data := buildTarWithPAXRecord(t, "size", fmt.Sprint(len(hidden)))
	data = append(data[:1024], small...)

	store := newMemoryStore()
	mustCreate(t, store, data)

	_, err := backup.Restore(t.Context(), store, prefix, func(_ context.Context, r io.Reader, _ backup.Manifest) error {
		all, err := io.ReadAll(r)
		require.NoError(t, err)
		require.Equal(t, fmt.Sprintf("%011o", len(hidden)), string(all[124:135]), "the size is in the header itself")
		headers, contents, err := readTar(bytes.NewReader(all))
		require.Len(t, headers, 1)
		require.Equal(t, string(hidden), contents["f"])
		return err
	})
	require.NoError(t, err)
}

// Modification times are clamped to the years 1970 to 2242.
func TestTimesAreSane(t *testing.T) {
	tests := map[string]int64{
		"-1": 0, "-62135596801": 0, "1700000000.5": 1700000000, "99999999999999": 1 << 33, "-0.5": 0,
	}
	for value, want := range tests {
		t.Run("mtime "+value, func(t *testing.T) {
			store := newMemoryStore()
			mustCreate(t, store, buildTarWithPAXRecord(t, "mtime", value, fileEntry("f", "x")))

			_, err := backup.Restore(t.Context(), store, prefix,
				func(_ context.Context, r io.Reader, _ backup.Manifest) error {
					headers, _, err := readTar(r)
					require.Equal(t, want, headers[0].ModTime.Unix(), value)
					return err
				})
			require.NoError(t, err)
		})
	}
}

// Following links takes a bounded number of lookups, however many links there are.
func TestSymlinkResolutionIsBounded(t *testing.T) {
	// 2000 links lead into a chain of long links, which is just short of the limit of 40 hops.
	items := []tarEntry{fileEntry("x/f", "x")}
	long := strings.Repeat("./", 1500)
	for i := range 39 {
		items = append(items, symlinkEntry(fmt.Sprintf("l%d", i), fmt.Sprintf("%sl%d", long, i+1)))
	}
	items = append(items, symlinkEntry("l39", "x"))
	for i := range 2000 {
		items = append(items, symlinkEntry(fmt.Sprintf("m%d", i), "l1/f"))
	}

	_, err := backup.ValidateTar(t.Context(), bytes.NewReader(buildTar(t, items...)))
	errtest.RequireKind(t, lifecycle.Precondition, err)
	require.ErrorContains(t, err, "too long to follow")
}

func FuzzCheck(f *testing.F) {
	f.Add(buildTar(f, sshDir...))
	for _, data := range maliciousTars(f) {
		f.Add(data)
	}
	f.Add(buildTarWithPAXRecord(f, "mtime", "-1.5", fileEntry("f", "x")))
	f.Add(buildTarWithPAXRecord(f, "size", "1", fileEntry("f", "xx")))
	limits := backup.WithLimits(backup.Limits{MaxEntries: 100, MaxBytes: 1 << 20})

	f.Fuzz(func(t *testing.T, data []byte) {
		want, err := backup.ValidateTar(t.Context(), bytes.NewReader(data), limits)
		if err != nil {
			errtest.RequireKind(t, lifecycle.Precondition, err)
			return
		}

		// An accepted archive can be stored, verified and restored, and unpacks to the same
		// entries.
		store := newMemoryStore()
		mustCreate(t, store, data, limits, backup.AllowEmpty())
		_, err = backup.Restore(t.Context(), store, prefix,
			func(ctx context.Context, r io.Reader, _ backup.Manifest) error {
				got, err := backup.ValidateTar(ctx, r)
				require.Empty(t, cmp.Diff(want, got))
				return err
			}, limits)
		require.NoError(t, err)
	})
}
