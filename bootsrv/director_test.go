package bootsrv_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// echoDirector echoes each request, and allows only 10.0.0.1 to use the other endpoints.
type echoDirector struct{}

func (echoDirector) Respond(_ context.Context, r bootsrv.BootRequest) ([]byte, string, error) {
	if r.Path == "wait" {
		return nil, "", bootsrv.ErrRetryLater
	}
	return fmt.Appendf(nil, "%s %s %s", r.Method, r.Path, r.From), "", nil
}

func (echoDirector) Identify(_ context.Context, from netip.Addr) (*bootsrv.Node, error) {
	if from.String() != "10.0.0.1" {
		return nil, lifecycle.Denied.Errorf("no order")
	}
	attributes := map[string]string{bootsrv.AttrIgnition: "node.ign", "role": "ordered"}
	return &bootsrv.Node{Name: "n1", Attributes: attributes}, nil
}

func TestDirectorHonorsProxiesAndAllowList(t *testing.T) {
	s := newCoreServer(t, func(c *bootsrv.Config) {
		c.Director = echoDirector{}
		c.Proxies = []netip.Prefix{netip.MustParsePrefix("10.9.0.1/32")}
		c.Allow = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")}
	})

	requireResponse(t, s.get("10.9.0.1", "/boot/a/b", "X-Forwarded-For", "10.0.0.2"), http.StatusOK, "GET a/b 10.0.0.2")
	require.Equal(t, http.StatusForbidden, s.get("10.8.0.1", "/boot/ipxe", "X-Forwarded-For", "10.0.0.2").Code)
	require.Equal(t, http.StatusMethodNotAllowed, s.sendRequest("HEAD", "10.0.0.1", "/boot/ipxe").Code)
	require.Equal(t, http.StatusServiceUnavailable, s.get("10.0.0.1", "/boot/wait").Code)
	require.Equal(t, http.StatusNotFound, newCoreServer(t, nil).get("10.0.0.1", "/boot/ipxe").Code)
}

func TestDirectorGuardsAllOtherEndpoints(t *testing.T) {
	s := newCoreServer(t, func(c *bootsrv.Config) { c.Director = echoDirector{} })
	paths := []string{
		"/kickstart/raw.ks", "/api/v1/kickstart/large.ks", "/ztp/script", "/ignition/u1", "/ignition/u2",
		"/ignition/bin", "/install/client/installer", "/install/client/download/a.rpm",
	}
	for _, path := range paths {
		t.Run(path, func(t *testing.T) {
			require.Equal(t, http.StatusForbidden, s.get("10.0.0.2", path).Code)
		})
	}

	requireResponse(t, s.get("10.0.0.1", "/kickstart/node.ign"), http.StatusOK, "n1 is ordered")
	require.Contains(t, s.get("10.0.0.1", "/ignition/u1").Body.String(), "n1 is ordered")
	require.Equal(t, http.StatusForbidden, s.get("10.0.0.1", "/ignition/u2").Code)
}

func TestRenderReturnsWhatTheNodeGets(t *testing.T) {
	cfg := bootsrv.Config{Content: coreFiles(), BaseURL: "https://head", Director: echoDirector{}}
	node := &bootsrv.Node{Name: "n7", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.7")}}

	f, err := bootsrv.Render(t.Context(), cfg, node, "host.ks")

	require.NoError(t, err)
	text, err := io.ReadAll(f.Body)
	require.NoError(t, err)
	require.Equal(t, "host n7 of https://head at 10.0.0.7", string(text))

	tests := map[string]lifecycle.Kind{
		"large.ks":                    "",
		"broken.ks":                   lifecycle.Precondition,
		"absent":                      lifecycle.NotFound,
		"host.ks.tmpl":                lifecycle.NotFound,
		"../ignition/x86_64/ignition": lifecycle.NotFound,
	}
	for name, want := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := bootsrv.Render(t.Context(), cfg, node, name)
			require.Equal(t, want, lifecycle.KindOf(err))
		})
	}
}

// SECURITY.md states these numbers.
func TestStalledRequestsOfFewerThan128AddressesKeepNoNodeFromBooting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCoreServer(t, func(c *bootsrv.Config) { c.Director = echoDirector{} })
		body, sender := io.Pipe()
		var stalled sync.WaitGroup
		defer stalled.Wait()
		defer sender.Close()

		for i := range 127 * 64 {
			r := httptest.NewRequest(http.MethodPost, "/boot/ask", body)
			r.RemoteAddr = fmt.Sprintf("10.1.0.%d:1", i/64)
			stalled.Go(func() { s.ServeHTTP(httptest.NewRecorder(), r) })
		}
		synctest.Wait()

		require.Equal(t, http.StatusServiceUnavailable, s.get("10.1.0.0", "/boot/ipxe").Code)
		require.Equal(t, http.StatusOK, s.get("10.0.0.1", "/boot/ipxe").Code)
	})
}
