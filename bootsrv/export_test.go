package bootsrv

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
)

// RouteResult is the router's result for a request.
type RouteResult struct {
	Endpoint         Endpoint
	Name, Type, Arch string
	Status           int
}

// RouteRequest routes one request. Status is 200 if the request has an endpoint.
func RouteRequest(hr *http.Request) RouteResult {
	r := &request{Request: hr}
	h, err := routeRequest(r)
	got := RouteResult{Endpoint: r.endpoint, Name: r.name, Type: r.pkgType, Arch: r.pkgArch, Status: http.StatusOK}
	if err != nil {
		got.Status = httpStatusOf(err)
	} else if h == nil {
		got.Status = 0
	}
	return got
}

// DigestSet exposes digestSet.
type DigestSet struct{ set *digestSet }

// NewDigestSet returns a set with room for size digests in each half.
func NewDigestSet(size int) DigestSet { return DigestSet{&digestSet{size: size}} }

// Add adds a digest.
func (s DigestSet) Add(d [32]byte) { s.set.add(d) }

// Has reports whether the set contains a digest.
func (s DigestSet) Has(d [32]byte) bool { return s.set.contains(d) }

// Len returns the number of digests.
func (s DigestSet) Len() int { return len(s.set.recent) + len(s.set.old) }

// BreakDisk makes further writes to w, the writer of [Dir.Store], fail with a disk error.
func BreakDisk(w io.Writer) error {
	f, err := os.Open(os.DevNull) // for reading
	if err == nil {
		w.(*errorRecordingWriter).f = f
	}
	return err
}

// Internals that the tests of the endpoints need.
var (
	SanitizeLine      = sanitizeLine
	FormatErrorBody   = formatErrorBody
	FileETag          = fileETag
	RedactRepoConfig  = redactRepoConfig
	LintZTP           = lintZTP
	ParsePassword     = parsePasswordJSON
	RememberedGuesses = func(s *Server) int { return s.guesses.TrackedClientCount() }
)

// IdentifyNode returns the node that a request comes from, by cfg.Nodes and cfg.TrustHeaders.
func IdentifyNode(ctx context.Context, cfg Config, from netip.Addr, h http.Header) (*Node, error) {
	return nodeIdentifier{nodes: cfg.Nodes, trustHeaders: cfg.TrustHeaders}.identifyNode(ctx, from, h)
}

// NewRemoteGetter returns getOrFetch of a new cache of remote configs, with the file's name and
// data as separate results.
func NewRemoteGetter(
	sources map[string]Source, l Limits,
) func(ctx context.Context, url string) (name string, data []byte, note string, err error) {
	c := newRemoteCache(sources, l.withDefaults(), func(*cachedFile) error { return nil },
		slog.New(slog.DiscardHandler))
	return func(ctx context.Context, url string) (string, []byte, string, error) {
		f, note, err := c.getOrFetch(ctx, url)
		if err != nil {
			return "", nil, note, err
		}
		return f.name, f.raw.data, note, nil
	}
}

// AuditQueueSize is the number of records that may wait for Config.Audit.
const AuditQueueSize = auditQueueSize

// MaxRemoteFetches is the limit of concurrent fetches.
const MaxRemoteFetches = maxRemoteFetches

// CheckEgressAddr returns an error unless e allows connections to a.
func CheckEgressAddr(e Egress, a netip.Addr) error { return e.checkAddrAllowed(a) }
