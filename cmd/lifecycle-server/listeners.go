package main

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"
	_ "time/tzdata" // maintenance windows need time zones, which the container image does not have

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/sitefile"
)

// httpServerGroup runs HTTP servers until ctx ends. If one listener fails, it cancels ctx.
type httpServerGroup struct {
	ctx  context.Context
	end  context.CancelCauseFunc
	log  *slog.Logger
	work sync.WaitGroup
}

// shutdownAndWait gives in-flight requests 10 seconds to finish. A request that is waiting for a
// job returns immediately, with the URL at which the client can poll the job.
func (g *httpServerGroup) shutdownAndWait() {
	g.end(nil)
	g.work.Wait()
}

func (g *httpServerGroup) startServer(srv *http.Server) error {
	listener, err := new(net.ListenConfig).Listen(g.ctx, "tcp", srv.Addr)
	if err != nil {
		return lifecycle.Unavailable.Errorf("listen on %s: %w", srv.Addr, err)
	}
	scheme := "http"
	if srv.TLSConfig != nil {
		scheme = "https"
		listener = tls.NewListener(listener, srv.TLSConfig)
	}

	srv.ErrorLog = slog.NewLogLogger(g.log.Handler(), slog.LevelInfo)
	srv.BaseContext = func(net.Listener) context.Context { return g.ctx }
	g.work.Go(func() {
		if err := srv.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			g.end(err)
		}
	})
	g.onShutdown(srv.Shutdown)
	g.log.Info("serving", "url", scheme+"://"+listener.Addr().String())
	return nil
}

func (g *httpServerGroup) onShutdown(f func(context.Context) error) {
	g.work.Go(func() {
		<-g.ctx.Done()
		grace, done := context.WithTimeout(context.WithoutCancel(g.ctx), 10*time.Second)
		defer done()
		if err := f(grace); err != nil {
			g.log.Warn("graceful shutdown failed", "error", err)
		}
	})
}

func (g *httpServerGroup) startBootServer(b sitefile.Boot) error {
	cfg, nodes, err := b.BuildServerConfig(g.ctx, g.log)
	if err != nil {
		return err
	}
	if err := nodes.Load(g.ctx); err != nil {
		return err
	}
	g.work.Go(func() { _ = nodes.Run(g.ctx, 2*time.Second) }) // reloads changed files until ctx ends

	server := bootsrv.New(cfg)
	g.onShutdown(server.Close)
	return g.startServer(server.HTTPServer(b.Listen))
}
