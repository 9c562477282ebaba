package bos_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus/bos"
)

// BOS of 2022 replaces a session of the same name, and reboots its nodes again. So a session whose
// response was lost is not sent again.
func TestStartAfterALostResponse(t *testing.T) {
	var sent atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodPost:
			sent.Add(1)
			panic(http.ErrAbortHandler)
		case r.URL.Path == "/v2/components":
			fmt.Fprint(w, `[]`)
		case sent.Load() == 0:
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprint(w, `{"title": "Session could not found.", "status": 404}`)
		default:
			fmt.Fprint(w, `{"name": "s1", "status": {"status": "running", "start_time": "2026-12-17T19:59:33"}}`)
		}
	}))
	defer server.Close()
	boot := bos.New(bos.Config{URL: server.URL})

	require.ErrorIs(t, boot.Start(t.Context(), "s1", "cos", []string{"x1000c0s0b0n0"}), lifecycle.Unknown)
	require.NoError(t, boot.Start(t.Context(), "s1", "cos", []string{"x1000c0s0b0n0"}))

	require.EqualValues(t, 1, sent.Load())
}

// A gateway that has no route to BOS for a moment does not mean that a session does not exist: its
// nodes would get jobs while they reboot.
func TestGatewayWithoutRoute(t *testing.T) {
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()

	_, err := bos.New(bos.Config{URL: web.URL}).Status(t.Context(), "s1", []string{"x1000c0s0b0n0"})

	require.ErrorIs(t, err, lifecycle.Unavailable)
}
