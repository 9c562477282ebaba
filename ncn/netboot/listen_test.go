package netboot

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/ncn"
)

func listenAt(addr string) func(*Config) {
	return func(c *Config) { c.Listen, c.Server.BaseURL = addr, "http://"+addr }
}

func freeAddr(t testing.TB) string {
	socket, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer socket.Close()
	return socket.Addr().String()
}

func TestSecondProcessSharesAndTakesOverThePort(t *testing.T) {
	addr := freeAddr(t)
	first, o := newSite(t, listenAt(addr)), newOrder("r1")
	second, foreign := first.otherController(), newSite(t, listenAt(addr))
	first.inRun(o, func(ctx context.Context) {
		must(t, first.Check(ctx, o))
		must(t, second.Check(t.Context(), o))
		must(t, second.Arm(ctx, o))
		if !first.listener.isServing() || second.listener.isServing() {
			t.Fatal("the first process does not have the port")
		}
		foreign.inRun(o, func(ctx context.Context) { wantKind(t, foreign.Check(ctx, o), lifecycle.Precondition) })

		must(t, first.Close(ctx))
		_, err := second.Status(ctx, o.Node)
		must(t, err)
		if !first.listener.isPeerThere(ctx) {
			t.Error("the second process has not taken over")
		}
	})
}

func TestReadersNeverTakeThePort(t *testing.T) {
	s, o := newSite(t, listenAt(freeAddr(t))), newOrder("r1")
	read := func(ctx context.Context) error {
		must(t, s.Check(ctx, o))
		_, err := s.Status(ctx, o.Node)
		return err
	}
	must(t, read(t.Context()))
	plan := planOf(o, read)
	plan.Steps[0].Effect = lifecycle.Read
	must(t, engine.Run(t.Context(), plan, engine.WithJournal(s.cfg.Journal)))
	if s.listener.isPeerThere(t.Context()) {
		t.Error("a reader serves")
	}
}

func TestPortOfAStrangerIsRefused(t *testing.T) {
	stranger := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer stranger.Close()
	s, o := newSite(t, listenAt(stranger.Listener.Addr().String())), newOrder("r1")
	wantKind(t, s.Check(t.Context(), ncn.InstallOrder{Node: o.Node}), lifecycle.Precondition)
	wantKind(t, s.Serve(t.Context()), lifecycle.Precondition)
	s.inRun(o, func(ctx context.Context) { wantKind(t, s.Arm(ctx, o), lifecycle.Precondition) })
	wantKind(t, newSite(t, listenAt("192.0.2.1:8080")).Check(t.Context(), o), lifecycle.Precondition)
}

func TestServeListensBetweenRuns(t *testing.T) {
	s := newSite(t, listenAt(freeAddr(t)))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(ctx) }()
	must(t, lifecycle.Wait(ctx, "the server", 10*time.Millisecond, time.Minute,
		func(ctx context.Context) (bool, string, error) { return s.listener.isPeerThere(ctx), "", nil }))
	stop()
	must(t, <-ended)
	must(t, s.Close(t.Context()))
	if s.listener.isPeerThere(t.Context()) {
		t.Error("the server responds after Close")
	}
}
