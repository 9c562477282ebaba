package csm_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

var (
	master  = lifecycle.Node{Name: "ncn-m001", Role: lifecycle.Master}
	worker  = lifecycle.Node{Name: "ncn-w001", Role: lifecycle.Worker}
	storage = lifecycle.Node{Name: "ncn-s001", Role: lifecycle.Storage}
)

const (
	passes = `{"results":[{"successful":true,"result":0,"title":"t","x":{"y":[1]}}],"summary":{"test-count":1,"failed-count":0},"new":1}`
	fails  = `{"results":[{"successful":false,"result":1,"title":"t","summary-line":"no"}],"summary":{"test-count":1,"failed-count":1}}`
)

// Each suite and node has the right URL.
func TestGossTargets(t *testing.T) {
	for _, tt := range []struct {
		node  lifecycle.Node
		suite string
		nodes map[string]csm.Override
		want  string
		kind  lifecycle.Kind
	}{
		{worker, "ncn-healthcheck-worker", nil, "GET http://ncn-w001.hmn:8997/ncn-healthcheck-worker", ""},
		{master, "ncn-healthcheck-master", nil, "GET http://ncn-m001.hmn:8997/ncn-healthcheck-master", ""},
		{storage, "ncn-healthcheck-storage", nil, "GET http://ncn-s001.hmn:8997/ncn-healthcheck-storage", ""},
		{
			worker, "ncn-healthcheck-worker-single", nil, "GET http://ncn-w001.hmn:8998/ncn-healthcheck-worker-single",
			"",
		},
		{storage, "ncn-preflight-tests", nil, "GET http://ncn-s001.hmn:8994/ncn-preflight-tests", ""},
		{storage, "ncn-smoke-tests", nil, "GET http://ncn-s001.hmn:8995/ncn-smoke-tests", ""},
		{storage, "ncn-spire-healthchecks", nil, "GET http://ncn-s001.hmn:8996/ncn-spire-healthchecks", ""},
		{master, "ncn-kubernetes-tests-cluster", nil, "GET http://ncn-m001.hmn:9004/ncn-kubernetes-tests-cluster", ""},
		{storage, "ncn-storage-tests", nil, "GET http://ncn-s001.hmn:9004/ncn-storage-tests", ""},
		{
			worker, "ncn-smoke-tests", map[string]csm.Override{
				"ncn-w001": {Goss: "https://10.1.1.1:8080/goss/ncn-w001/"},
			}, "GET https://10.1.1.1:8080/goss/ncn-w001/ncn-smoke-tests", "",
		},
		{
			worker, "ncn-smoke-tests", map[string]csm.Override{"ncn-w002": {Goss: "http://10.1.1.1"}},
			"GET http://ncn-w001.hmn:8995/ncn-smoke-tests", "",
		},
		{
			worker, "ncn-smoke-tests", map[string]csm.Override{"ncn-w001": {Goss: "10.1.1.1:8080"}}, "",
			lifecycle.Invalid,
		},
		{
			worker, "ncn-smoke-tests", map[string]csm.Override{"ncn-w001": {Goss: "http://u:canary@h/"}}, "",
			lifecycle.Invalid,
		},
		{worker, "ncn-healthcheck-master", nil, "", lifecycle.NotFound},
		{worker, "ncn-upgrade-tests-worker", nil, "", lifecycle.NotFound},
		{worker, "../etc", nil, "", lifecycle.NotFound},
		{lifecycle.Node{Name: "ncn-w001@evil", Role: lifecycle.Worker}, "ncn-smoke-tests", nil, "", lifecycle.Invalid},
		{lifecycle.Node{Role: lifecycle.Worker}, "ncn-smoke-tests", nil, "", lifecycle.Invalid},
	} {
		t.Run(tt.node.Name+" "+tt.suite, func(t *testing.T) {
			seen := ""
			goss := csm.NewGoss(csm.Config{Nodes: tt.nodes, Tokens: noTokens{},
				HTTP: newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
					seen = r.Method + " " + r.URL.String()
					if r.Header.Get("Authorization") != "" {
						seen += " with a token"
					}
					_, _ = io.WriteString(w, passes)
				})})
			_, err := goss.Check(t.Context(), tt.node, tt.suite)
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.want, seen)
			require.NotContains(t, fmt.Sprint(err), "canary")
		})
	}
}

// noTokens must not be asked.
type noTokens struct{}

func (noTokens) Token(context.Context, bool) (lifecycle.Secret, error) {
	return lifecycle.NewSecret("canary"), nil
}

// Each answer gives the right result or error. Status 503 with goss results is a normal answer.
func TestGossAnswers(t *testing.T) {
	for _, tt := range []struct {
		name   string
		reply  cannedResponse
		failed int
		kind   lifecycle.Kind
	}{
		{"passes", cannedResponse{200, "", passes}, 0, ""},
		{"another media type", cannedResponse{200, "text/plain", passes}, 0, ""},
		{"fails, 503", cannedResponse{503, "", fails}, 1, ""},
		{"fails, 200", cannedResponse{200, "", fails}, 1, ""},
		{"503 without words", cannedResponse{503, "", ""}, 0, lifecycle.Unavailable},
		{"503 of a proxy", cannedResponse{503, "text/html", htmlPage}, 0, lifecycle.Unavailable},
		{"503, cut", cannedResponse{503, "", fails[:20]}, 0, lifecycle.Unavailable},
		{"500", cannedResponse{500, "", `{"title":"x"}`}, 0, lifecycle.Unavailable},
		{"502", cannedResponse{502, "", ""}, 0, lifecycle.Unavailable},
		{"404", cannedResponse{404, "text/plain", "404 page not found"}, 0, lifecycle.NotFound},
		{"301", cannedResponse{301, "", passes}, 0, lifecycle.Internal},
		{"401", cannedResponse{401, "", passes}, 0, lifecycle.Internal},
		{"204", cannedResponse{204, "", ""}, 0, lifecycle.Internal},
		{"a page", cannedResponse{200, "text/html", htmlPage}, 0, lifecycle.Internal},
		{"nothing", cannedResponse{200, "", ""}, 0, lifecycle.Internal},
		{
			"no tests", cannedResponse{200, "", `{"results":null,"summary":{"test-count":0,"failed-count":0}}`}, 0,
			lifecycle.Internal,
		},
		{"too large", cannedResponse{200, "", strings.Repeat(" ", 8<<20) + passes}, 0, lifecycle.Internal},
		{"too large, 503", cannedResponse{503, "", strings.Repeat(" ", 8<<20) + passes}, 0, lifecycle.Internal},
	} {
		t.Run(tt.name, func(t *testing.T) {
			goss := csm.NewGoss(csm.Config{HTTP: newHandlerClient(tt.reply.writeResponse)})
			a, err := goss.Check(t.Context(), worker, "ncn-smoke-tests")
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			failed := 0
			for _, test := range a.Tests {
				if test.Failed() {
					failed++
				}
			}
			require.Equal(t, tt.failed, failed)
			if err == nil {
				require.Len(t, a.Tests, 1)
				require.False(t, a.Requested.IsZero())
			}
		})
	}
}

// Redirects are not followed, because another server cannot speak for the node.
func TestGossFollowsNoRedirect(t *testing.T) {
	asked := 0
	goss := csm.NewGoss(csm.Config{HTTP: newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
		asked++
		http.Redirect(w, r, "http://elsewhere/", http.StatusFound)
	})})
	_, err := goss.Check(t.Context(), worker, "ncn-smoke-tests")
	require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
	require.Equal(t, 1, asked)
}

// The time of the request is given by the node's clock, even if that clock is wrong.
func TestGossClocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const skew = -3 * time.Hour
		serve := func(date bool) ncn.Answer {
			start := time.Now().Add(skew) // the tests begin in the moment in which they are asked for
			goss := csm.NewGoss(csm.Config{HTTP: newHandlerClient(func(w http.ResponseWriter, _ *http.Request) {
				time.Sleep(1700 * time.Millisecond)
				if date {
					w.Header().Set("Date", time.Now().Add(skew).UTC().Format(http.TimeFormat))
				}
				_, _ = io.WriteString(w, strings.Replace(passes, `"title"`,
					`"start-time":"`+start.Format(time.RFC3339Nano)+`","title"`, 1))
			})})
			a, err := goss.Check(t.Context(), worker, "ncn-smoke-tests")
			require.NoError(t, err)
			return a
		}
		for range 10 {
			a := serve(true)
			require.False(t, a.Started.Before(a.Requested), "%v is not before %v", a.Started, a.Requested)
			require.Less(t, a.Started.Sub(a.Requested), 2*time.Second)
			time.Sleep(137 * time.Millisecond)
		}
		require.Equal(t, skew, serve(false).Started.Sub(serve(false).Requested).Round(10*time.Second),
			"without a date the clocks are taken to agree")
	})
}

// Check ends at its deadline, and when the connection breaks.
func TestGossEndsOnDeadlineOrDisconnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := &http.Client{Transport: gossRoundTripFunc(func(r *http.Request) (*http.Response, error) {
			<-r.Context().Done()
			return nil, r.Context().Err()
		})}
		for want, cfg := range map[time.Duration]csm.Config{
			10 * time.Minute: {HTTP: hang},
			time.Second:      {HTTP: hang, Timeout: time.Second},
		} {
			start := time.Now()
			_, err := csm.NewGoss(cfg).Check(t.Context(), worker, "ncn-smoke-tests")
			require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, want, time.Since(start))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := csm.NewGoss(csm.Config{HTTP: hang}).Check(ctx, worker, "ncn-smoke-tests")
		require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err))
		cancel()
		_, err = csm.NewGoss(csm.Config{HTTP: hang}).Check(ctx, worker, "ncn-smoke-tests")
		require.Error(t, err)
	})
	for name, do := range map[string]gossRoundTripFunc{
		"refused": func(*http.Request) (*http.Response, error) { return nil, errors.New("connection refused") },
		"cut": func(*http.Request) (*http.Response, error) {
			return &http.Response{
				StatusCode: http.StatusOK, Header: http.Header{},
				Body: io.NopCloser(io.MultiReader(strings.NewReader(passes[:9]), brokenReader{})),
			}, nil
		},
	} {
		_, err := csm.NewGoss(csm.Config{HTTP: &http.Client{Transport: do}}).Check(t.Context(), worker,
			"ncn-smoke-tests")
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), name)
	}
}

type gossRoundTripFunc func(*http.Request) (*http.Response, error)

func (f gossRoundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

type brokenReader struct{}

func (brokenReader) Read([]byte) (int, error) { return 0, io.ErrUnexpectedEOF }

// FuzzGoss checks that any answer gives test results or an error of a documented kind.
func FuzzGoss(f *testing.F) {
	for _, status := range []int{200, 404, 500, 503} {
		f.Add(status, passes)
		f.Add(status, fails)
		f.Add(status, htmlPage)
	}
	f.Fuzz(func(t *testing.T, status int, body string) {
		if status < 200 || status > 599 {
			return
		}
		a, err := csm.NewGoss(csm.Config{HTTP: newHandlerClient(cannedResponse{status, "", body}.writeResponse)}).Check(
			t.Context(), worker, "ncn-smoke-tests")
		if err != nil {
			require.Contains(t, []lifecycle.Kind{lifecycle.Internal, lifecycle.NotFound, lifecycle.Unavailable},
				lifecycle.KindOf(err))
			require.Empty(t, a.Tests)
			return
		}
		require.NotEmpty(t, a.Tests)
		require.Empty(t, cmp.Diff(status == 200 || status >= 500, true))
	})
}

// This example runs the health checks of a worker.
func ExampleGoss() {
	goss := csm.NewGoss(csm.Config{HTTP: newHandlerClient(cannedResponse{503, "", fails}.writeResponse)})
	answer, err := goss.Check(context.Background(), lifecycle.Node{Name: "ncn-w001", Role: lifecycle.Worker},
		"ncn-healthcheck-worker")
	for _, test := range answer.Tests {
		fmt.Println(test.Title, test.Passed, test.Message)
	}
	fmt.Println(err)
	// Output:
	// t false no
	// <nil>
}
