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
	c.writes++
	if c.writes == 1 {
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
	oneUnhealthy := func(c *laxCluster) { c.members[1].Healthy = false }
	failFirstWrite := func(kind lifecycle.Kind) func(*laxCluster) { return func(c *laxCluster) { c.firstErr = kind } }

	tests := map[string]struct {
		call    func(context.Context, etcd.Cluster) error
		members int
		change  func(*laxCluster)
		want    lifecycle.Kind
		writes  int
	}{
		"add to two":                      {call: add, members: 2, writes: 1},
		"add to one":                      {call: add, members: 1, want: refused, writes: 0},
		"add to three with one unhealthy": {call: add, members: 3, change: oneUnhealthy, want: refused, writes: 0},
		"add to three with one unstarted": {
			call: add, members: 3, change: func(c *laxCluster) { c.members[1].Name = "" }, want: refused, writes: 0,
		},
		"add to four with one unhealthy": {call: add, members: 4, change: oneUnhealthy, writes: 1},
		"add again after a conflict": {
			call: add, members: 2, change: failFirstWrite(lifecycle.Conflict), writes: 2,
		},
		"remove from three": {call: remove, members: 3, writes: 1},
		"remove from two":   {call: remove, members: 2, want: refused, writes: 0},
		"remove from five with one unhealthy": {
			call: remove, members: 5, change: oneUnhealthy, want: refused, writes: 0,
		},
		"remove without a peer URL": {call: removeByID, members: 3, want: lifecycle.Invalid, writes: 0},
		"remove a replaced member": {
			call: remove, members: 3, change: func(c *laxCluster) { c.members[0].ID = 9 }, writes: 0,
		},
		"remove a member that just left": {
			call: remove, members: 3, change: failFirstWrite(lifecycle.NotFound), writes: 1,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &laxCluster{members: newHealthyVoters(tt.members)}
				if tt.change != nil {
					tt.change(c)
				}

				err := tt.call(t.Context(), c)

				require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, tt.writes, c.writes)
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
	tests := map[string]etcd.Member{"by ID": {ID: members[0].ID}, "by peer": {Peer: members[0].Peer}}
	for name, leaving := range tests {
		t.Run(name, func(t *testing.T) {
			_, while := etcd.PredictTolerance(members, []etcd.Member{leaving})

			require.Equal(t, []int{-1}, while, "one of two voters is no quorum")
		})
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
