package kubeclient_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

const (
	bookmark = `{"type":"BOOKMARK","object":{"kind":"Pod","apiVersion":"v1","metadata":{"resourceVersion":"99"}}}`
	expired  = `{"type":"ERROR","object":{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"Expired","code":410,"message":"too old resource version"}}`
	timedOut = `{"type":"ERROR","object":{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"Timeout","code":504,"message":"no"}}`
)

func watchEventJSON(kind, name string) string {
	return fmt.Sprintf(`{"type":%q,"object":{"kind":"Pod","apiVersion":"v1","metadata":{"name":%q}}}`, kind, name)
}

// scriptedWatchHandler is a server whose watches send these events, and then end or stay open.
func scriptedWatchHandler(stay bool, events ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json;stream=watch")
		flush := http.NewResponseController(w).Flush
		_ = flush()
		for _, e := range events {
			if r.Context().Err() != nil {
				return
			}
			_, _ = io.WriteString(w, e+"\n")
			_ = flush()
		}
		if stay {
			<-r.Context().Done()
		}
	}
}

// forEachHTTPVersion runs f in a synctest bubble against the handler, over HTTP/1.1 and over
// HTTP/2, which is what an API server speaks.
func forEachHTTPVersion(t *testing.T, handler http.HandlerFunc, f func(t *testing.T, cfg kubeclient.Config)) {
	t.Helper()
	for _, two := range []bool{false, true} {
		t.Run(map[bool]string{false: "HTTP/1.1", true: "HTTP/2"}[two], func(t *testing.T) {
			serveInBubble(t, func(w http.ResponseWriter, r *http.Request) {
				if (r.ProtoMajor == 2) != two {
					t.Errorf("this came over %s", r.Proto)
				}
				handler(w, r)
			}, two, f)
		})
	}
}

func collectPodNames(changes *[]string) func(kube.PodChange) error {
	return func(c kube.PodChange) error {
		name := c.Pod.Name
		if c.Deleted {
			name = "-" + name
		}
		*changes = append(*changes, name)
		return nil
	}
}

func TestWatchReportsPodChanges(t *testing.T) {
	full := scriptedWatchHandler(false, watchEventJSON("ADDED", "a"), bookmark, watchEventJSON("MODIFIED", "b"),
		watchEventJSON("DELETED", "a"))
	forEachHTTPVersion(t, func(w http.ResponseWriter, r *http.Request) {
		if got, want := r.URL.RequestURI(),
			"/api/v1/namespaces/ns/pods?allowWatchBookmarks=true&fieldSelector=spec.nodeName%3Dw1"+
				"&labelSelector=app%3Dx&resourceVersion=5&timeoutSeconds=300&watch=true"; got != want {
			t.Errorf("asked for %s, want %s", got, want)
		}
		full(w, r)
	}, func(t *testing.T, cfg kubeclient.Config) {
		var seen []string
		q := kube.PodQuery{Namespace: "ns", Node: "w1", Labels: "app=x"}
		require.NoError(t, kubeclient.NewFromConfig(cfg).WatchPods(t.Context(), q, "5", collectPodNames(&seen)),
			"the server's end is no error")
		require.Empty(t, cmp.Diff([]string{"a", "b", "-a"}, seen))
	})
}

func TestWatchErrors(t *testing.T) {
	for name, tt := range map[string]struct {
		events []string
		want   lifecycle.Kind
		gone   bool
	}{
		"forgotten version": {[]string{watchEventJSON("ADDED", "a"), expired}, lifecycle.Conflict, true},
		"error":             {[]string{watchEventJSON("ADDED", "a"), timedOut}, lifecycle.Unavailable, false},
		"unknown event":     {[]string{watchEventJSON("ADDED", "a"), `{"type":"HELLO"}`}, lifecycle.Invalid, false},
		"no object": {
			[]string{watchEventJSON("ADDED", "a"), `{"type":"ADDED","object":[]}`}, lifecycle.Invalid, false,
		},
		"half an event": {
			[]string{watchEventJSON("ADDED", "a"), `{"type":"ADDED","object":{`}, lifecycle.Unavailable, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			forEachHTTPVersion(t, scriptedWatchHandler(false, tt.events...), func(t *testing.T, cfg kubeclient.Config) {
				var seen []string
				err := kubeclient.NewFromConfig(cfg).WatchPods(t.Context(), kube.PodQuery{}, "5",
					collectPodNames(&seen))
				require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, []string{"a"}, seen)
				var gone *kube.GoneError
				require.Equal(t, tt.gone, errors.As(err, &gone))
			})
		})
	}
}

// The caller's own error is returned unchanged.
func TestWatchReturnsTheCallersError(t *testing.T) {
	forEachHTTPVersion(t, scriptedWatchHandler(true, watchEventJSON("ADDED", "a")),
		func(t *testing.T, cfg kubeclient.Config) {
			mine := fmt.Errorf("mine: %w", io.EOF)
			err := kubeclient.NewFromConfig(cfg).WatchPods(t.Context(), kube.PodQuery{}, "5",
				func(kube.PodChange) error { return mine })
			require.Equal(t, mine, err)
		})
}

// The end of ctx ends a watch at once, whether it is silent or flooded.
func TestWatchEndsWithItsContext(t *testing.T) {
	const handling, cancelAfter = time.Second, 2500 * time.Millisecond
	for name, tt := range map[string]struct {
		events []string
		takes  time.Duration
	}{
		"silent":  {nil, cancelAfter},
		"flooded": {slices.Repeat([]string{watchEventJSON("MODIFIED", "a")}, 5000), 3 * handling},
	} {
		t.Run(name, func(t *testing.T) {
			forEachHTTPVersion(t, scriptedWatchHandler(true, tt.events...), func(t *testing.T, cfg kubeclient.Config) {
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(cancelAfter, cancel)
				began := time.Now()
				err := kubeclient.NewFromConfig(cfg).WatchPods(ctx, kube.PodQuery{}, "5", func(kube.PodChange) error {
					time.Sleep(handling)
					return nil
				})
				require.ErrorIs(t, err, lifecycle.Canceled)
				require.ErrorIs(t, err, context.Canceled)
				require.Equal(t, tt.takes, time.Since(began))
			})
		})
	}
	t.Run("while the caller is at work", func(t *testing.T) {
		forEachHTTPVersion(t, scriptedWatchHandler(true, watchEventJSON("ADDED", "a"), watchEventJSON("ADDED", "b")),
			func(t *testing.T, cfg kubeclient.Config) {
				ctx, cancel := context.WithCancel(t.Context())
				var seen []string
				err := kubeclient.NewFromConfig(cfg).WatchPods(ctx, kube.PodQuery{}, "5", func(c kube.PodChange) error {
					cancel()
					return collectPodNames(&seen)(c)
				})
				require.ErrorIs(t, err, lifecycle.Canceled)
				require.Equal(t, []string{"a"}, seen)
			})
	})
}

// A silent watch ends, and a watch with bookmarks does not. The time in which the caller handles an
// event does not count.
func TestWatchNoticesSilence(t *testing.T) {
	const idle = 2 * time.Minute
	forEachHTTPVersion(t, scriptedWatchHandler(true), func(t *testing.T, cfg kubeclient.Config) {
		began := time.Now()
		require.NoError(t, kubeclient.NewFromConfig(cfg).WatchPods(t.Context(), kube.PodQuery{}, "5",
			func(kube.PodChange) error { return nil }))
		require.Equal(t, idle, time.Since(began))
	})
	a, b := watchEventJSON("ADDED", "a"), watchEventJSON("ADDED", "b")
	for name, tt := range map[string]struct {
		stream   scriptedWatchTransport
		handling time.Duration // of each event, by the caller
		want     []string
		takes    time.Duration
	}{
		"silence after an event": {scriptedWatchTransport{0, []string{a}}, 0, []string{"a"}, idle},
		"bookmarks": {
			scriptedWatchTransport{idle / 2, []string{bookmark, bookmark, bookmark, a}}, 0, []string{"a"}, 3 * idle,
		},
		"slow caller": {scriptedWatchTransport{0, []string{a, b}}, 2 * idle, []string{"a", "b"}, 5 * idle},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := kubeclient.NewFromConfig(kubeclient.Config{
					REST: &rest.Config{Host: "http://api.test", Transport: tt.stream},
				})
				var seen []string
				began := time.Now()
				require.NoError(t, c.WatchPods(t.Context(), kube.PodQuery{}, "5", func(change kube.PodChange) error {
					time.Sleep(tt.handling)
					return collectPodNames(&seen)(change)
				}))
				require.Equal(t, tt.want, seen)
				require.Equal(t, tt.takes, time.Since(began))
			})
		})
	}
}

// scriptedWatchTransport responds to a watch without a network. It pauses before each event, and is
// silent after the last.
type scriptedWatchTransport struct {
	pause  time.Duration
	events []string
}

func (s scriptedWatchTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	body, sender := io.Pipe()
	context.AfterFunc(r.Context(), func() { sender.CloseWithError(r.Context().Err()) })
	go func() {
		for _, e := range s.events {
			time.Sleep(s.pause)
			_, _ = io.WriteString(sender, e+"\n")
		}
	}()
	header := http.Header{"Content-Type": {"application/json;stream=watch"}}
	return &http.Response{StatusCode: http.StatusOK, Header: header, Body: body, Request: r}, nil
}

// A watch needs one goroutine over HTTP/2. Over HTTP/1.1 it needs its own connection with two
// goroutines.
func TestWatchGoroutines(t *testing.T) {
	const watches = 100
	ready := scriptedWatchHandler(true)
	forEachHTTPVersion(t, func(w http.ResponseWriter, r *http.Request) {
		if !r.URL.Query().Has("watch") {
			textHandler(200, `{"kind":"Node","apiVersion":"v1"}`)(w, r)
			return
		}
		ready(w, r)
	}, func(t *testing.T, cfg kubeclient.Config) {
		c := kubeclient.NewFromConfig(cfg)
		require.NoError(t, read(t.Context(), c)) // else a burst of first calls makes a connection for each
		ctx, cancel := context.WithCancel(t.Context())
		synctest.Wait()
		before := runtime.NumGoroutine()
		var done sync.WaitGroup
		for range watches {
			done.Go(func() {
				_ = c.WatchPods(ctx, kube.PodQuery{Node: "w1"}, "5", func(kube.PodChange) error { return nil })
			})
		}
		synctest.Wait()
		peak := runtime.NumGoroutine() - before
		cancel()
		done.Wait()
		t.Logf("%.1f goroutines per watch, client, server and caller together", float64(peak)/watches)
		require.Less(t, peak, 6*watches+50)
	})
}
