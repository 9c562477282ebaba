package etcd

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// RemoveMemberSafely removes the member with m's ID and peer URL. m must come from [FindMember]. If
// the member has already left, RemoveMemberSafely does nothing. While other members are unhealthy,
// RemoveMemberSafely waits a minute for them, and removes nothing.
//
// Afterwards, the member's data is unusable: erase it before etcd starts on that node again.
//
// Errors: Precondition, with the members that prevent the removal; Conflict when the ID or the peer
// URL now belongs to another member; Unknown when the response was lost and the members could not
// be read again; and those of [Cluster].
func RemoveMemberSafely(ctx context.Context, c Cluster, m Member) error {
	if err := validateArgs(c, m.Name, m.Peer); err != nil {
		return err
	}
	if m.ID == 0 {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"the member has no ID: pass the result of etcd.FindMember"), m.Name)
	}
	return lifecycle.Wrap(removeMember(ctx, c, m), m.Name)
}

func removeMember(ctx context.Context, c Cluster, m Member) error {
	tryToRemove := func(ctx context.Context, members []Member) (done bool, refusal, err error) {
		if !hasMemberID(members, m.ID) {
			return true, nil, nil
		}
		if err := checkMembershipAllowsLeave(members, m); err != nil {
			return false, nil, err
		}
		if err := checkAllHealthy(withoutMember(members, m)); err != nil {
			return false, err, nil
		}

		err = c.Remove(ctx, m.ID)
		switch {
		case err == nil, errors.Is(err, lifecycle.NotFound):
			return true, nil, nil
		case errors.Is(err, lifecycle.Precondition):
			return false, err, nil
		}
		return false, nil, err
	}

	return retryWithCurrentMembers(ctx, c, "etcd to allow the member's removal", tryToRemove)
}

func hasMemberID(members []Member, id uint64) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.ID == id })
}
