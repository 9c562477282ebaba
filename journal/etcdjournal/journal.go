package etcdjournal

import (
	"cmp"
	"context"
	"crypto/tls"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/etcdconn"
	"github.com/ncnkit/lifecycle/journal"
)

// Names of the secrets in [Config.Credentials].
const (
	ClientCredential = "journal-client" // Username is the client certificate, Password its key, both as PEM
	CACredential     = "journal-ca"     // Password is the certificate of the servers' CA, as PEM
)

// Defaults of [Config].
const (
	DefaultPrefix = "/lifecycle/"
	DefaultLease  = 15 * time.Second

	defaultTimeout = 15 * time.Second
)

// Config configures a [Journal].
type Config struct {
	// Endpoints are the client URLs of all members: either all https://, or all http://. Required.
	Endpoints []string
	// Credentials are needed for https. The client certificate is read for each new connection, so
	// it may rotate. If it cannot be read, the previous one is used. The CA is read once.
	Credentials lifecycle.Credentials
	// Prefix is the prefix of all keys, and must end in "/". Each managed cluster needs its own
	// prefix, and no prefix may begin with another. Default: [DefaultPrefix].
	Prefix string
	// Lease is the time, in whole seconds, after which an unresponsive process loses its runs. etcd
	// raises it to at least 1.5 election timeouts. Default: [DefaultLease].
	Lease time.Duration
	// Timeout limits how long one request is retried. Default: 15 seconds.
	Timeout time.Duration
}

// Check returns a [lifecycle.Invalid] error for an invalid configuration, and does no I/O.
func (c Config) Check() error {
	isNotHTTP := func(endpoint string) bool { return !strings.HasPrefix(endpoint, "http://") }
	isNotHTTPS := func(endpoint string) bool { return !etcdconn.IsHTTPS(endpoint) }
	hasInvalidSchemes := slices.ContainsFunc(c.Endpoints, isNotHTTP) && slices.ContainsFunc(c.Endpoints, isNotHTTPS)

	switch {
	case len(c.Endpoints) == 0 || hasInvalidSchemes:
		return lifecycle.Invalid.Errorf( // a URL may contain a password, so none is quoted
			"the endpoints must be URLs with the same scheme, such as https://etcd-1.example:2379")
	case c.Prefix != "" && !strings.HasSuffix(c.Prefix, "/"):
		return lifecycle.Invalid.Errorf("the prefix %q must end in /", c.Prefix)
	case c.Lease < 0 || c.Lease%time.Second != 0:
		return lifecycle.Invalid.Errorf("the lease is %v: use whole seconds, such as 15s", c.Lease)
	case c.Timeout < 0:
		return lifecycle.Invalid.Errorf("the timeout is %v: use a duration such as 15s", c.Timeout)
	}
	return nil
}

// Journal is a [journal.Journal] in etcd. A Journal is safe for concurrent use. Create one per
// process with [New], and call Close when done.
type Journal struct {
	cfg   Config
	keys  keyspace
	login etcdconn.Login

	base       context.Context // ends with Close
	stop       context.CancelFunc
	background sync.WaitGroup

	mu      sync.Mutex
	client  *clientv3.Client            // nil before the first request
	session clientv3.LeaseID            // shared by all locks of this process; 0 before the first, and after it expires
	held    map[journal.Lease]*heldLock // until Release
	nonces  map[string]bool             // one for each lock that is held or being acquired
}

var _ journal.Journal = (*Journal)(nil)

// New returns a Journal, and does no I/O. If cfg is invalid, every call of the Journal returns the
// error of [Config.Check].
func New(cfg Config) *Journal {
	cfg.Endpoints = slices.Clone(cfg.Endpoints)
	cfg.Prefix = cmp.Or(cfg.Prefix, DefaultPrefix)
	cfg.Lease = cmp.Or(cfg.Lease, DefaultLease)
	cfg.Timeout = cmp.Or(cfg.Timeout, defaultTimeout)

	j := &Journal{
		cfg:    cfg,
		keys:   keyspace(cfg.Prefix),
		held:   map[journal.Lease]*heldLock{},
		nonces: map[string]bool{},
		login:  etcdconn.Login{Credentials: cfg.Credentials, Client: ClientCredential, CA: CACredential},
	}
	j.base, j.stop = context.WithCancel(context.Background())
	return j
}

// Close releases all targets, and closes the connections. If etcd does not respond within a second,
// the targets become free when the lease expires. Later calls return [lifecycle.Invalid].
func (j *Journal) Close() error {
	j.mu.Lock()
	j.stop()
	client, session := j.client, j.session
	j.client = nil
	j.mu.Unlock()

	j.background.Wait()
	if client == nil {
		return nil
	}

	if session != 0 {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, _ = client.Revoke(ctx, session)
	}
	return lifecycle.Wrap(client.Close(), "")
}

// ensureClient returns the client, and creates it on the first call.
func (j *Journal) ensureClient(ctx context.Context) (*clientv3.Client, error) {
	j.mu.Lock()
	client := j.client
	j.mu.Unlock()
	if client != nil {
		return client, nil
	}

	cfg, err := j.newClientConfig(ctx) // without the lock, because Credentials may be slow
	if err != nil {
		return nil, err
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	if j.base.Err() != nil {
		return nil, lifecycle.Invalid.Errorf("the journal is closed")
	}
	if j.client != nil {
		return j.client, nil
	}

	j.client, err = clientv3.New(cfg)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("%w", err)
	}
	j.background.Go(func() { j.runPeriodically(j.renewEtcdLease) })
	j.background.Go(func() { j.runPeriodically(j.removeStrayLocks) })
	return j.client, nil
}

// connectTimeout limits one attempt to connect, with its TLS handshake.
const connectTimeout = 5 * time.Second

func (j *Journal) newClientConfig(ctx context.Context) (cfg clientv3.Config, err error) {
	if err := j.cfg.Check(); err != nil {
		return cfg, err
	}

	cfg = etcdconn.NewFailFastConfig(j.cfg.Endpoints...)
	cfg.DialKeepAliveTime = 10 * time.Second
	cfg.DialKeepAliveTimeout = 5 * time.Second
	// gRPC would wait up to 2 minutes after an outage, and so lose the lease.
	reconnect := backoff.Config{BaseDelay: j.cfg.Lease / 20, MaxDelay: j.cfg.Lease / 20, Multiplier: 1}
	cfg.DialOptions = append(cfg.DialOptions,
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: connectTimeout}))

	cfg.TLS, err = j.login.LoadTLSConfig(ctx, j.cfg.Endpoints)
	if err != nil {
		return cfg, err
	}
	if cfg.TLS == nil {
		return cfg, nil
	}

	// Reload the certificate for each connection, and fall back to the last one that was readable.
	var last atomic.Pointer[tls.Certificate]
	last.Store(&cfg.TLS.Certificates[0])
	cfg.TLS.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		ctx, cancel := context.WithTimeout(j.base, connectTimeout/2)
		defer cancel()
		if reloaded, err := j.login.LoadTLSConfig(ctx, j.cfg.Endpoints); err == nil {
			last.Store(&reloaded.Certificates[0])
		}
		return last.Load(), nil
	}
	return cfg, nil
}
