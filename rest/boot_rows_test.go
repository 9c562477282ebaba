package rest_test

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/cgi"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"crypto/tls"

	"github.com/google/rpmpack"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/gitsource"
	"github.com/ncnkit/lifecycle/bootsrv/passhash"
	"github.com/ncnkit/lifecycle/sitefile"
)

const leafUID = "c1bf1574-9d72-4105-bce9-e07a3d79cb69"

// ignitionConfig returns a config with a file that names the config's source.
func ignitionConfig(from string) string {
	return `{"ignition":{"version":"3.4.0"},"storage":{"files":[{"path":"/etc/from","contents":{"source":"data:,` +
		from + `"}}]}}`
}

// writeBootFiles writes the inventory, the content and the password hash of a boot server. Two
// nodes get their Ignition configs from host.
func writeBootFiles(t *testing.T, dir, host string) {
	var packed bytes.Buffer
	rpm, err := rpmpack.NewRPM(rpmpack.RPMMetaData{Name: "kit", Version: "1.0", Release: "1", Arch: "x86_64"})
	require.NoError(t, err)
	rpm.AddFile(rpmpack.RPMFile{Name: "/etc/kit", Body: []byte("kit\n"), Mode: 0o644})
	require.NoError(t, rpm.Write(&packed))
	hash, err := passhash.Hash(lifecycle.NewSecret("correct horse"))
	require.NoError(t, err)

	files := map[string]string{
		"nodes/nodes.yaml": "nodes:\n" +
			"  - {name: leaf, uid: " + leafUID + ", addresses: [127.0.0.1], arch: x86_64, attributes: {_boot_config: " +
			"'ztp:leaf.sh', _ignition: local.ign}}\n" +
			"  - {name: url, uid: by-url, addresses: [192.0.2.1], attributes: {_ignition: 'https://" + host +
			"/url.ign'}}\n" +
			"  - {name: git, uid: by-git, addresses: [192.0.2.2], attributes: {_ignition: 'git+https://" + host +
			"/repo.git//node.ign?ref=main'}}\n",
		"boot/kickstarts/ks.cfg":                     "text\nreboot\n",
		"boot/kickstarts/leaf.sh":                    "#!/bin/sh\n# CUMULUS-AUTOPROVISIONING\nexit 0\n",
		"boot/kickstarts/local.ign":                  ignitionConfig("file"),
		"boot/ignition/x86_64/ignition":              "the binary",
		"boot/install/scyld-install":                 "#!/bin/sh\necho join\n",
		"boot/install/repo.json":                     `{"name":"cw"}`,
		"boot/clientpkgs/rpm/kit-1.0-1.x86_64.rpm":   packed.String(),
		"boot/clientpkgs/rpm/tool-1.0-1.x86_64.rpm":  "rpm of tool",
		"boot/clientpkgs/rpm/kit-1.0-1.aarch64.rpm":  "rpm for ARM",
		"boot/clientpkgs/deb/kit_1.0_amd64.deb":      "deb",
		"boot/clientpkgs/deb/kit_1.0_arm64.deb":      "deb for ARM",
		"boot/clientpkgs/tar/done-1.0.x86_64.tar.gz": "tar",
		"hash": hash.Reveal(),
	}
	for name, text := range files {
		name = filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o755))
		require.NoError(t, os.WriteFile(name, []byte(text), 0o644))
	}
}

// newBootFixture runs a boot server. The test's own address belongs to the node "leaf".
func newBootFixture(t *testing.T) *serverFixture {
	dir := t.TempDir()
	remote := serveRemoteConfigs(t, dir)
	writeBootFiles(t, dir, strings.TrimPrefix(remote.URL, "https://"))

	loopback := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	boot := sitefile.Boot{
		Root: filepath.Join(dir, "boot"), Nodes: filepath.Join(dir, "nodes"), Password: filepath.Join(dir, "hash"),
		Sources: []string{"127.0.0.1"}, Private: loopback,
	}
	cfg, nodes, err := boot.BuildServerConfig(t.Context(), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	require.NoError(t, nodes.Load(t.Context()))

	// Replace the sources with equivalent ones that trust the test server's certificate.
	egress := bootsrv.Egress{Hosts: boot.Sources, Private: loopback}
	trust := &tls.Config{
		RootCAs: remote.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs, MinVersion: tls.VersionTLS12,
	}
	cfg.Sources = map[string]bootsrv.Source{
		"https":     bootsrv.NewURLSource(bootsrv.URLConfig{Egress: egress, TLS: trust}),
		"git+https": gitsource.New(gitsource.Config{Egress: egress, TLS: trust}),
	}

	server := bootsrv.New(cfg)
	web := httptest.NewServer(server)
	t.Cleanup(func() {
		web.Close()
		require.NoError(t, server.Close(context.Background()))
	})
	return &serverFixture{url: web.URL, root: boot.Root}
}

// serveRemoteConfigs serves a config as a file, and another in a Git repository.
func serveRemoteConfigs(t *testing.T, dir string) *httptest.Server {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}

	repo := filepath.Join(dir, "work")
	git := func(args ...string) string {
		cmd := exec.CommandContext(t.Context(), "git", args...)
		cmd.Dir = repo
		cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null", "GIT_AUTHOR_NAME=a", "GIT_AUTHOR_EMAIL=a@b.c",
			"GIT_COMMITTER_NAME=a", "GIT_COMMITTER_EMAIL=a@b.c")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, string(out))
		return strings.TrimSpace(string(out))
	}

	require.NoError(t, os.MkdirAll(repo, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(repo, "node.ign"), []byte(ignitionConfig("git")), 0o644))
	git("init", "--quiet", "--initial-branch=main")
	git("add", ".")
	git("commit", "--quiet", "--message=Configs")
	git("clone", "--quiet", "--bare", ".", "../repo.git")

	mux := http.NewServeMux()
	mux.HandleFunc("/url.ign", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, ignitionConfig("url"))
	})
	mux.Handle("/repo.git/", &cgi.Handler{
		Path: filepath.Join(git("--exec-path"), "git-http-backend"), Stderr: io.Discard,
		Env: []string{"GIT_PROJECT_ROOT=" + dir, "GIT_HTTP_EXPORT_ALL=1", "GIT_CONFIG_GLOBAL=/dev/null"},
	})
	web := httptest.NewTLSServer(mux)
	t.Cleanup(web.Close)
	return web
}

// expectBody checks that a path has exactly that body, and the same below /api/v1.
func expectBody(path, body string) rowCheck {
	return func(t require.TestingT, srv *serverFixture) {
		for _, prefix := range []string{"", "/api/v1"} {
			response := srv.sendRequest("", "GET", prefix+path, "")
			require.Equal(t, 200, response.code, "%s: %s", path, response.body)
			require.Equal(t, strings.TrimSpace(body), response.body, path)
		}
	}
}

func allChecks(checks ...rowCheck) rowCheck {
	return func(t require.TestingT, srv *serverFixture) {
		for _, f := range checks {
			f(t, srv)
		}
	}
}

// expectInstaller checks which installer is chosen for a query.
func expectInstaller(query, match string) rowCheck {
	return func(t require.TestingT, srv *serverFixture) {
		response := srv.sendRequest("", "GET", "/install/client/installer"+query, "")
		require.Equal(t, 200, response.code, response.body)
		require.Contains(t, response.body, "#!/bin/sh")
		require.Equal(t, match, response.header.Get("X-Installer-Match"))
	}
}

func bootRows() map[string]rowCheck {
	const download = "/install/client/download"
	expectIgnition := func(uid, from string) rowCheck {
		return func(t require.TestingT, srv *serverFixture) {
			response := srv.sendRequest("", "GET", "/ignition/"+uid, "")
			require.Equal(t, 200, response.code, response.body)
			require.Contains(t, response.body, "data:,"+from)
		}
	}
	checkConversion := func(t require.TestingT, srv *serverFixture) {
		response := srv.sendRequest("", "GET", download+"/tar/kit", "")
		require.Equal(t, 200, response.code, response.body)
		require.True(t, strings.HasPrefix(response.body, "\x1f\x8b"), "a gzip file")
		kept, err := filepath.Glob(filepath.Join(srv.root, "clientpkgs/tar/kit*"))
		require.NoError(t, err)
		require.Len(t, kept, 1, "stored for the next client")
	}

	return map[string]rowCheck{
		"boot-time | GET /kickstart/<NAME>": allChecks(expectBody("/kickstart/ks.cfg", "text\nreboot\n"),
			expectStatus("/kickstart/none.cfg", 404)),
		"boot-time | GET /ztp/script, by address": expectBody("/ztp/script",
			"#!/bin/sh\n# CUMULUS-AUTOPROVISIONING\nexit 0\n"),
		`boot-time | _boot_config "ztp:<script>"`: expectBody("/ztp/script",
			"#!/bin/sh\n# CUMULUS-AUTOPROVISIONING\nexit 0\n"),
		"boot-time | GET /ignition/bin": expectBody("/ignition/bin", "the binary"),
		"boot-time | GET /ignition/<UID>": allChecks(expectIgnition(leafUID, "file"),
			expectStatus("/ignition/none", 404)),
		"boot-time | _ignition: URL":          expectIgnition("by-url", "url"),
		"boot-time | _ignition: git repo URL": expectIgnition("by-git", "git"),
		"boot-time | _ignition: local file":   expectIgnition(leafUID, "file"),
		"boot-time | GET /install/head/scyld-install": expectBody("/install/head/scyld-install",
			"#!/bin/sh\necho join\n"),
		"boot-time | POST /install/password": func(t require.TestingT, srv *serverFixture) {
			for password, code := range map[string]int{"correct horse": 200, "wrong": 401} {
				response := srv.sendRequest("", "POST", "/install/password", `{"admin_pass":"`+password+`"}`)
				require.Equal(t, code, response.code, response.body)
			}
		},
		"boot-time | GET /install/repo": func(t require.TestingT, srv *serverFixture) {
			var repo struct {
				Success bool
				Data    struct{ Name string }
			}
			require.NoError(t, json.Unmarshal([]byte(srv.sendRequest("", "GET", "/install/repo", "").body), &repo))
			require.True(t, repo.Success)
			require.Equal(t, "cw", repo.Data.Name)
		},
		"boot-time | GET /install/client/installer, pre-installation script": func(
			t require.TestingT, srv *serverFixture,
		) {
			require.Contains(t, srv.sendRequest("", "GET", "/install/client/installer", "").body,
				"install/client/installer?cpu=$cpu&os=$os&pkg=$pkg")
		},
		"boot-time | cpu=": allChecks(expectInstaller("?cpu=x86_64", "cpu=x86_64 os=rhel pkg=rpm"),
			expectInstaller("?cpu=aarm64&os=debian&pkg=deb", "cpu=aarch64 os=debian pkg=deb"),
			expectStatus("/install/client/installer?cpu=mips", 400)),
		"boot-time | os=": allChecks(expectInstaller("?os=rhel8&cpu=x86_64&pkg=rpm", "cpu=x86_64 os=rhel pkg=rpm"),
			expectStatus("/install/client/installer?os=beos", 400)),
		"boot-time | pkg=": allChecks(expectInstaller("?pkg=rpm", "cpu=x86_64 os=rhel pkg=rpm"),
			expectStatus("/install/client/installer?pkg=zip", 400)),
		"boot-time | best match when some are left out": expectInstaller("?os=rhel",
			"cpu=x86_64 os=rhel pkg=rpm"),
		"boot-time | GET /install/client/download/<PKGSYS>/<NAME>": expectBody(download+"/deb/kit", "deb"),
		"boot-time | text, no envelope; public": func(t require.TestingT, srv *serverFixture) {
			response := srv.sendRequest("", "GET", "/kickstart/ks.cfg", "")
			require.True(t, strings.HasPrefix(response.header.Get("Content-Type"), "text/plain"))
			require.Equal(t, "text\nreboot", response.body)
		},

		"client downloads | " + download + "/{pkgname}":      expectBody(download+"/tool", "rpm of tool"),
		"client downloads | …/{pkgtype}/{pkgname}":           expectBody(download+"/tar/done", "tar"),
		"client downloads | …/{pkgtype}/{pkgarch}/{pkgname}": expectBody(download+"/rpm/aarch64/kit", "rpm for ARM"),
		"client downloads | pkgtype, aliases, default rpm": allChecks(expectBody(download+"/tgz/done", "tar"),
			expectBody(download+"/tar.gz/done", "tar"), expectBody(download+"/kit?arch=arm64", "rpm for ARM")),
		"client downloads | pkgarch, aliases, default x86_64": allChecks(expectBody(download+"/deb/kit", "deb"),
			expectBody(download+"/deb/amd64/kit", "deb"), expectBody(download+"/deb/arm64/kit", "deb for ARM")),
		"client downloads | ?pkg= ?arch=, /api/v1/download": func(t require.TestingT, srv *serverFixture) {
			response := srv.sendRequest("", "GET", "/api/v1/download/kit?pkg=deb&arch=arm64", "")
			require.Equal(t, "deb for ARM", response.body)
		},
		"client downloads | rpm converted to tar and stored": checkConversion,
		"client downloads | several head nodes": func(t require.TestingT, srv *serverFixture) {
			checkConversion(t, srv) // stores the package in the shared content directory

			otherHead := bootsrv.New(bootsrv.Config{Content: bootsrv.NewDir(srv.root)})
			defer otherHead.Close(context.Background())
			w := httptest.NewRecorder()
			otherHead.ServeHTTP(w, httptest.NewRequest(http.MethodGet, download+"/tar/kit", nil))
			require.Equal(t, 200, w.Code)
		},
	}
}

func expectStatus(path string, code int) rowCheck {
	return func(t require.TestingT, srv *serverFixture) {
		require.Equal(t, code, srv.sendRequest("", "GET", path, "").code, path)
	}
}
