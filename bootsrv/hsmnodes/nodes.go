package hsmnodes

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/internal/reload"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// Config configures the access to the service, and adds data that the service does not have.
type Config struct {
	// base URL with any prefix, before /State: "https://api-gw-service-nmn.local/apis/smd/hsm/v2"
	URL      string
	HTTP     *http.Client          // CA bundle, proxy, tracing; nil means a plain client
	Tokens   lifecycle.TokenSource // nil means that no token is sent
	Timeout  time.Duration         // of one attempt at a request; 0 means that of HTTP, or else 30 s
	MaxBytes int64                 // of one response. Default: 64 MiB

	// Overlay completes a node, and may change all its fields. If Overlay returns false, the node
	// is left out. Each load calls Overlay for each node, one at a time. Nil: all nodes, without
	// attributes.
	Overlay func(c Component, n *bootsrv.Node) bool
	Groups  []bootsrv.Group // groups for the nodes; see Node.Groups

	OnError func(error)  // called when a load of Run fails
	Log     *slog.Logger // for failed loads of Run and ignored addresses; nil means discard
}

// Component is the service's record of a node, without the addresses.
type Component struct {
	ID      string `json:"ID"`      // xname
	State   string `json:"State"`   // "Ready", "Off", "Empty", …
	Enabled *bool  `json:"Enabled"` // nil when the service does not say
	Role    string `json:"Role"`    // "Management", "Compute", "Application", …
	SubRole string `json:"SubRole"` // "Master", "Worker", "Storage", "UAN", …
	NID     int64  `json:"NID"`
	Arch    string `json:"Arch"`  // "X86", "ARM", "UNKNOWN"
	Class   string `json:"Class"` // "River", "Mountain", "Hill"
}

// Nodes is a [bootsrv.Nodes] with the nodes of the hardware state manager. Until the first
// successful load, all lookups return Unavailable. Nodes is safe for concurrent use.
type Nodes struct {
	cfg   Config
	http  *httpx.Client
	index bootsrv.Index

	loading sync.Mutex // one load at a time; guards ignored
	ignored map[ignoredAddress]bool
}

var _ bootsrv.Nodes = (*Nodes)(nil)

// New returns a Nodes without nodes, and does no I/O; the first load reports a bad Config as
// Invalid.
func New(cfg Config) *Nodes {
	if cfg.MaxBytes == 0 {
		cfg.MaxBytes = 64 << 20
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	return &Nodes{cfg: cfg, http: httpx.New(httpx.Config{
		Service: "HSM", URL: cfg.URL, HTTP: cfg.HTTP, Tokens: cfg.Tokens, Timeout: cfg.Timeout, MaxBytes: cfg.MaxBytes,
	})}
}

// Find returns the node with that key; see [bootsrv.Nodes].
func (n *Nodes) Find(ctx context.Context, kind bootsrv.KeyKind, key string) (*bootsrv.Node, error) {
	return n.index.Find(ctx, kind, key)
}

// All goes through the nodes by name; see [bootsrv.Nodes].
func (n *Nodes) All(ctx context.Context, yield func(*bootsrv.Node) bool) error {
	return n.index.All(ctx, yield)
}

// Run calls Load at once and then periodically until ctx ends; then Run returns nil. A failed
// load is retried after 1, 2, 4, … seconds. Run returns Invalid if every is not positive.
func (n *Nodes) Run(ctx context.Context, every time.Duration) error {
	return lifecycle.Wrap(reload.Periodically(ctx, every, n.Load, func(err error) {
		if n.cfg.OnError != nil {
			n.cfg.OnError(err)
		}
		n.cfg.Log.WarnContext(ctx, "loading nodes failed; the previous list stays in use", "error", err)
	}), "")
}
