package bootsrv

import (
	"net/http"
	"net/netip"
)

// Routed is what the router makes of a request.
type Routed struct {
	Endpoint         Endpoint
	Name, Type, Arch string
	Status           int
}

// Route routes one request; Status is 200 when it has an endpoint.
func Route(hr *http.Request) Routed {
	r := &request{Request: hr}
	h, err := routeRequest(r)
	got := Routed{Endpoint: r.endpoint, Name: r.name, Type: r.pkgType, Arch: r.pkgArch, Status: http.StatusOK}
	if err != nil {
		got.Status = httpStatusOf(err)
	} else if h == nil {
		got.Status = 0
	}
	return got
}

// Printable, InSyntax and FileTag are what refusals and ETags are made with.
func Printable(s string) string                      { return sanitizeLine(s) }
func InSyntax(e Endpoint, s string) (string, string) { return formatErrorBody(e, s) }
func FileTag(version string) string                  { return fileETag(version) }

// Limiter is the cap on requests under way.
type Limiter struct{ l *limiter }

// NewLimiter returns one.
func NewLimiter(most, perClient int) Limiter { return Limiter{newLimiter(most, perClient)} }

// Enter takes a place.
func (l Limiter) Enter(a netip.Addr) bool { return l.l.tryAcquire(a) }

// Leave gives it back.
func (l Limiter) Leave(a netip.Addr) { l.l.release(a) }

// Clients returns of how many clients something is remembered.
func (l Limiter) Clients() (n int) {
	for i := range l.l.shards {
		n += len(l.l.shards[i].n)
	}
	return n
}

// Known is the memory of valid contents.
type Known struct{ k *digestSet }

// NewKnown returns one with room for size in each half.
func NewKnown(size int) Known { return Known{&digestSet{size: size}} }

// Add remembers a digest.
func (k Known) Add(d [32]byte) { k.k.add(d) }

// Has reports whether it is remembered.
func (k Known) Has(d [32]byte) bool { return k.k.contains(d) }

// Len returns how many are.
func (k Known) Len() int { return len(k.k.recent) + len(k.k.old) }
