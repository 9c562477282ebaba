package etcdv3

import (
	"context"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
)

// Members implements [etcd.Cluster]. When a member is unreachable, the call takes up to twice
// [Config].Timeout. It returns Conflict if the endpoints belong to different clusters.
func (c *cluster) Members(ctx context.Context) ([]etcd.Member, error) {
	view, err := c.probeCluster(ctx)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}

	members := make([]etcd.Member, len(view.members))
	for i, m := range view.members {
		members[i] = convertMember(m)
		members[i].Reason = view.unhealthyReason(m)
		members[i].Healthy = members[i].Reason == ""
	}
	return members, nil
}

// unhealthyReason returns why a member is not healthy.
func (v clusterView) unhealthyReason(m *etcdserverpb.Member) string {
	status := v.statusOfMember(m.ID)
	switch {
	case m.Name == "":
		return "it has not started"
	case status != nil && status.err != nil:
		return status.err.Error()
	case status != nil:
		return status.alarms
	}

	// If the member's own URL did not respond, that error is the reason.
	for _, status := range v.statuses {
		if status.err != nil && slices.Contains(m.ClientURLs, status.endpoint) {
			return status.endpoint + ": " + status.err.Error()
		}
	}
	return "none of its client URLs leads to this member: " + strings.Join(m.ClientURLs, ", ")
}

func convertMember(m *etcdserverpb.Member) etcd.Member {
	return etcd.Member{
		ID: m.ID, Name: m.Name, Learner: m.IsLearner,
		Peer: strings.Join(m.PeerURLs, ","), Client: strings.Join(m.ClientURLs, ","),
	}
}
