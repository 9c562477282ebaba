// Package bmcpeer holds the state that the IPMI and Redfish controllers keep for each BMC: its
// address, its credential, and a lock, because BMCs allow few sessions.
package bmcpeer

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// PeerTable has a [Peer] for each address. The zero PeerTable is ready, and safe for concurrent
// use.
type PeerTable[S any] struct {
	peers  sync.Map // address -> *Peer[S]
	closed atomic.Bool
}

// Peer is one BMC. Only the caller that has acquired the Peer may use it.
type Peer[S any] struct {
	Addr  string // host:port
	Login CachedCredential
	State S // protocol-specific

	lock chan struct{}
}

// Acquire waits for earlier operations on the BMC to end. port is the default port. Errors: Invalid
// for a bad address or a closed table, and those of [InterruptedError].
func (t *PeerTable[S]) Acquire(ctx context.Context, bmc power.BMC, port int) (*Peer[S], error) {
	addr, err := JoinHostPort(bmc.Host, port)
	if err != nil {
		return nil, lifecycle.Wrap(lifecycle.Invalid.Errorf("%w", err), bmc.String())
	}
	if err := ctx.Err(); err != nil {
		return nil, InterruptedError(err, bmc, "ask the BMC")
	}

	found, _ := t.peers.LoadOrStore(addr, &Peer[S]{Addr: addr, lock: make(chan struct{}, 1)})
	p := found.(*Peer[S])
	select {
	case p.lock <- struct{}{}:
	case <-ctx.Done():
		return nil, InterruptedError(ctx.Err(), bmc, "wait for the end of another operation on this BMC")
	}

	if t.closed.Load() {
		p.Release()
		return nil, lifecycle.Wrap(lifecycle.Invalid.Errorf("the controller is closed: create a new one"), bmc.String())
	}
	return p, nil
}

// Release lets the next operation begin.
func (p *Peer[S]) Release() { <-p.lock }

// Close refuses further operations, waits for running ones, and calls disconnect for each BMC.
func (t *PeerTable[S]) Close(disconnect func(*S)) {
	t.closed.Store(true)
	for _, found := range t.peers.Range {
		p := found.(*Peer[S])
		p.lock <- struct{}{}
		disconnect(&p.State)
		p.Login = CachedCredential{}
		p.Release()
	}
}

// InterruptedError returns the error for a context that ended before a command was sent: Canceled,
// or else Unavailable.
func InterruptedError(err error, bmc power.BMC, action string) error {
	kind := lifecycle.Unavailable
	if errors.Is(err, context.Canceled) {
		kind = lifecycle.Canceled
	}
	return lifecycle.Wrap(kind.Errorf("no time left to %s: %w", action, err), bmc.String())
}
