package bootsrv_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"mvdan.cc/sh/v3/syntax"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/internal/installer"
)

// shellSandbox has a directory with the only commands that a script can find, and a root directory
// to install into.
type shellSandbox struct {
	bin, root, log string
	shell          string
}

// newShellSandbox returns a sandbox with the machine's ordinary tools, and stubs that log their
// calls.
func newShellSandbox(t *testing.T, release string, stubs ...string) *shellSandbox {
	t.Helper()
	dir := t.TempDir()
	sandbox := &shellSandbox{
		bin: filepath.Join(dir, "bin"), root: filepath.Join(dir, "the root"),
		log: filepath.Join(dir, "log"), shell: "sh",
	}
	require.NoError(t, os.MkdirAll(filepath.Join(sandbox.root, "etc"), 0o755))
	require.NoError(t, os.Mkdir(sandbox.bin, 0o755))
	if release != "" {
		require.NoError(t, os.WriteFile(filepath.Join(sandbox.root, "etc/os-release"), []byte(release), 0o644))
	}

	for _, tool := range []string{"sh", "sed", "tr", "head", "mktemp", "rm", "mv", "grep", "gzip", "tar", "cat"} {
		path := mustFindCommand(t, tool)
		require.NoError(t, os.Symlink(path, filepath.Join(sandbox.bin, tool)))
	}
	sandbox.stubCommand(t, "sleep", "")
	sandbox.stubCommand(t, "uname", "echo x86_64")
	for _, name := range stubs {
		sandbox.stubCommand(t, name, "")
	}
	return sandbox
}

// stubCommand makes a command that logs its arguments, and the content of those that are files.
func (s *shellSandbox) stubCommand(t *testing.T, name, text string) {
	t.Helper()
	script := "#!/bin/sh\n{ printf '%s' " + name + "; for a in \"$@\"; do if [ -f \"$a\" ]; then printf ' (%s)' " +
		"\"$(cat \"$a\")\"; else printf ' %s' \"$a\"; fi; done; echo; } >>'" +
		s.log + "'\n" + text + "\n"
	require.NoError(t, os.WriteFile(filepath.Join(s.bin, name), []byte(script), 0o755))
}

// linkRealCommand makes a real command available in the sandbox.
func (s *shellSandbox) linkRealCommand(t *testing.T, name string) {
	t.Helper()
	path := mustFindCommand(t, name)
	require.NoError(t, os.Symlink(path, filepath.Join(s.bin, name)))
}

// runScript runs a script as `curl … | sh` does, and returns what it printed on both outputs.
func (s *shellSandbox) runScript(t *testing.T, script string, env ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), filepath.Join(s.bin, s.shell))
	cmd.Stdin = strings.NewReader(script)
	cmd.Env = append([]string{"PATH=" + s.bin, "TMPDIR=" + t.TempDir()}, env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// commandLog returns the logged calls, except those of uname, sleep and id.
func (s *shellSandbox) commandLog(t *testing.T) string {
	t.Helper()
	data, err := os.ReadFile(s.log)
	if os.IsNotExist(err) {
		return ""
	}
	require.NoError(t, err)

	var lines []string
	for line := range strings.Lines(strings.ReplaceAll(string(data), s.root, "ROOT")) {
		if !strings.HasPrefix(line, "uname") && !strings.HasPrefix(line, "sleep") && !strings.HasPrefix(line, "id ") {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "")
}

func buildTarball(t *testing.T, files map[string]string) string {
	t.Helper()
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	w := tar.NewWriter(z)
	for name, text := range files {
		h := &tar.Header{Name: name, Mode: 0o755, Size: int64(len(text)), Typeflag: tar.TypeReg}
		if strings.HasSuffix(name, "/") {
			h.Typeflag = tar.TypeDir
		}
		require.NoError(t, w.WriteHeader(h))
		_, err := w.Write([]byte(text))
		require.NoError(t, err)
	}

	require.NoError(t, w.Close())
	require.NoError(t, z.Close())
	return b.String()
}

func installerFiles(t *testing.T) map[string]string {
	return map[string]string{
		"clientpkgs/rpm/clusterware-node-1-1.x86_64.rpm": "NODE RPM",
		"clientpkgs/rpm/telegraf-1-1.x86_64.rpm":         "TELEGRAF RPM",
		"clientpkgs/deb/clusterware-node_1_amd64.deb":    "NODE DEB",
		"clientpkgs/deb/telegraf_1_amd64.deb":            "TELEGRAF DEB",
		"clientpkgs/tar/clusterware-node-1.tar.gz": buildTarball(t,
			map[string]string{"lib/": "", "lib/node": "node file"}),
		"clientpkgs/tar/telegraf-1.tar.gz": buildTarball(t,
			map[string]string{"usr/bin/telegraf": "telegraf file"}),
	}
}

func fetchBody(t *testing.T, url string) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	require.NoError(t, err)
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()

	var b bytes.Buffer
	_, err = b.ReadFrom(resp.Body)
	require.NoError(t, err)
	return b.String()
}

// The installer detects each system and installs the packages, with curl and with wget.
func TestInstallerRuns(t *testing.T) {
	s := newTestServer(t, bootsrv.Config{
		Content:  bootsrv.NewDir(writeContentTree(t, installerFiles(t))),
		Packages: []string{"clusterware-node", "telegraf"},
	})
	web := httptest.NewServer(s)
	defer web.Close()
	const (
		rpms = "rpm --root ROOT -U --replacepkgs (NODE RPM) (TELEGRAF RPM)\n"
		debs = "dpkg --root=ROOT -i (NODE DEB) (TELEGRAF DEB)\n"
	)
	tests := []struct {
		name, release string
		stubs         []string
		want          string
		tar           bool
	}{
		{
			name:    "rhel",
			release: "NAME=\"Red Hat\"\nID=\"rhel\"\nID_LIKE=\"fedora\"\n",
			stubs:   []string{"rpm", "dpkg"},
			want:    rpms,
		},
		{
			name:    "rocky",
			release: "ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n",
			stubs:   []string{"rpm"},
			want:    rpms,
		},
		{name: "ubuntu", release: "ID=ubuntu\nID_LIKE=debian\n", stubs: []string{"dpkg", "rpm"}, want: debs},
		{name: "cumulus", release: "ID=cumulus-linux\nID_LIKE=debian\n", stubs: []string{"dpkg"}, want: debs},
		{name: "debian without dpkg", release: "ID=debian\n", tar: true},
		{name: "rhel without rpm", release: "ID='rhel'\n", stubs: []string{"dpkg"}, tar: true},
	}
	for _, tt := range tests {
		for _, fetcher := range []string{"curl", "wget"} {
			t.Run(tt.name+" with "+fetcher, func(t *testing.T) {
				sandbox := newShellSandbox(t, tt.release, tt.stubs...)
				sandbox.linkRealCommand(t, fetcher)
				require.NoError(t, os.Mkdir(filepath.Join(sandbox.root, "usr"), 0o755))
				require.NoError(t, os.Mkdir(filepath.Join(sandbox.root, "usr/lib"), 0o755))
				require.NoError(t, os.Symlink("usr/lib", filepath.Join(sandbox.root, "lib")))
				script := fetchBody(t, web.URL+"/install/client/installer")

				out, err := sandbox.runScript(t, script, "INSTALL_ROOT="+sandbox.root)

				require.NoError(t, err, out)
				require.Equal(t, tt.want, sandbox.commandLog(t), out)
				require.Contains(t, out, "clusterware-node telegraf installed from")
				if tt.tar {
					for path, want := range map[string]string{
						"lib/node":         "node file",
						"usr/lib/node":     "node file",
						"usr/bin/telegraf": "telegraf file",
					} {
						got, err := os.ReadFile(filepath.Join(sandbox.root, path))
						require.NoError(t, err, out)
						require.Equal(t, want, string(got))
					}
					info, err := os.Lstat(filepath.Join(sandbox.root, "lib"))
					require.NoError(t, err)
					require.Equal(t, os.ModeSymlink, info.Mode().Type(), "/lib must stay a link")
				}
			})
		}
	}
}

func TestInstallerSonic(t *testing.T) {
	s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(writeContentTree(t, installerFiles(t)))})
	web := httptest.NewServer(s)
	defer web.Close()
	sandbox := newShellSandbox(t, "ID=debian\n", "dpkg")
	sandbox.stubCommand(t, "curl", "exec "+mustFindCommand(t, "curl")+` "$@"`)
	require.NoError(t, os.Mkdir(filepath.Join(sandbox.root, "etc/sonic"), 0o755))
	script := fetchBody(t, web.URL+"/install/client/installer")

	out, err := sandbox.runScript(t, script, "INSTALL_ROOT="+sandbox.root)

	require.NoError(t, err, out)
	require.Contains(t, sandbox.commandLog(t), "cpu=x86_64&os=sonic&pkg=deb")
}

// mustFindCommand returns the path of a program, or skips the test.
func mustFindCommand(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Skipf("%s is not installed", name)
	}
	return path
}

// After an error on the machine, the installer reports it and installs nothing.
func TestInstallerFails(t *testing.T) {
	files := installerFiles(t)
	delete(files, "clientpkgs/rpm/telegraf-1-1.x86_64.rpm")
	delete(files, "clientpkgs/deb/telegraf_1_amd64.deb")
	delete(files, "clientpkgs/tar/telegraf-1.tar.gz")
	s := newTestServer(t, bootsrv.Config{
		Content:  bootsrv.NewDir(writeContentTree(t, files)),
		Packages: []string{"clusterware-node", "telegraf"},
	})
	web := httptest.NewServer(s)
	defer web.Close()
	tests := []struct {
		name, path, want string
		change           func(*shellSandbox)
		onLiveSystem     bool // INSTALL_ROOT is not set
	}{
		{
			name:   "a package is missing",
			path:   "?os=rhel",
			want:   "HTTP status 404: there is no rpm package telegraf for x86_64",
			change: func(*shellSandbox) {},
		},
		{
			name:         "no root",
			path:         "?os=rhel",
			want:         "run this as root",
			change:       func(sandbox *shellSandbox) { sandbox.stubCommand(t, "id", "echo 1000") },
			onLiveSystem: true,
		},
		{
			name:         "another machine",
			path:         "?os=rhel&cpu=arm64",
			want:         "this installer is for aarch64, and this machine is a x86_64",
			change:       func(sandbox *shellSandbox) { sandbox.stubCommand(t, "id", "echo 0") },
			onLiveSystem: true,
		},
		{
			name: "no fetcher",
			path: "?os=rhel",
			want: "neither curl nor wget",
			change: func(sandbox *shellSandbox) {
				require.NoError(t, os.Remove(filepath.Join(sandbox.bin, "curl")))
			},
		},
		{
			name: "root is no directory",
			path: "?os=rhel",
			want: "is no directory",
			change: func(sandbox *shellSandbox) {
				require.NoError(t, os.RemoveAll(sandbox.root))
			},
		},
		{
			name: "unknown machine",
			want: "this machine is a sparc64",
			change: func(sandbox *shellSandbox) {
				sandbox.stubCommand(t, "uname", "echo sparc64")
			},
		},
		{
			name: "unknown system",
			want: "this system is not known (haiku",
			change: func(sandbox *shellSandbox) {
				release := filepath.Join(sandbox.root, "etc/os-release")
				require.NoError(t, os.WriteFile(release, []byte("ID=haiku\n"), 0o644))
			},
		},
		{
			name: "no os-release",
			want: "etc/os-release to tell the system",
			change: func(sandbox *shellSandbox) {
				require.NoError(t, os.Remove(filepath.Join(sandbox.root, "etc/os-release")))
			},
		},
		{
			name: "os-release is not run",
			want: "this system is not known",
			change: func(sandbox *shellSandbox) {
				require.NoError(t, os.WriteFile(filepath.Join(sandbox.root, "etc/os-release"),
					[]byte("ID=$(rpm -U evil)\n`rpm -U evil`\nrpm -U evil\n"), 0o644))
			},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			sandbox := newShellSandbox(t, "ID=rhel\n", "rpm", "dpkg")
			sandbox.linkRealCommand(t, "curl")
			tt.change(sandbox)
			script := fetchBody(t, web.URL+"/install/client/installer"+tt.path)
			var env []string
			if !tt.onLiveSystem {
				env = []string{"INSTALL_ROOT=" + sandbox.root}
			}

			out, err := sandbox.runScript(t, script, env...)

			require.Error(t, err, out)
			require.Contains(t, out, tt.want)
			require.Empty(t, sandbox.commandLog(t))
		})
	}
}

// A truncated script does nothing.
func TestTruncatedInstallerDoesNothing(t *testing.T) {
	s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(writeContentTree(t, installerFiles(t)))})
	web := httptest.NewServer(s)
	defer web.Close()

	for name, path := range map[string]string{"detection script": "", "install script": "?os=rhel"} {
		t.Run(name, func(t *testing.T) {
			script := fetchBody(t, web.URL+"/install/client/installer"+path)
			sandbox := newShellSandbox(t, "ID=rhel\n", "rpm", "curl")

			// Start inside the last line, and sample the other positions with an arbitrary stride.
			for cut := len(script) - 6; cut > 0; cut -= 97 {
				out, _ := sandbox.runScript(t, script[:cut], "INSTALL_ROOT="+sandbox.root)
				require.Empty(t, sandbox.commandLog(t), "%d bytes: %s", cut, out)
			}
		})
	}
}

// The installer retries a busy server, but not a refusal.
func TestInstallerRetries(t *testing.T) {
	s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(writeContentTree(t, installerFiles(t)))})
	for _, fetcher := range []string{"curl", "wget"} {
		t.Run(fetcher, func(t *testing.T) {
			var n atomic.Int32
			web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if strings.Contains(r.URL.Path, "download") && n.Add(1) < 3 {
					http.Error(w, "busy", http.StatusServiceUnavailable)
					return
				}
				s.ServeHTTP(w, r)
			}))
			script := fetchBody(t, web.URL+"/install/client/installer?os=rhel")
			sandbox := newShellSandbox(t, "", "rpm")
			sandbox.linkRealCommand(t, fetcher)

			out, err := sandbox.runScript(t, script, "INSTALL_ROOT="+sandbox.root)
			web.Close()

			require.NoError(t, err, out)
			require.Equal(t, "rpm --root ROOT -U --replacepkgs (NODE RPM)\n", sandbox.commandLog(t))
			require.EqualValues(t, 3, n.Load())
		})
	}
}

func TestInstallerSelectsPackageType(t *testing.T) {
	all := map[string]string{
		"clientpkgs/rpm/clusterware-node-1-1.x86_64.rpm": "r",
		"clientpkgs/deb/clusterware-node_1_all.deb":      "d",
		"clientpkgs/tar/clusterware-node-1.tar.gz":       "t",
	}
	onlyRPM := map[string]string{"clientpkgs/rpm/clusterware-node-1-1.x86_64.rpm": "r"}
	tests := []struct {
		files       map[string]string
		query, want string
	}{
		{all, "cpu=x86_64", "cpu=x86_64 os=rhel pkg=rpm"},
		{all, "cpu=aarm64&os=debian", "cpu=aarch64 os=debian pkg=deb"},
		{all, "cpu=arm64&os=cumulus&pkg=deb", "cpu=aarch64 os=cumulus pkg=deb"},
		{all, "os=rhel8", "cpu=x86_64 os=rhel pkg=rpm"},
		{all, "os=rhel9.3&pkg=rpm", "cpu=x86_64 os=rhel pkg=rpm"},
		{all, "os=sonic", "cpu=x86_64 os=sonic pkg=deb"},
		{all, "pkg=deb", "cpu=x86_64 os=debian pkg=deb"},
		{all, "pkg=tgz", "cpu=x86_64 os=rhel pkg=tar"},
		{all, "os=debian&pkg=tar.gz", "cpu=x86_64 os=debian pkg=tar"},
		{all, "os=debian&pkg=rpm", "cpu=x86_64 os=debian pkg=deb"},
		{all, "os=rhel&pkg=deb", "cpu=x86_64 os=rhel pkg=rpm"},
		{all, "cpu=aarch64&os=rhel", "cpu=aarch64 os=rhel pkg=tar"}, // the rpm is for x86_64
		{onlyRPM, "os=debian", "cpu=x86_64 os=debian pkg=tar"},      // converted
		{onlyRPM, "os=rhel&pkg=tar", "cpu=x86_64 os=rhel pkg=tar"},
		{onlyRPM, "cpu=amd64&os=rhel8&pkg=rpm", "cpu=x86_64 os=rhel pkg=rpm"},
		// The script reports the missing packages.
		{nil, "os=rhel&pkg=rpm", "cpu=x86_64 os=rhel pkg=rpm"},
		{nil, "os=debian&pkg=rpm", "cpu=x86_64 os=debian pkg=tar"},
	}
	for _, tt := range tests {
		t.Run(fmt.Sprintf("%s with %d packages", tt.query, len(tt.files)), func(t *testing.T) {
			s := newTestServer(t, bootsrv.Config{
				Content: bootsrv.NewDir(writeContentTree(t, tt.files)), Converter: &fakeConverter{},
			})

			w := sendRequest(t, s, "GET", "http://head/install/client/installer?"+tt.query, "")

			require.Equal(t, 200, w.Code, "%s: %s", tt.query, w.Body)
			require.Equal(t, tt.want, w.Header().Get("X-Installer-Match"), tt.query)
			for line := range strings.SplitSeq(tt.want, " ") {
				name, value, _ := strings.Cut(line, "=")
				require.Contains(t, w.Body.String(), "\n"+name+"='"+value+"'\n")
			}
		})
	}

	s := newTestServer(t, bootsrv.Config{})
	invalidQueries := []string{
		"cpu=sparc", "os=windows", "pkg=zip", "os=rhel';reboot;'", "os=8", "cpu=x86_64%0areboot", "pkg=$(reboot)",
	}
	for _, q := range invalidQueries {
		t.Run("invalid "+q, func(t *testing.T) {
			w := sendRequest(t, s, "GET", "http://head/install/client/installer?"+q, "")

			require.Equal(t, 400, w.Code)
			require.True(t, strings.HasPrefix(w.Body.String(), "#!/bin/sh\n"), w.Body)
			require.NotContains(t, w.Body.String(), "reboot")

			out, err := newShellSandbox(t, "").runScript(t, w.Body.String())
			require.Error(t, err)
			require.Contains(t, out, "must be")
		})
	}

	t.Run("no parameters", func(t *testing.T) {
		w := sendRequest(t, s, "GET", "http://head/install/client/installer", "")
		require.Empty(t, w.Header().Get("X-Installer-Match"))
	})

	t.Run("invalid package name", func(t *testing.T) {
		badConfig := bootsrv.Config{Packages: []string{"a b"}}
		bad := newTestServer(t, badConfig)

		require.Equal(t, 503, sendRequest(t, bad, "GET", "http://head/install/client/installer?os=rhel", "").Code)
		require.ErrorIs(t, badConfig.Check(), lifecycle.Invalid)
	})
}

// Any value is quoted as one word of the script.
func TestInstallerQuotes(t *testing.T) {
	for _, value := range []string{"", "$(touch /tmp/x)", "'; reboot; '", "a\nreboot", "`x`", "\\", "$HOME"} {
		t.Run(fmt.Sprintf("%.60q", value), func(t *testing.T) {
			script := installer.BuildScriptWithVariables(`printf %s "$v"`, "v", value)

			out, err := newShellSandbox(t, "").runScript(t, string(script))

			require.NoError(t, err, out)
			require.Equal(t, value, out)
		})
	}

	t.Run("unsafe Host header", func(t *testing.T) {
		s := newTestServer(t, bootsrv.Config{})
		r := httptest.NewRequestWithContext(t.Context(), "GET", "/install/client/installer", nil)
		r.Host = "head$(reboot)"
		w := httptest.NewRecorder()

		s.ServeHTTP(w, r)

		require.Equal(t, 400, w.Code)
	})

	t.Run("BaseURL overrides the Host header", func(t *testing.T) {
		s := newTestServer(t, bootsrv.Config{BaseURL: "https://boot.example/prefix/"})

		w := sendRequest(t, s, "GET", "http://evil/install/client/installer", "")

		require.Contains(t, w.Body.String(), "\nbase='https://boot.example/prefix'\n")
	})
}

// The scripts are POSIX shell: switches have busybox or dash.
func TestInstallerPOSIX(t *testing.T) {
	s := newTestServer(t, bootsrv.Config{})
	for _, path := range []string{"", "?os=rhel", "?os=debian", "?pkg=tar", "?pkg=zip"} {
		t.Run("installer"+path, func(t *testing.T) {
			w := sendRequest(t, s, "GET", "http://head/install/client/installer"+path, "")

			require.True(t, strings.HasPrefix(w.Body.String(), "#!/bin/sh\n"))
			_, err := syntax.NewParser(syntax.Variant(syntax.LangPOSIX)).Parse(w.Body, path)
			require.NoError(t, err)
		})
	}
}

// /tmp is full while the tar is unpacked: gzip writes a part, and fails.
func TestInstallerDiskFull(t *testing.T) {
	files := map[string]string{}
	for i := range 40 {
		files[fmt.Sprintf("etc/c%02d", i)] = "a small file"
	}
	s := newTestServer(t, bootsrv.Config{
		Content: bootsrv.NewDir(writeContentTree(t,
			map[string]string{"clientpkgs/tar/clusterware-node-1.tar.gz": buildTarball(t, files)})),
	})
	web := httptest.NewServer(s)
	defer web.Close()
	script := fetchBody(t, web.URL+"/install/client/installer?pkg=tar")

	sandbox := newShellSandbox(t, "")
	sandbox.linkRealCommand(t, "curl")
	realGzip := mustFindCommand(t, "gzip")
	realHead := mustFindCommand(t, "head")
	require.NoError(t, os.Remove(filepath.Join(sandbox.bin, "gzip")))
	require.NoError(t, os.WriteFile(filepath.Join(sandbox.bin, "gzip"),
		[]byte("#!/bin/sh\ncase $1 in -dc) "+realGzip+" -dc \"$2\" | "+realHead+
			" -c 8192; echo 'gzip: No space left on device' >&2; exit 1;; esac\nexec "+realGzip+" \"$@\"\n"), 0o755))

	out, err := sandbox.runScript(t, script, "INSTALL_ROOT="+sandbox.root)

	t.Log(out)
	require.Error(t, err, "the installer must fail after unpacking only some of the files")
}
