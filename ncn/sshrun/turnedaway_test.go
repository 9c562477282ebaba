package sshrun_test

import (
	"bufio"
	"context"
	"io"
	"net"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// newTurnedAwayConfig returns a configuration whose server sends the greeting and hangs up.
func newTurnedAwayConfig(t *testing.T, greeting string, dials *int) sshrun.Config {
	dial := func(context.Context, string, string) (net.Conn, error) {
		*dials++
		client, server := net.Pipe()
		go func() {
			_, _ = bufio.NewReader(server).ReadString('\n') // unlike a socket, a pipe has no buffer
			_, _ = io.WriteString(server, greeting)
			_ = server.Close()
		}()
		return client, nil
	}
	return sshrun.Config{
		Signers: []ssh.Signer{keyFromSeed(t, "client")}, KnownHosts: filepath.Join(t.TempDir(), "hosts"), Dial: dial,
	}
}

func TestHostThatTurnsUsAwayIsNotReportedAsDead(t *testing.T) {
	tests := map[string]struct {
		greeting string
		want     ncn.Reachability
		retries  bool
	}{
		"PerSourcePenalties": {"Not allowed at this time\r\n", ncn.NodeDenied, true},
		"MaxStartups":        {"Exceeded MaxStartups\r\n", ncn.NodeDenied, true},
		"no greeting":        {"", ncn.NodeUnreachable, false},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var dials int
				runner := sshrun.New(newTurnedAwayConfig(t, tt.greeting, &dials))
				defer func() { require.NoError(t, runner.Close()) }()
				site := fakes.NewCluster(t, fakes.Layout{Standalone: 1, NoBMC: true}).Site()
				site.Exec = runner

				states, err := site.NodeStates(t.Context(), "host1")

				require.NoError(t, err)
				require.Equal(t, tt.want, states[0].Reachability)
				require.Equal(t, tt.retries, dials >= 4, "%d connections", dials)
			})
		})
	}
}

// Unauthenticated would be a sign of life from the node, and Invalid would end a wait for its boot.
func TestJumpHostThatTurnsUsAwayIsATemporaryFault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := newTurnedAwayConfig(t, "Not allowed at this time\r\n", new(int))
		cfg.ProxyJump = "bastion"
		runner := sshrun.New(cfg)
		defer func() { require.NoError(t, runner.Close()) }()

		_, err := runner.Run(t.Context(), lifecycle.Node{Name: "host1"}, newCommand("true"))

		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err))
		require.ErrorContains(t, err, "refuses new connections")
	})
}
