package etcdv3

import (
	"context"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
)

// Members implements [etcd.Cluster]. When a member does not answer, the call takes up to twice [Config].Timeout. Conflict: the
// endpoints belong to different clusters.
func (c *Client) Members(ctx context.Context) ([]etcd.Member, error) {
	v, err := c.look(ctx)
	if err != nil {
		return nil, lifecycle.Wrap(err, "etcdv3.Members", "")
	}
	members := make([]etcd.Member, len(v.members))
	for i, m := range v.members {
		members[i] = plain(m)
		members[i].Why = v.trouble(m)
		members[i].Healthy = members[i].Why == ""
	}
	return members, nil
}

// trouble returns why a member is not healthy.
func (v view) trouble(m *etcdserverpb.Member) string {
	a := v.answerOf(m.ID)
	switch {
	case m.Name == "":
		return "it has not started"
	case a != nil && a.err != nil:
		return a.err.Error()
	case a != nil:
		return a.alarms
	}
	for _, a := range v.answers { // the member's own URL tells the reason, where one answers nothing
		for _, url := range m.ClientURLs {
			if a.endpoint == url && a.err != nil {
				return url + ": " + a.err.Error()
			}
		}
	}
	return "none of its client URLs leads to this member: " + strings.Join(m.ClientURLs, ", ")
}

func plain(m *etcdserverpb.Member) etcd.Member {
	return etcd.Member{
		ID: m.ID, Name: m.Name, Learner: m.IsLearner,
		Peer: strings.Join(m.PeerURLs, ","), Client: strings.Join(m.ClientURLs, ","),
	}
}
