package sshrun

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// HostKeyStore stores host keys in authorized_keys format, so that several controllers can share
// them. The journal of package etcdjournal implements HostKeyStore.
type HostKeyStore interface {
	// SetHostKeys durably replaces the node's keys.
	SetHostKeys(ctx context.Context, node lifecycle.Node, keys []string) error
	// HostKeys returns the keys most recently stored for the node, if any.
	HostKeys(ctx context.Context, node lifecycle.Node) ([]string, error)
}

// readSharedHostKeys returns the peer's keys from Config.SharedKeys. An unreachable store is not
// reported as Unavailable, because callers would conclude that the node is down.
func (r *Runner) readSharedHostKeys(ctx context.Context, p peer) ([]ssh.PublicKey, error) {
	if r.cfg.SharedKeys == nil {
		return nil, nil
	}
	lines, err := r.cfg.SharedKeys.HostKeys(ctx, lifecycle.Node{Name: p.name, Addr: p.dialAddress()})
	if err == nil {
		return parseHostKeys(p, lines)
	}
	if ctx.Err() != nil {
		return nil, p.contextError(ctx, "reading the shared host keys")
	}
	cause := errors.New(err.Error()) // drop the error's kind
	if outage, ok := errors.AsType[*journal.OutageError](err); ok {
		cause = outage
	}
	return nil, p.errorf(lifecycle.Internal, "cannot read shared host keys (command not run): %w", cause)
}

func (r *Runner) storeSharedHostKeys(ctx context.Context, p peer, keys []ssh.PublicKey) error {
	var lines []string
	for _, key := range keys {
		lines = append(lines, formatAuthorizedKey(key))
	}
	err := r.cfg.SharedKeys.SetHostKeys(ctx, lifecycle.Node{Name: p.name, Addr: p.dialAddress()}, lines)
	return lifecycle.Wrap(err, p.name)
}

func (v *hostKeyVerifier) checkSharedKey(key ssh.PublicKey) error {
	if slices.ContainsFunc(v.shared, func(shared ssh.PublicKey) bool { return sameKey(shared, key) }) {
		return nil
	}
	return v.newDeniedError(key,
		"key mismatch: the shared host keys have %s; either another machine has this address, or the node was "+
			"reinstalled manually and its shared key must be replaced", ssh.FingerprintSHA256(v.shared[0]))
}
