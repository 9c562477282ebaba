package csm

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// cpsClient is the [Projection] of the Content Projection Service, version 2 of its API:
// /apis/v2/cps/deployment. The client is safe for concurrent use.
//
// A site without CPS returns 404. CSM 1.7 and later have no CPS; before, CPS came with COS.
type cpsClient struct{ http *httpx.Client }

var _ Projection = (*cpsClient)(nil)

// newCPSClient returns the client, and does no I/O; the first use reports a bad Config as Invalid.
func newCPSClient(cfg Config) *cpsClient {
	return &cpsClient{cfg.newServiceClient("CPS", "/apis/v2/cps", 8<<20)}
}

// Projectors returns the cm-pm pods on these nodes, or on all, sorted by node (GET /deployment).
// The State of a pod is "running" when all its containers are running, and otherwise the state of
// the first container that is not; "" means that CPS lists no containers. Workers without a pod are
// left out. NotFound: the service is not installed. Other kinds: Invalid, Unauthenticated, Denied,
// Unavailable, Canceled, Timeout, and Internal for an entry that names a pod and no node.
func (c *cpsClient) Projectors(ctx context.Context, nodes ...string) ([]Projector, error) {
	host := ""
	if len(nodes) == 1 {
		host = nodes[0]
	}
	for _, node := range nodes {
		if err := lifecycle.CheckName(node); err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
	}
	r := httpx.Request{Method: http.MethodGet, Path: "/deployment"}
	if len(nodes) > 0 {
		r.Query = url.Values{"nodes": {strings.Join(nodes, ",")}} // the form that the cray command sends
	}
	var response []cpsWorkerEntry
	if _, err := c.http.Do(ctx, r, &response); err != nil {
		return nil, lifecycle.Wrap(err, host)
	}
	list, err := filterProjectors(response, nodes)
	return list, lifecycle.Wrap(err, host)
}

// cpsWorkerEntry is one entry of the deployment (CPS API, "WokerNodeData").
type cpsWorkerEntry struct {
	Node       string `json:"node"`
	Pod        string `json:"podname"` // "NA", or empty, when there is none
	Containers []struct {
		State string `json:"state"`
	} `json:"cpspods"`
}

// filterProjectors leaves out workers without a pod, and nodes that were not requested.
func filterProjectors(response []cpsWorkerEntry, nodes []string) ([]Projector, error) {
	var list []Projector
	for _, w := range response {
		hasPod := w.Pod != "" && w.Pod != "NA"
		isRequested := len(nodes) == 0 || slices.Contains(nodes, w.Node)
		if !hasPod || !isRequested {
			continue
		}
		if w.Node == "" {
			return nil, lifecycle.Internal.Errorf(
				"CPS lists the pod %.64q on no node: look at `cray cps deployment list`", w.Pod)
		}
		list = append(list, Projector{Node: w.Node, Pod: w.Pod, State: w.podState()})
	}
	slices.SortStableFunc(list, func(a, b Projector) int { return strings.Compare(a.Node, b.Node) })
	return list, nil
}

const stateRunning = "running"

func (w cpsWorkerEntry) podState() string {
	if len(w.Containers) == 0 {
		return ""
	}
	for _, c := range w.Containers {
		if c.State != stateRunning {
			return c.State
		}
	}
	return stateRunning
}

// Project asks CPS to start a cm-pm pod on the node (PUT /deployment). CPS does nothing if the node
// has such a pod. The pod starts later: check with Projectors.
//
// Errors: NotFound if the service is not installed or does not know the node; Unknown if the
// request was sent and its response lost; Invalid, Unauthenticated, Denied, Unavailable, Canceled,
// Timeout.
func (c *cpsClient) Project(ctx context.Context, node string) error {
	if err := lifecycle.CheckName(node); err != nil {
		return lifecycle.Wrap(err, "")
	}
	body := struct {
		Nodes []string `json:"nodes"`
	}{[]string{node}}
	_, err := c.http.Do(ctx, httpx.Request{Method: http.MethodPut, Path: "/deployment", JSON: body}, nil)
	return lifecycle.Wrap(err, node)
}
