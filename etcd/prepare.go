package etcd

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
)

// PrepareMemberRejoin prepares a node to rejoin the cluster: PrepareMemberRejoin removes the node's
// member, calls stop to stop etcd on the node, and adds the peer URL as an unstarted member. This
// is PUT /etcd/{hostname}/prepare of the NCN lifecycle API. A rebuild that takes half an hour
// should instead call [RemoveMemberSafely] right before the disk is erased, and [AddMemberIfAbsent]
// right before power-on.
//
// If the node's member has already left or has not started, PrepareMemberRejoin does only the
// remaining steps. stop must succeed when etcd is already stopped.
//
// Errors: those of [FindMember] except NotFound, those of [RemoveMemberSafely] and
// [AddMemberIfAbsent], and those of stop.
func PrepareMemberRejoin(
	ctx context.Context, c Cluster, name, peer string, stop func(context.Context) error, opts ...Option,
) (Member, error) {
	if err := validateArgs(c, name, peer); err != nil {
		return Member{}, err
	}
	if stop == nil {
		return Member{}, lifecycle.Wrap(
			lifecycle.Invalid.Errorf("the stop function is nil: pass a function that stops etcd on the node"),
			name,
		)
	}
	m, err := prepareRejoin(ctx, c, name, peer, stop, opts)
	return m, lifecycle.Wrap(err, name)
}

func prepareRejoin(
	ctx context.Context, c Cluster, name, peer string, stop func(context.Context) error, opts []Option,
) (Member, error) {
	var m Member
	err := retryWithCurrentMembers(ctx, c, "the members of the etcd cluster", opts,
		func(_ context.Context, members []Member) (bool, error, error) {
			found, err := FindMember(members, name, peer)
			if errors.Is(err, lifecycle.NotFound) {
				err = nil
			}
			m = found
			return err == nil, nil, err
		})
	if err != nil {
		return Member{}, err
	}
	old := uint64(0)
	if m.Name != "" {
		old = m.ID
		if err := removeMember(ctx, c, m, opts); err != nil {
			return Member{}, err
		}
	}
	if err := stop(ctx); err != nil {
		return Member{}, err
	}
	return addMember(ctx, c, peer, old, opts)
}
