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

func (s endpointStatus) participates() bool { return s.err == nil }

// probeCluster probes every configured endpoint, and then the client URLs of members that no
// endpoint reached.
func (c *cluster) probeCluster(ctx context.Context) (clusterView, error) {
	if err := clock.CheckNotNegative("Config.Timeout", c.cfg.Timeout); err != nil {
		return clusterView{}, err
	}

	tlsConfig, err := c.tlsLoginConfig().LoadTLSConfig(ctx, c.cfg.Endpoints)
	if err != nil {
		return clusterView{}, err
	}
	view := clusterView{tls: tlsConfig, statuses: c.probeEndpoints(ctx, c.cfg.Endpoints, tlsConfig)}
	if err := ctx.Err(); err != nil {
		return view, err
	}

	first := slices.IndexFunc(view.statuses, endpointStatus.participates)
	if first < 0 {
		return view, noQuorumError(view.statuses)
	}
	for _, status := range view.statuses {
		if status.participates() && status.cluster != view.statuses[first].cluster {
			return view, lifecycle.Conflict.Errorf(
				"%s and %s belong to different etcd clusters: find out which one is wrong, and stop etcd there",
				view.statuses[first].endpoint, status.endpoint)
		}
	}
	view.members = view.statuses[first].members

	var urls []string
	for _, m := range view.members {
		if view.statusOfMember(m.ID) == nil {
			urls = append(urls, m.ClientURLs...)
		}
	}
	view.statuses = append(view.statuses, c.probeEndpoints(ctx, urls, tlsConfig)...)
	return view, ctx.Err()
}

// statusOfMember returns the probe result of a member, or nil.
func (v clusterView) statusOfMember(id uint64) *endpointStatus {
	for i, status := range v.statuses {
		if status.member == id {
			return &v.statuses[i]
		}
	}
	return nil
}

// noQuorumError returns the error for the case that no endpoint participates in a cluster.
func noQuorumError(statuses []endpointStatus) error {
	var problems []string
	kind := lifecycle.KindOf(statuses[0].err)
	for _, status := range statuses {
		problems = append(problems, fmt.Sprintf("%s: %v", status.endpoint, status.err))
		if lifecycle.KindOf(status.err) != kind {
			kind = lifecycle.Unavailable
		}
	}

	if kind == lifecycle.Timeout {
		kind = lifecycle.Unavailable
	}
	return kind.Errorf("etcd has no quorum, or cannot be reached: %s", strings.Join(problems, "; "))
}

func (c *cluster) probeEndpoints(ctx context.Context, endpoints []string, tlsConfig *tls.Config) []endpointStatus {
	statuses := make([]endpointStatus, len(endpoints))
	var wg sync.WaitGroup
	for i, endpoint := range endpoints {
		wg.Go(func() { statuses[i] = c.probeEndpoint(ctx, endpoint, tlsConfig) })
	}
	wg.Wait()
	return statuses
}

func (c *cluster) probeEndpoint(ctx context.Context, endpoint string, tlsConfig *tls.Config) endpointStatus {
	result := endpointStatus{endpoint: endpoint}
	probe := func(ctx context.Context, client *clientv3.Client) error {
		maintenance := clientv3.NewMaintenanceFromMaintenanceClient(
			etcdserverpb.NewMaintenanceClient(client.ActiveConnection()), client)
		status, err := maintenance.Status(ctx, endpoint) // responds without a quorum too
		if err != nil {
			return err
		}
		result.cluster = status.Header.GetClusterId()
		result.member = status.Header.GetMemberId()
		result.leader = status.Leader
		for _, problem := range status.Errors {
			if strings.Contains(problem, "alarm:") {
				result.alarms += strings.Join(strings.Fields(problem), " ") + "; see etcdctl alarm list"
			}
		}

		// A linearizable read needs the quorum, and ensures that the member list is current.
		if _, err := client.Get(ctx, "health"); err != nil && !errors.Is(err, rpctypes.ErrPermissionDenied) {
			return err
		}
		list, err := client.MemberList(ctx)
		if err != nil {
			return err
		}
		result.members = list.Members
		return nil
	}

	result.err = c.withEndpointClient(ctx, endpoint, tlsConfig, probe)
	return result
}

// withEndpointClient calls f with a client for one endpoint. Errors are classified as for a read.
func (c *cluster) withEndpointClient(
	ctx context.Context, endpoint string, tlsConfig *tls.Config, f func(context.Context, *clientv3.Client) error,
) error {
	client, err := c.dialEndpoint(endpoint, tlsConfig)
	if err != nil {
		return lifecycle.Invalid.Errorf("%w", err)
	}
	defer func() { _ = client.Close() }()

	callCtx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	err = f(callCtx, client)

	// gRPC's timer may fire before that of the context.
	hasTimedOut := callCtx.Err() != nil || etcdconn.GRPCCode(err) == codes.DeadlineExceeded
	if err != nil && hasTimedOut && ctx.Err() == nil {
		return lifecycle.Timeout.Errorf("no response in %v", c.cfg.Timeout)
	}
	return c.tlsLoginConfig().ClassifyError(err)
}
