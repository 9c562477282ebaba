package itest_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv/rpmtar"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// buildRPM builds a package from a spec file, and returns its path.
func buildRPM(ctx context.Context, t *testing.T, spec, payload string) string {
	t.Helper()
	dir := t.TempDir()
	cmd := exec.CommandContext(ctx, findProgram(t, "rpmbuild", "rpm"), "-bb",
		"--define", "_topdir "+dir,
		"--define", "_rpmdir "+dir,
		"--define", "_rpmfilename made.rpm",
		"--define", "_binary_payload "+payload,
		"--define", "__os_install_post %{nil}",
		spec)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return filepath.Join(dir, "made.rpm")
}

// readTarGz returns a one-line description of each entry in a tar.gz, by name.
func readTarGz(t *testing.T, r io.Reader) map[string]string {
	t.Helper()
	zip, err := gzip.NewReader(r)
	require.NoError(t, err)

	all := map[string]string{}
	for archive := tar.NewReader(zip); ; {
		h, err := archive.Next()
		if err == io.EOF {
			return all
		}
		require.NoError(t, err)

		sum := sha256.New()
		size, err := io.Copy(sum, archive)
		require.NoError(t, err)
		name := strings.TrimPrefix(h.Name, "./")
		require.NotContains(t, all, name)
		all[name] = fmt.Sprintf("%c %04o %s:%s %d -> %s %d %x", h.Typeflag, h.Mode, h.Uname, h.Gname, h.ModTime.Unix(),
			strings.TrimPrefix(h.Linkname, "./"), size, sum.Sum(nil))
	}
}

// The converted package matches the output of rpm2archive, entry by entry. File capabilities are
// not compared, because rpm2archive omits them.
func TestRPMArchive(t *testing.T) {
	logDuration(t)
	archive := findProgram(t, "rpm2archive", "rpm")
	spec := filepath.Join("..", "..", "..", "bootsrv", "rpmtar", "testdata", "sample.spec")

	for _, payload := range []string{"w.ufdio", "w9.gzdio", "w9.bzdio", "w6.xzdio", "w19.zstdio"} {
		t.Run(payload, func(t *testing.T) {
			rpm := buildRPM(testContext(t), t, spec, payload)
			out, err := exec.CommandContext(testContext(t), archive, rpm).CombinedOutput()
			require.NoError(t, err, "%s", out)
			made, err := os.Open(rpm + ".tgz")
			require.NoError(t, err)
			defer made.Close()
			want := readTarGz(t, made)
			require.Len(t, want, 18)

			f, err := os.Open(rpm)
			require.NoError(t, err)
			defer f.Close()
			var tarball bytes.Buffer
			require.NoError(t, rpmtar.New(rpmtar.Config{}).Convert(testContext(t), f, &tarball))

			require.Empty(t, cmp.Diff(want, readTarGz(t, &tarball)))
		})
	}
}

// A file of more than 4 GiB makes rpm write its payload in another format.
func TestRPMLarge(t *testing.T) {
	level.SkipUnlessFull(t, "builds a large package")

	logDuration(t)
	spec := filepath.Join(t.TempDir(), "large.spec")
	require.NoError(t, os.WriteFile(spec, []byte(`Name: large
Version: 1
Release: 1
Summary: s
License: MIT
BuildArch: noarch
%description
d
%install
mkdir -p %{buildroot}/opt/large
cd %{buildroot}/opt/large
truncate -s 4294967297 huge
echo small >a
ln a b
ln -s a l
printf abc >z
%files
/opt/large
`), 0o600))
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // about one, on two cores
	defer cancel()
	f, err := os.Open(buildRPM(ctx, t, spec, "w1.zstdio"))
	require.NoError(t, err)
	defer f.Close()

	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(rpmtar.New(rpmtar.Config{MaxRatio: 1 << 20}).Convert(ctx, f, w)) }()

	got := map[string]string{}
	for name, line := range readTarGz(t, r) {
		kind, _, _ := strings.Cut(line, " ")
		_, rest, _ := strings.Cut(line, " -> ")
		got[name] = kind + " " + rest[:strings.LastIndexByte(rest, ' ')]
	}
	want := map[string]string{ // type flag, link target and size
		"opt/large/":     "5  0",
		"opt/large/a":    "0  6",
		"opt/large/b":    "1 opt/large/a 0",
		"opt/large/huge": "0  4294967297",
		"opt/large/l":    "2 a 0",
		"opt/large/z":    "0  3",
	}
	require.Empty(t, cmp.Diff(want, got))
}
