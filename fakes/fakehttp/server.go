package fakehttp

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
)

const (
	tokenPath     = "/keycloak/realms/shasta/protocol/openid-connect/token"
	tokenLifetime = 5 * time.Minute
)

// Config configures the handler of [New]. Only Cluster is required.
type Config struct {
	Cluster *fakes.Cluster

	// Bare serves only BSS and SLS, without the gateway's prefixes /apis/bss and /apis/sls:
	// /boot/v1/…, /v1/….
	Bare bool

	// OpenCHAMI makes BSS behave like OpenCHAMI/bss instead of hms-bss.
	OpenCHAMI bool
	// S3 configures BSS's access to the object store. Without S3, boot scripts for s3:// images are
	// refused.
	S3 *S3
	// ChainURL is the base URL in boot scripts, before /boot/v1; empty means
	// https://api-gw-service-nmn.local/apis/bss.
	ChainURL string
	// AdvertiseURL is the cloud-init address in boot scripts; empty means http://10.92.100.81:8888.
	AdvertiseURL string

	// SLS is the hardware in SLS, in the form of its JSON responses; nil means the cluster's own
	// nodes.
	SLS []byte

	// ClientID and ClientSecret are the credentials for a token. The default ClientID is
	// admin-client. Without a ClientSecret, no token is issued. A token lasts 5 minutes.
	ClientID     string
	ClientSecret lifecycle.Secret
	// RequireToken rejects requests under /apis/ without a valid token.
	RequireToken bool

	// VaultRole and VaultJWT are the credentials of the service account that may log in to Vault.
	// Without a VaultJWT, logins are refused.
	VaultRole string
	VaultJWT  lifecycle.Secret

	// OnEvent is called after each response. OnEvent must be safe for concurrent use.
	OnEvent func(Event)

	// beforeStore is called in every PATCH and phone-home request between its read and its write,
	// without any lock held, so that a test can cause a lost update. Nil yields the processor.
	beforeStore func()
}

// S3 is the object store in the URLs of boot scripts.
type S3 struct {
	Endpoint  string // "http://rgw-vip.nmn"
	AccessKey string
}

// Event is a received request.
type Event struct {
	Time   time.Time // when the request arrived
	Method string
	Path   string // request path, including the query
	Status int    // HTTP status of the response; 0 if there was none
	Body   string // request body, with possible secrets redacted
}

// New returns a handler that serves cfg. New does no I/O, and the handler is safe for concurrent
// use. Without a Cluster, or with malformed SLS data, requests get the status 500 with the reason.
func New(cfg Config) http.Handler {
	cfg.ChainURL = cmp.Or(cfg.ChainURL, "https://api-gw-service-nmn.local/apis/bss")
	cfg.AdvertiseURL = cmp.Or(cfg.AdvertiseURL, "http://10.92.100.81:8888")
	cfg.ClientID = cmp.Or(cfg.ClientID, "admin-client")
	if cfg.Cluster == nil {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			writeProblemJSON(w, http.StatusInternalServerError, "fakehttp.Config has no Cluster")
		})
	}

	s := &server{
		Config:      cfg,
		internals:   fakeaccess.ClusterOf(cfg.Cluster),
		store:       fakeaccess.BootStoreOf(cfg.Cluster),
		tokens:      map[string]time.Time{},
		vaultTokens: map[string]time.Time{},
	}
	return s.withEventReporting(s.newMux())
}

func (s *server) newMux() *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc(tokenPath, s.handleTokenRequest)
	if s.Bare {
		s.routeBSS(mux)
		s.routeSLS(mux)
		return mux
	}

	behindGateway := map[string]func(*http.ServeMux){
		"/apis/bos":    s.routeBOS,
		"/apis/bss":    s.routeBSS,
		"/apis/cfs":    s.routeCFS,
		"/apis/ims":    s.routeIMS,
		"/apis/scsd":   s.routeSCSD,
		"/apis/sls":    s.routeSLS,
		"/apis/smd":    s.routeHSM,
		"/apis/v2/cps": s.routeCPS,
	}
	for prefix, route := range behindGateway {
		service := http.NewServeMux()
		route(service)
		mux.Handle(prefix+"/", s.requireBearerToken(http.StripPrefix(prefix, service)))
	}

	s.routeCloudInit(mux) // nodes use cloud-init without the gateway
	s.routeVault(mux)
	return mux
}

type server struct {
	Config
	internals fakeaccess.Cluster
	store     fakeaccess.BootStore

	mu          sync.Mutex
	tokens      map[string]time.Time // expiry time by token
	vaultTokens map[string]time.Time // expiry time by token
	sls         []membss.SLSHardware
	slsErr      error
	slsSet      bool
}

const maxBody = 16 << 20

// withEventReporting calls OnEvent for each request.
func (s *server) withEventReporting(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		event := Event{Time: time.Now(), Method: r.Method, Path: r.URL.RequestURI()}
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
		if err != nil {
			writeProblemJSON(w, http.StatusBadRequest, "Bad Request: "+err.Error())
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))

		response := &statusWriter{ResponseWriter: w}
		next.ServeHTTP(response, r)

		if s.OnEvent != nil {
			event.Status = response.status
			event.Body = redactBody(r.Header.Get("Content-Type"), body)
			s.OnEvent(event)
		}
	})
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

func writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v)
}

func writeJSONWithStatus(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v)
}

// writeProblemJSON responds with an error in the form of the HMS services (RFC 9457).
func writeProblemJSON(w http.ResponseWriter, status int, detail string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(struct {
		Type   string `json:"type"`
		Title  string `json:"title"`
		Detail string `json:"detail"`
		Status int    `json:"status"`
	}{"about:blank", http.StatusText(status), detail, status})
}

// writeMethodNotAllowed responds to a request with an unsupported method.
func writeMethodNotAllowed(w http.ResponseWriter, allow string) {
	w.Header().Set("Allow", allow)
	writeProblemJSON(w, http.StatusMethodNotAllowed, "allow "+allow)
}

// asBSSError returns err as a [membss.Error], or nil for other errors.
func asBSSError(err error) *membss.Error {
	var r *membss.Error
	errors.As(err, &r)
	return r
}

// writeInjectedFault responds with the effect of an injected fault.
func writeInjectedFault(w http.ResponseWriter, err error) {
	switch kind := lifecycle.KindOf(err); kind {
	case lifecycle.Unknown, lifecycle.Canceled, lifecycle.Timeout:
		dropConnection(w)
	case lifecycle.Unavailable:
		writeProblemJSON(w, http.StatusServiceUnavailable, err.Error())
	default:
		writeProblemJSON(w, kind.HTTPStatus(), err.Error())
	}
}

// dropConnection closes the connection without a response. With HTTP/2, the response is 502
// instead.
func dropConnection(w http.ResponseWriter) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	_ = conn.Close()
}
