package etcdv3

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/etcdconn"
)

// clusterView is the cluster as its members see it.
type clusterView struct {
	tls      *tls.Config
	members  []*etcdserverpb.Member
	statuses []endpointStatus
}

// endpointStatus is the result of probing one endpoint.
type endpointStatus struct {
	endpoint string
	cluster  uint64
	member   uint64 // 0 if the endpoint is unreachable
	leader   uint64 // as this member sees it; 0 during an election
	members  []*etcdserverpb.Member
	alarms   string
	err      error // why the member does not participate in the cluster
}

// probeCluster probes every configured endpoint, and then the client URLs of members that no
// endpoint reached.
func (c *cluster) probeCluster(ctx context.Context) (clusterView, error) {
	if err := clock.CheckNotNegative("Config.Timeout", c.cfg.Timeout); err != nil {
		return clusterView{}, err
	}

	secure, err := c.tlsLoginConfig().LoadTLSConfig(ctx, c.cfg.Endpoints)
	if err != nil {
		return clusterView{}, err
	}
	v := clusterView{tls: secure, statuses: c.probeEndpoints(ctx, c.cfg.Endpoints, secure)}
	if err := ctx.Err(); err != nil {
		return v, err
	}
	first := slices.IndexFunc(v.statuses, func(a endpointStatus) bool { return a.err == nil })
	if first < 0 {
		return v, noQuorumError(v.statuses)
	}
	for _, a := range v.statuses {
		if a.err == nil && a.cluster != v.statuses[first].cluster {
			return v, lifecycle.Conflict.Errorf(
				"%s and %s belong to different etcd clusters: find out which one is wrong, and stop etcd there",
				v.statuses[first].endpoint, a.endpoint)
		}
	}
	v.members = v.statuses[first].members
	var urls []string
	for _, m := range v.members {
		if v.statusOfMember(m.ID) == nil {
			urls = append(urls, m.ClientURLs...)
		}
	}
	v.statuses = append(v.statuses, c.probeEndpoints(ctx, urls, secure)...)
	return v, ctx.Err()
}

// statusOfMember returns the probe result of a member, or nil.
func (v clusterView) statusOfMember(id uint64) *endpointStatus {
	for i, a := range v.statuses {
		if a.member == id {
			return &v.statuses[i]
		}
	}
	return nil
}

// noQuorumError returns the error for the case that no endpoint participates in a cluster.
func noQuorumError(responses []endpointStatus) error {
	var said []string
	kind := lifecycle.KindOf(responses[0].err)
	for _, a := range responses {
		said = append(said, fmt.Sprintf("%s: %v", a.endpoint, a.err))
		if lifecycle.KindOf(a.err) != kind {
			kind = lifecycle.Unavailable
		}
	}
	if kind == lifecycle.Timeout {
		kind = lifecycle.Unavailable
	}
	return kind.Errorf("etcd has no quorum, or cannot be reached: %s", strings.Join(said, "; "))
}

func (c *cluster) probeEndpoints(ctx context.Context, endpoints []string, secure *tls.Config) []endpointStatus {
	responses := make([]endpointStatus, len(endpoints))
	var wg sync.WaitGroup
	for i, endpoint := range endpoints {
		wg.Go(func() { responses[i] = c.probeEndpoint(ctx, endpoint, secure) })
	}
	wg.Wait()
	return responses
}

func (c *cluster) probeEndpoint(ctx context.Context, endpoint string, secure *tls.Config) endpointStatus {
	a := endpointStatus{endpoint: endpoint}
	a.err = c.withEndpointClient(ctx, endpoint, secure, func(ctx context.Context, client *clientv3.Client) error {
		maintenance := clientv3.NewMaintenanceFromMaintenanceClient(
			etcdserverpb.NewMaintenanceClient(client.ActiveConnection()), client)
		status, err := maintenance.Status(ctx, endpoint) // responds without a quorum too
		if err != nil {
			return err
		}
		a.cluster, a.member, a.leader = status.Header.GetClusterId(), status.Header.GetMemberId(), status.Leader
		for _, problem := range status.Errors {
			if strings.Contains(problem, "alarm:") {
				a.alarms += strings.Join(strings.Fields(problem), " ") + "; see etcdctl alarm list"
			}
		}
		if _, err := client.Get(ctx, "health"); err != nil && !errors.Is(err, rpctypes.ErrPermissionDenied) {
			return err
		}
		list, err := client.MemberList(ctx)
		if err != nil {
			return err
		}
		a.members = list.Members
		return nil
	})
	return a
}

// withEndpointClient calls f with a client for one endpoint. Errors are classified as for a read.
func (c *cluster) withEndpointClient(
	ctx context.Context, endpoint string, secure *tls.Config, f func(context.Context, *clientv3.Client) error,
) error {
	client, err := c.dialEndpoint(endpoint, secure)
	if err != nil {
		return lifecycle.Invalid.Errorf("%w", err)
	}
	defer func() { _ = client.Close() }()
	call, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	err = f(call, client)
	// gRPC's timer may fire first
	if err != nil && ctx.Err() == nil && (call.Err() != nil || etcdconn.GRPCCode(err) == codes.DeadlineExceeded) {
		return lifecycle.Timeout.Errorf("no response in %v", c.cfg.Timeout)
	}
	return c.tlsLoginConfig().ClassifyError(err)
}
