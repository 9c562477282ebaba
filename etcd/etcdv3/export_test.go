package etcdv3

import (
	"context"
	"net"

	"google.golang.org/grpc"

	"github.com/ncnkit/lifecycle/etcd"
)

// NewWithDialer returns a Cluster that connects through dial.
func NewWithDialer(cfg Config, dial func(ctx context.Context, addr string) (net.Conn, error)) etcd.Cluster {
	c := New(cfg)
	c.(*cluster).dialOptions = []grpc.DialOption{grpc.WithContextDialer(dial)}
	return c
}
