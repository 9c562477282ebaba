package bootsrv

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net/netip"
	"net/url"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Config configures a server. An endpoint returns 404 if a field that it needs is nil. Programs
// should call [Config.Check] before they listen.
type Config struct {
	Content  Content
	Nodes    Nodes
	Ignition Compiler // see package bootsrv/ignconf
	// Sources fetch remote Ignition configs, by URL scheme: "https", "git+https", "git+ssh".
	Sources   map[string]Source
	Converter Converter      // bootsrv/rpmtar; nil: rpms are not converted into tars
	Gate      Gate           // decides which nodes may fetch now; nil: all
	Director  Director       // serves /boot, and identifies the clients of all other endpoints
	Password  PasswordCheck  // checks passwords for /install/password
	Proxies   []netip.Prefix // trusted proxies, whose X-Forwarded-For is used; default: none
	Allow     []netip.Prefix // allowed clients; empty: all
	// TrustHeaders identifies clients with an unknown address by their identity headers (Anaconda,
	// Cumulus Linux, SONiC). Anybody can forge these headers: do not set TrustHeaders if attributes
	// contain secrets.
	TrustHeaders bool
	BaseURL      string   // URL of this server for nodes, used in scripts; empty: from the request's Host header
	Packages     []string // packages that the client installer installs; empty: "clusterware-node"
	Limits       Limits
	Audit        func(FetchRecord) // called for each fetch, one at a time; see [Server.LostAuditRecords]
	Log          *slog.Logger      // nil means discard
}

// Limits bounds the resources that clients can use. A zero field selects the default.
type Limits struct {
	Connections int // open connections, except those of Config.Proxies. Default: 16384
	Concurrent  int // concurrent requests for small bodies. Default: 8192
	Transfers   int // concurrent requests for files. Default: 1024
	// PerClient limits one client's concurrent requests of either kind. The client may open twice
	// as many connections. Default: 64
	PerClient int
	// WriteTimeout is the maximum time to send a small body or 4 MiB of a file, or to read the
	// request's body. Default: 1 min
	WriteTimeout time.Duration
	RenderBytes  int64         // maximum size of a rendered or remote config. Default: 4 MiB
	CacheBytes   int64         // memory for cached files and configs. Default: 64 MiB
	RemoteTTL    time.Duration // time between two fetches of a remote config. Default: 1 min
	// RemoteMaxStale is how long a cached remote config is served while its source is failing or
	// returns an invalid config. Default: 24 h
	RemoteMaxStale     time.Duration
	RemoteTimeout      time.Duration // timeout for fetching a remote config. Default: 10 s
	PasswordBurst      int           // guesses in a row per client; then one per minute. Default: 5
	PasswordsPerMinute int           // guesses per minute from all clients. Default: 60
}

const (
	retryAfter     = 5 * time.Second // the Retry-After header of a 503
	auditQueueSize = 8192            // fetch records that may wait for Config.Audit
)

// withDefaults replaces zero fields by their defaults.
func (l Limits) withDefaults() Limits {
	l.Connections = cmp.Or(l.Connections, 16384)
	l.Concurrent = cmp.Or(l.Concurrent, 8192) // half of Connections, the same ratio as for one client
	l.Transfers = cmp.Or(l.Transfers, 1024)
	l.PerClient = cmp.Or(l.PerClient, 64)
	l.WriteTimeout = cmp.Or(l.WriteTimeout, time.Minute)
	l.RenderBytes = cmp.Or(l.RenderBytes, 4<<20)
	l.CacheBytes = cmp.Or(l.CacheBytes, 64<<20)
	l.RemoteTTL = cmp.Or(l.RemoteTTL, time.Minute)
	l.RemoteMaxStale = cmp.Or(l.RemoteMaxStale, 24*time.Hour)
	l.RemoteTimeout = cmp.Or(l.RemoteTimeout, 10*time.Second)
	l.PasswordBurst = cmp.Or(l.PasswordBurst, 5)
	l.PasswordsPerMinute = cmp.Or(l.PasswordsPerMinute, 60)
	return l
}

func (l Limits) connectionsPerClient() int { return 2 * l.PerClient }

// Compiler returns the Ignition config for a file, or an Invalid error if Ignition would refuse the
// config. A Compiler is safe for concurrent use.
type Compiler interface {
	// Compile receives the name and content of a file. The name's extension determines the format:
	// ".butane" and ".bu" are Butane, all others Ignition.
	Compile(name string, data []byte) ([]byte, error)
}

// Linter is an optional interface of a [Compiler] that returns warnings for valid configs. [Lint]
// uses it.
type Linter interface {
	// Warnings returns one line per warning. The error is that of Compile.
	Warnings(name string, data []byte) ([]string, error)
}

// Includer is an optional interface of a [Compiler] whose configs can include local files. The
// server uses it for the configs in a [Dir], and provides only files that the Dir would serve.
type Includer interface {
	// LocalFiles returns the files and directories that a config includes, relative to its own
	// directory.
	LocalFiles(name string, data []byte) []string
	// WithFilesDir returns a Compiler that reads those files from dir.
	WithFilesDir(dir string) Compiler
}

// Source fetches remote configs. A Source is safe for concurrent use.
type Source interface {
	// Fetch makes one attempt to fetch a URL. It returns at most limit bytes, and a file name whose
	// extension determines the format. Errors: Invalid for a bad URL, Denied for a host that is not
	// allowed, NotFound, Unavailable, Timeout.
	Fetch(ctx context.Context, url string, limit int64) (name string, data []byte, err error)
}

// Converter writes the files of an rpm as a tar.gz. A Converter is safe for concurrent use.
type Converter interface {
	Convert(ctx context.Context, rpm io.Reader, tarball io.Writer) error
}

// PasswordCheck reports whether a password is correct. The duration of a check must not depend on
// the password.
type PasswordCheck func(ctx context.Context, password lifecycle.Secret) (bool, error)

// Gate decides whether a node may fetch now. A Gate must be safe for concurrent use, and decide
// from data in memory.
type Gate interface {
	// Admit returns a Denied error to refuse a request. node is nil for an unknown client, from is
	// the client's address, and token is the request's token (the header X-Boot-Token or the
	// parameter token) or "". The note goes into the audit record.
	Admit(ctx context.Context, node *Node, from netip.Addr, token string) (note string, err error)
}

// FetchRecord is the audit record of a request that the server has handled.
type FetchRecord struct {
	At       time.Time
	Took     time.Duration
	Endpoint Endpoint
	Name     string     // name of the file, script or package
	Client   netip.Addr // the original client, even behind trusted proxies
	Node     string     // may be empty
	Status   int
	ETag     string // ETag of the response
	Bytes    int64
	Note     string // the [Gate]'s note, a warning, or the reason for a refusal
}

// Endpoint names an endpoint.
type Endpoint string

// The endpoints.
const (
	Kickstart   Endpoint = "kickstart"
	ZTP         Endpoint = "ztp"
	IgnitionBin Endpoint = "ignition-bin"
	Ignition    Endpoint = "ignition"
	InstallHead Endpoint = "install-head"
	Password    Endpoint = "install-password"
	Repo        Endpoint = "install-repo"
	Installer   Endpoint = "install-client"
	Download    Endpoint = "download"
	Boot        Endpoint = "boot"
)

// Check returns an Invalid error for a bad configuration. Check does no I/O.
func (c Config) Check() error {
	if c.BaseURL != "" && !isValidBaseURL(c.BaseURL) {
		return lifecycle.Invalid.Errorf(
			"the base URL (in Go, Config.BaseURL) must be like https://host[:port][/prefix]",
		)
	}
	for _, name := range c.Packages {
		if !packageName.MatchString(name) {
			return lifecycle.Invalid.Errorf("Config.Packages has the invalid package name %q: correct it", name)
		}
	}

	l := c.Limits
	if min(int64(l.Connections), int64(l.Concurrent), int64(l.Transfers), int64(l.PerClient),
		int64(l.WriteTimeout), l.RenderBytes, l.CacheBytes,
		int64(l.RemoteTTL), int64(l.RemoteMaxStale), int64(l.RemoteTimeout),
		int64(l.PasswordBurst), int64(l.PasswordsPerMinute)) < 0 {
		return lifecycle.Invalid.Errorf(
			"a field of Config.Limits is negative: set a positive limit, or 0 for the default",
		)
	}
	return nil
}

func isValidBaseURL(text string) bool {
	u, err := url.Parse(text)
	if err != nil {
		return false
	}

	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	return isHTTP && isPlainHost(u.Host) && u.User == nil && u.RawQuery == "" && u.Fragment == ""
}
