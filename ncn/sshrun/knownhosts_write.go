package sshrun

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// SetHostKeys implements [lifecycle.Runner]. It rewrites [Config.KnownHosts] so that keys
// are the only plain host keys for the node's name and address. If [Config.SharedKeys] is set, the
// keys are stored there instead. Later commands use a new connection to the node.
//
// Other lines for the node are removed, including hashed ones. Other names on a shared line are
// kept, as are lines marked @cert-authority or @revoked. A wildcard that covers the node gets an
// exception for the node. The file is replaced atomically, under a lock that other processes using
// this package respect.
//
// Errors: [lifecycle.Invalid] for unreadable keys or an unreadable file; [lifecycle.Denied] for a
// key that the file marks as revoked; [lifecycle.Timeout] or [lifecycle.Canceled] when ctx ends
// while waiting for the lock. In all these cases the file is unchanged.
func (r *Runner) SetHostKeys(ctx context.Context, node lifecycle.Node, keys []string) error {
	p, err := r.peerFromNode(node)
	if err != nil {
		return err
	}
	parsed, err := parseHostKeys(p, keys)
	switch {
	case err != nil:
		return err
	case len(parsed) == 0:
		return p.errorf(lifecycle.Invalid, "no host key was given; the node would be unreachable without a known key")
	case r.cfg.KnownHosts == "" && r.cfg.SharedKeys == nil:
		return p.errorf(lifecycle.Invalid, "there is no file to store host keys in: set Config.KnownHosts")
	}

	select {
	case r.rewriteLock <- struct{}{}:
		defer func() { <-r.rewriteLock }()
	case <-ctx.Done():
		return p.errorf(lifecycle.KindOf(ctx.Err()), "waiting for another SetHostKeys: %w; the file is unchanged",
			context.Cause(ctx))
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
	file, err := filepath.EvalSymlinks(r.cfg.KnownHosts)
	if errors.Is(err, fs.ErrNotExist) {
		file, err = r.cfg.KnownHosts, nil
	}
	if err != nil {
		return p.errorf(lifecycle.Invalid, "known hosts: %w", err)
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
	if err := checkKnownHostsAcceptKeys(parseKnownHosts(text), p, keys); err != nil {
		return err
	}

	if err := replaceFile(file, text); err != nil {
		return p.errorf(lifecycle.Internal, "known hosts: %w; the file is unchanged", err)
	}
	return syncDir(p, filepath.Dir(file))
}

// replaceFile replaces a file atomically, and keeps its permissions.
func replaceFile(file string, text []byte) error {
	temp, err := renameio.NewPendingFile(file, renameio.WithTempDir(filepath.Dir(file)),
		renameio.WithExistingPermissions())
	if err != nil {
		return err
	}
	defer func() { _ = temp.Cleanup() }()

	if _, err := temp.Write(text); err != nil {
		return err
	}
	return temp.CloseAtomicallyReplace()
}

// checkKnownHostsAcceptKeys verifies that the rewritten file accepts keys for the peer. It runs
// before the old file is replaced.
func checkKnownHostsAcceptKeys(known knownHosts, p peer, keys []ssh.PublicKey) error {
	for _, key := range keys {
		if known.findRevocationLine(key) > 0 {
			return p.errorf(lifecycle.Denied, "the key %s is revoked; the file is unchanged",
				ssh.FingerprintSHA256(key))
		}
		for _, name := range p.hostKeyAddresses() {
			if !known.findEntries("", name).containsKey(key) {
				return p.errorf(lifecycle.Invalid, "a known_hosts file cannot hold the name %q; the file is unchanged",
					name)
			}
		}
	}
	return nil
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
		locked, err := tryFlock(f)
		if locked {
			return func() { _ = f.Close() }, nil
		}
		if err != nil {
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
	lines := bufio.NewScanner(bytes.NewReader(file))
	lines.Buffer(nil, len(file)+1)
	for lines.Scan() {
		line := lines.Text()
		if line, keep := removeHostsFromLine(line, names); keep {
			out.WriteString(line + "\n")
		}
	}
	for _, key := range keys {
		fmt.Fprintf(&out, "%s %s %s\n", strings.Join(names, ","), key.Type(),
			base64.StdEncoding.EncodeToString(key.Marshal()))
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
