package bootsrv

import (
	"context"
	"net/http"
	"net/netip"
)

// NodeOf is what the server asks when it does not know who asks.
func NodeOf(ctx context.Context, nodes Nodes, trustHeaders bool, from netip.Addr, h http.Header) (*Node, error) {
	return clientIdentity{nodes: nodes, trustHeaders: trustHeaders}.identifyNode(ctx, from, h)
}
