// Package hostlock has a lock for each host, whose wait can be canceled.
package hostlock

import (
	"context"
	"sync"

	"github.com/ncnkit/lifecycle"
)

// Locks has the method Lock of bss.API. The zero Locks is ready for use, and must not be copied
// after first use. Each host that was ever locked takes a little memory.
type Locks struct {
	mu    sync.Mutex
	hosts map[string]chan struct{}
}

// Lock waits until the lock of host is free. When ctx ends first, the error is Canceled or Timeout.
func (l *Locks) Lock(ctx context.Context, host string) (unlock func(), err error) {
	// Use a channel instead of a mutex, because waiting for it can end with ctx.
	ch := l.channelForHost(host)
	unlock = sync.OnceFunc(func() { <-ch })
	select {
	case ch <- struct{}{}:
		return unlock, nil
	default:
	}
	select {
	case ch <- struct{}{}:
		return unlock, nil
	case <-ctx.Done():
		return nil, lifecycle.Wrap(
			lifecycle.KindOf(
				ctx.Err(),
			).Errorf(
				"stopped while waiting for another update of this entry to end: %w",
				ctx.Err(),
			),
			host,
		)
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
