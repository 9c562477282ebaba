package redfish_test

import (
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/redfish"
)

// H3C's HDM 3.57 is such a BMC (mrlhansen/idrac_exporter, issue 204).
func TestPinnedBMCWithOnlyRSAKeyExchangeCanBeUsed(t *testing.T) {
	for _, suite := range []uint16{tls.TLS_RSA_WITH_AES_256_GCM_SHA384, tls.TLS_RSA_WITH_AES_128_CBC_SHA} {
		t.Run(tls.CipherSuiteName(suite), func(t *testing.T) {
			state, err := readStateWithSuite(t, suite, nil)

			require.NoError(t, err)
			require.Equal(t, power.On, state)
		})
	}
}

func TestOwnCipherSuitesAreKept(t *testing.T) {
	own := &tls.Config{CipherSuites: []uint16{tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384}}
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: own}}

	_, err := readStateWithSuite(t, tls.TLS_RSA_WITH_AES_256_GCM_SHA384, client)

	require.ErrorContains(t, err, "handshake")
}

// readStateWithSuite reads the power state from a pinned BMC that has only one cipher suite.
func readStateWithSuite(t *testing.T, suite uint16, client *http.Client) (power.State, error) {
	t.Helper()
	documents := map[string]string{
		"/redfish/v1/":          `{"Systems": {"@odata.id": "/redfish/v1/Systems"}}`,
		"/redfish/v1/Systems":   `{"Members": [{"@odata.id": "/redfish/v1/Systems/1"}]}`,
		"/redfish/v1/Systems/1": `{"PowerState": "On"}`,
	}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, documents[r.URL.Path])
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{
		MaxVersion:   tls.VersionTLS12,
		CipherSuites: []uint16{suite},
	}
	server.StartTLS()
	defer server.Close()

	ctl := redfish.New(redfish.Config{
		HTTP: client,
		Pins: map[string][]string{"bmc1": {fmt.Sprintf("%x", sha256.Sum256(server.Certificate().Raw))}},
		Credentials: lifecycle.StaticCredentials{
			"bmc/bmc1": {Username: "root", Password: lifecycle.NewSecret("example-password")},
		},
	})
	defer ctl.Close()

	return ctl.State(t.Context(), power.BMC{Name: "bmc1", Host: server.Listener.Addr().String()})
}
