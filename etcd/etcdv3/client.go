package etcdv3

import (
	"crypto/tls"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/etcdconn"
)

// Names of the secrets in [Config].Credentials.
const (
	// ClientCredential has the client certificate as Username and its key as Password, both as PEM.
	ClientCredential = "etcd-client"
	// CACredential has the PEM certificate of the CA that signs server certificates as Password.
	CACredential = "etcd-ca"
)

// Config configures a client.
type Config struct {
	// Endpoints are the client URLs of the members. List all of them, because an omitted member may
	// be the only one that is up.
	Endpoints []string
	// Credentials are needed for endpoints that begin with https://.
	Credentials lifecycle.Credentials
	// Timeout is how long to wait for one member to respond. Default: 5 s.
	Timeout time.Duration
}

// cluster is the Cluster of [New].
type cluster struct {
	cfg         Config
	dialOptions []grpc.DialOption // tests connect in memory
}

var _ etcd.Cluster = (*cluster)(nil)

// New returns a client of a cluster, and does no I/O; the first call reports errors in cfg as
// Invalid.
//
// When a member is unreachable, Members takes up to twice Config.Timeout. Members returns Conflict
// if the endpoints belong to different clusters. Snapshot has no overall time limit, and returns
// Unavailable if the member sends no data for Config.Timeout.
func New(cfg Config) etcd.Cluster {
	if cfg.Timeout == 0 {
		cfg.Timeout = 5 * time.Second
	}
	return &cluster{cfg: cfg}
}

func (c *cluster) tlsLoginConfig() etcdconn.Login {
	return etcdconn.Login{Credentials: c.cfg.Credentials, Client: ClientCredential, CA: CACredential}
}

// dialEndpoint returns a client for one endpoint.
func (c *cluster) dialEndpoint(endpoint string, tlsConfig *tls.Config) (*clientv3.Client, error) {
	cfg := etcdconn.NewFailFastConfig(endpoint)
	cfg.DialOptions = append(cfg.DialOptions, c.dialOptions...)
	if etcdconn.IsHTTPS(endpoint) {
		cfg.TLS = tlsConfig
	}
	return clientv3.New(cfg)
}
