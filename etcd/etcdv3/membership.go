package etcdv3

import (
	"context"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
)

// Add implements [etcd.Cluster].
func (c *cluster) Add(ctx context.Context, peer string) (added etcd.Member, err error) {
	urls := strings.Split(peer, ",")
	if _, err := types.NewURLs(urls); err != nil {
		return added, lifecycle.Invalid.Errorf(
			"%q is not a peer URL: expected a URL such as https://10.252.1.9:2380: %w",
			peer, err)
	}

	const noLeavingMember = 0
	err = c.changeMembership(ctx, noLeavingMember, func(ctx context.Context, client *clientv3.Client) error {
		response, err := client.MemberAdd(ctx, urls)
		if err == nil {
			added = convertMember(response.Member)
		}
		return err
	})
	return added, lifecycle.Wrap(err, "")
}

// Remove implements [etcd.Cluster]. If the member is the leader, Remove first moves the leadership
// to another healthy voter. It removes the member even if that fails.
func (c *cluster) Remove(ctx context.Context, id uint64) error {
	err := c.changeMembership(ctx, id, func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.MemberRemove(ctx, id)
		return err
	})
	return lifecycle.Wrap(err, "")
}

// changeMembership sends a membership change once, to a healthy member other than the leaving one.
// The leaving member would exit before it can respond.
func (c *cluster) changeMembership(
	ctx context.Context, leaving uint64, send func(context.Context, *clientv3.Client) error,
) error {
	view, err := c.probeCluster(ctx)
	if err != nil {
		return err
	}

	if own := view.statusOfMember(leaving); leaving != 0 && own != nil && own.leader == leaving {
		c.tryToMoveLeader(ctx, view, own)
		// A new leader ignores membership changes until it has applied its log. The linearizable
		// reads of a probe wait for that.
		view, err = c.probeCluster(ctx)
		if err != nil {
			return err
		}
	}

	i := slices.IndexFunc(view.statuses, func(s endpointStatus) bool { return s.participates() && s.member != leaving })
	if i < 0 {
		return lifecycle.Precondition.Errorf("no other member of the etcd cluster responds: repair the others first")
	}

	endpoint := view.statuses[i].endpoint
	err = c.withEndpointClient(ctx, endpoint, view.tls, send)
	switch lifecycle.KindOf(err) {
	case "", lifecycle.NotFound, lifecycle.Conflict, lifecycle.Precondition, lifecycle.Invalid, lifecycle.Denied,
		lifecycle.Unauthenticated:
		return err
	}
	return lifecycle.Unknown.Errorf(
		"the request was sent to %s, and its response was lost: %w", endpoint, unwrapCause(err))
}

// handoverTimeout leaves most of the caller's time for the removal itself. A handover normally
// takes milliseconds.
const handoverTimeout = 5 * time.Second

// tryToMoveLeader asks the leader to hand over to a healthy voter. Without a handover, the cluster
// accepts no writes from the leader's removal until the next election. That pause is short, so a
// failure is ignored.
func (c *cluster) tryToMoveLeader(ctx context.Context, view clusterView, leader *endpointStatus) {
	i := slices.IndexFunc(view.members, func(m *etcdserverpb.Member) bool {
		return m.ID != leader.member && !m.IsLearner && view.unhealthyReason(m) == ""
	})
	if i < 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	_ = c.withEndpointClient(ctx, leader.endpoint, view.tls, func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.MoveLeader(ctx, view.members[i].ID)
		return err
	})
}

// unwrapCause returns err without its outer [lifecycle.Error] layers, and so without their kinds.
func unwrapCause(err error) error {
	for {
		outer, ok := err.(*lifecycle.Error) //nolint:errorlint // only the outer layers are taken off
		if !ok || outer.Err == nil {
			return err
		}
		err = outer.Err
	}
}
