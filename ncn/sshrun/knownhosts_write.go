package sshrun

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/google/renameio/v2"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// SetHostKeys implements [lifecycle.Runner]. It rewrites [Runner.KnownHostsFile] so that keys
// are the only plain host keys for the node's name and address. If [Config.SharedKeys] is set, the
// keys are stored there instead. Later commands use a new connection to the node.
//
// Other lines for the node are removed, including hashed ones. Other names on a shared line are
// kept, as are lines marked @cert-authority or @revoked. A wildcard that covers the node gets an
// exception for the node. The file is replaced atomically, under a lock that other processes using
// this package respect.
//
// Errors: [lifecycle.Invalid] for unreadable keys or an unreadable file; [lifecycle.Denied] for a
// key that a file marks as revoked; [lifecycle.Timeout] or [lifecycle.Canceled] when ctx ends
// while waiting for the lock. In all these cases the file is unchanged.
func (r *Runner) SetHostKeys(ctx context.Context, node lifecycle.Node, keys []string) error {
	p, err := r.peerFromNode(ctx, node)
	if err != nil {
		return err
	}
	parsed, err := parseHostKeys(p, keys)
	switch {
	case err != nil:
		return err
	case len(parsed) == 0:
		return p.errorf(lifecycle.Invalid, "no host key was given; the node would be unreachable without a known key")
	case r.knownHostsFile(p) == "" && r.cfg.SharedKeys == nil:
		return p.errorf(lifecycle.Invalid, "there is no file to store host keys in: set Config.KnownHosts")
	}
	known, err := r.readKnownHosts(p)
	if err != nil {
		return err
	}
	for _, key := range parsed {
		if line := known.findRevocation(key); line != "" {
			return p.errorf(lifecycle.Denied, "%s has revoked the key %s", line, ssh.FingerprintSHA256(key))
		}
	}

	store := r.rewriteKnownHosts
	if r.cfg.SharedKeys != nil {
		store = r.storeSharedHostKeys
	}
	if err := store(ctx, p, parsed); err != nil {
		return err
	}

	conns := r.connsForPeer(p)
	r.mu.Lock()
	c := conns.conn
	r.mu.Unlock()
	if c != nil {
		r.retireConn(conns, c)
	}
	return nil
}

// rewriteKnownHosts replaces the peer's keys in the known_hosts file while holding the file's lock.
func (r *Runner) rewriteKnownHosts(ctx context.Context, p peer, keys []ssh.PublicKey) error {
	file, err := filepath.EvalSymlinks(r.knownHostsFile(p))
	if errors.Is(err, fs.ErrNotExist) {
		file, err = r.knownHostsFile(p), nil
	}
	if err != nil {
		return p.errorf(lifecycle.Invalid, "known hosts: %w", err)
	}
	if info, err := os.Stat(file); err == nil && !info.Mode().IsRegular() { // such as /dev/null
		return p.errorf(lifecycle.Invalid, "%s is not a regular file: set Config.KnownHosts to one", file)
	}
	if names := p.knownHostsNames(); strings.ContainsAny(strings.Join(names, ""), " \t,*?!|#@") {
		return p.errorf(lifecycle.Invalid, "a known_hosts file cannot hold the names %q; the file is unchanged", names)
	}

	unlock, err := acquireLockFile(ctx, file)
	if err != nil {
		return p.errorf(lifecycle.KindOf(err), "%s.lock: %w; another process is rewriting the file", file, err)
	}
	defer unlock()

	old, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return p.errorf(lifecycle.Invalid, "known hosts: %w", err)
	}
	text := replaceHostKeys(old, p.knownHostsNames(), keys)
	if err := renameio.WriteFile(file, text, 0o600, renameio.WithTempDir(filepath.Dir(file))); err != nil {
		return p.errorf(lifecycle.Internal, "known hosts: %w; the file is unchanged", err)
	}
	return syncDir(p, filepath.Dir(file))
}

func syncDir(p peer, dir string) error {
	d, err := os.Open(dir)
	if err == nil {
		err = errors.Join(d.Sync(), d.Close())
	}
	if err != nil {
		return p.errorf(lifecycle.Unknown, "known hosts: %w; the file is replaced, but may not survive a power loss",
			err)
	}
	return nil
}

// acquireLockFile locks file.lock rather than file, because file is replaced by a rename.
func acquireLockFile(ctx context.Context, file string) (unlock func(), err error) {
	f, err := os.OpenFile(file+".lock", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return func() { _ = f.Close() }, nil
		}
		if !errors.Is(err, syscall.EWOULDBLOCK) && !errors.Is(err, syscall.EINTR) {
			_ = f.Close()
			return nil, err
		}
		if clock.Sleep(ctx, 20*time.Millisecond) != nil {
			_ = f.Close()
			return nil, ctx.Err()
		}
	}
}

// replaceHostKeys returns the known_hosts content with keys as the only plain keys for names. The
// names are in known_hosts format ("host", "[host]:port").
func replaceHostKeys(file []byte, names []string, keys []ssh.PublicKey) []byte {
	var out bytes.Buffer
	for line := range strings.Lines(string(file)) {
		if line, keep := removeHostsFromLine(strings.TrimRight(line, "\r\n"), names); keep {
			out.WriteString(line + "\n")
		}
	}
	for _, key := range keys {
		fmt.Fprintf(&out, "%s %s", strings.Join(names, ","), ssh.MarshalAuthorizedKey(key))
	}
	return out.Bytes()
}

// removeHostsFromLine returns the line without names, and whether to keep the line.
func removeHostsFromLine(line string, names []string) (string, bool) {
	text := strings.TrimLeft(line, " \t")
	if text == "" || text[0] == '#' || text[0] == '@' {
		return line, true
	}
	hosts, rest := text, ""
	if i := strings.IndexAny(text, " \t"); i >= 0 {
		hosts, rest = text[:i], text[i:]
	}
	if hosts[0] == '|' {
		return line, !slices.ContainsFunc(names, func(name string) bool { return matchesHashedName(hosts, name) })
	}

	patterns := strings.Split(hosts, ",")
	left := slices.DeleteFunc(slices.Clone(patterns), func(pattern string) bool {
		return slices.ContainsFunc(names, func(name string) bool {
			return parseHostPortPattern(pattern) == parseHostPortPattern(name)
		})
	})
	hasPositive := slices.ContainsFunc(left, func(pattern string) bool { return pattern != "" && pattern[0] != '!' })
	if !hasPositive && len(left) < len(patterns) {
		return "", false
	}

	for _, name := range names {
		if matchesHostPatterns(left, name) {
			left = append(left, "!"+name)
		}
	}
	if slices.Equal(left, patterns) {
		return line, true
	}
	return strings.Join(left, ",") + rest, true
}
