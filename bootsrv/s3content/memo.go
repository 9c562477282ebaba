package s3content

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/cache"
)

// memo caches answers of the store by name for Config.CheckEvery. Concurrent calls for a name share
// one request. A memo is safe for concurrent use.
type memo[T any] struct {
	cfg   Config
	slots chan struct{}
	ask   func(ctx context.Context, name string, last T) (T, error) // last is the cached value, or zero
	size  func(T) int64

	answers *cache.LRU[string, answer[T]]
	flights cache.Group[request, answer[T]]
	writes  atomic.Int64 // calls of forget
}

// request keeps callers from sharing an answer that is older than their own write.
type request struct {
	name   string
	writes int64
}

type answer[T any] struct {
	value T
	err   error
	at    time.Time
}

func newMemo[T any](
	cfg Config, slots chan struct{}, ask func(context.Context, string, T) (T, error), size func(T) int64,
) *memo[T] {
	return &memo[T]{cfg: cfg, slots: slots, ask: ask, size: size, answers: cache.NewLRU[string, answer[T]](cfg.CacheBytes)}
}

// get returns the cached answer if it is recent enough, and otherwise asks the store.
func (m *memo[T]) get(ctx context.Context, name string) (none T, err error) {
	if err := ctx.Err(); err != nil {
		return none, err
	}
	a := m.answers.Get(name)
	if time.Since(a.at) >= m.cfg.CheckEvery {
		r := request{name, m.writes.Load()}
		a, err = m.flights.Do(ctx, r, func(ctx context.Context) (answer[T], error) { return m.renew(ctx, r), nil })
		if err != nil {
			return none, err
		}
	}
	return a.value, a.err
}

// renew asks the store, and caches the answer. The time limit includes the wait for a free slot.
func (m *memo[T]) renew(ctx context.Context, r request) (a answer[T]) {
	last := m.answers.Get(r.name)
	if time.Since(last.at) < m.cfg.CheckEvery { // another request has just ended
		return last
	}
	ctx, cancel := context.WithTimeout(ctx, m.cfg.Timeout)
	defer cancel()
	select {
	case m.slots <- struct{}{}:
		defer func() { <-m.slots }()
		a.value, a.err = m.ask(ctx, r.name, last.value)
	case <-ctx.Done():
		a.err = lifecycle.Unavailable.Errorf("the store is too slow for its requests: look at the store and the clients")
	}
	if a.err != nil && lifecycle.KindOf(a.err) != lifecycle.NotFound {
		a.value = last.value // so that an unchanged value need not be fetched again
	}
	a.at = time.Now()
	m.answers.Put(r.name, a, m.size(a.value)+int64(len(r.name)))
	if m.writes.Load() != r.writes {
		m.answers.Remove(r.name)
	}
	return a
}

// forget removes the answer for a name, so that the next get asks the store.
func (m *memo[T]) forget(name string) {
	m.writes.Add(1)
	m.answers.Remove(name)
}
