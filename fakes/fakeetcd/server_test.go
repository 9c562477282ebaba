package fakeetcd_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakeetcd"
	"github.com/ncnkit/lifecycle/power"
)

// The real client lists, removes and adds members, and notices the loss of quorum.
func TestServer(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Masters: 3, Workers: 1, PowerDelay: time.Millisecond})
	server, err := fakeetcd.Serve(cluster)
	require.NoError(t, err)
	defer func() { require.NoError(t, server.Close()) }()

	client := etcdv3.New(etcdv3.Config{Endpoints: server.Endpoints(), Timeout: time.Minute})
	members, err := client.Members(t.Context())
	require.NoError(t, err)
	require.Equal(t, 1, etcd.FaultTolerance(members), "%+v", members)

	require.NoError(t, etcd.RemoveMemberSafely(t.Context(), client, members[1]))
	joined, err := etcd.AddMemberIfAbsent(t.Context(), client, members[1].Peer, members[1].ID)
	require.NoError(t, err)
	require.NotEqual(t, members[1].ID, joined.ID)

	bmc := power.BMC{Host: cluster.Machine("ncn-m003").BMC()}
	require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), cluster.Power(), bmc,
		power.WithPollInterval(time.Millisecond, time.Millisecond)))
	_, err = etcdv3.New(etcdv3.Config{Endpoints: server.Endpoints(), Timeout: 2 * time.Second}).Members(t.Context())
	require.Error(t, err, "one of three is left")
}
