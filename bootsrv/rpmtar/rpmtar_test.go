package rpmtar_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/rpmpack"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/rpmtar"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// tarEntry is an entry of a tar.
type tarEntry struct {
	Kind        byte
	Name, Link  string
	Mode, MTime int64
	User, Group string
	Content     string
	Caps        string
}

func (e tarEntry) modifiedCopy(change func(*tarEntry)) tarEntry {
	change(&e)
	return e
}

// readTarEntries reads a tar.gz to its end.
func readTarEntries(t testing.TB, tarball []byte) []tarEntry {
	t.Helper()
	zip, err := gzip.NewReader(bytes.NewReader(tarball))
	require.NoError(t, err)
	var all []tarEntry
	for r := tar.NewReader(zip); ; {
		h, err := r.Next()
		if err == io.EOF {
			break
		}
		require.NoError(t, err)
		content, err := io.ReadAll(r)
		require.NoError(t, err)
		require.Zero(t, h.Uid+h.Gid)
		all = append(all, tarEntry{h.Typeflag, h.Name, h.Linkname, h.Mode, h.ModTime.Unix(), h.Uname, h.Gname,
			string(content),
			fmt.Sprintf("%x", h.PAXRecords["SCHILY.xattr.security.capability"])})
	}
	rest, err := io.ReadAll(zip)
	require.NoError(t, err)
	require.Empty(t, bytes.Trim(rest, "\x00"))
	return all
}

func convertBytes(t testing.TB, cfg rpmtar.Config, rpm []byte) ([]byte, error) {
	t.Helper()
	var tarball bytes.Buffer
	err := rpmtar.New(cfg).Convert(t.Context(), bytes.NewReader(rpm), &tarball)
	return tarball.Bytes(), err
}

// Packages that rpmbuild made from testdata/sample.spec convert, with each compression.
func TestConvertRPMBuildPackages(t *testing.T) {
	file := tarEntry{Kind: tar.TypeReg, Mode: 0o644, MTime: 1600000000, User: "root", Group: "root"}
	dir := file.modifiedCopy(func(l *tarEntry) { l.Kind, l.Mode = tar.TypeDir, 0o755 })
	at := func(l tarEntry, name string, change func(*tarEntry)) tarEntry {
		l.Name = name
		change(&l)
		return l
	}
	link := func(kind byte, mode int64, target string) func(*tarEntry) {
		return func(l *tarEntry) { l.Kind, l.Mode, l.Link = kind, mode, target }
	}
	content := func(text string) func(*tarEntry) { return func(l *tarEntry) { l.Content = text } }
	same := func(*tarEntry) {}
	var numbers strings.Builder
	for i := range 2000 {
		fmt.Fprintln(&numbers, i+1)
	}
	want := []tarEntry{
		at(file, "etc/sample.conf", func(l *tarEntry) { l.Mode, l.Group, l.Content = 0o640, "adm", "key=value\n" }),
		at(dir, "opt/sample/", same),
		at(file, "opt/sample/absolute", link(tar.TypeSymlink, 0o777, "/etc/sample.conf")),
		at(dir, "opt/sample/bin/", same),
		at(file, "opt/sample/bin/ping", func(l *tarEntry) {
			l.Mode, l.Content, l.Caps = 0o755, "raw\n", "0100000200300000000000000000000000000000"
		}),
		at(file, "opt/sample/bin/setuid", func(l *tarEntry) {
			l.Mode, l.User, l.Group, l.Content = 0o4755, "sampleuser", "samplegroup", "#!/bin/sh\n"
		}),
		at(dir, "opt/sample/empty/", func(l *tarEntry) { l.Mode = 0o1777 }),
		at(file, "opt/sample/relative", link(tar.TypeSymlink, 0o777, "bin/a")),
		at(file, "opt/sample/up", link(tar.TypeSymlink, 0o777, "../../etc/sample.conf")),
		at(dir, "opt/sample/with blank/", same),
		at(file, "opt/sample/with blank/numbers", content(numbers.String())),
		at(dir, "opt/sample/état/", same),
		at(file, "opt/sample/état/é", content("été\n")),
		// The names of one file come where rpm has its content: with the last of them.
		at(file, "opt/sample/bin/a", content("one content, three names\n")),
		at(file, "opt/sample/bin/b", link(tar.TypeLink, 0o644, "opt/sample/bin/a")),
		at(file, "opt/sample/bin/c", link(tar.TypeLink, 0o644, "opt/sample/bin/a")),
		at(file, "opt/sample/nothing", same),
		at(file, "opt/sample/nothing2", link(tar.TypeLink, 0o644, "opt/sample/nothing")),
	}
	for _, name := range []string{"w.ufdio", "w9.gzdio", "w9.bzdio", "w6.xzdio", "w19.zstdio"} {
		t.Run(name, func(t *testing.T) {
			rpm, err := os.ReadFile(filepath.Join("testdata", "sample-"+name+".rpm"))
			require.NoError(t, err)
			tarball, err := convertBytes(t, rpmtar.Config{}, rpm)
			require.NoError(t, err)
			require.Empty(t, cmp.Diff(want, readTarEntries(t, tarball)))

			var again bytes.Buffer
			require.NoError(t, rpmtar.New(rpmtar.Config{}).Convert(t.Context(),
				iotest.OneByteReader(bytes.NewReader(rpm)), &again))
			require.Equal(t, tarball, again.Bytes(), "the same package gives the same bytes, however it is read")
		})
	}
}

// buildRPM makes a package of files.
func buildRPM(t testing.TB, compressor string, tags map[int]rpmpack.IndexEntry, files ...rpmpack.RPMFile) []byte {
	t.Helper()
	p, err := rpmpack.NewRPM(rpmpack.RPMMetaData{
		Name: "pack", Version: "1", Release: "1", Arch: "noarch", Compressor: compressor,
	})
	require.NoError(t, err)
	for _, f := range files {
		if f.Owner == "" {
			f.Owner, f.Group = "root", "root"
		}
		p.AddFile(f)
	}
	for tag, e := range tags {
		p.AddCustomTag(tag, e)
	}
	var b bytes.Buffer
	require.NoError(t, p.Write(&b))
	return b.Bytes()
}

func TestConvertGeneratedPackages(t *testing.T) {
	long := strings.Repeat("n", 120) + "/" + strings.Repeat("m", 200)
	files := []rpmpack.RPMFile{
		{Name: "/usr/bin", Mode: 0o40755, MTime: 1, Owner: "root", Group: "root"},
		{Name: "/usr/bin/tool", Mode: 0o755, Body: []byte("tool"), MTime: 1700000001},
		{Name: "/usr/bin/tool2", Mode: 0o120777, Body: []byte("tool"), MTime: 2},
		{
			Name: "/etc/tool.conf", Mode: 0o600, Body: []byte("a=b"), Owner: "daemon", Group: "adm",
			Type: rpmpack.ConfigFile,
		},
		{Name: "/" + long, Mode: 0o644, Body: bytes.Repeat([]byte("x"), 1000)},
		{Name: "/var/log/ghost", Type: rpmpack.GhostFile},
		{
			Name: "/var/log/spectre", Type: rpmpack.GhostFile | rpmpack.ConfigFile,
			Body: []byte("it is in the payload all the same"),
		},
	}
	want := []tarEntry{
		{Kind: tar.TypeReg, Name: "etc/tool.conf", Mode: 0o600, User: "daemon", Group: "adm", Content: "a=b"},
		{Kind: tar.TypeReg, Name: long, Mode: 0o644, User: "root", Group: "root", Content: strings.Repeat("x", 1000)},
		{Kind: tar.TypeDir, Name: "usr/bin/", Mode: 0o755, MTime: 1, User: "root", Group: "root"},
		{
			Kind: tar.TypeReg, Name: "usr/bin/tool", Mode: 0o755, MTime: 1700000001, User: "root", Group: "root",
			Content: "tool",
		},
		{
			Kind: tar.TypeSymlink, Name: "usr/bin/tool2", Link: "tool", Mode: 0o777, MTime: 2, User: "root",
			Group: "root",
		},
	}
	for _, compressor := range []string{"gzip", "xz", "zstd"} {
		t.Run(compressor, func(t *testing.T) {
			tarball, err := convertBytes(t, rpmtar.Config{}, buildRPM(t, compressor, nil, files...))
			require.NoError(t, err)
			require.Empty(t, cmp.Diff(want, readTarEntries(t, tarball)))
		})
	}
	t.Run("no files", func(t *testing.T) {
		tarball, err := convertBytes(t, rpmtar.Config{}, buildRPM(t, "gzip", nil))
		require.NoError(t, err)
		require.Empty(t, readTarEntries(t, tarball))
	})
}

// The error for an unsafe or damaged package names the problem.
func TestConvertRefusesUnsafePackages(t *testing.T) {
	plain := func(name string) rpmpack.RPMFile { return rpmpack.RPMFile{Name: name, Mode: 0o644, Body: []byte("x")} }
	link := func(name, target string) rpmpack.RPMFile {
		return rpmpack.RPMFile{Name: name, Mode: 0o120777, Body: []byte(target)}
	}
	entries := func(e ...rpmpack.IndexEntry) map[int]rpmpack.IndexEntry {
		return map[int]rpmpack.IndexEntry{1028: e[0]}
	}
	for name, test := range map[string]struct {
		tags  map[int]rpmpack.IndexEntry
		files []rpmpack.RPMFile
		want  string
	}{
		"dots in a name":   {files: []rpmpack.RPMFile{plain("/usr/../../etc/passwd")}, want: "leads out"},
		"dots alone":       {files: []rpmpack.RPMFile{plain("..")}, want: "leads out"},
		"a line in a name": {files: []rpmpack.RPMFile{plain("/usr/a\nb")}, want: "control characters"},
		"a name twice": {
			files: []rpmpack.RPMFile{plain("/usr/a"), plain("/usr//a")}, want: `it has "/usr/a" twice`,
		},
		"a link that leads out": {
			files: []rpmpack.RPMFile{link("/usr/a", "../../etc/passwd")}, want: "leads out",
		},
		"an absolute link out": {files: []rpmpack.RPMFile{link("/usr/a", "/../etc/passwd")}, want: "leads out"},
		"a link by way of a link": {
			files: []rpmpack.RPMFile{link("/usr/lib/a", "../.."), link("/usr/lib/b", "a/../etc")}, want: "leads out",
		},
		"a link to nothing": {files: []rpmpack.RPMFile{link("/usr/a", "")}, want: "invalid name"},
		"a file below a link": {
			files: []rpmpack.RPMFile{link("/usr/a", "/etc"), plain("/usr/a/passwd")}, want: "not a directory",
		},
		"a file below a file": {
			files: []rpmpack.RPMFile{plain("/usr/a"), plain("/usr/a/b/c")}, want: "not a directory",
		},
		"a block device": {
			files: []rpmpack.RPMFile{{Name: "/dev/a", Mode: 0o060600}},
			tags:  map[int]rpmpack.IndexEntry{1030: rpmpack.EntryUint16([]uint16{0o060600})}, want: "devices",
		},
		"a character device": {
			files: []rpmpack.RPMFile{plain("/dev/a")},
			tags:  map[int]rpmpack.IndexEntry{1030: rpmpack.EntryUint16([]uint16{0o020600})}, want: "devices",
		},
		"a FIFO": {
			files: []rpmpack.RPMFile{plain("/a")},
			tags:  map[int]rpmpack.IndexEntry{1030: rpmpack.EntryUint16([]uint16{0o010600})}, want: "devices",
		},
		"a socket": {
			files: []rpmpack.RPMFile{plain("/a")},
			tags:  map[int]rpmpack.IndexEntry{1030: rpmpack.EntryUint16([]uint16{0o140600})}, want: "devices",
		},
		"another size": {
			files: []rpmpack.RPMFile{plain("/a")}, tags: entries(rpmpack.EntryUint32([]uint32{7})),
			want: "its header says 7",
		},
		"too few sizes": {
			files: []rpmpack.RPMFile{plain("/a"), plain("/b")}, tags: entries(rpmpack.EntryUint32([]uint32{1})),
			want: "wrong type or number",
		},
		"sizes that are text": {
			files: []rpmpack.RPMFile{plain("/a")}, tags: entries(rpmpack.EntryString("1")),
			want: "wrong type or number",
		},
		"a directory that is not": {
			files: []rpmpack.RPMFile{plain("/a")},
			tags:  map[int]rpmpack.IndexEntry{1116: rpmpack.EntryUint32([]uint32{9})}, want: "in no directory",
		},
		"another content": {
			files: []rpmpack.RPMFile{plain("/a")}, tags: map[int]rpmpack.IndexEntry{
				1035: rpmpack.EntryStringSlice([]string{strings.Repeat("0", 64)}),
			}, want: "damaged",
		},
		"a link that the header lies": {
			files: []rpmpack.RPMFile{link("/a", "b")},
			tags:  map[int]rpmpack.IndexEntry{1036: rpmpack.EntryStringSlice([]string{"c"})}, want: "elsewhere",
		},
		"a capability nobody knows": {
			files: []rpmpack.RPMFile{plain("/a")}, tags: map[int]rpmpack.IndexEntry{
				5010: rpmpack.EntryStringSlice([]string{"cap_fly=ep"}),
			}, want: "not known",
		},
		"a file that is not there": {
			files: []rpmpack.RPMFile{plain("/a"), {Name: "/b", Type: rpmpack.GhostFile}},
			tags:  map[int]rpmpack.IndexEntry{1037: rpmpack.EntryUint32([]uint32{0, 0})}, want: `payload is missing "`,
		},
		"names of one file, no content": {files: []rpmpack.RPMFile{
			{Name: "/a", Mode: 0o644}, {Name: "/b", Mode: 0o644},
		}, tags: map[int]rpmpack.IndexEntry{
			1028: rpmpack.EntryUint32([]uint32{5, 5}), 1096: rpmpack.EntryUint32([]uint32{4, 4})},
			want: "is missing the content"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := convertBytes(t, rpmtar.Config{}, buildRPM(t, "gzip", test.tags, test.files...))
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, test.want)
		})
	}
}

func TestConvertLimits(t *testing.T) {
	two := buildRPM(t, "gzip", nil, rpmpack.RPMFile{Name: "/usr/a", Body: []byte("12345")},
		rpmpack.RPMFile{Name: "/usr/b", Body: []byte("12345")})
	for field, cfg := range map[string]rpmtar.Config{
		"MaxHeaderBytes": {MaxHeaderBytes: 100}, "MaxEntries": {MaxEntries: 1}, "MaxBytes": {MaxBytes: 9},
		"MaxNameBytes": {MaxNameBytes: 5},
	} {
		t.Run(field, func(t *testing.T) {
			_, err := convertBytes(t, cfg, two)
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, "Config."+field)
		})
	}
	_, err := convertBytes(t, rpmtar.Config{MaxHeaderBytes: 3000, MaxEntries: 2, MaxBytes: 10, MaxNameBytes: 100}, two)
	require.NoError(t, err)

	// 20 MiB of zeros that a header of a few bytes announces.
	bomb := buildRPM(t, "zstd", nil, rpmpack.RPMFile{Name: "/bomb", Body: make([]byte, 20<<20)})
	_, err = convertBytes(t, rpmtar.Config{}, bomb)
	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorContains(t, err, "Config.MaxRatio")
	_, err = convertBytes(t, rpmtar.Config{MaxRatio: 1 << 20}, bomb)
	require.NoError(t, err)
}

// Data after the end of the payload count towards the limit, too.
func TestTrailingDataCountsTowardLimit(t *testing.T) {
	rpm := buildRPM(t, "gzip", nil, rpmpack.RPMFile{Name: "/a", Body: []byte("x")})
	header, payload := splitHeaderAndPayload(t, rpm)
	zip, err := gzip.NewReader(bytes.NewReader(payload))
	require.NoError(t, err)
	plain, err := io.ReadAll(zip)
	require.NoError(t, err)

	_, err = convertBytes(t, rpmtar.Config{MaxBytes: 1 << 20},
		append(bytes.Clone(header), append(plain, make([]byte, 512)...)...))
	require.NoError(t, err, "cpio fills its last block")
	_, err = convertBytes(t, rpmtar.Config{MaxBytes: 1 << 20},
		append(bytes.Clone(header), append(plain, make([]byte, 4<<20)...)...))
	require.ErrorContains(t, err, "Config.MaxBytes")
	_, err = convertBytes(t, rpmtar.Config{}, append(bytes.Clone(header), payload[:len(payload)-3]...))
	require.ErrorIs(t, err, lifecycle.Invalid, "the checksum is missing")
}

// splitHeaderAndPayload returns a package's part before its payload, and the payload behind its
// second header.
func splitHeaderAndPayload(t testing.TB, rpm []byte) (header, payload []byte) {
	t.Helper()
	at := bytes.LastIndex(rpm, []byte{0x8e, 0xad, 0xe8, 0x01})
	require.Positive(t, at)
	number := func(i int) int { return int(rpm[i])<<24 | int(rpm[i+1])<<16 | int(rpm[i+2])<<8 | int(rpm[i+3]) }
	end := at + 16 + 16*number(at+8) + number(at+12)
	return rpm[:end], rpm[end:]
}

// A package with a file of more than 4 GiB has in its payload only the numbers of its files. The
// layout is what rpmbuild 4.18.0 wrote: the content begins at a multiple of 4.
func TestNumberedPayload(t *testing.T) {
	header, _ := splitHeaderAndPayload(t, buildRPM(t, "gzip", map[int]rpmpack.IndexEntry{
		1096: rpmpack.EntryUint32([]uint32{1, 2, 2, 3}), 1028: rpmpack.EntryUint32([]uint32{0, 5, 5, 1}),
		1035: rpmpack.EntryStringSlice([]string{"", "", "", ""}),
	}, rpmpack.RPMFile{Name: "/d", Mode: 0o40755}, rpmpack.RPMFile{Name: "/d/a"}, rpmpack.RPMFile{Name: "/d/b"},
		rpmpack.RPMFile{Name: "/d/l", Mode: 0o120777, Body: []byte("a")}))
	rpm := func(payload string) []byte { return append(bytes.Clone(header), payload...) }
	const end = "07070100000000000000000000000000000000000000010000000000000000000000000000000000000000000000000000000b00000000TRAILER!!!\x00\x00\x00\x00"
	tarball, err := convertBytes(t, rpmtar.Config{}, rpm("07070X00000000\x00\x00"+"07070X00000001\x00\x00"+
		"07070X00000002\x00\x00hello\x00\x00\x00"+"07070X00000003\x00\x00a\x00\x00\x00"+end))
	require.NoError(t, err)
	var got []string
	for _, l := range readTarEntries(t, tarball) {
		got = append(got, fmt.Sprintf("%c %s %s %s", l.Kind, l.Name, l.Link, l.Content))
	}
	require.Empty(t, cmp.Diff([]string{"5 d/  ", "0 d/a  hello", "1 d/b d/a ", "2 d/l a "}, got))

	dir, linked := "07070X00000000\x00\x00", "07070X00000001\x00\x0007070X00000002\x00\x00hello\x00\x00\x00"
	whole := dir + linked + "07070X00000003\x00\x00a\x00\x00\x00"
	for name, test := range map[string]struct{ payload, want string }{
		"a number too large": {"07070X00000004\x00\x00", "a file 4 that its header does not have"},
		"no number":          {"07070X-0000001\x00\x00", "not a cpio"},
		"an end":             {"07070X00000000", "ends early"},
		"half a file":        {"07070X00000002\x00\x00hel", "ends early"},
		"no end":             {whole, "ends early"},
		"a file twice":       {whole + dir + end, `has "d" twice`},
		"a file less":        {dir + linked + end, `is missing "d/l"`},
		"another magic":      {"070702", "not a cpio"}, "no name": {"070701" + strings.Repeat("0", 104), "not a cpio"},
		"a huge name": {"070701" + strings.Repeat("0", 88) + "7fffffff00000000", "Config.MaxNameBytes"},
		"a sign": {
			"070701" + strings.Repeat("0", 48) + "-0000001" + strings.Repeat("0", 32) + "0000000200000000a\x00",
			"not a cpio",
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := convertBytes(t, rpmtar.Config{}, rpm(test.payload))
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, test.want)
		})
	}
}

// Sizes in a header that exceed the file are refused.
func TestHeader(t *testing.T) {
	rpm := stripHeaderDigest(t, buildRPM(t, "gzip", nil, rpmpack.RPMFile{Name: "/usr/a", Body: []byte("x")}))
	_, err := convertBytes(t, rpmtar.Config{}, rpm)
	require.NoError(t, err)
	intro := bytes.LastIndex(rpm, []byte{0x8e, 0xad, 0xe8, 0x01})
	names := intro + bytes.Index(rpm[intro:], []byte{0, 0, 0x04, 0x5d, 0, 0, 0, 8}) // the index entry of BASENAMES
	sizes := intro + bytes.Index(rpm[intro:], []byte{0, 0, 0x04, 0x04, 0, 0, 0, 4})
	require.Greater(t, min(names, sizes), intro)
	for name, test := range map[string]struct {
		at   int
		to   uint32
		want string
	}{
		"tags": {intro + 8, 1 << 31, "2147483648 tags"}, "size": {intro + 12, 1 << 31, "Config.MaxHeaderBytes"},
		"larger than the file": {intro + 12, 60 << 20, "truncated"},
		"names outside":        {names + 8, 1 << 30, "outside"}, "names behind all": {names + 8, 1<<32 - 1, "outside"},
		"many names":            {names + 12, 1 << 31, "Config.MaxEntries"},
		"more names than bytes": {names + 12, 100_000, "wrong type or number"},
		"no directory":          {names - 16 + 12, 1 << 31, "wrong type or number"},
		"sizes outside":         {sizes + 8, 1 << 30, "outside"}, "sizes half outside": {
			sizes + 8, binary.BigEndian.Uint32(rpm[intro+12:]) - 2, "wrong type or number",
		}, "many sizes": {sizes + 12, 1 << 31, "wrong type or number"},
		"sizes of no type": {sizes + 4, 77, "wrong type or number"},
		"no names":         {names, 9999, `a file "/usr/a" that its header does not have`},
	} {
		t.Run(name, func(t *testing.T) {
			bad := bytes.Clone(rpm)
			binary.BigEndian.PutUint32(bad[test.at:], test.to)
			_, err := convertBytes(t, rpmtar.Config{}, bad)
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, test.want)
		})
	}
}

// A package that is truncated anywhere is refused, and never mistaken for a smaller one.
func TestTruncatedPackageIsRefused(t *testing.T) {
	for _, name := range []string{
		"sample-w9.gzdio.rpm", "sample-w6.xzdio.rpm", "sample-w19.zstdio.rpm", "sample-w9.bzdio.rpm",
		"sample-w.ufdio.rpm",
	} {
		rpm, err := os.ReadFile(filepath.Join("testdata", name))
		require.NoError(t, err)
		for at := 0; at < len(rpm); at += 997 {
			_, err := convertBytes(t, rpmtar.Config{}, rpm[:at])
			require.ErrorIs(t, err, lifecycle.Invalid, "%s, cut at %d", name, at)
		}
	}
}

// A package with a flipped bit gives the same result as before, or is refused.
func TestDamaged(t *testing.T) {
	for _, name := range []string{
		"sample-w9.gzdio.rpm", "sample-w6.xzdio.rpm", "sample-w19.zstdio.rpm", "sample-w9.bzdio.rpm",
		"sample-w.ufdio.rpm",
	} {
		rpm, err := os.ReadFile(filepath.Join("testdata", name))
		require.NoError(t, err)
		want, err := convertBytes(t, rpmtar.Config{}, rpm)
		require.NoError(t, err)
		refused := 0
		for at := 0; at < len(rpm); at += 199 {
			bad := bytes.Clone(rpm)
			bad[at] ^= 1 << (at / 199 % 8)
			got, err := convertBytes(t, rpmtar.Config{}, bad)
			if err != nil {
				require.ErrorIs(t, err, lifecycle.Invalid, "%s, changed at %d", name, at)
				refused++
				continue
			}
			require.True(t, bytes.Equal(want, got), "%s, changed at %d", name, at)
		}
		require.Greater(t, refused, len(rpm)/199/2)
	}
}

type failingIO struct{}

func (failingIO) Write([]byte) (int, error) {
	return 0, lifecycle.Unavailable.Errorf("it is full")
}

// Errors of the reader, the writer and the context keep their kind: the package is not to blame.
func TestIOErrorsKeepTheirKind(t *testing.T) {
	rpm := buildRPM(t, "gzip", nil, rpmpack.RPMFile{Name: "/a", Body: []byte("x")})
	c := rpmtar.New(rpmtar.Config{})
	for at := range len(rpm) {
		r := io.MultiReader(bytes.NewReader(rpm[:at]),
			iotest.ErrReader(lifecycle.Unavailable.Errorf("it is gone")))
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(c.Convert(t.Context(), r, io.Discard)))
	}
	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(c.Convert(t.Context(), bytes.NewReader(rpm), failingIO{})))

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(c.Convert(ctx, bytes.NewReader(rpm), io.Discard)))
	ctx, cancel = context.WithTimeoutCause(t.Context(), -time.Second, errors.New("too slow"))
	defer cancel()
	require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(c.Convert(ctx, bytes.NewReader(rpm), io.Discard)))

	require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(c.Convert(t.Context(), nil, io.Discard)))
	require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(c.Convert(t.Context(), bytes.NewReader(rpm), nil)))
}
