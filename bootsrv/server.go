package bootsrv

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/packages"
	"github.com/ncnkit/lifecycle/bootsrv/internal/ratelimit"
	"github.com/ncnkit/lifecycle/internal/cache"
)

// maxValidDigests is the size of Server.validDigests, in digests of 32 bytes.
const maxValidDigests = 1 << 17

// Server is an [http.Handler] that serves booting nodes. A Server is safe for concurrent use.
// Create one with [New]; mount it at the root of a host, or below a prefix with [http.StripPrefix];
// call [Server.Close] after the HTTP server has shut down.
//
// # Endpoints
//
//	GET  /kickstart/{name}                                    a file in kickstarts/
//	GET  /ztp/script                                          what the node's _boot_config "ztp:<script>" names
//	GET  /ignition/bin                                        the Ignition binary; ?arch=
//	GET  /ignition/{uid}                                      the config that the node's _ignition names
//	GET  /install/head/{scyld-install,cw-install}             joins a head node
//	GET  /install/repo                                        JSON
//	POST /install/password                                    JSON; only when configured
//	GET  /install/client/installer                            ?cpu= ?os= ?pkg=
//	GET  /install/client/download/[{type}/[{arch}/]]{name}    ?pkg= ?arch=
//	GET, POST /boot/…                                         served by Config.Director
//
// Each GET endpoint outside /boot also accepts HEAD. All endpoints are served below /api/v1 too,
// and packages also as /api/v1/download/…. Other paths are 404.
//
// # Files and templates
//
// The server sends an existing file unchanged. If there is no file <name>, but a template
// <name>.tmpl, the server renders the template for the requesting node. Templates use text/template
// syntax, with the variables .name .uid .addr .mac .uuid .serial .arch .base and .attr.<name>, and
// an unset value is an error. Values with special characters need a function that escapes them for
// their context: sh, arg, json or yaml. The server checks once a second whether a cached file has
// changed. While the store is failing, the server uses cached files. A new or changed file is
// served after a second without further changes, because it may still be incomplete. The server
// cannot detect a copy that pauses for longer: write large files under another name, and rename
// them.
type Server struct {
	cfg       Config // with the defaults of Limits
	err       error  // the problem of a bad configuration
	log       *slog.Logger
	startedAt time.Time
	baseURL   string // without a slash at the end; may be empty

	conns         connTracker
	bodies, files *ratelimit.ConcurrencyLimiter
	cache         *cache.LRU[cacheKey, any]
	flights       cache.SingleFlight[cacheKey, any]
	scratch       sync.Pool // *[]byte, buffers for templates
	validDigests  digestSet // valid Ignition configs
	remote        *remoteConfigCache
	conversions   packages.ConversionPool
	guesses       ratelimit.GuessLimiter
	audit         *auditor
}

var _ http.Handler = (*Server)(nil)

// New returns a server, and does no I/O. With a bad configuration (see [Config.Check]), all
// endpoints return 503.
func New(cfg Config) *Server {
	cfg.Limits = cfg.Limits.withDefaults()
	if len(cfg.Packages) == 0 {
		cfg.Packages = []string{defaultPackage}
	}

	limits := cfg.Limits
	s := &Server{
		cfg:       cfg,
		err:       cfg.Check(),
		log:       cfg.Log,
		startedAt: time.Now(),
		baseURL:   strings.TrimSuffix(cfg.BaseURL, "/"),
		conns: connTracker{
			limit: ratelimit.NewConcurrencyLimiter(limits.Connections, limits.connectionsPerClient()),
		},
		bodies: ratelimit.NewConcurrencyLimiter(limits.Concurrent, limits.PerClient),
		files:  ratelimit.NewConcurrencyLimiter(limits.Transfers, limits.PerClient),
		cache:  cache.NewLRU[cacheKey, any](limits.CacheBytes),
		// Limited, because each hung read occupies a thread.
		flights:      cache.SingleFlight[cacheKey, any]{Limit: limits.Concurrent + limits.Transfers},
		conversions:  packages.NewConversionPool(),
		validDigests: digestSet{size: maxValidDigests},
	}

	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.remote = newRemoteCache(cfg.Sources, limits, s.validateRemoteIgnition, s.log)
	s.audit = newAuditor(cfg.Audit, auditQueueSize, s.log)
	return s
}

// ServeHTTP handles one request.
//
// Each response has a strong ETag and a Content-Length. Range and conditional requests are
// supported. Statuses: 404 for an unknown file or node and for an endpoint that is not configured;
// 403 for a client without permission; 400 for a malformed request; 405; 503 with Retry-After for
// temporary failures, including an overload and a broken config. Only clients that guess passwords
// get 429, because Ignition gives up at any 4xx, and retries after a 5xx. The body of an error
// response uses the syntax of the requested file: a comment for a kickstart file, a failing script
// for a script. For a client error, the body gives the reason. For a server error, it gives only a
// reference number, under which the details are logged.
func (s *Server) ServeHTTP(w http.ResponseWriter, hr *http.Request) {
	if hr.Context().Value(refusedKey{}) != nil {
		panic(http.ErrAbortHandler) //nolint:forbidigo // net/http closes the connection without a response
	}

	r := &request{Request: hr}
	if hr.ContentLength != 0 {
		s.setBodyDeadline(w, hr)
	}
	var record FetchRecord
	if s.cfg.Audit != nil {
		record.At = time.Now()
	}

	if err := s.dispatchRequest(w, r, &record); err != nil {
		// Checked before responding, because a client may hang up as soon as it has read the error.
		clientLeft := isClientGone(hr)
		record.Status, record.Note = httpStatusOf(err), sanitizeLine(err.Error())
		// Respond even if the client has left. Otherwise, net/http sends an empty 200.
		record.Bytes = s.writeError(w, r, record.Status, err)
		if clientLeft {
			record.Status, record.Note = statusClientClosed, "the client left"
		}
	}

	if s.cfg.Audit != nil {
		record.Took = time.Since(record.At)
		record.Endpoint = r.endpoint
		record.Name = r.name
		record.Client = r.from
		s.audit.enqueueOrDrop(&record)
	}
}

// setBodyDeadline limits the time to read the request's body. Otherwise, net/http could wait for
// ever for the body before it writes the response, and the request would keep its slot.
func (s *Server) setBodyDeadline(w http.ResponseWriter, r *http.Request) {
	// net/http removes the deadline
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(s.cfg.Limits.WriteTimeout))
	if r.ProtoMajor == 1 {
		w.Header().Set("Connection", "close")
	}
}

// statusClientClosed is the status in the audit for a client that disconnected before the response.
// The server never sends statusClientClosed.
const statusClientClosed = 499

func isClientGone(r *http.Request) bool { return errors.Is(r.Context().Err(), context.Canceled) }

// dispatchRequest writes the response, or returns an error without having written anything.
func (s *Server) dispatchRequest(w http.ResponseWriter, r *request, record *FetchRecord) error {
	handle, routeErr := routeRequest(r)
	from, err := s.resolveAllowedClientAddr(r.Request)
	r.from = from // the audit record also names a client that is refused
	if err != nil {
		return err
	}
	if routeErr != nil {
		return routeErr
	}
	if s.err != nil {
		return asUnavailableUnlessNotFound(s.err)
	}

	limiter := s.bodies
	if r.endpoint == Download || r.endpoint == IgnitionBin {
		limiter = s.files
	}
	owner := s.rateLimitKey(r.Context(), r.from)
	if !limiter.TryAcquire(owner) {
		return s.overloadError()
	}
	defer func() { limiter.Release(owner) }()

	if err := s.identifyThroughDirector(r); err != nil {
		return err
	}
	rep, err := handle(s, r.Context(), r)
	if err != nil {
		return err
	}

	// A kickstart file or script that is too large for the cache counts as a transfer.
	if rep.file != nil && limiter == s.bodies {
		if !s.files.TryAcquire(owner) {
			_ = rep.file.Body.Close()
			return s.overloadError()
		}
		limiter.Release(owner)
		limiter = s.files
	}

	record.Node = rep.node
	record.Note = rep.note
	record.Status, record.Bytes, record.ETag = s.writeReply(w, r, rep)
	return nil
}

func (s *Server) overloadError() error {
	return retryAfterError(http.StatusServiceUnavailable, retryAfter,
		"too many concurrent requests: retry later")
}

// newRequestID returns a number under which a request can be found in the log.
func newRequestID() string { return strconv.FormatUint(rand.Uint64(), 36) }

// LostAuditRecords returns the number of fetches for which Config.Audit did not complete, because
// the queue was full, the server was closed, or Audit panicked.
func (s *Server) LostAuditRecords() int64 { return s.audit.lost.Load() }

// Close cancels running package conversions, and waits until Config.Audit has been called for all
// queued fetches. Later fetches are counted as lost. Errors: Timeout and Canceled when ctx ends
// first.
func (s *Server) Close(ctx context.Context) error {
	return lifecycle.Wrap(errors.Join(s.conversions.Close(ctx), s.audit.drainAndClose(ctx)), "")
}
