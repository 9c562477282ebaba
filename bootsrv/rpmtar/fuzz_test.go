package rpmtar_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/rpmpack"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/rpmtar"
)

var small = rpmtar.Config{MaxHeaderBytes: 1 << 20, MaxEntries: 1000, MaxBytes: 1 << 20}

// assertConvertInvariants checks what every conversion promises: an error is the package's fault,
// and a tar can be unpacked safely.
func assertConvertInvariants(t *testing.T, rpm []byte) {
	tarball, err := convertBytes(t, small, rpm)
	if err != nil {
		require.ErrorIs(t, err, lifecycle.Invalid)
		return
	}

	zip, err := gzip.NewReader(bytes.NewReader(tarball))
	require.NoError(t, err)
	kinds := map[string]byte{}
	for r := tar.NewReader(zip); ; {
		h, err := r.Next()
		if err == io.EOF {
			return
		}
		require.NoError(t, err)

		name := strings.TrimSuffix(h.Name, "/")
		require.True(t, filepath.IsLocal(name), "%q", name)
		for dir := filepath.Dir(name); dir != "."; dir = filepath.Dir(dir) {
			if kind, exists := kinds[dir]; exists {
				require.Equal(t, byte(tar.TypeDir), kind, "%q is below %q", name, dir)
			}
		}
		require.NotContains(t, kinds, name)
		kinds[name] = h.Typeflag

		switch h.Typeflag {
		case tar.TypeReg, tar.TypeDir:
		case tar.TypeLink:
			require.Equal(t, byte(tar.TypeReg), kinds[h.Linkname])
		case tar.TypeSymlink:
			if !strings.HasPrefix(h.Linkname, "/") {
				require.True(t, filepath.IsLocal(filepath.Join(filepath.Dir(name), h.Linkname)), "%q to %q",
					name, h.Linkname)
			}
		default:
			require.Fail(t, "kind", "%c", h.Typeflag)
		}

		_, err = io.Copy(io.Discard, r)
		require.NoError(t, err)
	}
}

// stripHeaderDigest returns a package without the digest of its header, which any mutation would
// break.
func stripHeaderDigest(t testing.TB, rpm []byte) []byte {
	header, _ := splitHeaderAndPayload(t, rpm)
	at := bytes.LastIndex(header, headerMagic)
	empty := append(bytes.Clone(rpm[:96]), 0x8e, 0xad, 0xe8, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)
	return append(empty, rpm[at:]...)
}

// Any package is either converted or rejected, in bounded memory.
func FuzzConvert(f *testing.F) {
	paths, err := filepath.Glob("testdata/*.rpm")
	require.NoError(f, err)
	require.NotEmpty(f, paths)
	for _, path := range paths {
		rpm, err := os.ReadFile(path)
		require.NoError(f, err)
		f.Add(rpm)
		f.Add(stripHeaderDigest(f, rpm))
	}
	f.Add(buildRPM(f, "gzip", nil, rpmpack.RPMFile{Name: "/a", Body: []byte("x")},
		rpmpack.RPMFile{Name: "/b", Mode: 0o120777, Body: []byte("a")}))

	f.Fuzz(assertConvertInvariants)
}

// FuzzPayload combines a valid header with any payload. Uncompressed ones reach the cpio reader.
func FuzzPayload(f *testing.F) {
	sample, err := os.ReadFile("testdata/sample-w.ufdio.rpm")
	require.NoError(f, err)
	header, payload := splitHeaderAndPayload(f, sample)
	f.Add(payload)
	f.Add([]byte("07070X00000001\x00\x0007070X00000004\x00\x00one content, three names\n\x00\x00\x00"))
	for _, name := range []string{"w9.gzdio", "w9.bzdio", "w6.xzdio", "w19.zstdio"} {
		rpm, err := os.ReadFile("testdata/sample-" + name + ".rpm")
		require.NoError(f, err)
		_, packed := splitHeaderAndPayload(f, rpm)
		f.Add(packed)
	}

	f.Fuzz(func(t *testing.T, payload []byte) {
		assertConvertInvariants(t, append(bytes.Clone(header), payload...))
	})
}

// Any accepted text encodes to nothing, or to an attribute that the kernel accepts.
func FuzzCapabilities(f *testing.F) {
	f.Add("= cap_net_raw+ep")
	f.Add("cap_kill,all=eip-e cap_bpf+e")

	f.Fuzz(func(t *testing.T, text string) {
		xattr, err := rpmtar.Capabilities(text)
		if err == nil && xattr != "" {
			require.Len(t, xattr, 20)
			require.EqualValues(t, 2, xattr[3], "the version of the format")
		}
	})
}
