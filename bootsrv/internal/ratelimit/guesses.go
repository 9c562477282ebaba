package ratelimit

import (
	"cmp"
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// GuessLimiter limits the rate of password guesses, per client and in total. The zero value is
// ready to use, and safe for concurrent use. Its memory is bounded, because the total rate is
// limited, and a client is removed when its bucket is full again.
type GuessLimiter struct {
	mu   sync.Mutex
	all  *rate.Limiter
	from map[netip.Addr]*rate.Limiter
}

// guessesPerMinute is the number of guesses per minute that a client gets after its first ones. The
// number is low, so that a few clients cannot use up the guesses of all, and lock out the
// administrators.
const guessesPerMinute = 1

// ReserveGuess counts a guess and returns 0, or returns how long the client must wait.
func (g *GuessLimiter) ReserveGuess(from netip.Addr, clientBurst, totalPerMinute int) time.Duration {
	from = MaskIPv6To64(from)
	g.mu.Lock()
	defer g.mu.Unlock()

	now := time.Now()
	if g.from == nil {
		g.from = map[netip.Addr]*rate.Limiter{}
		g.all = rate.NewLimiter(rate.Limit(totalPerMinute)/60, totalPerMinute)
	}

	own := cmp.Or(g.from[from], rate.NewLimiter(guessesPerMinute/60.0, clientBurst))
	forClient, forAll := own.ReserveN(now, 1), g.all.ReserveN(now, 1)
	if wait := max(forClient.DelayFrom(now), forAll.DelayFrom(now)); wait > 0 {
		forClient.CancelAt(now) // not counted, because the password was not checked
		forAll.CancelAt(now)
		return wait
	}

	maps.DeleteFunc(g.from, func(_ netip.Addr, l *rate.Limiter) bool { return l.TokensAt(now) >= float64(clientBurst) })
	g.from[from] = own
	return 0
}

// TrackedClientCount returns the number of clients whose guesses are currently counted.
func (g *GuessLimiter) TrackedClientCount() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.from)
}

// MaskIPv6To64 returns the first address of an IPv6 address's /64 network. An IPv4 address is
// returned unchanged.
func MaskIPv6To64(from netip.Addr) netip.Addr {
	from = from.Unmap().WithZone("")
	if from.Is6() {
		if net, err := from.Prefix(64); err == nil {
			return net.Addr()
		}
	}
	return from
}
