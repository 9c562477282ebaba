package etcdv3_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/ncnkit/lifecycle/etcd"
)

func TestLeaderHandsOverBeforeItIsRemoved(t *testing.T) {
	const leaving, second, third = 0, 1, 2
	tests := map[string]struct {
		leader, wantLeader int
		handover           func(context.Context) error
	}{
		"the leader leaves": {leader: leaving, wantLeader: second},
		"a follower leaves": {leader: third, wantLeader: third},
		"the handover is denied": {
			leader: leaving, wantLeader: leaving,
			handover: func(context.Context) error { return rpctypes.ErrGRPCPermissionDenied },
		},
		"the handover hangs": {
			leader: leaving, wantLeader: leaving,
			handover: func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				servers := newGRPCCluster(t)
				client := servers.newClient(servers.clientURLs()...)
				members, err := client.Members(t.Context())
				require.NoError(t, err)
				servers.leader.Store(members[tt.leader].ID)
				servers.memberByName(members[leaving].Name).handover = tt.handover

				err = etcd.RemoveMemberSafely(t.Context(), client, members[leaving])

				require.NoError(t, err)
				require.Equal(t, members[tt.wantLeader].ID, servers.leaderAtRemoval.Load())
				remaining, err := client.Members(t.Context())
				require.NoError(t, err)
				require.Len(t, remaining, 2)
			})
		})
	}
}
