// Command server exposes the library over HTTP. It serves the NCN lifecycle API, CRUS and
// maintenance sessions, and has a separate listener for the files that nodes fetch when they boot.
// See package api for the routes and docs/reference/rest-api.md for the settings. It is installed
// as lifecycle-server.
//
//	go run ./lab/cmd/lab --dir /tmp/lab
//	go run ./server /tmp/lab/server.yaml
//
// docs/specification.md shows how to get a token and call each API. Maintenance plug-ins are
// configured in the site file, so "ncnctl serve" can run them too.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync"
	"time"
	_ "time/tzdata" // maintenance windows need time zones, which the container image does not have

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/examples/internal/buildinfo"
	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/examples/server/metrics"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/power"
)

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr,
			"Usage: lifecycle-server CONFIG.yaml | --version\n\nServes the REST APIs, a status page and metrics, "+
				"and runs the jobs of one site. See docs/reference/rest-api.md for the settings.")
	}
	printVersion := flag.Bool("version", false, "print the version and exit")
	flag.Parse()
	if *printVersion {
		fmt.Println("lifecycle-server", buildinfo.Version())
		return
	}
	if flag.NArg() != 1 {
		flag.Usage()
		os.Exit(2)
	}

	ctx, interrupts, done := lifecycle.StopOnInterrupt(context.Background())
	err := runServer(ctx, flag.Arg(0), interrupts)
	done()
	if err != nil {
		log.Fatal(err)
	}
}

// runServer serves until the program is interrupted. Jobs then stop as described in
// [lifecycle.Interrupts], and resume when the server restarts.
func runServer(ctx context.Context, path string, interrupts lifecycle.Interrupts) error {
	c, err := loadConfig(path)
	if err != nil {
		return err
	}
	loaded, err := site.Load(c.Site)
	if err != nil {
		return err
	}
	defer loaded.Close()
	if err := c.checkBootPort(loaded.File.Installer); err != nil {
		return lifecycle.Invalid.Errorf("%s: %w", path, err)
	}

	logs := slog.New(slog.NewJSONHandler(os.Stderr, nil))
	loaded.OnOverride = func(o power.Override, _ bool) {
		logs.Info("bmcs.locks allowed a command despite an HSM lock", "bmc", o.BMC.String(), "command", o.Write,
			"objection", o.Refusal, "reason", o.Reason)
	}
	loaded.OnNotifyError = func(err error) { logs.Error("notify", "error", err) }
	logJobEvents := lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Step == "" { // steps are not logged, because clients can read them from the API
			logs.Info("job", "job", e.Job, "run", e.Run, "event", e.String())
		}
	})

	tokens, err := c.Tokens.newVerifier(logs)
	if err != nil {
		return err
	}
	tlsConfig, err := c.TLS.loadTLSConfig(logs)
	if err != nil {
		return err
	}

	collector := metrics.New(loaded.NCN, loaded.Jobs(), logs)
	jobs := loaded.Jobs(interrupts.Option(), logJobEvents, lifecycle.WithObserver(collector.Observe))
	s := api.New(api.Config{
		Site: loaded.NCN, Jobs: jobs, Authorize: tokens.Authorize, TokenURL: c.Tokens.URL,
		Cluster: loaded.File.Cluster, BasePath: c.BasePath, GlobalData: c.GlobalData, Docs: c.Docs,
		Allow: c.Allow, Log: logs,
	})
	if err := s.CheckInventory(ctx); errors.Is(err, lifecycle.Invalid) {
		return err
	} else if err != nil {
		logs.Warn("not ready", "error", err)
	}

	ctx, end := context.WithCancelCause(ctx)
	web := httpServerGroup{ctx: ctx, end: end, log: logs}
	defer web.shutdownAndWait()
	web.work.Go(func() {
		select {
		case <-interrupts.WindDown:
			logs.Info("stopping at the next safe point of each job; unless the signal was SIGTERM, " +
				"reboots and reinstalls that are under way will complete first; " +
				"a second signal interrupts the running steps")
		case <-ctx.Done():
		}
	})

	apiServer := &http.Server{
		Addr: c.Listen, Handler: withMetricsEndpoint(s.Handler(), collector), TLSConfig: tlsConfig,
		ReadHeaderTimeout: 10 * time.Second, ReadTimeout: time.Minute, IdleTimeout: 2 * time.Minute,
		MaxHeaderBytes: 32 << 10,
	}
	if err := web.startServer(apiServer); err != nil {
		return err
	}
	if c.Boot != nil {
		if err := web.startBootServer(*c.Boot); err != nil {
			return err
		}
	}
	web.work.Go(func() {
		if err := loaded.ServeNetboot(ctx); err != nil {
			end(err)
		}
	})

	if err := s.Serve(ctx); err != nil {
		return err
	}
	return context.Cause(ctx)
}

// withMetricsEndpoint adds /metrics. It needs no authentication, because the metrics do not name
// operators.
func withMetricsEndpoint(next http.Handler, collector prometheus.Collector) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collector, collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	mux.Handle("/", next)
	return mux
}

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
		scheme, listener = "https", tls.NewListener(listener, srv.TLSConfig)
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

func (g *httpServerGroup) startBootServer(b site.Boot) error {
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
