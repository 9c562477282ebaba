package etcd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Cluster is an etcd cluster. Implementations are safe for concurrent use.
//
// Error kinds: Invalid, Unauthenticated and Denied; Unavailable when no quorum is reachable;
// Unknown for an Add or Remove whose response was lost. Invalid, Precondition and Unavailable
// guarantee that the call had no effect, so a timeout after the request was sent must be Unknown.
//
// Cluster may gain methods before v1: see "Compatibility" in docs/limits.md.
type Cluster interface {
	// Members returns the current members with the health of each. The list is never stale.
	Members(ctx context.Context) ([]Member, error)
	// Add adds a voting member with that peer URL. Errors: Conflict if a member has that peer URL;
	// Precondition if the cluster refuses because too few members are healthy.
	Add(ctx context.Context, peer string) (Member, error)
	// Remove removes the member with that ID. If the member is the leader, Remove should first try
	// to hand the leadership over, so that writes do not stall until an election. Errors: NotFound
	// if no member has that ID; Precondition as for Add.
	Remove(ctx context.Context, id uint64) error
	// Snapshot writes a snapshot of all keys to w. A nil error means that w received a complete
	// snapshot, as [VerifySnapshotChecksum] defines it.
	Snapshot(ctx context.Context, w io.Writer) error
}

// Member is a member of the cluster.
type Member struct {
	ID      uint64 // usually above 2^53, so some programs cannot read it as a JSON number
	Name    string // the node's name; empty until the member has started for the first time
	Peer    string // peer URL; several are separated by commas, as etcdctl writes them
	Client  string // client URLs, in the same format; empty if unknown
	Learner bool   // does not vote
	Healthy bool   // the member is reachable, agrees with the leader, and has no alarm
	Reason  string // why Healthy is false
}

// String returns the member's name, or else its peer URL, and its ID in hexadecimal.
func (m Member) String() string {
	if m.Name == "" {
		return fmt.Sprintf("%s (%x)", m.Peer, m.ID)
	}
	return fmt.Sprintf("%s (%x)", m.Name, m.ID)
}

// isHealthyVoter reports whether the member takes part in votes.
func (m Member) isHealthyVoter() bool { return m.Healthy && m.Name != "" && !m.Learner }

// FindMember returns the member of a node: the member with that peer URL, whose name is the node's
// or still empty.
//
// Errors: NotFound when there is no such member; Conflict when the name and the peer URL belong to
// different members, or several members match either.
func FindMember(members []Member, name, peer string) (Member, error) {
	if name == "" || peer == "" {
		return Member{}, lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"the member's name or peer URL is empty: set both"), name)
	}

	var found []Member
	for _, m := range members {
		if m.Name == name || haveCommonPeerURL(m.Peer, peer) {
			found = append(found, m)
		}
	}

	switch {
	case len(found) == 0:
		return Member{}, lifecycle.Wrap(lifecycle.NotFound.Errorf("no etcd member has the peer URL %s", peer), name)
	case len(found) > 1:
		return Member{}, lifecycle.Wrap(lifecycle.Conflict.Errorf(
			"several etcd members have the node's name or the peer URL %s: remove the wrong ones with etcdctl: %s",
			peer, formatMembers(found)), name)
	case !haveCommonPeerURL(found[0].Peer, peer):
		return Member{}, lifecycle.Wrap(lifecycle.Conflict.Errorf(
			"the node's etcd member has the peer URL %s, not %s: correct the inventory or the member", found[0].Peer,
			peer), name)
	case found[0].Name != "" && found[0].Name != name:
		return Member{}, lifecycle.Wrap(lifecycle.Conflict.Errorf(
			"the peer URL %s belongs to the etcd member %s: correct the inventory", peer, found[0]), name)
	}
	return found[0], nil
}

// haveCommonPeerURL reports whether two lists of peer URLs have a URL in common. etcd gives each
// URL to only one member.
func haveCommonPeerURL(a, b string) bool {
	return slices.ContainsFunc(strings.Split(a, ","), func(url string) bool {
		return slices.Contains(strings.Split(b, ","), url)
	})
}

func formatMembers(members []Member) string {
	var names []string
	for _, m := range members {
		names = append(names, m.String())
	}
	return strings.Join(names, ", ")
}
