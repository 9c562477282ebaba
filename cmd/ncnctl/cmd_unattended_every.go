package main

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// repeatFlags turn "ncnctl unattended" into a long-lived process, as in deploy/in-cluster.yaml.
type repeatFlags struct {
	Every         time.Duration `help:"Reload the site file and run again this long after each run." placeholder:"TIME"`
	Pod           string        `help:"Own pod, which is deleted if its node needs work." placeholder:"NAMESPACE/NAME"`
	MetricsListen string        `help:"Serve the metrics in metricsDir at /metrics." placeholder:"ADDRESS"`
}

func (c *unattendedCmd) checkRepeatFlags(a *app) error {
	namespace, name, _ := strings.Cut(c.Pod, "/")
	switch {
	case c.Every < 0:
		return lifecycle.Invalid.Errorf("--every is %v; it must be positive", c.Every)
	case c.Every == 0 && c.Pod+c.MetricsListen != "":
		return lifecycle.Invalid.Errorf("--pod and --metrics-listen need --every")
	case c.Every == 0:
		return nil
	case c.DryRun, a.Timeout != 0, a.Output == "json", a.Output == "yaml":
		return lifecycle.Invalid.Errorf("--every keeps running; remove --dry-run, --timeout and --output")
	case c.Pod != "" && (namespace == "" || name == ""):
		return lifecycle.Invalid.Errorf("--pod is %q; specify NAMESPACE/NAME", c.Pod)
	}
	return nil
}

func (c *unattendedCmd) callTimer(
	ctx context.Context, a *app, timer ncn.Timer, opts ...lifecycle.Option,
) (ncn.TimerResult, error) {
	if namespace, name, isPod := strings.Cut(c.Pod, "/"); isPod {
		return timer.RunInPod(ctx, kube.PodRef{Namespace: namespace, Name: name}, opts...)
	}
	return timer.Run(ctx, append(opts, lifecycle.WithStop(a.terminate))...)
}

// runRepeatedly runs the timer until a signal arrives. It outlives every failure except an invalid
// first run, because a later run may succeed, and the metrics must remain available.
func (c *unattendedCmd) runRepeatedly(ctx context.Context, a *app, s *sitefile.Site) error {
	if err := c.checkHasMetrics(s); err != nil {
		return err
	}
	var current atomic.Pointer[sitefile.Site]
	current.Store(s)
	if c.MetricsListen != "" {
		server, err := serveFileAsMetrics(ctx, a, c.MetricsListen, func() string {
			return current.Load().File.TimerMetricsPath(c.Name)
		})
		if err != nil {
			return err
		}
		defer func() { _ = server.Close() }()
	}

	var sudo sudoWatch
	sudo.watch(s)
	err := c.runOnce(ctx, a, s)
	if lifecycle.KindOf(err) == lifecycle.Invalid {
		return err
	}
	for !a.isSignaled.Load() {
		if lifecycle.KindOf(err) == lifecycle.Deferred {
			a.printNotice(formatCause(err, ""))
		} else {
			a.printFailure(ctx, err)
		}

		pause := c.Every
		if sudo.hasRefused.Swap(false) && pause < sudoPause {
			pause = sudoPause
			a.printNotice("The next run is in 15 minutes, because more refusals by sudo could lock the account.")
		}

		select {
		case <-time.After(pause):
		case <-a.stop:
			return nil
		case <-ctx.Done():
			return nil
		}

		if err = c.reloadSite(a); err != nil {
			a.site.ReportTimer(ctx, sitefile.TimerCall{Name: c.Name, Operation: c.Op, Err: err})
			continue
		}
		current.Store(a.site)
		sudo.watch(a.site)
		err = c.runOnce(ctx, a, a.site)
	}

	if lifecycle.KindOf(err) == lifecycle.Canceled { // a signal is how this command ends
		return nil
	}
	return err
}

func (c *unattendedCmd) checkHasMetrics(s *sitefile.Site) error {
	if c.MetricsListen != "" && s.File.MetricsDir == "" {
		return lifecycle.Invalid.Errorf("--metrics-listen has nothing to serve; set metricsDir in the site file")
	}
	return nil
}

// reloadSite replaces a.site. After an error it keeps the old site, which can report that error.
func (c *unattendedCmd) reloadSite(a *app) error {
	old := a.site
	a.site = nil
	s, err := a.openSite()
	if err == nil {
		err = c.checkHasMetrics(s)
	}
	if err != nil {
		a.closeSite()
		a.site = old
		return err
	}
	old.Close()
	return nil
}

// serveFileAsMetrics responds with no metrics while the file does not exist.
func serveFileAsMetrics(ctx context.Context, a *app, address string, path func() string) (*http.Server, error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("--metrics-listen: %w", err)
	}

	mux := http.NewServeMux()
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, _ *http.Request) {
		text, err := os.ReadFile(path())
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			http.Error(w, "the metrics cannot be read; check metricsDir", http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		_, _ = w.Write(text) // the scraper notices a broken connection
	})
	server := &http.Server{Handler: mux, ReadTimeout: requestTimeout, WriteTimeout: requestTimeout}
	go func() { _ = server.Serve(listener) }()
	a.printNotice("Serving http://" + listener.Addr().String() + "/metrics")
	return server, nil
}
