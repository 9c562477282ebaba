package etcd

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// AddMemberIfAbsent adds an unstarted member with that peer URL, and returns it. old is the node's
// previous member ID, or 0. If a member with a different ID has the peer URL, the node has already
// joined: AddMemberIfAbsent returns that member and adds nothing.
//
// AddMemberIfAbsent proceeds even while other voters are down, as long as the cluster keeps its
// quorum with one more voter, because a node without data must be able to rejoin. Otherwise
// AddMemberIfAbsent waits a minute for those voters.
//
// The data directory of the new member must be empty when the member starts.
//
// Errors: Conflict when the node is still a member under its old ID; Precondition, with the members
// that are down; Unknown when the response was lost and the members could not be read again; and
// those of [Cluster].
func AddMemberIfAbsent(ctx context.Context, c Cluster, peer string, old uint64) (Member, error) {
	if err := validateArgs(c, "", peer); err != nil {
		return Member{}, err
	}
	m, err := addMember(ctx, c, peer, old)
	return m, lifecycle.Wrap(err, "")
}

func addMember(ctx context.Context, c Cluster, peer string, old uint64) (joined Member, err error) {
	tryToAdd := func(ctx context.Context, members []Member) (done bool, refusal, err error) {
		if old != 0 && hasMemberID(members, old) {
			return false, nil, lifecycle.Conflict.Errorf(
				"%s is still a member under its old ID %x: call etcd.RemoveMemberSafely first", peer, old)
		}
		for _, m := range members {
			if haveCommonPeerURL(m.Peer, peer) {
				joined = m
				return true, nil, nil
			}
		}
		if err := checkQuorumAfterJoin(members, peer); err != nil {
			return false, err, nil
		}

		joined, err = c.Add(ctx, peer)
		switch {
		case errors.Is(err, lifecycle.Precondition), errors.Is(err, lifecycle.Conflict):
			return false, err, nil // after a Conflict, the next attempt finds the member
		case err != nil:
			return false, nil, err
		}
		return true, nil, nil
	}

	err = retryWithCurrentMembers(ctx, c, "etcd to accept the new member", tryToAdd)
	return joined, err
}

// checkQuorumAfterJoin returns an error if adding an unstarted voter would cost the cluster its
// quorum.
func checkQuorumAfterJoin(members []Member, peer string) error {
	afterJoin := slices.Concat(members, []Member{{Peer: peer}})
	if FaultTolerance(afterJoin) >= 0 {
		return nil
	}

	if err := checkAllHealthy(members); err != nil {
		return lifecycle.Precondition.Errorf("%s would cost the etcd cluster its quorum: %w", peer, err)
	}
	return lifecycle.Precondition.Errorf("the etcd cluster has %d member and would stop until %s has started: add it "+
		"by hand, with etcdctl member add", len(members), peer)
}
