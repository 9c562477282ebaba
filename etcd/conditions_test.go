package etcd_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
)

// laxCluster has no checks of its own, like etcd with --strict-reconfig-check=false.
type laxCluster struct {
	etcd.Cluster
	members  []etcd.Member
	firstErr error // of the first write
	writes   int
}

func (c *laxCluster) Members(context.Context) ([]etcd.Member, error) { return c.members, nil }
func (c *laxCluster) Add(context.Context, string) (etcd.Member, error) {
	return etcd.Member{}, c.write()
}
func (c *laxCluster) Remove(context.Context, uint64) error { return c.write() }

func (c *laxCluster) write() error {
	if c.writes++; c.writes == 1 {
		return c.firstErr
	}
	return nil
}

func TestQuorumIsKeptWithoutTheChecksOfEtcd(t *testing.T) {
	const refused = lifecycle.Precondition
	add := func(ctx context.Context, c etcd.Cluster) error {
		_, err := etcd.AddMemberIfAbsent(ctx, c, "https://192.0.2.1:2380", 0)
		return err
	}
	remove := func(ctx context.Context, c etcd.Cluster) error {
		return etcd.RemoveMemberSafely(ctx, c, newHealthyVoters(1)[0])
	}
	removeByID := func(ctx context.Context, c etcd.Cluster) error {
		return etcd.RemoveMemberSafely(ctx, c, etcd.Member{ID: 1})
	}
	sick := func(c *laxCluster) { c.members[1].Healthy = false }
	responses := func(kind lifecycle.Kind) func(*laxCluster) { return func(c *laxCluster) { c.firstErr = kind } }
	for name, row := range map[string]struct {
		call    func(context.Context, etcd.Cluster) error
		members int
		change  func(*laxCluster)
		want    lifecycle.Kind
		writes  int
	}{
		"add to two":                      {add, 2, nil, "", 1},
		"add to one":                      {add, 1, nil, refused, 0},
		"add to three with one sick":      {add, 3, sick, refused, 0},
		"add to three with one unstarted": {add, 3, func(c *laxCluster) { c.members[1].Name = "" }, refused, 0},
		"add to four with one sick":       {add, 4, sick, "", 1},
		"add again after a conflict":      {add, 2, responses(lifecycle.Conflict), "", 2},
		"remove from three":               {remove, 3, nil, "", 1},
		"remove from two":                 {remove, 2, nil, refused, 0},
		"remove from five with one sick":  {remove, 5, sick, refused, 0},
		"remove without a peer URL":       {removeByID, 3, nil, lifecycle.Invalid, 0},
		"remove a replaced member":        {remove, 3, func(c *laxCluster) { c.members[0].ID = 9 }, "", 0},
		"remove a member that just left":  {remove, 3, responses(lifecycle.NotFound), "", 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &laxCluster{members: newHealthyVoters(row.members)}
				if row.change != nil {
					row.change(c)
				}
				err := row.call(t.Context(), c)
				require.Equal(t, row.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, row.writes, c.writes)
			})
		})
	}
}

func TestCanceledWaitDoesNotHideALostResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		c := &laxCluster{members: newHealthyVoters(3), firstErr: lifecycle.Unknown}
		require.ErrorIs(t, etcd.RemoveMemberSafely(ctx, c, c.members[0]), lifecycle.Unknown)
		c.members[1].Healthy = false
		require.ErrorIs(t, etcd.RemoveMemberSafely(ctx, c, c.members[0]), lifecycle.Canceled)
	})
}

func TestLeavingMemberIsNotCountedAsAnother(t *testing.T) {
	members := newHealthyVoters(2)
	for _, leaving := range []etcd.Member{{ID: members[0].ID}, {Peer: members[0].Peer}} {
		_, while := etcd.PredictTolerance(members, []etcd.Member{leaving})
		require.Equal(t, []int{-1}, while, "%+v", leaving)
	}
}

func TestFindMemberDoesNotGuess(t *testing.T) {
	members := newHealthyVoters(3)
	_, err := etcd.FindMember(members, members[0].Name, "")
	require.ErrorIs(t, err, lifecycle.Invalid)
	members[2].Name = members[0].Name
	_, err = etcd.FindMember(members, members[0].Name, members[0].Peer)
	require.ErrorIs(t, err, lifecycle.Conflict)
}
