package gitsource_test

import (
	"bytes"
	"compress/zlib"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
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

// repoURL is a URL in the repository of a server.
func repoURL(srv *httptest.Server, rest string) string { return "git+" + srv.URL + "/repo.git" + rest }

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

func requireKind(t *testing.T, kind lifecycle.Kind, err error) {
	t.Helper()
	require.Error(t, err)
	require.Equal(t, string(kind), string(lifecycle.KindOf(err)), "%v", err)
	require.NotContains(t, err.Error(), canary)
}

// newSampleRepo makes a repository with all kinds of refs and files.
func newSampleRepo(t *testing.T) (r *testRepo, old, tip plumbing.Hash) {
	r = newTestRepo(t)
	long := strings.Repeat("a line that makes deltas worth while\n", 200)
	nodes := func(text string) plumbing.Hash {
		file := r.writeBlob(text)
		sub := r.writeTree(formatTreeEntry("100644", "compute.butane", file),
			formatTreeEntry("100644", "delta", r.writeBlob(long+text)))
		return r.writeTree(
			formatTreeEntry("100644", "big", r.writeBlob(strings.Repeat("x", 10_001))), formatTreeEntry("100755",
				"exec.sh", file), formatTreeEntry("120000", "link", r.writeBlob("/etc/passwd")),
			formatTreeEntry("120000", "linkdir", r.writeBlob("nodes")),
			formatTreeEntry("160000", "module", plumbing.NewHash(strings.Repeat("1", 40))),
			formatTreeEntry("40000", "nodes", sub), formatTreeEntry("100664", "old mode", file),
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
			for rest, want := range map[string]string{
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
				"//exec.sh":    "two",
				"//old%20mode": "two",
				"//nodes/delta?ref=" + tip.String(): strings.Repeat("a line that makes deltas worth while\n",
					200) + "two",
			} {
				name, data, err := fetchString(t, newTestConfig(srv), repoURL(srv, rest))
				require.NoError(t, err, rest)
				require.Equal(t, want, data, rest)
				require.NotContains(t, name, "/")
			}
			for rest, kind := range map[string]lifecycle.Kind{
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
			} {
				_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, rest))
				requireKind(t, kind, err)
				require.ErrorContains(t, err, srv.URL+"/repo.git", rest)
			}
			_, _, err := fetchString(t, newTestConfig(srv), "git+"+srv.URL+"/nope.git//x")
			requireKind(t, lifecycle.NotFound, err)
			// A commit that nothing names.
			_, _, err = fetchString(t, newTestConfig(srv), repoURL(srv, "//x?ref="+strings.Repeat("2", 40)))
			require.Error(t, err)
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
	cfg.MaxPackBytes, cfg.MaxObjects = 2000, 3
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
	for name, h := range r.httpHandlers() {
		if name == "in process" {
			h = newSmartHTTPHandler(func(w io.Writer) { _ = pktline.NewEncoder(w).Flush() }, nil)
		}
		srv := startServer(t, h)
		_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//f"))
		requireKind(t, lifecycle.NotFound, err)
	}
}

func TestFetchRefusesURLs(t *testing.T) {
	cfg := gitsource.Config{Egress: bootsrv.Egress{Hosts: []string{"example.com"}}}
	for url, kind := range map[string]lifecycle.Kind{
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
	} {
		_, _, err := fetchString(t, cfg, url)
		requireKind(t, kind, err)
	}
	_, _, err := gitsource.New(cfg).Fetch(t.Context(), "git+https://example.com/r.git//f", 0)
	requireKind(t, lifecycle.Invalid, err)
}

// The address rules apply to both HTTP and SSH: here the host is allowed, but its address is not.
func TestFetchRefusesAddresses(t *testing.T) {
	srv := startServer(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("it was asked") }))
	cfg := newTestConfig(srv)
	cfg.Egress.Private = nil
	cfg.SSH = &ssh.ClientConfig{HostKeyCallback: ssh.InsecureIgnoreHostKey()}
	_, port, _ := net.SplitHostPort(srv.Listener.Addr().String())
	for _, scheme := range []string{"https", "ssh"} {
		_, _, err := fetchString(t, cfg, "git+"+scheme+"://127.0.0.1:"+port+"/repo.git//f")
		requireKind(t, lifecycle.Denied, err)
	}
}

type recordingCredentials struct{ asked []string }

func (c *recordingCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	c.asked = append(c.asked, name)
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
	require.Equal(t, []string{"127.0.0.1"}, vault.asked)
}

// Redirects are not followed, because they could send the credentials to a host that is not
// allowed.
func TestFetchServerResponses(t *testing.T) {
	other := startServer(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("it was redirected to")
	}))
	for status, kind := range map[int]lifecycle.Kind{
		301: lifecycle.Denied, 302: lifecycle.Denied, 307: lifecycle.Denied, 401: lifecycle.Denied,
		403: lifecycle.Denied, 404: lifecycle.NotFound,
		410: lifecycle.NotFound, 429: lifecycle.Unavailable, 500: lifecycle.Unavailable, 503: lifecycle.Unavailable,
		200: lifecycle.Unavailable,
	} {
		srv := startServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Location", other.URL+r.URL.String())
			w.WriteHeader(status)
			_, _ = w.Write([]byte("<html>" + canary))
		}))
		_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//f"))
		requireKind(t, kind, err)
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
			d := newSSHServer(t, "git", signer.PublicKey(), upload)
			cfg := newTestConfig(httptest.NewUnstartedServer(nil))
			cfg.SSH = &ssh.ClientConfig{
				User: "nobody", Auth: []ssh.AuthMethod{ssh.PublicKeys(signer)},
				HostKeyCallback: ssh.FixedHostKey(d.key),
			}
			_, data, err := fetchString(t, cfg, "git+ssh://git@"+d.addr+"/site/repo.git//nodes/compute.butane?ref=main")
			require.NoError(t, err)
			require.Equal(t, "two", data)
			require.Equal(t, []string{"git-upload-pack '/site/repo.git'"}, d.commands)
			_, _, err = fetchString(t, cfg, "git+ssh://git@"+d.addr+"/~git/repo.git//link")
			requireKind(t, lifecycle.Denied, err)
			require.Equal(t, "git-upload-pack '~git/repo.git'", d.commands[1])
			require.Equal(t, "nobody", cfg.SSH.User, "the caller's config is left as it is")

			// the user of the config is not known
			_, _, err = fetchString(t, cfg, "git+ssh://"+d.addr+"/site/repo.git//f")
			requireKind(t, lifecycle.Denied, err)
			cfg.SSH.HostKeyCallback = ssh.FixedHostKey(signer.PublicKey()) // another server's
			_, _, err = fetchString(t, cfg, "git+ssh://git@"+d.addr+"/site/repo.git//f")
			requireKind(t, lifecycle.Denied, err)
			cfg.SSH.HostKeyCallback = nil
			_, _, err = fetchString(t, cfg, "git+ssh://git@"+d.addr+"/site/repo.git//f")
			requireKind(t, lifecycle.Invalid, err)
			require.Len(t, d.commands, 2)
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
		url := "git+" + scheme + "://" + l.Addr().String() + "/repo.git//f"
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		_, _, err := gitsource.NewWithoutHandshakeTimeout(cfg).Fetch(ctx, url, 100)
		cancel()
		requireKind(t, lifecycle.Timeout, err)
		ctx, cancel = context.WithCancel(t.Context())
		time.AfterFunc(50*time.Millisecond, cancel)
		_, _, err = gitsource.NewWithoutHandshakeTimeout(cfg).Fetch(ctx, url, 100)
		requireKind(t, lifecycle.Canceled, err)
	}
}

// packBuilder is a pack file that is written by hand.
type packBuilder struct{ bytes.Buffer }

func newPackBuilder(count uint32) *packBuilder {
	p := &packBuilder{}
	p.WriteString("PACK")
	_ = binary.Write(p, binary.BigEndian, [2]uint32{2, count})
	return p
}

const (
	typeCommit, typeTree, typeBlob, typeOffset, typeRef = 1, 2, 3, 6, 7
)

// writeEntryHeader writes an entry's type and declared length.
func (p *packBuilder) writeEntryHeader(kind byte, length uint64) *packBuilder {
	b := kind<<4 | byte(length&0xf)
	for length >>= 4; length > 0; length >>= 7 {
		p.WriteByte(b | 0x80)
		b = byte(length & 0x7f)
	}
	p.WriteByte(b)
	return p
}

func (p *packBuilder) writeCompressed(data []byte) *packBuilder {
	w := zlib.NewWriter(p)
	_, _ = w.Write(data)
	_ = w.Close()
	return p
}

func (p *packBuilder) writeEntry(kind byte, data string) *packBuilder {
	return p.writeEntryHeader(kind, uint64(len(data))).writeCompressed([]byte(data))
}

func encodeUvarint(n uint64) string { return string(binary.AppendUvarint(nil, n)) }

// startHostileServer serves a pack that supposedly contains the commit of the branch main.
func startHostileServer(t *testing.T, commit string, p *packBuilder) *httptest.Server {
	return startServer(t, newSmartHTTPHandler(
		func(w io.Writer) {
			e := pktline.NewEncoder(w)
			_ = e.EncodeString(commit + " refs/heads/main\x00ofs-delta\n")
			_ = e.Flush()
		},
		func(w io.Writer) {
			_ = pktline.NewEncoder(w).EncodeString("NAK\n")
			_, _ = w.Write(p.Bytes())
		},
	))
}

func TestFetchHostilePacks(t *testing.T) {
	tree := formatTreeEntry("100644", "f", plumbing.ComputeHash(plumbing.BlobObject, []byte("x")))
	zeros := string(make([]byte, 1<<20))
	bomb := newPackBuilder(1000)
	one := (&packBuilder{}).writeEntry(typeBlob, zeros).Bytes()
	for range 1000 {
		bomb.Write(one)
	}
	blob := plumbing.ComputeHash(plumbing.BlobObject, []byte(zeros))
	// Each delta makes 3 MiB of a few bytes: copy 64 KiB from the base, 48 times.
	grow := encodeUvarint(1<<20) + encodeUvarint(3<<20) + strings.Repeat("\x80", 48)
	deltas := newPackBuilder(100).writeEntry(typeBlob, zeros)
	for range 99 {
		deltas.writeEntryHeader(typeRef, uint64(len(grow))).Write(blob[:])
		deltas.writeCompressed([]byte(grow))
	}
	self := newPackBuilder(1).writeEntryHeader(typeOffset, 2)
	self.WriteByte(0)
	self.writeCompressed([]byte("xx"))
	before := newPackBuilder(1).writeEntryHeader(typeOffset, 2)
	before.Write([]byte{0xff, 0xff, 0x7f})
	before.writeCompressed([]byte("xx"))
	lie := encodeUvarint(5) + encodeUvarint(1<<62)
	lies := newPackBuilder(2).writeEntry(typeBlob, "hello")
	hello := plumbing.ComputeHash(plumbing.BlobObject, []byte("hello"))
	lies.writeEntryHeader(typeRef, uint64(len(lie))).Write(hello[:])
	for name, tt := range map[string]struct {
		p    *packBuilder
		text string
	}{
		"empty": {newPackBuilder(0), "is missing"},
		"cut":   {newPackBuilder(2).writeEntry(typeTree, tree), "cannot be read"},
		"no pack": {
			&packBuilder{*bytes.NewBufferString("JUNK" + strings.Repeat("x", 100))}, "cannot be read",
		},
		"nothing": {&packBuilder{}, "cannot be read"},
		"too many objects": {
			newPackBuilder(1 << 31), "the commit has 2147483648 objects, and 100000 are allowed",
		},
		"a bomb of blobs":          {bomb, "unpacks to too many bytes"},
		"a bomb of deltas":         {deltas, "unpacks to too many bytes"},
		"an object that says 2^50": {newPackBuilder(1).writeEntryHeader(typeBlob, 1<<50), "unpacks to too many bytes"},
		"an object that is longer": {
			newPackBuilder(1).writeEntryHeader(typeBlob, 1).writeCompressed([]byte(zeros)), "exceeds declared size",
		},
		"an object that is shorter": {
			newPackBuilder(1).writeEntryHeader(typeBlob, 1000).writeCompressed([]byte("x")),
			"an object has 1 bytes, and not 1000",
		},
		"a type that is none": {newPackBuilder(1).writeEntry(5, "x"), "an object is of type 5"},
		"a delta of itself":   {self, "cannot be read"},
		"a delta of before":   {before, "cannot be read"},
		"a delta of nothing":  {newPackBuilder(1).writeEntry(typeRef, strings.Repeat("x", 20)), "cannot be read"},
		"a delta that lies":   {lies.writeCompressed([]byte(lie)), "unpacks to too many bytes"},
		"not the commit": {
			newPackBuilder(1).writeEntry(typeCommit, "tree "+strings.Repeat("4", 40)+"\n"), "is missing",
		},
		"not zlib": {
			&packBuilder{
				*bytes.NewBuffer(append(newPackBuilder(1).writeEntryHeader(typeBlob, 5).Bytes(),
					"hello hello hello"...)),
			}, "cannot be read",
		},
	} {
		t.Run(name, func(t *testing.T) {
			srv := startHostileServer(t, strings.Repeat("3", 40), tt.p)
			cfg := newTestConfig(srv)
			cfg.MaxUnpackedBytes = 8 << 20
			_, _, err := fetchString(t, cfg, repoURL(srv, "//f?ref=main"))
			requireKind(t, lifecycle.Unavailable, err)
			require.ErrorContains(t, err, tt.text)
		})
	}
}

// A delta may precede its base, and its base may be another delta.
func TestFetchDeltasInAnyOrder(t *testing.T) {
	base, middle, want := "hello hello", "hello hello hello hello", "hello hello hello hellohello hello hello hello"
	commit := "tree %s\n"
	blob := plumbing.ComputeHash(plumbing.BlobObject, []byte(want))
	tree := formatTreeEntry("100644", "f", blob)
	commit = fmt.Sprintf(commit, plumbing.ComputeHash(plumbing.TreeObject, []byte(tree)))
	p := newPackBuilder(5)
	delta := func(from, to, ops string) {
		h := plumbing.ComputeHash(plumbing.BlobObject, []byte(from))
		text := encodeUvarint(uint64(len(from))) + encodeUvarint(uint64(len(to))) + ops
		p.writeEntryHeader(typeRef, uint64(len(text))).Write(h[:])
		p.writeCompressed([]byte(text))
	}
	delta(middle, want, "\x90\x17\x90\x17")      // copy 23 bytes from 0, twice
	delta(base, middle, "\x90\x0b\x01 \x90\x0b") // copy 11, insert a space, copy 11
	p.writeEntry(typeTree, tree).writeEntry(typeCommit, commit).writeEntry(typeBlob, base)
	srv := startHostileServer(t, plumbing.ComputeHash(plumbing.CommitObject, []byte(commit)).String(), p)
	_, data, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//f?ref=main"))
	require.NoError(t, err)
	require.Equal(t, want, data)
}

// Objects with a matching hash but the wrong type or content are refused.
func TestFetchHostileObjects(t *testing.T) {
	for name, tt := range map[string]struct {
		make func(r *testRepo) plumbing.Hash // returns the commit
		kind lifecycle.Kind
	}{
		"a tree that is cut": {func(r *testRepo) plumbing.Hash {
			return r.writeCommit(r.writeObject(plumbing.TreeObject, "100644 f\x00short"))
		}, lifecycle.Unavailable},
		"a tree without modes": {func(r *testRepo) plumbing.Hash {
			return r.writeCommit(r.writeTree("f\x00" + strings.Repeat("x", 20)))
		}, lifecycle.Unavailable},
		"a mode that is none": {func(r *testRepo) plumbing.Hash {
			return r.writeCommit(r.writeTree(formatTreeEntry("777777777777", "f", r.writeBlob("x"))))
		}, lifecycle.Unavailable},
		"a mode of a device": {func(r *testRepo) plumbing.Hash {
			return r.writeCommit(r.writeTree(formatTreeEntry("20644", "f", r.writeBlob("x"))))
		}, lifecycle.NotFound},
		"a file that is a tree": {func(r *testRepo) plumbing.Hash {
			return r.writeCommit(r.writeTree(
				formatTreeEntry("100644", "f", r.writeTree(formatTreeEntry("100644", "g", r.writeBlob("x"))))))
		}, lifecycle.Unavailable},
		"a commit without a tree": {
			func(r *testRepo) plumbing.Hash {
				return r.writeObject(plumbing.CommitObject, "author x\n")
			}, lifecycle.NotFound,
		},
		"a commit of an empty tree": {
			func(r *testRepo) plumbing.Hash { return r.writeCommit(r.writeTree()) }, lifecycle.NotFound,
		},
		"a commit whose tree is one": {
			func(r *testRepo) plumbing.Hash { return r.writeCommit(r.writeBlob("x")) }, lifecycle.Unavailable,
		},
		"tags of tags of tags": {func(r *testRepo) plumbing.Hash {
			h := r.writeCommit(r.writeTree(formatTreeEntry("100644", "f", r.writeBlob("x"))))
			for i := range 10 {
				h = r.writeTag(h, []string{"commit", "tag"}[min(i, 1)])
			}
			return h
		}, lifecycle.NotFound},
		"names that lead out": {func(r *testRepo) plumbing.Hash {
			x := r.writeBlob("x")
			return r.writeCommit(r.writeTree(formatTreeEntry("100644", "../f", x), formatTreeEntry("100644", "..", x),
				formatTreeEntry("100644", ".git", x), formatTreeEntry("100644", "/f", x),
				formatTreeEntry("40000", "", r.writeTree())))
		}, lifecycle.NotFound},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestRepo(t)
			r.setRef("refs/heads/main", tt.make(r))
			srv := startServer(t, r.inProcessHandler())
			_, _, err := fetchString(t, newTestConfig(srv), repoURL(srv, "//f?ref=main"))
			requireKind(t, tt.kind, err)
		})
	}
}

// The size of a server's response is limited, in every form.
func TestFetchEndlessServers(t *testing.T) {
	line := encodePktLine("0123456789012345678901234567890123456789 refs/heads/" + strings.Repeat("x", 1000) + "\n")
	endless := func(text []byte) func(io.Writer) {
		return func(w io.Writer) {
			for {
				if _, err := w.Write(text); err != nil {
					return
				}
			}
		}
	}
	first := func(w io.Writer) {
		_ = pktline.NewEncoder(w).EncodeString(strings.Repeat("3", 40) + " refs/heads/main\x00shallow\n")
		_ = pktline.NewEncoder(w).Flush()
	}
	for name, h := range map[string]http.Handler{
		"refs": newSmartHTTPHandler(func(w io.Writer) {
			_ = pktline.NewEncoder(w).EncodeString(strings.Repeat("3", 40) + " refs/heads/main\x00\n")
			endless(line)(w)
		}, nil),
		"shallow": newSmartHTTPHandler(first, endless(encodePktLine("shallow "+strings.Repeat("3", 40)))),
		"acks": newSmartHTTPHandler(func(w io.Writer) {
			_ = pktline.NewEncoder(w).EncodeString(strings.Repeat("3", 40) + " refs/heads/main\x00\n")
			_ = pktline.NewEncoder(w).Flush()
		}, endless(encodePktLine("ACK "+strings.Repeat("3", 40)+"\n"))),
	} {
		t.Run(name, func(t *testing.T) {
			srv := startServer(t, h)
			cfg := newTestConfig(srv)
			cfg.MaxPackBytes = 1 << 20
			_, _, err := fetchString(t, cfg, repoURL(srv, "//f?ref=main"))
			requireKind(t, lifecycle.Unavailable, err)
			require.ErrorContains(t, err, "is too large")
		})
	}
}

func encodePktLine(text string) []byte {
	var b bytes.Buffer
	_ = pktline.NewEncoder(&b).EncodeString(text)
	return b.Bytes()
}
