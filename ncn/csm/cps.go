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

// cpsClient implements [Projection] with version 2 of the Content Projection Service API
// (/apis/v2/cps/deployment). It is safe for concurrent use.
//
// A site without CPS returns 404. CPS shipped with COS, and was removed in CSM 1.7.
type cpsClient struct{ http *httpx.Client }

var _ Projection = (*cpsClient)(nil)

// newCPSClient does no I/O. If cfg is invalid, the first request returns Invalid.
func newCPSClient(cfg Config) *cpsClient {
	return &cpsClient{cfg.newServiceClient("CPS", "/apis/v2/cps", 8<<20)}
}

// Projectors returns the cm-pm pods on the given nodes, or on all nodes if none are given, sorted
// by node (GET /deployment). A pod's State is "running" if all its containers are running, the
// state of the first other container if not, and empty if CPS lists no containers. Workers without
// a pod are omitted.
//
// Errors: NotFound if CPS is not installed; Internal for an entry with a pod but no node; Invalid,
// Unauthenticated, Denied, Unavailable, Canceled, Timeout.
func (c *cpsClient) Projectors(ctx context.Context, nodes ...string) ([]Projector, error) {
	for _, node := range nodes {
		if err := lifecycle.CheckName(node); err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
	}

	host := "" // errors name a node only if the request is for exactly one
	if len(nodes) == 1 {
		host = nodes[0]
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

// filterProjectors returns the projectors on the requested nodes, or on all nodes if none are
// given, sorted by node. Workers without a pod are omitted.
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
				"CPS reports no node for the pod %.64q: see `cray cps deployment list`", w.Pod)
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

// Project asks CPS to start a cm-pm pod on the node, unless it has one already (PUT /deployment).
// The pod starts asynchronously; poll Projectors to see when it is running.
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
