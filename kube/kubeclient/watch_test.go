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

// What a scripted watch does after its last event.
const (
	staysOpen = true
	closes    = false
)

// scriptedWatchHandler is a server whose watches send these events, and then end or stay open.
func scriptedWatchHandler(isKeptOpen bool, events ...string) http.HandlerFunc {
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
		if isKeptOpen {
			<-r.Context().Done()
		}
	}
}

// forEachHTTPVersion runs f in a synctest bubble against the handler, over HTTP/1.1 and over
// HTTP/2, which is what an API server speaks.
func forEachHTTPVersion(t *testing.T, handler http.HandlerFunc, f func(t *testing.T, cfg kubeclient.Config)) {
	t.Helper()
	for name, isHTTP2 := range map[string]bool{"HTTP/1.1": false, "HTTP/2": true} {
		t.Run(name, func(t *testing.T) {
			serveInBubble(t, func(w http.ResponseWriter, r *http.Request) {
				if (r.ProtoMajor == 2) != isHTTP2 {
					t.Errorf("this came over %s", r.Proto)
				}
				handler(w, r)
			}, isHTTP2, f)
		})
	}
}

// collectPodNames returns a watch handler that records each pod's name, with a "-" for a deletion.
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
	stream := scriptedWatchHandler(closes, watchEventJSON("ADDED", "a"), bookmark, watchEventJSON("MODIFIED", "b"),
		watchEventJSON("DELETED", "a"))
	const wantURI = "/api/v1/namespaces/ns/pods?allowWatchBookmarks=true&fieldSelector=spec.nodeName%3Dw1" +
		"&labelSelector=app%3Dx&resourceVersion=5&timeoutSeconds=300&watch=true"
	handler := func(w http.ResponseWriter, r *http.Request) {
		if got := r.URL.RequestURI(); got != wantURI {
			t.Errorf("asked for %s, want %s", got, wantURI)
		}
		stream(w, r)
	}

	forEachHTTPVersion(t, handler, func(t *testing.T, cfg kubeclient.Config) {
		var seen []string
		q := kube.PodQuery{Namespace: "ns", Node: "w1", Labels: "app=x"}

		err := kubeclient.NewFromConfig(cfg).WatchPods(t.Context(), q, "5", collectPodNames(&seen))

		require.NoError(t, err, "the server may close a watch")
		require.Empty(t, cmp.Diff([]string{"a", "b", "-a"}, seen))
	})
}

func TestWatchErrors(t *testing.T) {
	tests := map[string]struct {
		lastEvent string
		want      lifecycle.Kind
		gone      bool
	}{
		"expired version": {lastEvent: expired, want: lifecycle.Conflict, gone: true},
		"error":           {lastEvent: timedOut, want: lifecycle.Unavailable},
		"unknown event":   {lastEvent: `{"type":"HELLO"}`, want: lifecycle.Invalid},
		"no object":       {lastEvent: `{"type":"ADDED","object":[]}`, want: lifecycle.Invalid},
		"half an event":   {lastEvent: `{"type":"ADDED","object":{`, want: lifecycle.Unavailable},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			handler := scriptedWatchHandler(closes, watchEventJSON("ADDED", "a"), tt.lastEvent)
			forEachHTTPVersion(t, handler, func(t *testing.T, cfg kubeclient.Config) {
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
	handler := scriptedWatchHandler(staysOpen, watchEventJSON("ADDED", "a"))
	forEachHTTPVersion(t, handler, func(t *testing.T, cfg kubeclient.Config) {
		errFromCaller := fmt.Errorf("mine: %w", io.EOF)

		err := kubeclient.NewFromConfig(cfg).WatchPods(t.Context(), kube.PodQuery{}, "5",
			func(kube.PodChange) error { return errFromCaller })

		require.Equal(t, errFromCaller, err)
	})
}

// The end of ctx ends a watch at once, whether it is silent or flooded.
func TestWatchEndsWithItsContext(t *testing.T) {
	const handling, cancelAfter = time.Second, 2500 * time.Millisecond
	tests := map[string]struct {
		events []string
		takes  time.Duration
	}{
		"silent":  {nil, cancelAfter},
		"flooded": {slices.Repeat([]string{watchEventJSON("MODIFIED", "a")}, 5000), 3 * handling},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			handler := scriptedWatchHandler(staysOpen, tt.events...)
			forEachHTTPVersion(t, handler, func(t *testing.T, cfg kubeclient.Config) {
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

	t.Run("while the handler runs", func(t *testing.T) {
		handler := scriptedWatchHandler(staysOpen, watchEventJSON("ADDED", "a"), watchEventJSON("ADDED", "b"))
		forEachHTTPVersion(t, handler, func(t *testing.T, cfg kubeclient.Config) {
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
	forEachHTTPVersion(t, scriptedWatchHandler(staysOpen), func(t *testing.T, cfg kubeclient.Config) {
		began := time.Now()
		require.NoError(t, kubeclient.NewFromConfig(cfg).WatchPods(t.Context(), kube.PodQuery{}, "5",
			func(kube.PodChange) error { return nil }))
		require.Equal(t, idle, time.Since(began))
	})

	a, b := watchEventJSON("ADDED", "a"), watchEventJSON("ADDED", "b")
	tests := map[string]struct {
		stream   scriptedWatchTransport
		handling time.Duration // of each event, by the caller
		want     []string
		takes    time.Duration
	}{
		"silence after an event": {
			stream: scriptedWatchTransport{events: []string{a}},
			want:   []string{"a"},
			takes:  idle,
		},
		"bookmarks": {
			stream: scriptedWatchTransport{pause: idle / 2, events: []string{bookmark, bookmark, bookmark, a}},
			want:   []string{"a"},
			takes:  3 * idle,
		},
		"slow caller": {
			stream:   scriptedWatchTransport{events: []string{a, b}},
			handling: 2 * idle,
			want:     []string{"a", "b"},
			takes:    5 * idle,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				api := kubeclient.NewFromConfig(kubeclient.Config{
					REST: &rest.Config{Host: "http://api.test", Transport: tt.stream},
				})
				var seen []string
				began := time.Now()

				require.NoError(t, api.WatchPods(t.Context(), kube.PodQuery{}, "5", func(change kube.PodChange) error {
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
	ready := scriptedWatchHandler(staysOpen)
	handler := func(w http.ResponseWriter, r *http.Request) {
		if !r.URL.Query().Has("watch") {
			textHandler(200, `{"kind":"Node","apiVersion":"v1"}`)(w, r)
			return
		}
		ready(w, r)
	}

	forEachHTTPVersion(t, handler, func(t *testing.T, cfg kubeclient.Config) {
		api := kubeclient.NewFromConfig(cfg)
		require.NoError(t, getNode(t.Context(), api)) // else a burst of first calls makes a connection for each
		ctx, cancel := context.WithCancel(t.Context())
		synctest.Wait()
		before := runtime.NumGoroutine()

		var done sync.WaitGroup
		for range watches {
			done.Go(func() {
				_ = api.WatchPods(ctx, kube.PodQuery{Node: "w1"}, "5", func(kube.PodChange) error { return nil })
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
