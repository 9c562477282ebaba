package fakekube

import (
	"bytes"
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
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
)

// userName is the name of the only user.
const userName = "lifecycle"

// Config configures a [Handler]. Only Cluster is required.
type Config struct {
	Cluster *fakes.Cluster

	// Token is the bearer token that requests must carry, except on the version and health
	// endpoints. The zero Token means that no token is required.
	Token lifecycle.Secret
	// Allow decides whether a request is permitted. verb is "get", "list", "watch", "create",
	// "patch", "update" or "delete"; namespace is "" for all namespaces. Nil permits all requests.
	// Allow must be safe for concurrent use.
	Allow func(verb, group, resource, subresource, namespace string) bool

	// NodeAddrs maps each node to its InternalIP, which kube.Inventory uses for SSH. Set it to the
	// Addrs of a fakessh.Server: unlike a real InternalIP, a value can have a port. Default:
	// 127.0.0.1:0, which cannot be dialed.
	NodeAddrs map[string]string

	// Exec runs the program of a pods/exec request for a pod on that node, and returns its exit
	// status. Set it to the ExecInPod of a fakessh.Server. ctx ends when the handler is closed.
	// Default: the subresource is not served.
	//
	// SPDY and terminals are not simulated, and a running program outlives its pod and its kubelet.
	Exec func(
		ctx context.Context, node string, argv []string, stdin io.ReadCloser, stdout, stderr io.Writer,
	) (status int, err error)

	// NoWatchList refuses streamed lists, like servers before Kubernetes 1.32.
	NoWatchList bool

	// OnEvent is called after the response to a request, or at the start of a watch or an exec.
	// OnEvent must be safe for concurrent use.
	OnEvent func(Event)
}

// Event is a received request.
type Event struct {
	Time     time.Time // when the request arrived
	Method   string
	Path     string // request path, including the query
	Verb     string // "get", "list", "watch", "create", "patch", "update" or "delete"; empty for non-resource paths
	Resource string // such as "pods" or "pods/eviction"; empty for non-resource paths
	Status   int    // HTTP status of the response; 0 if there was none
	Body     string // request body
}

// Handler serves the API of one cluster. A Handler is safe for concurrent use.
type Handler struct {
	cfg   Config
	store kubemodel.Store
	codec *codec
	pages listCache
	ctx   context.Context // parent context of all watches
	end   context.CancelFunc

	mu      sync.Mutex
	servers map[*http.Server]context.Context // each context ends when its server is shut down
}

// New returns a handler that serves cfg, and does no I/O. Without a Cluster, all requests get the
// status 500 with the reason.
func New(cfg Config) *Handler {
	h := &Handler{cfg: cfg, codec: newCodec(cacheBytes, cfg.NodeAddrs), servers: map[*http.Server]context.Context{}}
	if cfg.Cluster != nil {
		h.store = fakeaccess.ClusterOf(cfg.Cluster).KubeStore()
	}
	h.ctx, h.end = context.WithCancel(context.Background())
	return h
}

// Close ends all watches, and refuses new ones with 503. Watches also end with their connection,
// and when their [http.Server] is closed or shut down. Call Close before the Close of an httptest
// server, which otherwise waits for the watches. Close may be called more than once.
func (h *Handler) Close() { h.end() }

const maxBody = 3 << 20 // limit of the API server

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	req := &request{event: Event{Time: time.Now(), Method: r.Method, Path: r.URL.RequestURI()}, http: r}
	response := &statusWriter{ResponseWriter: w}
	h.routeRequest(response, req)
	if !req.reported {
		req.event.Status = response.status
		h.reportEvent(req)
	}
}

// reportEvent calls OnEvent for the request.
func (h *Handler) reportEvent(req *request) {
	req.reported = true
	if h.cfg.OnEvent != nil {
		h.cfg.OnEvent(req.event)
	}
}

func (h *Handler) routeRequest(w http.ResponseWriter, req *request) {
	if h.cfg.Cluster == nil {
		writeStatusError(w, apierrors.NewInternalError(errNoCluster))
		return
	}

	body, err := io.ReadAll(http.MaxBytesReader(w, req.http.Body, maxBody))
	if err != nil {
		writeStatusError(w, apierrors.NewRequestEntityTooLargeError("limit is 3145728"))
		return
	}
	req.body = body
	req.event.Body = string(body)

	if h.serveHealthAndVersion(w, req) {
		return
	}
	if !h.isAuthenticated(req.http) {
		writeStatusError(w, apierrors.NewUnauthorized("Unauthorized"))
		return
	}
	if h.serveDiscovery(w, req) {
		return
	}
	if err := h.serveResource(w, req); err != nil {
		h.writeErrorOrDisconnect(w, req, err)
	}
}

// isAuthenticated reports whether the request has the right token.
func (h *Handler) isAuthenticated(r *http.Request) bool {
	if h.cfg.Token.IsZero() {
		return true
	}
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	return ok && subtle.ConstantTimeCompare([]byte(token), []byte(h.cfg.Token.Reveal())) == 1
}

// serveResource responds to a request for a resource.
func (h *Handler) serveResource(w http.ResponseWriter, req *request) error {
	if !req.parsePath(h.servedResources()) {
		http.Error(w, "404 page not found", http.StatusNotFound)
		return nil
	}
	req.event.Verb = req.verb
	req.event.Resource = req.qualifiedResource()

	if h.cfg.Allow != nil && !h.cfg.Allow(req.verb, req.kind.Group, req.kind.Resource, req.subresource, req.namespace) {
		return forbiddenError(req, userName)
	}
	if err := negotiateMediaType(req); err != nil {
		return err
	}

	if req.subresource == "eviction" && req.kind.Resource == "pods" {
		if req.verb != "create" {
			return methodNotSupportedError(req)
		}
		return h.handleEviction(w, req)
	}
	if req.qualifiedResource() == "pods/exec" && h.cfg.Exec != nil {
		return h.handleExec(w, req)
	}
	if req.subresource != "" {
		http.Error(w, "404 page not found", http.StatusNotFound)
		return nil
	}

	switch isNode := req.kind.Group == "" && req.kind.Resource == "nodes"; {
	case req.kind.Resource == accessReviewResource.Resource:
		return h.handleAccessReview(w, req)
	case req.verb == "get":
		return h.handleGet(w, req)
	case req.verb == "list":
		return h.handleList(w, req)
	case req.verb == "watch":
		return h.handleWatch(w, req)
	case req.verb == "patch" && isNode:
		return h.handleNodePatch(w, req)
	case req.verb == "update" && isNode:
		return h.handleNodeUpdate(w, req)
	case req.verb == "create" && isNode:
		return h.handleNodeCreate(w, req)
	case req.verb == "create" && slices.Contains(supportedVerbs(req.kind), req.verb):
		return h.handleCreate(w, req)
	case req.verb == "update" && slices.Contains(supportedVerbs(req.kind), req.verb):
		return h.handleUpdate(w, req)
	case req.verb == "delete" && slices.Contains(supportedVerbs(req.kind), req.verb):
		return h.handleDelete(w, req)
	}
	return methodNotSupportedError(req)
}

func (h *Handler) storeFor(isDryRun bool) kubemodel.Store {
	if isDryRun {
		return h.store.DryRun()
	}
	return h.store
}

// serverShutdownContext returns a context that ends when the handler is closed or the request's
// server shut down.
func (h *Handler) serverShutdownContext(r *http.Request) context.Context {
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

// Unwrap gives http.ResponseController access to the underlying writer.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// respondRawJSON responds with an object that is encoded already.
func respondRawJSON(w http.ResponseWriter, status int, parts ...[]byte) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	for _, part := range parts {
		_, _ = w.Write(part)
	}
}

// respondJSON responds with an object.
func respondJSON(w http.ResponseWriter, status int, object any) {
	var b bytes.Buffer
	if err := appendJSON(&b, object); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	respondRawJSON(w, status, b.Bytes())
}
