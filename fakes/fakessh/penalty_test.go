package fakessh_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func TestFailedLoginsBanTheAddressOfALiveHost(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Standalone: 2, NoBMC: true})
	stranger := sshrun.New(sshrun.Config{Signers: []ssh.Signer{newTestSigner(t, "stranger")}, Timeout: time.Minute})
	defer func() { require.NoError(t, stranger.Close()) }()
	cmd := lifecycle.Command{Name: "x", Script: "true", HostKeys: []string{hostKeyLine(t, f.cluster.Machine("host1"))}}
	isBanned := func(ctx context.Context) (bool, string, error) {
		_, _ = stranger.Run(ctx, f.node("host1"), cmd)
		isRefusal := func(e wirelog.SSHEvent) bool { return e.Type == wirelog.SSHRefused }
		return slices.ContainsFunc(f.recordedEvents(), isRefusal), "", nil
	}
	require.NoError(t, lifecycle.Wait(t.Context(), "the ban", time.Millisecond, time.Minute, isBanned))
	site := f.cluster.Site()
	site.Exec = f.exec
	site.Inventory = lifecycle.StaticInventory{
		{Name: "host1", Role: ncn.Standalone, Addr: f.node("host1").Addr},
		{Name: "host2", Role: ncn.Standalone, Addr: f.node("host2").Addr},
	}

	states, err := site.NodeStates(t.Context())

	require.NoError(t, err)
	require.Equal(t, ncn.NodeDenied, states[0].Reachability, "the right key does not help")
	require.Equal(t, ncn.NodeReachable, states[1].Reachability, "each machine has its own penalties")
}
