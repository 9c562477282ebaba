// Package ratelimit limits concurrent requests and password guesses, in total and per client.
package ratelimit

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"sync/atomic"
)

const limitShards = 16

// ConcurrencyLimiter limits concurrent requests or connections, in total and per client. A
// ConcurrencyLimiter refuses requests above the limits instead of queueing them, because refused
// nodes retry, and queued requests could time out. A ConcurrencyLimiter is safe for concurrent use.
type ConcurrencyLimiter struct {
	max, perClient int64
	used           atomic.Int64
	seed           maphash.Seed
	shards         [limitShards]limiterShard
}

type limiterShard struct {
	mu sync.Mutex
	n  map[netip.Addr]int64 // only clients with a current request
	_  [40]byte             // one cache line each
}

// NewConcurrencyLimiter returns a limiter with the given numbers of slots, in total and per client.
func NewConcurrencyLimiter(total, perClient int) *ConcurrencyLimiter {
	l := &ConcurrencyLimiter{max: int64(total), perClient: int64(perClient), seed: maphash.MakeSeed()}
	for i := range l.shards {
		l.shards[i].n = map[netip.Addr]int64{}
	}
	return l
}

// TryAcquire counts a request of client, and reports false if a limit is reached. After true, the
// caller must call Release.
func (l *ConcurrencyLimiter) TryAcquire(client netip.Addr) bool {
	if l.used.Add(1) > l.max {
		l.used.Add(-1)
		return false
	}

	shard := l.shardFor(client)
	shard.mu.Lock()
	n := shard.n[client]
	if n < l.perClient {
		shard.n[client] = n + 1
	}
	shard.mu.Unlock()

	if n >= l.perClient {
		l.used.Add(-1)
		return false
	}
	return true
}

// Release frees a slot that TryAcquire took.
func (l *ConcurrencyLimiter) Release(client netip.Addr) {
	shard := l.shardFor(client)
	shard.mu.Lock()
	if n := shard.n[client]; n > 1 {
		shard.n[client] = n - 1
	} else {
		delete(shard.n, client)
	}
	shard.mu.Unlock()

	l.used.Add(-1)
}

func (l *ConcurrencyLimiter) shardFor(client netip.Addr) *limiterShard {
	return &l.shards[maphash.Comparable(l.seed, client)%limitShards]
}
