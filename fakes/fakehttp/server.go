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
	"github.com/ncnkit/lifecycle/fakes/membss"
)

// TokenPath is the path of the token endpoint.
const TokenPath = "/keycloak/realms/shasta/protocol/openid-connect/token"

// Config configures the handler of [New]. Only Cluster is required.
type Config struct {
	Cluster *fakes.Cluster

	// Bare serves only BSS and SLS, without the gateway's prefixes /apis/bss and /apis/sls: /boot/v1/…, /v1/….
	Bare bool

	// OpenCHAMI makes BSS behave like OpenCHAMI/bss instead of hms-bss.
	OpenCHAMI bool
	// Version is the version of BSS. An empty one simulates an installation without a version file, which answers 500.
	Version string
	// S3 has BSS's access to the object store. Without S3, boot scripts for s3:// images are refused.
	S3 *S3
	// Chain is the base URL in boot scripts, before /boot/v1; empty means https://api-gw-service-nmn.local/apis/bss.
	Chain string
	// Advertise is the cloud-init address in boot scripts; empty means http://10.92.100.81:8888.
	Advertise string
	// Race is called inside every PATCH and phone-home between its read and its store, without any lock held. nil yields the
	// processor. Race must be safe for concurrent use.
	Race func()

	// SLS is the hardware in SLS, in the form of its JSON answers; nil means the cluster's own nodes.
	SLS []byte

	// ClientID and ClientSecret are the credentials for a token. The default ClientID is admin-client. Without a ClientSecret,
	// no token is issued.
	ClientID     string
	ClientSecret lifecycle.Secret
	// TokenLife is the lifetime of a token; 0 means 5 minutes.
	TokenLife time.Duration
	// RequireToken refuses requests under /apis/ without a valid token.
	RequireToken bool

	// VaultRole and VaultJWT are the credentials of the service account that may log in to Vault. Without a VaultJWT, logins
	// are refused.
	VaultRole string
	VaultJWT  lifecycle.Secret

	// OnWire is called after each answer. OnWire must be safe for concurrent use.
	OnWire func(Event)
}

// S3 is the object store in the URLs of boot scripts.
type S3 struct {
	Endpoint  string // "http://rgw-vip.nmn"
	AccessKey string
	Region    string // empty means "default"
}

// Event is a received request.
type Event struct {
	Time   time.Time // when it came
	Method string
	Path   string // with the query
	Status int    // of the answer; 0 if there was none
	Body   string // of the request, without possible secrets
}

// New returns a handler that serves cfg, and does no I/O, safe for concurrent use. Without a Cluster, or with malformed SLS
// data, requests get the status 500 with the reason.
func New(cfg Config) http.Handler {
	cfg.Chain = cmp.Or(cfg.Chain, "https://api-gw-service-nmn.local/apis/bss")
	cfg.Advertise = cmp.Or(cfg.Advertise, "http://10.92.100.81:8888")
	cfg.ClientID = cmp.Or(cfg.ClientID, "admin-client")
	cfg.TokenLife = cmp.Or(cfg.TokenLife, 5*time.Minute)
	if cfg.Cluster == nil {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			problem(w, http.StatusInternalServerError, "fakehttp.Config has no Cluster")
		})
	}
	s := &server{Config: cfg, store: cfg.Cluster.BootStore(), tokens: map[string]time.Time{}, vaultTokens: map[string]time.Time{}}
	mux := http.NewServeMux()
	mux.HandleFunc(TokenPath, s.token)
	routeGoss(mux, cfg.Cluster)
	if cfg.Bare {
		s.routeBSS(mux)
		s.routeSLS(mux)
	} else {
		for prefix, route := range map[string]func(*http.ServeMux){
			"/apis/bss": s.routeBSS, "/apis/sls": s.routeSLS, "/apis/cfs": s.routeCFS, "/apis/v2/cps": s.routeCPS,
			"/apis/smd": s.routeHSM, "/apis/scsd": s.routeSCSD, "/apis/bos": s.routeBOS, "/apis/ims": s.routeIMS,
		} {
			service := http.NewServeMux()
			route(service)
			mux.Handle(prefix+"/", s.authorized(http.StripPrefix(prefix, service)))
		}
		s.routeCloudInit(mux) // nodes use cloud-init without the gateway
		s.routeVault(mux)
	}
	return s.seen(mux)
}

type server struct {
	Config
	store fakes.BootStore

	mu          sync.Mutex
	tokens      map[string]time.Time // -> when it expires
	vaultTokens map[string]time.Time // the same
	sls         []fakes.Hardware
	slsErr      error
	slsSet      bool
}

const maxBody = 16 << 20

// seen calls OnWire for each request.
func (s *server) seen(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		event := Event{Time: time.Now(), Method: r.Method, Path: r.URL.RequestURI()}
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
		if err != nil {
			problem(w, http.StatusBadRequest, "Bad Request: "+err.Error())
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		answer := &statusWriter{ResponseWriter: w}
		next.ServeHTTP(answer, r)
		if s.OnWire != nil {
			event.Status, event.Body = answer.status, redact(r.Header.Get("Content-Type"), body)
			s.OnWire(event)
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

// Unwrap serves http.ResponseController.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// problem answers with an error in the form of the HMS services (RFC 9457).
func problem(w http.ResponseWriter, status int, detail string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(struct {
		Type   string `json:"type"`
		Title  string `json:"title"`
		Detail string `json:"detail"`
		Status int    `json:"status"`
	}{"about:blank", http.StatusText(status), detail, status})
}

// notAllowed answers a request with an unsupported method.
func notAllowed(w http.ResponseWriter, allow string) {
	w.Header().Set("Allow", allow)
	problem(w, http.StatusMethodNotAllowed, "allow "+allow)
}

// refusal returns err as a [membss.Error], or nil for other errors.
func refusal(err error) *membss.Error {
	var r *membss.Error
	errors.As(err, &r)
	return r
}

// fault answers with the effect of an injected fault.
func fault(w http.ResponseWriter, err error) {
	switch kind := lifecycle.KindOf(err); kind {
	case lifecycle.Unknown, lifecycle.Canceled, lifecycle.Timeout:
		hangUp(w)
	case lifecycle.Unavailable:
		problem(w, http.StatusServiceUnavailable, err.Error())
	default:
		problem(w, kind.HTTPStatus(), err.Error())
	}
}

// hangUp closes the connection without an answer. With HTTP/2, the answer is 502 instead.
func hangUp(w http.ResponseWriter) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	_ = conn.Close()
}
