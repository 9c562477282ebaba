package gitsource

import (
	"cmp"
	"crypto/tls"
	"net/http"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// Config configures the allowed hosts, the credentials and the limits of a [Source].
type Config struct {
	Egress bootsrv.Egress
	TLS    *tls.Config // certificate authorities of the site; nil means the system's
	// allow git+http:// URLs, whose content anybody on the network can read and change
	AllowHTTP   bool
	Credentials lifecycle.Credentials // for HTTP, by the name of the host; nil means that no credentials are sent
	SSH         *ssh.ClientConfig     // for git+ssh://, with a HostKeyCallback; nil means that such URLs are refused

	MaxPackBytes     int64 // of a server's answer. Default: 32 MiB
	MaxUnpackedBytes int64 // of all unpacked objects. Default: 64 MiB
	MaxObjects       int   // number of objects. Default: 100,000
}

// Source is a [bootsrv.Source]. To limit its memory, a Source runs two fetches at a time; others
// wait. A Source keeps no connections, and need not be closed. A Source is safe for concurrent use.
type Source struct {
	cfg       Config
	transport *http.Transport
	slots     chan struct{}
}

var _ bootsrv.Source = (*Source)(nil)

const (
	fetchTimeout         = time.Minute // maximum time of a fetch
	maxRefsBytes         = 16 << 20    // of a list of branches and tags
	maxConcurrentFetches = 2           // fetches
)

// New returns a source, and does no I/O; the first use reports a bad config as Invalid.
func New(cfg Config) *Source {
	cfg.MaxPackBytes = cmp.Or(cfg.MaxPackBytes, 32<<20)
	cfg.MaxUnpackedBytes = cmp.Or(cfg.MaxUnpackedBytes, 64<<20)
	cfg.MaxObjects = cmp.Or(cfg.MaxObjects, 100_000)
	return &Source{cfg: cfg, transport: cfg.Egress.Transport(cfg.TLS), slots: make(chan struct{}, maxConcurrentFetches)}
}
