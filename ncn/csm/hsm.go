package csm

import (
	"context"
	"net/http"
	"net/url"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// Hardware is the part of the Hardware State Manager (HSM) that a worker rebuild needs.
//
// Hardware may gain methods before v1: see "Compatibility" in docs/limits.md.
type Hardware interface {
	// ManagedNodes returns the compute and application nodes.
	ManagedNodes(ctx context.Context) ([]ManagedNode, error)
}

// ManagedNode is a compute or application node.
type ManagedNode struct {
	XName string
	Ready bool // the node sends heartbeats
}

// hsmClient is a client of the Hardware State Manager, version 2 of its API (docs-csm, api/smd.md).
// The client is safe for concurrent use.
type hsmClient struct{ http *httpx.Client }

// newHSMClient does no I/O. If cfg is invalid, the first request returns Invalid.
func newHSMClient(cfg Config) *hsmClient {
	return &hsmClient{cfg.newServiceClient("HSM", "/apis/smd/hsm/v2", 64<<20)}
}

// ManagedNodes implements [Hardware] (GET /State/Components). It omits empty slots, but includes
// disabled nodes because they may still be running. Errors: Invalid, Unauthenticated, Denied,
// Unavailable, Canceled, Timeout.
func (c *hsmClient) ManagedNodes(ctx context.Context) (nodes []ManagedNode, err error) {
	var response struct{ Components []struct{ ID, State string } }
	r := httpx.Request{
		Method: http.MethodGet, Path: "/State/Components",
		Query: url.Values{"type": {"Node"}, "role": {"Compute", "Application"}},
	}
	if _, err := c.http.Do(ctx, r, &response); err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	for _, n := range response.Components {
		if n.State != "Empty" {
			nodes = append(nodes, ManagedNode{XName: n.ID, Ready: n.State == "Ready"})
		}
	}
	return nodes, nil
}
