package fakehttp_test

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

func gossClientFactories() map[string]func(*fakes.Cluster) ncn.Goss {
	return map[string]func(*fakes.Cluster) ncn.Goss{
		"face 1": func(w *fakes.Cluster) ncn.Goss { return w.Goss() },
		"wire": func(w *fakes.Cluster) ncn.Goss {
			return csm.NewGoss(csm.Config{HTTP: &http.Client{Transport: handlerTransport{fakehttp.NewGossHandler(w)}}})
		},
		"wire, behind one listener": func(w *fakes.Cluster) ncn.Goss {
			return csm.NewGoss(csm.Config{
				HTTP: &http.Client{
					Transport: handlerTransport{fakehttp.New(fakehttp.Config{Cluster: w, RequireToken: true})},
				},
				Nodes: map[string]csm.Override{
					"ncn-w001": {Goss: "http://lab.test/goss/ncn-w001"},
					"ncn-m001": {Goss: "http://lab.test/goss/ncn-m001/"},
				},
			})
		},
	}
}

// TestGossConforms runs one scenario against the in-memory fake and the HTTP client.
func TestGossConforms(t *testing.T) {
	const suite = "ncn-healthcheck-worker"
	for name, face := range gossClientFactories() {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1})
				goss := face(w)
				node, err := w.Node(t.Context(), "ncn-w001")
				require.NoError(t, err)
				failed := func() (titles []string) {
					a, err := goss.Check(t.Context(), node, suite)
					require.NoError(t, err)
					require.Len(t, a.Tests, 4)
					require.False(t, a.Started.Before(a.Requested))
					require.Equal(t, "Command: clock-skew: exit-status", a.Tests[0].Resource)
					for _, test := range a.Tests {
						if test.Failed() {
							titles = append(titles, test.Title+": "+test.Message)
						}
					}
					return titles
				}
				require.Empty(t, failed())
				w.FailGossTest("ncn-w001", "disk-space")
				w.FailGossTest("ncn-m001", "clock-skew") // another node's
				w.HealGossTest("ncn-w001", "disk-space", time.Minute)
				require.Equal(t, []string{"disk-space: Command: disk-space: exit-status: Expected 1 to equal 0"},
					failed())
				time.Sleep(time.Minute)
				require.Empty(t, failed())

				for other, kind := range map[string]lifecycle.Kind{
					"ncn-healthcheck-master": lifecycle.NotFound, "ncn-upgrade-tests-worker": lifecycle.NotFound,
					"no-such": lifecycle.NotFound,
				} {
					_, err := goss.Check(t.Context(), node, other)
					require.Equal(t, kind, lifecycle.KindOf(err), "%s: %v", other, err)
				}
				for _, kind := range []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Internal} {
					w.Fail(fakes.GossRead.On("ncn-w001"), kind)
					_, err := goss.Check(t.Context(), node, suite)
					require.Error(t, err)
				}

				w.CacheGossResults("ncn-w001")
				require.Empty(t, failed())
				time.Sleep(5 * time.Second)
				w.FailGossTest("ncn-w001", "disk-space")
				a, err := goss.Check(t.Context(), node, suite)
				require.NoError(t, err)
				require.True(t, a.Started.Before(a.Requested), "it is from a cache")

				site := w.Site()
				site.Goss = nil // the reboot's own validation would fill the cache
				require.NoError(t, ncn.Reboot(t.Context(), site.Host("ncn-w001")))
				a, err = goss.Check(t.Context(), node, suite)
				require.NoError(t, err)
				require.False(t, a.Started.Before(a.Requested), "a boot empties the cache")
			})
		})
	}
}

// A node that is still booting does not respond.
func TestGossOfANodeThatBoots(t *testing.T) {
	for name, face := range gossClientFactories() {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := fakes.NewCluster(t, fakes.Layout{Workers: 1})
				goss := face(w)
				node, err := w.Node(t.Context(), "ncn-w001")
				require.NoError(t, err)
				w.Crash(fakes.BSSGet.On("ncn-w001"))
				_, _ = w.BSS().Get(t.Context(), node.XName)
				_, err = goss.Check(t.Context(), node, "ncn-healthcheck-worker")
				require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
			})
		})
	}
}

// A validation has the same result over HTTP as in memory.
func TestValidateConforms(t *testing.T) {
	var reports []*ncn.Report
	for _, face := range gossClientFactories() {
		synctest.Test(t, func(t *testing.T) {
			w := fakes.NewCluster(t, fakes.Layout{Workers: 1})
			w.FailGossTest("ncn-w001", "disk-space")
			site := w.Site()
			site.Goss = face(w)
			var report *ncn.Report
			err := ncn.Validate(t.Context(), site.Host("ncn-w001"), ncn.WithValidation(ncn.ValidateArgs{Seconds: 70}),
				ncn.WithReport(func(r *ncn.Report) { report = r }))
			require.ErrorIs(t, err, lifecycle.Timeout)
			require.Equal(t, 3, report.Suites[0].Requests)
			reports = append(reports, report)
		})
	}
	require.Empty(t, cmp.Diff(reports[0], reports[1]))
	require.Empty(t, cmp.Diff(reports[0], reports[2]))
}

// The server answers like goss: 200 and 503 with JSON, 404 in text, for every method.
func TestGossOnTheWire(t *testing.T) {
	w := fakes.New(fakes.Layout{Workers: 1})
	server := httptest.NewServer(fakehttp.NewGossHandler(w))
	defer server.Close()
	ask := func(method, path string) (int, string) {
		req, err := http.NewRequestWithContext(t.Context(), method, server.URL+path, nil)
		require.NoError(t, err)
		res, err := server.Client().Do(req)
		require.NoError(t, err)
		require.NoError(t, res.Body.Close())
		require.NotEmpty(t, res.Header.Get("Date"))
		return res.StatusCode, res.Header.Get("Content-Type")
	}
	for _, tt := range []struct {
		method, path string
		status       int
	}{
		{"GET", "/goss/ncn-w001/ncn-healthcheck-worker", 200},
		{"POST", "/goss/ncn-w001/ncn-healthcheck-worker", 200},
		{"GET", "/goss/ncn-w001/ncn-smoke-tests", 200},
		{"GET", "/goss/ncn-w001/absent", 404},
		{"GET", "/ncn-smoke-tests", 404}, // which node is meant only the host name says
		{"GET", "/", 404},
	} {
		status, media := ask(tt.method, tt.path)
		require.Equal(t, tt.status, status, tt.path)
		if status == 200 {
			require.Equal(t, "application/json", media)
		}
	}
	w.FailGossTest("ncn-w001", "a test of my own")
	status, media := ask("GET", "/goss/ncn-w001/ncn-smoke-tests")
	require.Equal(t, 503, status)
	require.Equal(t, "application/json", media)
}
