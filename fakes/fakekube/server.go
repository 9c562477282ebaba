package fakekube

import (
	"bytes"
	"cmp"
	"context"
	"crypto/subtle"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
)

// Config configures a [Handler]. Only Cluster is required.
type Config struct {
	Cluster *fakes.Cluster

	// Token is the required bearer token of requests, except those for the version and the server's health. The zero Token
	// means that no token is required.
	Token lifecycle.Secret
	// User is the user's name in errors; empty means "lifecycle".
	User string
	// Allow decides whether a request is permitted. verb is "get", "list", "watch", "create", "patch", "update" or "delete";
	// namespace is "" for all namespaces. Nil permits all requests. Allow must be safe for concurrent use.
	Allow func(verb, group, resource, subresource, namespace string) bool

	// Latency delays each answer.
	Latency time.Duration
	// NoWatchList refuses streamed lists, like servers before Kubernetes 1.32.
	NoWatchList bool

	// OnWire is called after the answer to a request, or at the start of a watch. OnWire must be safe for concurrent use.
	OnWire func(Event)
}

// Event is a received request.
type Event struct {
	Time     time.Time // when it came
	Method   string
	Path     string // with the query
	Verb     string // "get", "list", "watch", "create", "patch", "update", "delete"; "" outside of resources
	Resource string // "pods", "pods/eviction"; "" outside of resources
	Status   int    // of the answer; 0 if there was none
	Body     string // of the request
}

// Handler serves the API of one cluster. A Handler is safe for concurrent use.
type Handler struct {
	cfg   Config
	store fakes.KubeStore
	codec *codec
	pages pages
	ctx   context.Context // of all watches
	end   context.CancelFunc

	mu      sync.Mutex
	servers map[*http.Server]context.Context // -> ends when the server is shut down
}

// New returns a handler that serves cfg, and does no I/O. Without a Cluster, all requests get the status 500 with the reason.
func New(cfg Config) *Handler {
	cfg.User = cmp.Or(cfg.User, "lifecycle")
	h := &Handler{cfg: cfg, codec: newCodec(cacheBytes), servers: map[*http.Server]context.Context{}}
	if cfg.Cluster != nil {
		h.store = cfg.Cluster.KubeStore()
	}
	h.ctx, h.end = context.WithCancel(context.Background())
	return h
}

// Close ends all watches, and refuses new ones with 503. Watches also end with their connection, and when their [http.Server]
// is closed or shut down. Call Close before the Close of an httptest server, which otherwise waits for the watches. Close may
// be called more than once.
func (h *Handler) Close() { h.end() }

const maxBody = 3 << 20 // limit of the API server

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	q := &request{event: Event{Time: time.Now(), Method: r.Method, Path: r.URL.RequestURI()}, http: r}
	answer := &statusWriter{ResponseWriter: w}
	h.serve(answer, q)
	if !q.told {
		q.event.Status = answer.status
		h.tell(q)
	}
}

// tell calls OnWire for the request.
func (h *Handler) tell(q *request) {
	q.told = true
	if h.cfg.OnWire != nil {
		h.cfg.OnWire(q.event)
	}
}

func (h *Handler) serve(w http.ResponseWriter, q *request) {
	if h.cfg.Cluster == nil {
		writeError(w, apierrors.NewInternalError(errNoCluster))
		return
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, q.http.Body, maxBody))
	if err != nil {
		writeError(w, apierrors.NewRequestEntityTooLargeError("limit is 3145728"))
		return
	}
	q.body, q.event.Body = body, string(body)
	if !h.wait(q) {
		hangUp(w)
		return
	}
	if h.open(w, q) {
		return
	}
	if !h.known(q.http) {
		writeError(w, apierrors.NewUnauthorized("Unauthorized"))
		return
	}
	if h.discover(w, q) {
		return
	}
	if err := h.resource(w, q); err != nil {
		h.fail(w, q, err)
	}
}

// wait waits for Config.Latency, and returns false if the request is canceled first.
func (h *Handler) wait(q *request) bool {
	if h.cfg.Latency <= 0 {
		return true
	}
	timer := time.NewTimer(h.cfg.Latency)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-q.http.Context().Done():
		return false
	}
}

// known reports whether the request has the right token.
func (h *Handler) known(r *http.Request) bool {
	if h.cfg.Token.IsZero() {
		return true
	}
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	return ok && subtle.ConstantTimeCompare([]byte(token), []byte(h.cfg.Token.Reveal())) == 1
}

// resource answers a request for a resource.
func (h *Handler) resource(w http.ResponseWriter, q *request) error {
	if !q.parse(h.resources()) {
		http.Error(w, "404 page not found", http.StatusNotFound)
		return nil
	}
	q.event.Verb, q.event.Resource = q.verb, q.qualified()
	if h.cfg.Allow != nil && !h.cfg.Allow(q.verb, q.kind.Group, q.kind.Resource, q.subresource, q.namespace) {
		return forbidden(q, h.cfg.User)
	}
	if err := negotiate(q); err != nil {
		return err
	}
	if q.subresource == "eviction" && q.kind.Resource == "pods" {
		if q.verb != "create" {
			return notSupported(q)
		}
		return h.evict(w, q)
	}
	if q.subresource != "" {
		http.Error(w, "404 page not found", http.StatusNotFound)
		return nil
	}
	switch node := q.kind.Group == "" && q.kind.Resource == "nodes"; {
	case q.kind.Resource == reviews.Resource:
		return h.review(w, q)
	case q.verb == "get":
		return h.get(w, q)
	case q.verb == "list":
		return h.list(w, q)
	case q.verb == "watch":
		return h.watch(w, q)
	case q.verb == "patch" && node:
		return h.patch(w, q)
	case q.verb == "update" && node:
		return h.update(w, q)
	case q.verb == "create" && q.kind.Writable():
		return h.create(w, q)
	case q.verb == "delete" && slices.Contains(verbs(q.kind), q.verb):
		return h.delete(w, q)
	}
	return notSupported(q)
}

// serving returns a context that ends when the handler is closed or the request's server shut down.
func (h *Handler) serving(r *http.Request) context.Context {
	server, ok := r.Context().Value(http.ServerContextKey).(*http.Server)
	if !ok {
		return h.ctx
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, seen := h.servers[server]; !seen {
		ctx, cancel := context.WithCancel(h.ctx)
		h.servers[server] = ctx
		server.RegisterOnShutdown(func() {
			cancel()
			h.mu.Lock()
			defer h.mu.Unlock()
			delete(h.servers, server)
		})
	}
	return h.servers[server]
}

type statusWriter struct {
	http.ResponseWriter
	status int
}

func (w *statusWriter) WriteHeader(status int) {
	if w.status == 0 {
		w.status = status
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *statusWriter) Write(b []byte) (int, error) {
	if w.status == 0 {
		w.status = http.StatusOK
	}
	return w.ResponseWriter.Write(b)
}

// Unwrap serves http.ResponseController.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// writeJSON answers with an object that is encoded already.
func writeJSON(w http.ResponseWriter, status int, parts ...[]byte) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	for _, part := range parts {
		_, _ = w.Write(part)
	}
}

// encodeJSON answers with an object.
func encodeJSON(w http.ResponseWriter, status int, object any) {
	var b bytes.Buffer
	if err := encode(&b, object); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	writeJSON(w, status, b.Bytes())
}
