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

// Config configures the allowed hosts, the credentials and the limits of a source.
type Config struct {
	Egress bootsrv.Egress
	TLS    *tls.Config // certificate authorities of the site; nil means the system's
	// AllowHTTP allows git+http:// URLs, whose content anyone on the network can read and change.
	AllowHTTP   bool
	Credentials lifecycle.Credentials // for HTTP, looked up by host name; nil means that no credentials are sent
	SSH         *ssh.ClientConfig     // for git+ssh://, with a HostKeyCallback; nil means that such URLs are refused

	MaxPackBytes     int64 // size of the server's response. Default: 32 MiB
	MaxUnpackedBytes int64 // total size of the unpacked objects. Default: 64 MiB
	MaxObjects       int   // number of objects. Default: 100,000
}

// source is the Source of [New].
type source struct {
	cfg       Config
	transport *http.Transport
	slots     chan struct{}
}

var _ bootsrv.Source = (*source)(nil)

const (
	fetchTimeout         = time.Minute // maximum time of a fetch
	maxRefsBytes         = 16 << 20    // maximum size of the list of branches and tags
	maxConcurrentFetches = 2
)

// New returns a source, and does no I/O; the first use reports a bad config as Invalid. To limit
// its memory use, the source runs two fetches at a time; others wait. It keeps no connections, and
// need not be closed.
//
// Errors: Invalid for a malformed URL or a bad Config; Denied for a host or address that [Config]
// does not allow, for refused credentials, and for a link or submodule instead of a file; NotFound
// for a missing repository, ref, commit or file; Unavailable for a server that is unreachable or
// sends a malformed response, and for a file or commit above the limits; Timeout; Canceled. No
// error quotes the URL's query.
func New(cfg Config) bootsrv.Source {
	cfg.MaxPackBytes = cmp.Or(cfg.MaxPackBytes, 32<<20)
	cfg.MaxUnpackedBytes = cmp.Or(cfg.MaxUnpackedBytes, 64<<20)
	cfg.MaxObjects = cmp.Or(cfg.MaxObjects, 100_000)
	return &source{cfg: cfg, transport: cfg.Egress.Transport(cfg.TLS), slots: make(chan struct{}, maxConcurrentFetches)}
}
