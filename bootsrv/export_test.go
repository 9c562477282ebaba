package bootsrv

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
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
func Printable(s string) string { return sanitizeLine(s) }

func InSyntax(e Endpoint, s string) (string, string) { return formatErrorBody(e, s) }

func FileTag(version string) string { return fileETag(version) }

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

// BreakDisk makes what [Dir.Store] writes to fail from now on, as a disk does.
func BreakDisk(w io.Writer) error {
	f, err := os.Open(os.DevNull) // for reading
	if err == nil {
		w.(*errorRecordingWriter).f = f
	}
	return err
}

// Internals that the tests of the endpoints need.
var (
	PublicRepository  = redactRepoConfig
	ParseGuess        = parsePassword
	RememberedGuesses = func(s *Server) int { return s.guesses.TrackedClients() }
)

// NodeOf is what the server asks when it does not know who asks.
func NodeOf(ctx context.Context, nodes Nodes, trustHeaders bool, from netip.Addr, h http.Header) (*Node, error) {
	return clientIdentity{nodes: nodes, trustHeaders: trustHeaders}.identifyNode(ctx, from, h)
}

// RemoteGet returns the method get of a new cache of remote configs, with what it serves taken apart.
func RemoteGet(sources map[string]Source, l Limits) func(ctx context.Context, url string) (name string, data []byte, note string, err error) {
	c := newRemoteCache(sources, l.withDefaults(), func(*cachedFile) error { return nil }, slog.New(slog.DiscardHandler))
	return func(ctx context.Context, url string) (string, []byte, string, error) {
		f, note, err := c.get(ctx, url)
		if err != nil {
			return "", nil, note, err
		}
		return f.name, f.raw.data, note, nil
	}
}

// RemoteFetches is how many fetches are under way at once.
const RemoteFetches = maxRemoteFetches

// Judge decides on an address that a connection is made to.
func Judge(e Egress, a netip.Addr) error { return e.checkAddr(a) }
