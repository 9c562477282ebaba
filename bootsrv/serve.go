package bootsrv

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/cache"
)

// maxValid is the size of Server.valid, in digests of 32 bytes.
const maxValid = 1 << 17

// Server is an [http.Handler] that serves booting nodes. A Server is safe for concurrent use. Make one with [New]; mount it at
// the root of a host, or below a prefix with [http.StripPrefix]; call [Server.Close] after the HTTP server has shut down.
type Server struct {
	cfg        Config // with the defaults of Limits
	err        error  // the problem of a bad configuration
	log        *slog.Logger
	began      time.Time
	baseURL    string // without a slash at the end; may be empty
	retryAfter string // seconds

	conns         connections
	bodies, files *limiter
	cache         *cache.LRU[cacheKey, any]
	flights       cache.Group[cacheKey, any]
	scratch       sync.Pool // *[]byte, buffers for templates
	valid         known     // valid Ignition configs
	remote        *remote
	packages      packages
	guesses       guesses
	audit         *auditor
}

var _ http.Handler = (*Server)(nil)

// New returns a server, and does no I/O. With a bad configuration (see [Config.Check]), all endpoints answer 503.
func New(cfg Config) *Server {
	cfg.Limits = cfg.Limits.withDefaults()
	if len(cfg.Packages) == 0 {
		cfg.Packages = []string{defaultPackage}
	}
	l := cfg.Limits
	s := &Server{
		cfg: cfg, err: cfg.Check(), log: cfg.Log, began: time.Now(), baseURL: strings.TrimSuffix(cfg.BaseURL, "/"),
		retryAfter: strconv.FormatInt(wholeSeconds(l.RetryAfter), 10),
		conns:      connections{limit: newLimiter(l.Connections, l.connectionsPerClient())},
		bodies:     newLimiter(l.Concurrent, l.PerClient),
		files:      newLimiter(l.Transfers, l.PerClient),
		cache:      cache.NewLRU[cacheKey, any](l.CacheBytes),
		flights:    cache.Group[cacheKey, any]{Limit: l.Concurrent + l.Transfers}, // a hung read keeps a thread
		packages:   newPackages(),
		valid:      known{size: maxValid},
	}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.remote = newRemote(cfg.Sources, l, s.checkConfig, s.log)
	s.audit = newAuditor(cfg.Audit, max(l.AuditQueue, 1), s.log)
	return s
}

// Check returns an Invalid error for a bad configuration. Check does no I/O.
func (c Config) Check() error {
	const op = "bootsrv.Config"
	if c.BaseURL != "" {
		u, err := url.Parse(c.BaseURL)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || !plainHost(u.Host) || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
			return lifecycle.Errorf(lifecycle.Invalid, op, "", "Config.BaseURL must be of the form https://host[:port][/prefix]: correct it")
		}
	}
	for _, name := range c.Packages {
		if !packageName.MatchString(name) {
			return lifecycle.Errorf(lifecycle.Invalid, op, "", "Config.Packages has %q, which is no name of a package: correct it", name)
		}
	}
	l := c.Limits
	if min(int64(l.Connections), int64(l.Concurrent), int64(l.Transfers), int64(l.PerClient), int64(l.RetryAfter), int64(l.WriteWithin), l.RenderBytes, l.CacheBytes,
		int64(l.RemoteFresh), int64(l.RemoteStale), int64(l.RemoteWithin), int64(l.AuditQueue), int64(l.PasswordRate), int64(l.PasswordAll)) < 0 {
		return lifecycle.Errorf(lifecycle.Invalid, op, "", "a field of Config.Limits is negative: give it a bound, or 0 for the default")
	}
	return nil
}

// ServeHTTP answers one request. The package documentation lists the statuses.
func (s *Server) ServeHTTP(w http.ResponseWriter, hr *http.Request) {
	if hr.Context().Value(refusedKey{}) != nil {
		panic(http.ErrAbortHandler) //nolint:forbidigo // net/http closes the connection without an answer
	}
	r := &request{Request: hr}
	if hr.ContentLength != 0 {
		s.boundBody(w, hr)
	}
	var f Fetch
	if s.cfg.Audit != nil {
		f.At = time.Now()
	}
	if err := s.serve(w, r, &f); err != nil {
		left := hasLeft(hr) // before the answer: a client may hang up as soon as it has read the refusal
		f.Status, f.Note = statusOf(err), oneLine(err.Error())
		f.Bytes = s.refuse(w, r, f.Status, err) // also if the client has left: without a written answer, net/http sends an empty 200
		if left {
			f.Status, f.Note = statusGone, "the client left"
		}
	}
	if s.cfg.Audit != nil {
		f.Took, f.Endpoint, f.Name, f.Client = time.Since(f.At), r.endpoint, r.name, r.from
		s.audit.add(&f)
	}
}

// boundBody limits the time to read the request's body. Otherwise, net/http could wait for ever for the body before it writes
// the answer, and the request would keep its slot.
func (s *Server) boundBody(w http.ResponseWriter, r *http.Request) {
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(s.cfg.Limits.WriteWithin)) // net/http removes the deadline
	if r.ProtoMajor == 1 {
		w.Header().Set("Connection", "close")
	}
}

// statusGone is the status in the audit for a client that disconnected before the answer. The server never sends statusGone.
const statusGone = 499

func hasLeft(r *http.Request) bool { return errors.Is(r.Context().Err(), context.Canceled) }

// serve writes the answer, or returns an error without having written anything.
func (s *Server) serve(w http.ResponseWriter, r *request, f *Fetch) error {
	handle, wrong := route(r)
	var err error
	if r.from, err = s.clientOf(r.Request); err != nil {
		return err
	}
	if wrong != nil {
		return wrong
	}
	if s.err != nil {
		return notReady(s.err)
	}
	place := s.bodies
	if r.endpoint == Download || r.endpoint == IgnitionBin {
		place = s.files
	}
	owner := s.ownerOf(r.Context(), r.from)
	if !place.enter(owner) {
		return s.overloaded()
	}
	defer func() { place.leave(owner) }()
	p, err := handle(s, r.Context(), r)
	if err != nil {
		return err
	}
	if p.file != nil && place == s.bodies {
		if !s.files.enter(owner) {
			_ = p.file.Body.Close()
			return s.overloaded()
		}
		place.leave(owner)
		place = s.files
	}
	f.Node, f.Note = p.node, p.note
	f.Status, f.Bytes, f.ETag = s.transfer(w, r, p)
	return nil
}

func (s *Server) overloaded() error {
	return tooFast(http.StatusServiceUnavailable, s.cfg.Limits.RetryAfter, "too many requests are under way: ask again later")
}

// newID returns a number under which a request can be found in the log.
func newID() string { return strconv.FormatUint(rand.Uint64(), 36) }

// Lost returns the number of fetches without a completed call of Config.Audit: the queue was full, the server was closed, or
// Audit panicked.
func (s *Server) Lost() int64 { return s.audit.lost.Load() }

// Close cancels running conversions of packages, and waits until Config.Audit was called for all queued fetches. Later fetches
// are counted as lost. Errors: Timeout and Canceled when ctx ends first.
func (s *Server) Close(ctx context.Context) error {
	return lifecycle.Wrap(errors.Join(s.packages.close(ctx), s.audit.close(ctx)), "bootsrv.Close", "")
}
