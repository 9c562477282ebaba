package bootsrv_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	ignition "github.com/coreos/ignition/v2/config/v3_5"
	"github.com/google/go-cmp/cmp"
	"github.com/google/rpmpack"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/bcrypt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
	"github.com/ncnkit/lifecycle/bootsrv/passhash"
	"github.com/ncnkit/lifecycle/bootsrv/rpmtar"
)

// TestServerWithRealAdapters builds a server from the real adapters. Ignition's parser must accept
// the served config, and tar must read the converted rpm.
func TestServerWithRealAdapters(t *testing.T) {
	root := writeContentTree(t, map[string]string{
		"kickstarts/node.butane.tmpl": "variant: fcos\nversion: 1.5.0\nstorage:\n  files:\n    - path: " +
			"/etc/hostname\n      contents:\n        inline: {{yaml .name}}\n",
		"kickstarts/bad.ign": `{"ignition":{"version":"3.4.0"},"storage":{"files":[{"path":"relative"}]}}`,
		"clientpkgs/rpm/":    "",
	})
	require.NoError(t, os.WriteFile(filepath.Join(root, "clientpkgs/rpm/kit-1.0-1.x86_64.rpm"), packRPM(t), 0o644))

	nodes, err := bootsrv.NewIndex([]bootsrv.Node{
		{
			Name: "n1", UID: "uid-1", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
			Attributes: map[string]string{"_ignition": "node.butane"},
		},
		{Name: "n2", UID: "uid-2", Attributes: map[string]string{"_ignition": "bad.ign"}},
	})
	require.NoError(t, err)
	hash, err := bcrypt.GenerateFromPassword([]byte("right"), bcrypt.MinCost)
	require.NoError(t, err)
	srv := startLiveServer(t, bootsrv.Config{
		Content: bootsrv.NewDir(root), Nodes: nodes, Ignition: ignconf.New(ignconf.Config{}),
		Converter: rpmtar.New(rpmtar.Config{}),
		Password:  passhash.New(passhash.Config{Hash: lifecycle.NewSecret(string(hash))}).Check,
	})

	t.Run("Butane is translated", func(t *testing.T) {
		resp := srv.get(t, "/ignition/uid-1", "User-Agent: Ignition/2.24.0",
			"Accept: application/vnd.coreos.ignition+json;version=3.5.0, */*;q=0.1", "Accept-Encoding: identity")

		require.Equal(t, 200, resp.status, resp.body)
		config, report, err := ignition.ParseCompatibleVersion([]byte(resp.body))
		require.NoError(t, err, report.String())
		require.Len(t, config.Storage.Files, 1)
		require.Equal(t, "data:,n1", *config.Storage.Files[0].Contents.Source)
		require.Equal(t, 503, srv.get(t, "/ignition/uid-2").status, "Ignition would refuse it")
	})

	t.Run("an rpm is converted", func(t *testing.T) {
		resp := srv.get(t, "/install/client/download/tar/kit")

		require.Equal(t, 200, resp.status, resp.body)
		require.Empty(t, cmp.Diff(map[string]string{
			"usr/bin/kit":  "-rwxr-xr-x #!/bin/sh\n",
			"usr/bin/tool": "Lrwxrwxrwx kit",
			"etc/kit.conf": "-rw-r----- a=1\n",
		}, readTarball(t, resp.body)))
	})

	t.Run("a password is checked", func(t *testing.T) {
		require.Equal(t, 200, srv.postBody(t, "/install/password", `{"admin_pass":"right"}`).status)
		require.Equal(t, 401, srv.postBody(t, "/install/password", `{"admin_pass":"wrong"}`).status)
	})
}

func packRPM(t *testing.T) []byte {
	t.Helper()
	r, err := rpmpack.NewRPM(rpmpack.RPMMetaData{Name: "kit", Version: "1.0", Release: "1", Arch: "x86_64"})
	require.NoError(t, err)
	files := []rpmpack.RPMFile{
		{Name: "/usr/bin/kit", Mode: 0o100755, Body: []byte("#!/bin/sh\n"), Owner: "root", Group: "root"},
		{Name: "/usr/bin/tool", Mode: 0o120777, Body: []byte("kit"), Owner: "root", Group: "root"},
		{Name: "/etc/kit.conf", Mode: 0o100640, Body: []byte("a=1\n"), Owner: "root", Group: "root"},
	}
	for _, f := range files {
		r.AddFile(f)
	}

	var b bytes.Buffer
	require.NoError(t, r.Write(&b))
	return b.Bytes()
}

// readTarball returns the mode and the content or link target of each entry, except directories.
func readTarball(t *testing.T, tarball string) map[string]string {
	t.Helper()
	z, err := gzip.NewReader(strings.NewReader(tarball))
	require.NoError(t, err)

	got := map[string]string{}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if err == io.EOF {
			return got
		}
		require.NoError(t, err)
		if h.Typeflag == tar.TypeDir {
			continue
		}

		data, err := io.ReadAll(r)
		require.NoError(t, err)
		got[strings.TrimPrefix(h.Name, "./")] = h.FileInfo().Mode().String() + " " + h.Linkname + string(data)
	}
}
