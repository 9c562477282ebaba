package gitsource_test

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/format/pktline"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/gitsource"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const canary = "canary-of-a-secret"

func newTestConfig(srv *httptest.Server) gitsource.Config {
	pool := x509.NewCertPool()
	if c := srv.Certificate(); c != nil {
		pool.AddCert(c)
	}
	return gitsource.Config{
		Egress: bootsrv.Egress{
			Hosts: []string{"127.0.0.1"}, Private: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")},
		},
		TLS: &tls.Config{RootCAs: pool},
	}
}

// repoURL returns the URL of the server's repository, followed by rest.
func repoURL(srv *httptest.Server, rest string) string { return "git+" + srv.URL + "/repo.git" + rest }

// fetchString returns the name and content of a file of at most 10,000 bytes.
func fetchString(t *testing.T, cfg gitsource.Config, url string) (string, string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	name, data, err := gitsource.NewWithoutHandshakeTimeout(cfg).Fetch(ctx, url, 10_000)
	if err != nil {
		require.Empty(t, data)
		require.Empty(t, name)
	}
	return name, string(data), err
}

// requireKind expects an error of the given kind that does not leak the canary.
func requireKind(t *testing.T, kind lifecycle.Kind, err error) {
	t.Helper()
	errtest.RequireKind(t, kind, err)
	require.NotContains(t, err.Error(), canary)
}

// newSampleRepo creates a repository with all kinds of refs and files. The files contain "one" in
// the old commit, and "two" at the tip.
func newSampleRepo(t *testing.T) (r *testRepo, old, tip plumbing.Hash) {
	r = newTestRepo(t)
	long := strings.Repeat("a line that makes deltas worth while\n", 200)
	nodes := func(text string) plumbing.Hash {
		file := r.writeBlob(text)
		sub := r.writeTree(formatTreeEntry("100644", "compute.butane", file),
			formatTreeEntry("100644", "delta", r.writeBlob(long+text)))
		return r.writeTree(
			formatTreeEntry("100644", "big", r.writeBlob(strings.Repeat("x", 10_001))),
			formatTreeEntry("100755", "exec.sh", file),
			formatTreeEntry("120000", "link", r.writeBlob("/etc/passwd")),
			formatTreeEntry("120000", "linkdir", r.writeBlob("nodes")),
			formatTreeEntry("160000", "module", plumbing.NewHash(strings.Repeat("1", 40))),
			formatTreeEntry("40000", "nodes", sub),
			formatTreeEntry("100664", "old mode", file),
		)
	}

	old = r.writeCommit(nodes("one"))
	tip = r.writeCommit(nodes("two"), old)
	r.setRef("refs/heads/main", tip)
	r.setRef("refs/heads/feature/x", old)
	r.setRef("refs/tags/v1", r.writeTag(old, "commit"))
	r.setRef("refs/tags/v2", r.writeTag(r.writeTag(tip, "commit"), "tag"))
	r.setRef("refs/tags/tree", r.writeTree(formatTreeEntry("100644", "f", r.writeBlob("f"))))
	r.setRef("refs/heads/both", old)
	r.setRef("refs/tags/both", tip)
	r.setHead("refs/heads/main")
	return r, old, tip
}

func TestFetch(t *testing.T) {
	r, old, tip := newSampleRepo(t)
	for name, h := range r.httpHandlers() {
		t.Run(name, func(t *testing.T) {
			srv := startServer(t, h)
			long := strings.Repeat("a line that makes deltas worth while\n", 200)
			tests := map[string]string{
				"//nodes/compute.butane":                     "two",
				"//nodes/compute.butane?ref=main":            "two",
				"//nodes/compute.butane?ref=refs/heads/main": "two",
				"//nodes/compute.butane?ref=feature/x":       "one",
				"//nodes/compute.butane?ref=v1":              "one",
				"//nodes/compute.butane?ref=v2":              "two",
				"//nodes/compute.butane?ref=refs/tags/both":  "two",
				"//nodes/compute.butane?ref=refs/heads/both": "one",
				"//nodes/compute.butane?ref=" + tip.String(): "two",
				"//nodes/compute.butane?ref=" + old.String(): "one",
				"//exec.sh":                         "two",
				"//old%20mode":                      "two",
				"//nodes/delta?ref=" + tip.String(): long + "two",
			}
			for rest, want := range tests {
				t.Run("fetches "+rest, func(t *testing.T) {
					name, data, err := fetchString(t, newTestConfig(srv), repoURL(srv, rest))

					require.NoError(t, err, rest)
					require.Equal(t, want, data, rest)
					require.NotContains(t, name, "/")
				})
			}

			refused := map[string]lifecycle.Kind{
				"//nope":                   lifecycle.NotFound,
				"//nodes":                  lifecycle.NotFound,
				"//nodes/nope":             lifecycle.NotFound,
				"//exec.sh/x":              lifecycle.NotFound,
				"//exec.sh?ref=nope":       lifecycle.NotFound,
				"//exec.sh?ref=refs/nope":  lifecycle.NotFound,
				"//f?ref=tree":             lifecycle.NotFound,
				"//exec.sh?ref=both":       lifecycle.Invalid,
				"//link":                   lifecycle.Denied,
				"//link/x":                 lifecycle.Denied,
				"//linkdir/compute.butane": lifecycle.Denied,
				"//module":                 lifecycle.Denied,
				"//module/x":               lifecycle.Denied,
				"//big":                    lifecycle.Unavailable,
				"//x?ref=refs/heads":       lifecycle.NotFound,
			}
			for rest, kind := range refused {
				t.Run("refuses "+rest, func(t *testing.T) {
					_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, rest))

					requireKind(t, kind, err)
					require.ErrorContains(t, err, srv.URL+"/repo.git", rest)
				})
			}

			t.Run("unknown repository", func(t *testing.T) {
				_, _, err := fetchString(t, newTestConfig(srv), "git+"+srv.URL+"/nope.git//x")
				requireKind(t, lifecycle.NotFound, err)
			})

			t.Run("unknown commit", func(t *testing.T) {
				_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//x?ref="+strings.Repeat("2", 40)))
				require.Error(t, err)
			})
		})
	}
}

// The real server omits large files and the history if it supports that.
func TestFetchIsShallow(t *testing.T) {
	backend := newTestRepo(t).httpHandlers()["git http-backend"]
	if backend == nil {
		t.Log("git is not installed: the in-process server has neither depth nor filters")
		return
	}

	r := newTestRepo(t)
	var commit plumbing.Hash
	noise := func() string { b := make([]byte, 20_000); _, _ = rand.Read(b); return string(b) }
	for i := range 50 {
		commit = r.writeCommit(r.writeTree(formatTreeEntry("100644", "big", r.writeBlob(noise())),
			formatTreeEntry("100644", "f", r.writeBlob(fmt.Sprint(i)))), commit)
	}
	r.setRef("refs/heads/main", commit)
	r.setConfig("uploadpack", "allowFilter", "true")
	srv := startServer(t, r.httpHandlers()["git http-backend"])
	cfg := newTestConfig(srv)
	cfg.MaxPackBytes = 2000
	cfg.MaxObjects = 3 // one commit, its tree and the small file

	_, data, err := fetchString(t, cfg, repoURL(srv, "//f?ref=main"))
	require.NoError(t, err)
	require.Equal(t, "49", data)

	_, _, err = fetchString(t, cfg, repoURL(srv, "//big?ref=main"))
	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorContains(t, err, "larger than 10000 bytes, or missing from the pack")

	r.setConfig("uploadpack", "allowFilter", "false")
	_, _, err = fetchString(t, cfg, repoURL(srv, "//f?ref=main"))
	requireKind(t, lifecycle.Unavailable, err)
}

func TestFetchEmptyRepository(t *testing.T) {
	r := newTestRepo(t)
	r.setConfig("lifecycle", "x", "y")
	handlers := r.httpHandlers()
	advertiseNoRefs := func(w io.Writer) { _ = pktline.NewEncoder(w).Flush() }
	handlers["in process"] = newSmartHTTPHandler(advertiseNoRefs, nil)

	for name, h := range handlers {
		t.Run(name, func(t *testing.T) {
			srv := startServer(t, h)

			_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//f"))

			requireKind(t, lifecycle.NotFound, err)
		})
	}
}

func TestFetchRefusesURLs(t *testing.T) {
	cfg := gitsource.Config{Egress: bootsrv.Egress{Hosts: []string{"example.com"}}}
	tests := map[string]lifecycle.Kind{
		"":                                                                  lifecycle.Invalid,
		"https://example.com/r.git//f":                                      lifecycle.Invalid,
		"git+file:///etc//passwd":                                           lifecycle.Invalid,
		"git+ext::sh -c id":                                                 lifecycle.Invalid,
		"ext::sh//f":                                                        lifecycle.Invalid,
		"git://example.com/r.git//f":                                        lifecycle.Invalid,
		"git@example.com:r.git//f":                                          lifecycle.Invalid,
		"git+http://example.com/r.git//f":                                   lifecycle.Invalid,
		"git+ssh://example.com/r.git//f":                                    lifecycle.Invalid, // no SSH configured
		"git+https://example.com/r.git":                                     lifecycle.Invalid,
		"git+https://example.com/r.git/f":                                   lifecycle.Invalid,
		"git+https://example.com//f":                                        lifecycle.Invalid,
		"git+https://example.com/r.git//":                                   lifecycle.Invalid,
		"git+https://example.com/r.git//f//g":                               lifecycle.Invalid,
		"git+https://example.com/r.git//../x":                               lifecycle.Invalid,
		"git+https://example.com/r.git//a/../../../x":                       lifecycle.Invalid,
		"git+https://example.com/r.git//%2e%2e/x":                           lifecycle.Invalid,
		"git+https://example.com/r.git///etc/passwd":                        lifecycle.Invalid,
		"git+https://example.com/r.git//.git/config":                        lifecycle.Invalid,
		"git+https://example.com/r.git//a/.GIT/config":                      lifecycle.Invalid,
		"git+https://example.com/r.git//a%00b":                              lifecycle.Invalid,
		"git+https://example.com/r.git//a%5cb":                              lifecycle.Invalid,
		"git+https://example.com/../r.git//f":                               lifecycle.Invalid,
		"git+https://example.com/%2e%2e/r.git//f":                           lifecycle.Invalid,
		"git+https://example.com/r.git%27;id//f":                            lifecycle.Invalid,
		"git+https://example.com/r.git//f?ref=../../x":                      lifecycle.Invalid,
		"git+https://example.com/r.git//f?ref=refs/../../x":                 lifecycle.Invalid,
		"git+https://example.com/r.git//f?ref=refs/heads/../x":              lifecycle.Invalid,
		"git+https://example.com/r.git//f?ref=--upload-pack=id":             lifecycle.Invalid,
		"git+https://example.com/r.git//f?ref=a%0ab":                        lifecycle.Invalid,
		"git+https://example.com/r.git//f?ref=a%20b":                        lifecycle.Invalid,
		"git+https://example.com/r.git//f?ref=a@{1}":                        lifecycle.Invalid,
		"git+https://example.com/r.git//f?ref=a&ref=b":                      lifecycle.Invalid,
		"git+https://example.com/r.git//f?token=" + canary:                  lifecycle.Invalid,
		"git+https://example.com/r.git//f?ref=a&x=" + canary:                lifecycle.Invalid,
		"git+https://example.com/r.git//f#" + canary:                        lifecycle.Invalid,
		"git+https://u:" + canary + "@example.com/r.git//f":                 lifecycle.Invalid,
		"git+ssh://u:" + canary + "@example.com/r.git//f":                   lifecycle.Invalid,
		"git+https://example.com:" + canary + "/r.git//f":                   lifecycle.Invalid,
		"git+https://2130706433/r.git//f":                                   lifecycle.Invalid,
		"git+https://evil.test/r.git//f":                                    lifecycle.Denied,
		"git+https://127.0.0.1/r.git//f":                                    lifecycle.Denied,
		"git+ssh://git@-oProxyCommand=id/r.git//f":                          lifecycle.Invalid,
		"git+https://example.com/r.git//" + strings.Repeat("x", 5000) + "/": lifecycle.Invalid,
	}
	for url, kind := range tests {
		t.Run(fmt.Sprintf("%.60q", url), func(t *testing.T) {
			_, _, err := fetchString(t, cfg, url)
			requireKind(t, kind, err)
		})
	}

	t.Run("zero limit", func(t *testing.T) {
		_, _, err := gitsource.New(cfg).Fetch(t.Context(), "git+https://example.com/r.git//f", 0)
		requireKind(t, lifecycle.Invalid, err)
	})
}

// The address rules apply to both HTTP and SSH: here the host is allowed, but its address is not.
func TestFetchRefusesAddresses(t *testing.T) {
	srv := startServer(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("unexpected request") }))
	cfg := newTestConfig(srv)
	cfg.Egress.Private = nil
	cfg.SSH = &ssh.ClientConfig{HostKeyCallback: ssh.InsecureIgnoreHostKey()}
	_, port, _ := net.SplitHostPort(srv.Listener.Addr().String())

	for _, scheme := range []string{"https", "ssh"} {
		t.Run(scheme, func(t *testing.T) {
			_, _, err := fetchString(t, cfg, "git+"+scheme+"://127.0.0.1:"+port+"/repo.git//f")
			requireKind(t, lifecycle.Denied, err)
		})
	}
}

type recordingCredentials struct{ requested []string }

func (c *recordingCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	c.requested = append(c.requested, name)
	return lifecycle.Credential{Username: "robot", Password: lifecycle.NewSecret(canary)}, nil
}

func TestFetchCredentials(t *testing.T) {
	r, _, _ := newSampleRepo(t)
	inner := r.inProcessHandler()
	srv := startServer(t, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if user, password, _ := req.BasicAuth(); user != "robot" || password != canary {
			http.Error(w, canary, http.StatusUnauthorized)
			return
		}
		inner.ServeHTTP(w, req)
	}))
	cfg := newTestConfig(srv)

	_, _, err := fetchString(t, cfg, repoURL(srv, "//exec.sh"))
	requireKind(t, lifecycle.Denied, err)

	vault := &recordingCredentials{}
	cfg.Credentials = vault
	_, data, err := fetchString(t, cfg, repoURL(srv, "//exec.sh"))
	require.NoError(t, err)
	require.Equal(t, "two", data)
	require.Equal(t, []string{"127.0.0.1"}, vault.requested)
}

// Redirects are not followed, because they could send the credentials to a host that is not
// allowed.
func TestFetchServerResponses(t *testing.T) {
	other := startServer(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("the redirect was followed")
	}))
	tests := map[int]lifecycle.Kind{
		301: lifecycle.Denied,
		302: lifecycle.Denied,
		307: lifecycle.Denied,
		401: lifecycle.Denied,
		403: lifecycle.Denied,
		404: lifecycle.NotFound,
		410: lifecycle.NotFound,
		429: lifecycle.Unavailable,
		500: lifecycle.Unavailable,
		503: lifecycle.Unavailable,
		200: lifecycle.Unavailable,
	}
	for status, kind := range tests {
		t.Run(http.StatusText(status), func(t *testing.T) {
			srv := startServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Location", other.URL+r.URL.String())
				w.WriteHeader(status)
				_, _ = w.Write([]byte("<html>" + canary))
			}))

			_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//f"))

			requireKind(t, kind, err)
		})
	}
}

func TestFetchSSH(t *testing.T) {
	r, _, _ := newSampleRepo(t)
	_, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	signer, err := ssh.NewSignerFromKey(private)
	require.NoError(t, err)

	uploads := map[string]func(io.ReadWriter){"in process": func(ch io.ReadWriter) {
		r.writeAdvertisement(ch, "ofs-delta")
		for s := pktline.NewScanner(ch); s.Scan() && string(s.Bytes()) != "done\n"; {
		}
		r.writePack(ch)
	}}
	if program := findGitProgram("git-upload-pack"); program != "" {
		uploads["git-upload-pack"] = func(ch io.ReadWriter) {
			cmd := exec.Command(program, r.dir)
			cmd.Stdin, cmd.Stdout = ch, ch
			cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null", "HOME="+filepath.Dir(r.dir))
			_ = cmd.Run()
		}
	}

	for name, upload := range uploads {
		t.Run(name, func(t *testing.T) {
			server := newSSHServer(t, "git", signer.PublicKey(), upload)
			cfg := newTestConfig(httptest.NewUnstartedServer(nil))
			cfg.SSH = &ssh.ClientConfig{
				User: "nobody", Auth: []ssh.AuthMethod{ssh.PublicKeys(signer)},
				HostKeyCallback: ssh.FixedHostKey(server.key),
			}

			url := "git+ssh://git@" + server.addr + "/site/repo.git//nodes/compute.butane?ref=main"
			_, data, err := fetchString(t, cfg, url)
			require.NoError(t, err)
			require.Equal(t, "two", data)
			require.Equal(t, []string{"git-upload-pack '/site/repo.git'"}, server.commands)

			_, _, err = fetchString(t, cfg, "git+ssh://git@"+server.addr+"/~git/repo.git//link")
			requireKind(t, lifecycle.Denied, err)
			require.Equal(t, "git-upload-pack '~git/repo.git'", server.commands[1])
			require.Equal(t, "nobody", cfg.SSH.User, "the caller's config must not be modified")

			// Without a user in the URL, the config's user is sent, which the server rejects.
			_, _, err = fetchString(t, cfg, "git+ssh://"+server.addr+"/site/repo.git//f")
			requireKind(t, lifecycle.Denied, err)

			cfg.SSH.HostKeyCallback = ssh.FixedHostKey(signer.PublicKey()) // not the server's key
			_, _, err = fetchString(t, cfg, "git+ssh://git@"+server.addr+"/site/repo.git//f")
			requireKind(t, lifecycle.Denied, err)

			cfg.SSH.HostKeyCallback = nil
			_, _, err = fetchString(t, cfg, "git+ssh://git@"+server.addr+"/site/repo.git//f")
			requireKind(t, lifecycle.Invalid, err)
			require.Len(t, server.commands, 2)
		})
	}
}

// The server accepts the connection, and never responds.
func TestFetchSilentServer(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	accepted := make(chan net.Conn, 10)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				close(accepted)
				return
			}
			accepted <- c
		}
	}()
	t.Cleanup(func() {
		_ = l.Close()
		for c := range accepted {
			_ = c.Close()
		}
	})

	cfg := newTestConfig(httptest.NewUnstartedServer(nil))
	cfg.SSH = &ssh.ClientConfig{HostKeyCallback: ssh.InsecureIgnoreHostKey()}

	for _, scheme := range []string{"https", "ssh"} {
		t.Run(scheme, func(t *testing.T) {
			url := "git+" + scheme + "://" + l.Addr().String() + "/repo.git//f"
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			_, _, err := gitsource.NewWithoutHandshakeTimeout(cfg).Fetch(ctx, url, 100)
			cancel()
			requireKind(t, lifecycle.Timeout, err)

			ctx, cancel = context.WithCancel(t.Context())
			time.AfterFunc(50*time.Millisecond, cancel)
			_, _, err = gitsource.NewWithoutHandshakeTimeout(cfg).Fetch(ctx, url, 100)
			requireKind(t, lifecycle.Canceled, err)
		})
	}
}
