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
	// URL is the part before /State, such as "https://api-gw-service-nmn.local/apis/smd/hsm/v2".
	URL      string
	HTTP     *http.Client          // CA bundle, proxy, tracing; nil means a plain client
	Tokens   lifecycle.TokenSource // nil means that no token is sent
	Timeout  time.Duration         // per request attempt; 0 means HTTP.Timeout, or else 30 s
	MaxBytes int64                 // size of one response. Default: 64 MiB

	// Overlay completes a node, and may change all its fields. If Overlay returns false, the node
	// is omitted. Each load calls Overlay for each node, one at a time. If Overlay is nil, all
	// nodes are included, without attributes.
	Overlay func(c Component, n *bootsrv.Node) bool
	Groups  []bootsrv.Group // groups for the nodes; see Node.Groups

	OnError func(error)  // called when Run fails to load the nodes
	Log     *slog.Logger // logs Run's failed loads and ignored addresses; nil means discard
}

// Component is the service's record of a node, without the addresses.
type Component struct {
	ID      string `json:"ID"`      // xname
	State   string `json:"State"`   // "Ready", "Off", "Empty", …
	Enabled *bool  `json:"Enabled"` // nil if the service omits it
	Role    string `json:"Role"`    // "Management", "Compute", "Application", …
	SubRole string `json:"SubRole"` // "Master", "Worker", "Storage", "UAN", …
	NID     int64  `json:"NID"`
	Arch    string `json:"Arch"`  // "X86", "ARM", "UNKNOWN"
	Class   string `json:"Class"` // "River", "Mountain", "Hill"
}

// Nodes is a [bootsrv.Nodes] backed by the hardware state manager. Until the first successful load,
// all lookups return Unavailable. Nodes is safe for concurrent use.
type Nodes struct {
	cfg   Config
	http  *httpx.Client
	index bootsrv.Index

	loading sync.Mutex // one load at a time; guards ignored
	ignored map[ignoredAddress]bool
}

var _ bootsrv.Nodes = (*Nodes)(nil)

// New returns an empty Nodes, and does no I/O; the first load reports a bad Config as Invalid.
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

// All calls yield for each node, sorted by name; see [bootsrv.Nodes].
func (n *Nodes) All(ctx context.Context, yield func(*bootsrv.Node) bool) error {
	return n.index.All(ctx, yield)
}

// Run calls Load immediately and then periodically. It returns nil when ctx ends. A failed load is
// retried after 1, 2, 4, … seconds. Run returns Invalid if every is not positive.
func (n *Nodes) Run(ctx context.Context, every time.Duration) error {
	report := func(err error) {
		if n.cfg.OnError != nil {
			n.cfg.OnError(err)
		}
		n.cfg.Log.WarnContext(ctx, "loading nodes failed; the previous list stays in use", "error", err)
	}
	return lifecycle.Wrap(reload.Periodically(ctx, every, n.Load, report), "")
}
