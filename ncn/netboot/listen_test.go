package netboot

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/ncn"
)

func listenAt(addr string) func(*Config) {
	return func(c *Config) { c.Listen, c.Server.BaseURL = addr, "http://"+addr }
}

func freeAddr(t testing.TB) string {
	socket, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer socket.Close()
	return socket.Addr().String()
}

func TestSecondProcessSharesAndTakesOverThePort(t *testing.T) {
	addr := freeAddr(t)
	first, o := newSite(t, listenAt(addr)), newOrder("r1")
	second, foreign := first.otherController(), newSite(t, listenAt(addr))

	first.inRun(o, func(ctx context.Context) {
		require.NoError(t, first.Check(ctx, o))
		require.NoError(t, second.Check(t.Context(), o))
		require.NoError(t, second.Arm(ctx, o))
		require.True(t, first.listener.isServing())
		require.False(t, second.listener.isServing())

		// A process with another journal cannot share the port.
		foreign.inRun(o, func(ctx context.Context) { wantKind(t, foreign.Check(ctx, o), lifecycle.Precondition) })

		require.NoError(t, first.Close(ctx))
		_, err := second.Status(ctx, o.Node)
		require.NoError(t, err)
		require.True(t, first.listener.isPeerThere(ctx), "the second process has not taken over")
	})
}

func TestReadersNeverTakeThePort(t *testing.T) {
	s, o := newSite(t, listenAt(freeAddr(t))), newOrder("r1")
	read := func(ctx context.Context) error {
		require.NoError(t, s.Check(ctx, o))
		_, err := s.Status(ctx, o.Node)
		return err
	}

	require.NoError(t, read(t.Context()))
	plan := singleStepPlan(o, read)
	plan.Steps[0].Effect = lifecycle.Read
	require.NoError(t, engine.Run(t.Context(), plan, engine.WithJournal(s.cfg.Journal)))

	require.False(t, s.listener.isPeerThere(t.Context()), "a reader is listening")
}

func TestPortOfAnotherProgramIsRefused(t *testing.T) {
	stranger := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer stranger.Close()
	s, o := newSite(t, listenAt(stranger.Listener.Addr().String())), newOrder("r1")

	wantKind(t, s.Check(t.Context(), ncn.InstallOrder{Node: o.Node}), lifecycle.Precondition)
	wantKind(t, s.Serve(t.Context()), lifecycle.Precondition)
	s.inRun(o, func(ctx context.Context) { wantKind(t, s.Arm(ctx, o), lifecycle.Precondition) })

	// This address belongs to no local interface.
	wantKind(t, newSite(t, listenAt("192.0.2.1:8080")).Check(t.Context(), o), lifecycle.Precondition)
}

func TestServeListensBetweenRuns(t *testing.T) {
	s := newSite(t, listenAt(freeAddr(t)))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	ended := make(chan error, 1)
	go func() { ended <- s.Serve(ctx) }()
	require.NoError(t, lifecycle.Wait(ctx, "the server", 10*time.Millisecond, time.Minute,
		func(ctx context.Context) (bool, string, error) { return s.listener.isPeerThere(ctx), "", nil }))

	stop()
	require.NoError(t, <-ended)
	require.NoError(t, s.Close(t.Context()))
	require.False(t, s.listener.isPeerThere(t.Context()), "the server responds after Close")
}
