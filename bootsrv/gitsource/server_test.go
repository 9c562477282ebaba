package gitsource_test

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/cgi"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/go-git/go-git/v5"
	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/format/packfile"
	"github.com/go-git/go-git/v5/plumbing/format/pktline"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
)

// testRepo is a bare repository on disk. Its objects are written without any validation.
type testRepo struct {
	t   *testing.T
	dir string // its name is repo.git
	git *git.Repository
}

func newTestRepo(t *testing.T) *testRepo {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "repo.git")
	const isBare = true
	r, err := git.PlainInit(dir, isBare)
	require.NoError(t, err)
	return &testRepo{t, dir, r}
}

func (r *testRepo) writeObject(kind plumbing.ObjectType, data string) plumbing.Hash {
	r.t.Helper()
	o := r.git.Storer.NewEncodedObject()
	o.SetType(kind)
	w, err := o.Writer()
	require.NoError(r.t, err)
	_, err = io.WriteString(w, data)
	require.NoError(r.t, err)
	require.NoError(r.t, w.Close())

	hash, err := r.git.Storer.SetEncodedObject(o)
	require.NoError(r.t, err)
	return hash
}

// formatTreeEntry encodes one entry of a tree object.
func formatTreeEntry(mode, name string, hash plumbing.Hash) string {
	return mode + " " + name + "\x00" + string(hash[:])
}

func (r *testRepo) writeTree(entries ...string) plumbing.Hash {
	return r.writeObject(plumbing.TreeObject, strings.Join(entries, ""))
}

func (r *testRepo) writeBlob(data string) plumbing.Hash {
	return r.writeObject(plumbing.BlobObject, data)
}

func (r *testRepo) writeCommit(tree plumbing.Hash, parents ...plumbing.Hash) plumbing.Hash {
	text := "tree " + tree.String() + "\n"
	for _, p := range parents {
		text += "parent " + p.String() + "\n"
	}
	return r.writeObject(plumbing.CommitObject,
		text+"author a <a@example.com> 1 +0000\ncommitter a <a@example.com> 1 +0000\n\nx\n")
}

func (r *testRepo) writeTag(hash plumbing.Hash, kind string) plumbing.Hash {
	return r.writeObject(plumbing.TagObject,
		"object "+hash.String()+"\ntype "+kind+"\ntag t\ntagger a <a@example.com> 1 +0000\n\nx\n")
}

func (r *testRepo) setRef(name string, hash plumbing.Hash) {
	r.t.Helper()
	require.NoError(r.t, r.git.Storer.SetReference(plumbing.NewHashReference(plumbing.ReferenceName(name), hash)))
}

// setHead makes HEAD name a branch.
func (r *testRepo) setHead(name string) {
	r.t.Helper()
	require.NoError(r.t, r.git.Storer.SetReference(
		plumbing.NewSymbolicReference(plumbing.HEAD, plumbing.ReferenceName(name))))
}

// setConfig sets an option that the real server reads.
func (r *testRepo) setConfig(section, key, value string) {
	r.t.Helper()
	cfg, err := r.git.Config()
	require.NoError(r.t, err)
	cfg.Raw.Section(section).SetOption(key, value)
	require.NoError(r.t, r.git.Storer.SetConfig(cfg))
}

// writeAdvertisement writes the server's list of refs and capabilities.
func (r *testRepo) writeAdvertisement(w io.Writer, capabilities string) {
	e := pktline.NewEncoder(w)
	refs, err := r.git.References()
	require.NoError(r.t, err)
	var lines []string
	require.NoError(r.t, refs.ForEach(func(ref *plumbing.Reference) error {
		if ref.Type() == plumbing.HashReference {
			lines = append(lines, ref.Hash().String()+" "+ref.Name().String())
		}
		return nil
	}))
	if head, err := r.git.Head(); err == nil {
		lines = append([]string{head.Hash().String() + " HEAD"}, lines...)
	}

	for i, line := range lines {
		if i == 0 {
			line += "\x00" + capabilities
		}
		require.NoError(r.t, e.EncodeString(line+"\n"))
	}
	require.NoError(r.t, e.Flush())
}

// writePack writes a response to any request: all objects, as one pack, with deltas.
func (r *testRepo) writePack(w io.Writer) {
	var response bytes.Buffer
	require.NoError(r.t, pktline.NewEncoder(&response).EncodeString("NAK\n"))

	var all []plumbing.Hash
	iter, err := r.git.Storer.IterEncodedObjects(plumbing.AnyObject)
	require.NoError(r.t, err)
	require.NoError(r.t, iter.ForEach(func(o plumbing.EncodedObject) error { all = append(all, o.Hash()); return nil }))

	const useRefDeltas, deltaWindow = false, 10
	_, err = packfile.NewEncoder(&response, r.git.Storer, useRefDeltas).Encode(all, deltaWindow)
	require.NoError(r.t, err)
	_, _ = w.Write(response.Bytes()) // a client may have read enough before the end
}

// inProcessHandler serves a repository over HTTP without Git. Its responses are the simplest that
// the protocol has.
func (r *testRepo) inProcessHandler() http.Handler {
	return newSmartHTTPHandler(func(w io.Writer) { r.writeAdvertisement(w, "ofs-delta") }, r.writePack)
}

// newSmartHTTPHandler returns a Git HTTP handler with the given advertisement and result.
func newSmartHTTPHandler(advertisement, result func(io.Writer)) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /repo.git/info/refs", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/x-git-upload-pack-advertisement")
		e := pktline.NewEncoder(w)
		_ = e.EncodeString("# service=git-upload-pack\n")
		_ = e.Flush()
		advertisement(w)
	})
	mux.HandleFunc("POST /repo.git/git-upload-pack", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/x-git-upload-pack-result")
		result(w)
	})
	return mux
}

// findGitProgram returns the path of one of Git's programs, or "" if Git is not installed.
func findGitProgram(name string) string {
	out, err := exec.Command("git", "--exec-path").Output()
	if err != nil {
		return ""
	}

	path := filepath.Join(strings.TrimSpace(string(out)), name)
	if _, err := exec.LookPath(path); err != nil {
		return ""
	}
	return path
}

// httpHandlers returns the in-process server, and Git's own if Git is installed.
func (r *testRepo) httpHandlers() map[string]http.Handler {
	all := map[string]http.Handler{"in process": r.inProcessHandler()}
	if backend := findGitProgram("git-http-backend"); backend != "" {
		all["git http-backend"] = &cgi.Handler{
			Path: backend, Stderr: io.Discard, Logger: log.New(io.Discard, "", 0),
			Env: []string{
				"GIT_PROJECT_ROOT=" + filepath.Dir(r.dir), "GIT_HTTP_EXPORT_ALL=1", "GIT_CONFIG_GLOBAL=/dev/null",
				"GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=safe.directory", "GIT_CONFIG_VALUE_0=*",
			},
		}
	}
	return all
}

func startServer(t *testing.T, h http.Handler) *httptest.Server {
	t.Helper()
	srv := httptest.NewUnstartedServer(h)
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.StartTLS()
	t.Cleanup(srv.Close)
	return srv
}

// sshServer is an SSH server that runs one command: git-upload-pack of the repository.
type sshServer struct {
	addr string
	key  ssh.PublicKey

	mu       sync.Mutex
	commands []string
}

func newSSHServer(t *testing.T, user string, key ssh.PublicKey, upload func(io.ReadWriter)) *sshServer {
	t.Helper()
	_, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	signer, err := ssh.NewSignerFromKey(private)
	require.NoError(t, err)
	cfg := &ssh.ServerConfig{PublicKeyCallback: func(c ssh.ConnMetadata, k ssh.PublicKey) (*ssh.Permissions, error) {
		if c.User() != user || !bytes.Equal(k.Marshal(), key.Marshal()) {
			return nil, fmt.Errorf("not known")
		}
		return nil, nil
	}}
	cfg.AddHostKey(signer)

	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := &sshServer{addr: l.Addr().String(), key: signer.PublicKey()}
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			wg.Go(func() { s.serveConn(conn, cfg, upload) })
		}
	})

	t.Cleanup(func() { _ = l.Close(); wg.Wait() })
	return s
}

func (s *sshServer) serveConn(conn net.Conn, cfg *ssh.ServerConfig, upload func(io.ReadWriter)) {
	defer func() { _ = conn.Close() }()
	_, channels, requests, err := ssh.NewServerConn(conn, cfg)
	if err != nil {
		return
	}
	go ssh.DiscardRequests(requests)

	for offered := range channels {
		ch, requests, err := offered.Accept()
		if err != nil {
			return
		}
		for r := range requests {
			_ = r.Reply(r.Type == "exec", nil)
			if r.Type != "exec" {
				continue
			}

			s.mu.Lock()
			s.commands = append(s.commands, string(r.Payload[4:]))
			s.mu.Unlock()
			upload(ch)
			_ = ch.Close()
		}
	}
}
