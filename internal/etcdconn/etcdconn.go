// Package etcdconn configures clients of etcd, and gives their errors a kind.
package etcdconn

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/ncnkit/lifecycle"
)

// NewFailFastConfig returns a configuration without the retries of etcd's client, which would hide
// the reason of a failure behind a timeout.
func NewFailFastConfig(endpoints ...string) clientv3.Config {
	failFast := func(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn,
		invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		return invoke(ctx, method, req, reply, conn, append(opts, grpc.WaitForReady(false))...)
	}
	return clientv3.Config{
		Endpoints: endpoints, MaxUnaryRetries: 1, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithNoProxy(), grpc.WithChainUnaryInterceptor(failFast)},
	}
}

// Login names the credentials of a client.
type Login struct {
	Credentials lifecycle.Credentials
	Client      string // Username is the client certificate, Password its key, both as PEM
	CA          string // Password is the certificate of the servers' CA, as PEM
}

// LoadTLSConfig returns the configuration for TLS, with the credentials as they are now; nil if no
// endpoint needs it.
func (l Login) LoadTLSConfig(ctx context.Context, endpoints []string) (*tls.Config, error) {
	if len(endpoints) == 0 {
		return nil, lifecycle.Invalid.Errorf("there is no endpoint: set Endpoints, such as https://ncn-m001.nmn:2379")
	}
	for _, endpoint := range endpoints {
		if !IsHTTPS(endpoint) && !strings.HasPrefix(endpoint, "http://") {
			return nil, lifecycle.Invalid.Errorf(
				"the endpoint %q is not a URL: expected a URL such as https://ncn-m001.nmn:2379", endpoint)
		}
	}
	if !slices.ContainsFunc(endpoints, IsHTTPS) {
		return nil, nil
	}

	if l.Credentials == nil {
		return nil, lifecycle.Invalid.Errorf("https endpoints need Credentials, with %q and %q", l.Client, l.CA)
	}
	client, err := l.Credentials.Credential(ctx, l.Client)
	if err != nil {
		return nil, err
	}
	ca, err := l.Credentials.Credential(ctx, l.CA)
	if err != nil {
		return nil, err
	}

	pair, err := tls.X509KeyPair([]byte(client.Username), []byte(client.Password.Reveal()))
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("the credential %q is not a certificate with its key in PEM: %w",
			l.Client, err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM([]byte(ca.Password.Reveal())) {
		return nil, lifecycle.Invalid.Errorf("the credential %q is not a certificate in PEM", l.CA)
	}
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}, nil
}

// IsHTTPS reports whether an endpoint needs TLS.
func IsHTTPS(endpoint string) bool { return strings.HasPrefix(endpoint, "https://") }
