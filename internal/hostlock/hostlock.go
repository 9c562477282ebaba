// Package hostlock provides one lock per host. Waiting for a lock can be canceled.
package hostlock

import (
	"context"
	"sync"

	"github.com/ncnkit/lifecycle"
)

// Locks implements the Lock method of bss.API. The zero Locks is ready for use, and must not be
// copied after first use. Each host that was ever locked takes a little memory.
type Locks struct {
	mu    sync.Mutex
	hosts map[string]chan struct{}
}

// Lock waits until the lock of host is free. When ctx ends first, the error is Canceled or Timeout.
func (l *Locks) Lock(ctx context.Context, host string) (unlock func(), err error) {
	// Use a channel instead of a mutex, because waiting for it can end with ctx.
	ch := l.channelForHost(host)
	unlock = sync.OnceFunc(func() { <-ch })

	// A free lock is taken even if ctx has already ended.
	select {
	case ch <- struct{}{}:
		return unlock, nil
	default:
	}

	select {
	case ch <- struct{}{}:
		return unlock, nil
	case <-ctx.Done():
		const format = "stopped while waiting for another update of this entry to end: %w"
		return nil, lifecycle.Wrap(lifecycle.KindOf(ctx.Err()).Errorf(format, ctx.Err()), host)
	}
}

func (l *Locks) channelForHost(host string) chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.hosts == nil {
		l.hosts = map[string]chan struct{}{}
	}
	ch, ok := l.hosts[host]
	if !ok {
		ch = make(chan struct{}, 1)
		l.hosts[host] = ch
	}
	return ch
}
