// Package api serves the library over HTTP: jobs of every kind under /jobs, and the routes, codes
// and bodies of the APIs that the library replaces.
//
//	s := api.New(api.Config{Site: site, Jobs: jobs, Authorize: authorize, BasePath: "/lifecycle"})
//	go s.Serve(ctx) // runs the jobs
//	mux.Handle("/lifecycle/", http.StripPrefix("/lifecycle", s.Handler()))
//
// The package imports no transport: the caller brings the site, and an [Authorizer].
//
// Each API is a contract: a table of routes in a file of its own. A handler decodes the request,
// calls one function of the library, and encodes its result.
//
// Every operation that changes something is a durable job. A route for one node replies when the
// job has ended, or at once, with 202 and a Location, if the client sends "Prefer: respond-async".
// The job continues when the client hangs up, and when the server is started again. A repeated
// request joins its unfinished job, and may continue a failed one: see "Retries" in docs/server.md.
package api

import (
	"context"
	"log/slog"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// Config configures a [Server]. Site, Jobs and Authorize are required.
type Config struct {
	Site      *ncn.Site
	Jobs      *job.Service // of that site
	Authorize Authorizer   // nil refuses every caller
	Cluster   string       // the name that the page shows. Default: none
	// BasePath is the path below which clients reach the handler, such as "/lifecycle". The handler
	// gets its requests without BasePath, from [http.StripPrefix] or from a gateway.
	BasePath string
	TokenURL string // where clients get an OAuth2 token, for /openapi.json
	// GlobalData is written by the operation boot-parameters, and by no rebuild or upgrade: see
	// [ncn.Spec.GlobalData].
	GlobalData map[string]any
	// directory with docs-csm packages, of which the newest is installed on a node that was rebuilt
	Docs string
	// OwnKinds has an empty spec of each further kind of Jobs that administrators may submit under
	// /jobs, with any values. Default: jobs of such kinds can only be shown, paused and canceled.
	OwnKinds []job.Spec
	Allow    Allow
	Log      *slog.Logger // nil means discard
}

// Server serves the contracts. A Server is safe for concurrent use.
type Server struct {
	Config
	tolerance toleranceCache
}

// New returns a server. New does no I/O.
func New(cfg Config) *Server {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	cfg.BasePath = strings.TrimSuffix(path.Join("/", cfg.BasePath), "/")
	return &Server{Config: cfg, tolerance: toleranceCache{lock: make(chan struct{}, 1)}}
}

// contracts returns the contracts of all APIs, configured or not.
func (s *Server) contracts() []contract {
	return []contract{s.ncnContract(), s.maintenanceContract(), s.crusContract(), s.jobsContract()}
}

// isMissingKind reports whether Jobs is missing the kind that an API needs.
func (s *Server) isMissingKind(c contract) bool { return c.Kind != nil && !s.Jobs.SupportsKind(c.Kind) }

// Serve runs all jobs of the site until ctx ends, including those that other programs created.
func (s *Server) Serve(ctx context.Context) error {
	return s.Jobs.Serve(ctx)
}

// Handler returns the routes of all contracts. Everybody may get /healthz, /readyz, /openapi.json,
// /openapi-boot.json, and the files of the read-only page at /, which has no data of its own.
func (s *Server) Handler() http.Handler {
	mux := http.NewServeMux()
	for _, c := range s.contracts() {
		for _, r := range c.Routes {
			if s.isMissingKind(c) {
				r.Handler.call = func(*apiCall) (any, error) { return nil, c.notConfiguredError(lifecycle.NotFound) }
			}
			for _, prefix := range append([]string{""}, c.Prefixes...) {
				mux.Handle(r.Method+" "+prefix+r.Path, s.newRouteHandler(c, r, prefix))
			}
		}
	}

	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, http.StatusOK, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		if err := s.CheckInventory(r.Context()); err != nil {
			s.Log.WarnContext(r.Context(), "not ready", "error", err) // the caller may be a stranger
			writeJSON(w, http.StatusServiceUnavailable, ResponseError{Message: "not ready; the server's log says why"})
			return
		}
		writeJSON(w, http.StatusOK, "ok")
	})
	mux.Handle("GET /openapi.json", newJSONDocumentHandler(s.buildOpenAPIDocument))
	mux.Handle("GET /openapi-boot.json", newJSONDocumentHandler(buildBootOpenAPIDocument))
	mux.HandleFunc("GET /{$}", newEmbeddedFileHandler("index.html", "text/html"))
	mux.HandleFunc("GET /page.css", newEmbeddedFileHandler("page.css", "text/css"))
	mux.HandleFunc("GET /page.js", newEmbeddedFileHandler("page.js", "text/javascript"))
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		writeJSON(w, http.StatusNotFound, ResponseError{Message: "there is no such route: see /openapi.json"})
	})
	return setHeadersAndTrimSlash(mux)
}

func newJSONDocumentHandler(describe func() object) http.Handler {
	document := sync.OnceValue(describe)
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, document())
	})
}

// setHeadersAndTrimSlash removes a slash at the end of a request's path.
func setHeadersAndTrimSlash(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		if path := strings.TrimSuffix(r.URL.Path, "/"); path != "" && path != r.URL.Path {
			u := *r.URL
			u.Path, u.RawPath = path, strings.TrimSuffix(u.RawPath, "/")
			r = r.WithContext(r.Context()) // a copy
			r.URL = &u
		}
		next.ServeHTTP(w, r)
	})
}

// CheckInventory returns an error when the inventory is unreachable. The error is of kind
// [lifecycle.Invalid] when a node is called "reboot" or "rebuild", because these are words of the
// routes.
func (s *Server) CheckInventory(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	nodes, err := s.Site.Inventory.Nodes(ctx)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	for _, n := range nodes {
		if n.Name == "reboot" || n.Name == "rebuild" {
			return lifecycle.Wrap(lifecycle.Invalid.Errorf(
				"a node cannot have this name, which is a word of the routes: rename it in the inventory"), n.Name)
		}
	}
	return nil
}
