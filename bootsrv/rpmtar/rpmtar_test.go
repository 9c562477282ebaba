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

// Tags of the rpm header that the tests overwrite (rpm.org, "RPM Tags").
const (
	tagFileSizes   = 1028
	tagFileModes   = 1030
	tagFileDigests = 1035
	tagFileLinkTos = 1036
	tagFileFlags   = 1037
	tagFileInodes  = 1096
	tagDirIndexes  = 1116
	tagFileCaps    = 5010
)

// headerTags replaces entries in the header of a generated package.
type headerTags = map[int]rpmpack.IndexEntry

// headerMagic starts each of the two headers of a package.
var headerMagic = []byte("\x8e\xad\xe8\x01")

// samplePackages are in testdata. rpmbuild made them from sample.spec, one per compression.
var samplePackages = []string{
	"sample-w.ufdio.rpm", "sample-w9.gzdio.rpm", "sample-w9.bzdio.rpm", "sample-w6.xzdio.rpm", "sample-w19.zstdio.rpm",
}

// tarEntry is an entry of a tar.
type tarEntry struct {
	Kind        byte
	Name, Link  string
	Mode, MTime int64
	User, Group string
	Content     string
	Caps        string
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
		all = append(all, tarEntry{
			Kind: h.Typeflag, Name: h.Name, Link: h.Linkname, Mode: h.Mode, MTime: h.ModTime.Unix(),
			User: h.Uname, Group: h.Gname, Content: string(content),
			Caps: fmt.Sprintf("%x", h.PAXRecords["SCHILY.xattr.security.capability"]),
		})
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
	var numbers strings.Builder
	for i := range 2000 {
		fmt.Fprintln(&numbers, i+1)
	}
	want := []tarEntry{
		{Kind: tar.TypeReg, Name: "etc/sample.conf", Mode: 0o640, Group: "adm", Content: "key=value\n"},
		{Kind: tar.TypeDir, Name: "opt/sample/", Mode: 0o755},
		{Kind: tar.TypeSymlink, Name: "opt/sample/absolute", Mode: 0o777, Link: "/etc/sample.conf"},
		{Kind: tar.TypeDir, Name: "opt/sample/bin/", Mode: 0o755},
		{
			Kind: tar.TypeReg, Name: "opt/sample/bin/ping", Mode: 0o755, Content: "raw\n",
			Caps: "0100000200300000000000000000000000000000",
		},
		{
			Kind: tar.TypeReg, Name: "opt/sample/bin/setuid", Mode: 0o4755, Content: "#!/bin/sh\n",
			User: "sampleuser", Group: "samplegroup",
		},
		{Kind: tar.TypeDir, Name: "opt/sample/empty/", Mode: 0o1777},
		{Kind: tar.TypeSymlink, Name: "opt/sample/relative", Mode: 0o777, Link: "bin/a"},
		{Kind: tar.TypeSymlink, Name: "opt/sample/up", Mode: 0o777, Link: "../../etc/sample.conf"},
		{Kind: tar.TypeDir, Name: "opt/sample/with blank/", Mode: 0o755},
		{Kind: tar.TypeReg, Name: "opt/sample/with blank/numbers", Mode: 0o644, Content: numbers.String()},
		{Kind: tar.TypeDir, Name: "opt/sample/état/", Mode: 0o755},
		{Kind: tar.TypeReg, Name: "opt/sample/état/é", Mode: 0o644, Content: "été\n"},
		// Hard links are written where the rpm has their content, which is with the last name.
		{Kind: tar.TypeReg, Name: "opt/sample/bin/a", Mode: 0o644, Content: "one content, three names\n"},
		{Kind: tar.TypeLink, Name: "opt/sample/bin/b", Mode: 0o644, Link: "opt/sample/bin/a"},
		{Kind: tar.TypeLink, Name: "opt/sample/bin/c", Mode: 0o644, Link: "opt/sample/bin/a"},
		{Kind: tar.TypeReg, Name: "opt/sample/nothing", Mode: 0o644},
		{Kind: tar.TypeLink, Name: "opt/sample/nothing2", Mode: 0o644, Link: "opt/sample/nothing"},
	}
	for i := range want {
		want[i].MTime = 1600000000
		if want[i].User == "" {
			want[i].User = "root"
		}
		if want[i].Group == "" {
			want[i].Group = "root"
		}
	}

	for _, name := range samplePackages {
		t.Run(name, func(t *testing.T) {
			rpm, err := os.ReadFile(filepath.Join("testdata", name))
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
func buildRPM(t testing.TB, compressor string, tags headerTags, files ...rpmpack.RPMFile) []byte {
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
	tests := map[string]struct {
		tags  headerTags
		files []rpmpack.RPMFile
		want  string
	}{
		"dots in a name": {files: []rpmpack.RPMFile{plain("/usr/../../etc/passwd")}, want: "leads out"},
		"dots alone":     {files: []rpmpack.RPMFile{plain("..")}, want: "leads out"},
		"a newline in a name": {
			files: []rpmpack.RPMFile{plain("/usr/a\nb")},
			want:  "control characters",
		},
		"a name twice": {
			files: []rpmpack.RPMFile{plain("/usr/a"), plain("/usr//a")},
			want:  `it has "/usr/a" twice`,
		},
		"a link that leads out": {
			files: []rpmpack.RPMFile{link("/usr/a", "../../etc/passwd")},
			want:  "leads out",
		},
		"an absolute link out": {
			files: []rpmpack.RPMFile{link("/usr/a", "/../etc/passwd")},
			want:  "leads out",
		},
		"a link by way of a link": {
			files: []rpmpack.RPMFile{link("/usr/lib/a", "../.."), link("/usr/lib/b", "a/../etc")},
			want:  "leads out",
		},
		"a link to nothing": {files: []rpmpack.RPMFile{link("/usr/a", "")}, want: "invalid name"},
		"a file below a link": {
			files: []rpmpack.RPMFile{link("/usr/a", "/etc"), plain("/usr/a/passwd")},
			want:  "not a directory",
		},
		"a file below a file": {
			files: []rpmpack.RPMFile{plain("/usr/a"), plain("/usr/a/b/c")},
			want:  "not a directory",
		},
		"a block device": {
			files: []rpmpack.RPMFile{{Name: "/dev/a", Mode: 0o060600}},
			tags:  headerTags{tagFileModes: rpmpack.EntryUint16([]uint16{0o060600})},
			want:  "devices",
		},
		"a character device": {
			files: []rpmpack.RPMFile{plain("/dev/a")},
			tags:  headerTags{tagFileModes: rpmpack.EntryUint16([]uint16{0o020600})},
			want:  "devices",
		},
		"a FIFO": {
			files: []rpmpack.RPMFile{plain("/a")},
			tags:  headerTags{tagFileModes: rpmpack.EntryUint16([]uint16{0o010600})},
			want:  "devices",
		},
		"a socket": {
			files: []rpmpack.RPMFile{plain("/a")},
			tags:  headerTags{tagFileModes: rpmpack.EntryUint16([]uint16{0o140600})},
			want:  "devices",
		},
		"another size": {
			files: []rpmpack.RPMFile{plain("/a")},
			tags:  headerTags{tagFileSizes: rpmpack.EntryUint32([]uint32{7})},
			want:  "its header says 7",
		},
		"too few sizes": {
			files: []rpmpack.RPMFile{plain("/a"), plain("/b")},
			tags:  headerTags{tagFileSizes: rpmpack.EntryUint32([]uint32{1})},
			want:  "wrong type or number",
		},
		"sizes that are text": {
			files: []rpmpack.RPMFile{plain("/a")},
			tags:  headerTags{tagFileSizes: rpmpack.EntryString("1")},
			want:  "wrong type or number",
		},
		"a directory index out of range": {
			files: []rpmpack.RPMFile{plain("/a")},
			tags:  headerTags{tagDirIndexes: rpmpack.EntryUint32([]uint32{9})},
			want:  "in no directory",
		},
		"a wrong digest": {
			files: []rpmpack.RPMFile{plain("/a")},
			tags: headerTags{
				tagFileDigests: rpmpack.EntryStringSlice([]string{strings.Repeat("0", 64)}),
			},
			want: "damaged",
		},
		"a link target that differs from the header": {
			files: []rpmpack.RPMFile{link("/a", "b")},
			tags:  headerTags{tagFileLinkTos: rpmpack.EntryStringSlice([]string{"c"})},
			want:  "elsewhere",
		},
		"an unknown capability": {
			files: []rpmpack.RPMFile{plain("/a")},
			tags: headerTags{
				tagFileCaps: rpmpack.EntryStringSlice([]string{"cap_fly=ep"}),
			},
			want: "not known",
		},
		"a missing file": {
			files: []rpmpack.RPMFile{plain("/a"), {Name: "/b", Type: rpmpack.GhostFile}},
			tags:  headerTags{tagFileFlags: rpmpack.EntryUint32([]uint32{0, 0})},
			want:  `payload is missing "`,
		},
		"hard links without content": {
			files: []rpmpack.RPMFile{{Name: "/a", Mode: 0o644}, {Name: "/b", Mode: 0o644}},
			tags: headerTags{
				tagFileSizes:  rpmpack.EntryUint32([]uint32{5, 5}),
				tagFileInodes: rpmpack.EntryUint32([]uint32{4, 4}),
			},
			want: "is missing the content",
		},
	}
	for name, test := range tests {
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
	tests := map[string]rpmtar.Config{
		"MaxHeaderBytes": {MaxHeaderBytes: 100},
		"MaxEntries":     {MaxEntries: 1},
		"MaxBytes":       {MaxBytes: 9},
		"MaxNameBytes":   {MaxNameBytes: 5},
	}
	for field, cfg := range tests {
		t.Run(field, func(t *testing.T) {
			_, err := convertBytes(t, cfg, two)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, "Config."+field)
		})
	}

	t.Run("within all limits", func(t *testing.T) {
		cfg := rpmtar.Config{MaxHeaderBytes: 3000, MaxEntries: 2, MaxBytes: 10, MaxNameBytes: 100}
		_, err := convertBytes(t, cfg, two)
		require.NoError(t, err)
	})

	t.Run("MaxRatio", func(t *testing.T) {
		// 20 MiB of zeros compress to a few bytes.
		bomb := buildRPM(t, "zstd", nil, rpmpack.RPMFile{Name: "/bomb", Body: make([]byte, 20<<20)})

		_, err := convertBytes(t, rpmtar.Config{}, bomb)
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, "Config.MaxRatio")

		_, err = convertBytes(t, rpmtar.Config{MaxRatio: 1 << 20}, bomb)
		require.NoError(t, err)
	})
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

// splitHeaderAndPayload splits a package after its second header.
func splitHeaderAndPayload(t testing.TB, rpm []byte) (header, payload []byte) {
	t.Helper()
	at := bytes.LastIndex(rpm, headerMagic)
	require.Positive(t, at)

	// A header has a 16-byte intro, 16 bytes per tag, and the tags' data.
	tagCount := int(binary.BigEndian.Uint32(rpm[at+8:]))
	dataSize := int(binary.BigEndian.Uint32(rpm[at+12:]))
	end := at + 16 + 16*tagCount + dataSize
	return rpm[:end], rpm[end:]
}

// If a package has a file above 4 GiB, its payload identifies files by number instead of by name.
// As in the output of rpmbuild 4.18.0, each file's content starts at a multiple of 4 bytes.
func TestNumberedPayload(t *testing.T) {
	files := []rpmpack.RPMFile{
		{Name: "/d", Mode: 0o40755}, {Name: "/d/a"}, {Name: "/d/b"}, {Name: "/d/l", Mode: 0o120777, Body: []byte("a")},
	}
	tags := headerTags{
		tagFileInodes:  rpmpack.EntryUint32([]uint32{1, 2, 2, 3}), // a and b are hard links
		tagFileSizes:   rpmpack.EntryUint32([]uint32{0, 5, 5, 1}),
		tagFileDigests: rpmpack.EntryStringSlice([]string{"", "", "", ""}),
	}
	header, _ := splitHeaderAndPayload(t, buildRPM(t, "gzip", tags, files...))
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
	tests := map[string]struct{ payload, want string }{
		"a number too large": {"07070X00000004\x00\x00", "a file 4 that its header does not have"},
		"no number":          {"07070X-0000001\x00\x00", "not a cpio"},
		"a truncated entry":  {"07070X00000000", "ends early"},
		"half a file":        {"07070X00000002\x00\x00hel", "ends early"},
		"no trailer":         {whole, "ends early"},
		"a file twice":       {whole + dir + end, `has "d" twice`},
		"a missing file":     {dir + linked + end, `is missing "d/l"`},
		"another magic":      {"070702", "not a cpio"},
		"no name":            {"070701" + strings.Repeat("0", 104), "not a cpio"},
		"a huge name":        {"070701" + strings.Repeat("0", 88) + "7fffffff00000000", "Config.MaxNameBytes"},
		"a negative size": {
			"070701" + strings.Repeat("0", 48) + "-0000001" + strings.Repeat("0", 32) + "0000000200000000a\x00",
			"not a cpio",
		},
	}
	for name, test := range tests {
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

	intro := bytes.LastIndex(rpm, headerMagic)
	names := intro + bytes.Index(rpm[intro:], []byte{0, 0, 0x04, 0x5d, 0, 0, 0, 8}) // the index entry of BASENAMES
	sizes := intro + bytes.Index(rpm[intro:], []byte{0, 0, 0x04, 0x04, 0, 0, 0, 4})
	require.Greater(t, min(names, sizes), intro)

	// Each case overwrites 4 bytes. An index entry has a tag, a type, an offset and a count.
	tests := map[string]struct {
		offset int
		value  uint32
		want   string
	}{
		"tags":                  {offset: intro + 8, value: 1 << 31, want: "2147483648 tags"},
		"size":                  {offset: intro + 12, value: 1 << 31, want: "Config.MaxHeaderBytes"},
		"larger than the file":  {offset: intro + 12, value: 60 << 20, want: "truncated"},
		"names outside":         {offset: names + 8, value: 1 << 30, want: "outside"},
		"names behind all":      {offset: names + 8, value: 1<<32 - 1, want: "outside"},
		"many names":            {offset: names + 12, value: 1 << 31, want: "Config.MaxEntries"},
		"more names than bytes": {offset: names + 12, value: 100_000, want: "wrong type or number"},
		"no directory":          {offset: names - 16 + 12, value: 1 << 31, want: "wrong type or number"},
		"sizes outside":         {offset: sizes + 8, value: 1 << 30, want: "outside"},
		"sizes half outside": {
			offset: sizes + 8,
			value:  binary.BigEndian.Uint32(rpm[intro+12:]) - 2,
			want:   "wrong type or number",
		},
		"many sizes":       {offset: sizes + 12, value: 1 << 31, want: "wrong type or number"},
		"sizes of no type": {offset: sizes + 4, value: 77, want: "wrong type or number"},
		"no names":         {offset: names, value: 9999, want: `a file "/usr/a" that its header does not have`},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			bad := bytes.Clone(rpm)
			binary.BigEndian.PutUint32(bad[test.offset:], test.value)

			_, err := convertBytes(t, rpmtar.Config{}, bad)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, test.want)
		})
	}
}

// A package that is truncated anywhere is refused, and never mistaken for a smaller one.
func TestTruncatedPackageIsRefused(t *testing.T) {
	for _, name := range samplePackages {
		t.Run(name, func(t *testing.T) {
			rpm, err := os.ReadFile(filepath.Join("testdata", name))
			require.NoError(t, err)

			for at := 0; at < len(rpm); at += 997 {
				_, err := convertBytes(t, rpmtar.Config{}, rpm[:at])
				require.ErrorIs(t, err, lifecycle.Invalid, "%s, cut at %d", name, at)
			}
		})
	}
}

// A package with a flipped bit gives the same result as before, or is refused.
func TestDamaged(t *testing.T) {
	const stride = 199 // a sample of the bytes
	for _, name := range samplePackages {
		t.Run(name, func(t *testing.T) {
			rpm, err := os.ReadFile(filepath.Join("testdata", name))
			require.NoError(t, err)
			want, err := convertBytes(t, rpmtar.Config{}, rpm)
			require.NoError(t, err)

			refused := 0
			for at := 0; at < len(rpm); at += stride {
				bad := bytes.Clone(rpm)
				bad[at] ^= 1 << (at / stride % 8)

				got, err := convertBytes(t, rpmtar.Config{}, bad)
				if err != nil {
					require.ErrorIs(t, err, lifecycle.Invalid, "%s, changed at %d", name, at)
					refused++
					continue
				}
				require.True(t, bytes.Equal(want, got), "%s, changed at %d", name, at)
			}

			require.Greater(t, refused, len(rpm)/stride/2)
		})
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
