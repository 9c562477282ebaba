package etcdv3

import (
	"context"
	"net"

	"google.golang.org/grpc"
)

// NewWithDialer returns a Client that connects through dial.
func NewWithDialer(cfg Config, dial func(ctx context.Context, addr string) (net.Conn, error)) *Client {
	c := New(cfg)
	c.dialOptions = []grpc.DialOption{grpc.WithContextDialer(dial)}
	return c
}
