package fakehttp_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
)

const bootParametersPath = "/boot/v1/bootparameters"

func startTestServer(t *testing.T, cfg fakehttp.Config) *httptest.Server {
	t.Helper()
	if cfg.Cluster == nil {
		cfg.Cluster = fakes.New(fakes.Layout{Masters: 1, Workers: 1, Release: fakes.CSM16})
	}
	server := httptest.NewServer(fakehttp.New(cfg))
	t.Cleanup(server.Close)
	return server
}

// sendRequest sends one request straight to the handler, without a network.
func sendRequest(h http.Handler, method, path, body string, header ...string) (status int, text string) {
	req := httptest.NewRequestWithContext(context.Background(), method, path, strings.NewReader(body))
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, req)
	return w.Code, w.Body.String()
}

// TestLostUpdates is section B of the recorded exchanges: every writer gets 200, but some changes
// are lost.
func TestLostUpdates(t *testing.T) {
	const writers = 200
	meet := make(chan struct{})
	waitForSecondReader := func() { // makes two writers read before either of them stores
		select {
		case meet <- struct{}{}:
		case <-meet:
		}
	}
	server := startTestServer(t, fakehttp.WithBeforeStore(fakehttp.Config{Bare: true}, waitForSecondReader))
	send := func(method, body string) {
		req, err := http.NewRequest(method, server.URL+bootParametersPath, strings.NewReader(body))
		if err != nil {
			t.Error(err)
			return
		}
		res, err := server.Client().Do(req)
		if err != nil {
			t.Error(err)
			return
		}
		_ = res.Body.Close()
		if res.StatusCode != http.StatusOK {
			t.Errorf("%s %s: %s", method, body, res.Status)
		}
	}
	send(http.MethodPut, `{"hosts":["Global"],"cloud-init":{"meta-data":{"first":true}}}`)

	var wg sync.WaitGroup
	for i := range writers {
		wg.Go(func() {
			send(http.MethodPatch, fmt.Sprintf(`{"hosts":["Global"],"cloud-init":{"meta-data":{"key-%d":true}}}`, i))
		})
	}
	wg.Wait()

	res, err := server.Client().Get(server.URL + bootParametersPath + "?name=Global")
	require.NoError(t, err)
	defer res.Body.Close()
	var entries []membss.BootParams
	require.NoError(t, json.NewDecoder(res.Body).Decode(&entries))
	survived := len(entries[0].CloudInit.MetaData) - 1
	t.Logf("%d of %d keys survived", survived, writers)
	require.Less(t, survived, writers)
	require.Positive(t, survived)
}

func TestTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := fakehttp.New(fakehttp.Config{
			Cluster: fakes.New(fakes.Layout{Workers: 1}), ClientSecret: lifecycle.NewSecret("s3cr3t"),
			RequireToken: true,
		})
		form := func(kv ...string) (int, map[string]any) {
			values := url.Values{}
			for i := 0; i < len(kv); i += 2 {
				values.Set(kv[i], kv[i+1])
			}
			status, text := sendRequest(h, http.MethodPost, fakehttp.TokenPath, values.Encode(), "Content-Type",
				"application/x-www-form-urlencoded")
			var response map[string]any
			require.NoError(t, json.Unmarshal([]byte(text), &response))
			return status, response
		}

		refused := []struct {
			id, secret, grant string
			status            int
			code              string
		}{
			{
				id:     "admin-client",
				secret: "wrong",
				grant:  "client_credentials",
				status: 401,
				code:   "unauthorized_client",
			},
			{id: "admin-client", grant: "client_credentials", status: 401, code: "unauthorized_client"},
			{id: "somebody", secret: "s3cr3t", grant: "client_credentials", status: 401, code: "invalid_client"},
			{id: "admin-client", secret: "s3cr3t", grant: "password", status: 400, code: "unsupported_grant_type"},
			{id: "admin-client", secret: "s3cr3t", status: 400, code: "invalid_request"},
		}
		for _, tc := range refused {
			status, response := form("client_id", tc.id, "client_secret", tc.secret, "grant_type", tc.grant)
			require.Equal(t, tc.status, status)
			require.Equal(t, tc.code, response["error"])
			require.NotEmpty(t, response["error_description"])
		}

		status, response := form("client_id", "admin-client", "client_secret", "s3cr3t", "grant_type",
			"client_credentials")
		require.Equal(t, 200, status)
		require.EqualValues(t, 300, response["expires_in"])
		require.Equal(t, "Bearer", response["token_type"])
		token := response["access_token"].(string)
		_, another := form("client_id", "admin-client", "client_secret", "s3cr3t", "grant_type", "client_credentials")
		require.NotEqual(t, token, another["access_token"])

		for _, path := range []string{"/apis/bss" + bootParametersPath, "/apis/sls/v1/search/hardware?class=River"} {
			status, text := sendRequest(h, http.MethodGet, path, "")
			require.Equal(t, 401, status)
			require.Equal(t, "Jwt is missing", text)
			status, text = sendRequest(h, http.MethodGet, path, "", "Authorization", "Bearer x")
			require.Equal(t, 401, status)
			require.Equal(t, "Jwt verification fails", text)
			status, _ = sendRequest(h, http.MethodGet, path, "", "Authorization", "Bearer "+token)
			require.Equal(t, 200, status)
		}

		status, _ = sendRequest(h, http.MethodGet, "/meta-data", "", "X-Forwarded-For", "10.252.1.4")
		require.Equal(t, 200, status, "a node that boots has no token")

		time.Sleep(5 * time.Minute) // the token expires
		status, text := sendRequest(h, http.MethodGet, "/apis/bss"+bootParametersPath, "", "Authorization",
			"Bearer "+token)
		require.Equal(t, 401, status)
		require.Equal(t, "Jwt is expired", text)
	})

	h := fakehttp.New(fakehttp.Config{Cluster: fakes.New(fakes.Layout{})})
	status, _ := sendRequest(h, http.MethodPost, fakehttp.TokenPath,
		"grant_type=client_credentials&client_id=admin-client&client_secret=",
		"Content-Type", "application/x-www-form-urlencoded")
	require.Equal(t, 401, status, "without a configured secret, no token is issued")
	status, _ = sendRequest(h, http.MethodGet, fakehttp.TokenPath, "")
	require.Equal(t, 405, status)
}

func TestFaultsOnTheWire(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	server := startTestServer(t, fakehttp.Config{Cluster: cluster})
	const node = "x3000c0s1b0n0"
	do := func(method, path, body string) (int, error) {
		req, err := http.NewRequest(method, server.URL+path, strings.NewReader(body))
		require.NoError(t, err)
		res, err := server.Client().Do(req)
		if err != nil {
			return 0, err
		}
		defer res.Body.Close()
		_, _ = io.Copy(io.Discard, res.Body)
		return res.StatusCode, nil
	}
	params := func() string {
		e, err := cluster.BSS().Get(t.Context(), node)
		require.NoError(t, err)
		return e.Params
	}

	cluster.Fail(fakes.BSSPatch.On("ncn-w001"), lifecycle.Unavailable)
	status, err := do(http.MethodPatch, "/apis/bss"+bootParametersPath, `{"hosts":["`+node+`"],"params":"one=1"}`)
	require.NoError(t, err)
	require.Equal(t, 503, status)
	require.NotEqual(t, "one=1", params())

	cluster.LoseReply(fakes.BSSPatch.On("ncn-w001"))
	_, err = do(http.MethodPatch, "/apis/bss"+bootParametersPath, `{"hosts":["`+node+`"],"params":"two=2"}`)
	require.ErrorIs(t, err, io.EOF, "the response is lost")
	require.Equal(t, "two=2", params(), "the effect happened")

	cluster.Ignore(fakes.Match{Op: fakes.BSSPut})
	status, err = do(http.MethodPut, "/apis/bss"+bootParametersPath, `{"hosts":["`+node+`"],"params":"three=3"}`)
	require.NoError(t, err)
	require.Equal(t, 200, status)
	require.Equal(t, "two=2", params())

	cluster.Fail(fakes.Match{Op: fakes.InventoryRead}, lifecycle.Denied)
	status, err = do(http.MethodGet, "/apis/sls/v1/search/hardware?extra_properties.Role=Management", "")
	require.NoError(t, err)
	require.Equal(t, 403, status)
	require.Empty(t, cluster.UnfiredFaults())

	var details []string
	for _, call := range cluster.Calls() {
		details = append(details, fmt.Sprint(call.Op, " ", call.Host, " ", call.Detail))
	}
	require.Equal(t, []string{"bss.patch ncn-w001 two=2"}, details, "only one write has taken effect")
}

func TestOnEvent(t *testing.T) {
	var mu sync.Mutex
	var events []fakehttp.Event
	h := fakehttp.New(fakehttp.Config{
		Cluster: fakes.New(fakes.Layout{Workers: 1}), ClientSecret: lifecycle.NewSecret("s3cr3t"),
		OnEvent: func(e fakehttp.Event) { mu.Lock(); defer mu.Unlock(); events = append(events, e) },
	})

	const formType = "application/x-www-form-urlencoded"
	sendRequest(h, "PATCH", "/apis/bss"+bootParametersPath, `{"hosts":["x3000c0s1b0n0"], "params":"a=b"}`)
	sendRequest(h, "GET", "/apis/bss"+bootParametersPath+"?name=nosuch", "")
	sendRequest(h, "POST", fakehttp.TokenPath,
		"client_id=admin-client&client_secret=s3cr3t&grant_type=client_credentials", "Content-Type", formType)
	const withPassword = `{"hosts":["x3000c0s1b0n0"],` +
		`"cloud-init":{"user-data":{"n":12345678901234567890,"users":[{"Passwd":"s3cr3t"}]}}}`
	sendRequest(h, "PATCH", "/apis/bss"+bootParametersPath, withPassword)
	sendRequest(h, "PUT", "/apis/bss"+bootParametersPath, `{"password":"s3cr3t`)

	var got []string
	for _, e := range events {
		require.False(t, e.Time.IsZero())
		got = append(got, fmt.Sprintf("%s %s %d %s", e.Method, e.Path, e.Status, e.Body))
	}
	require.Equal(t, []string{
		`PATCH /apis/bss/boot/v1/bootparameters 200 {"hosts":["x3000c0s1b0n0"], "params":"a=b"}`,
		`GET /apis/bss/boot/v1/bootparameters?name=nosuch 404 `,
		`POST /keycloak/realms/shasta/protocol/openid-connect/token 200 client_id=admin-client&client_secret=%5Bredacted%5D&grant_type=client_credentials`,
		`PATCH /apis/bss/boot/v1/bootparameters 200 {"cloud-init":{"user-data":{"n":12345678901234567890,"users":[{"Passwd":"[redacted]"}]}},"hosts":["x3000c0s1b0n0"]}`,
		`PUT /apis/bss/boot/v1/bootparameters 400 [19 bytes that cannot be parsed]`,
	}, got)
}

func TestSLSOfTheCluster(t *testing.T) {
	h := fakehttp.New(fakehttp.Config{Cluster: fakes.New(fakes.Layout{Masters: 1, Workers: 1, Storage: 1})})

	status, text := sendRequest(h, http.MethodGet, "/apis/sls/v1/search/hardware?extra_properties.Role=Management", "")

	require.Equal(t, 200, status)
	nodes, err := fakes.NodesFromSLS(strings.NewReader(text))
	require.NoError(t, err)
	want, err := fakes.New(fakes.Layout{Masters: 1, Workers: 1, Storage: 1}).Nodes(t.Context())
	require.NoError(t, err)
	require.Equal(t, want, nodes)

	const search = "/apis/sls/v1/search/hardware"
	matchesByQuery := map[string]int{
		"extra_properties.SubRole=Worker&class=River": 1,
		"extra_properties.NID=100001":                 1,
		"parent=x3000c0s2b0":                          1,
		"type=comptype_node":                          3,
		"extra_properties.Aliases=ncn-w001":           0, // a list never matches
		"extra_properties.Role=Management&xname=x1":   0,
	}
	for query, want := range matchesByQuery {
		t.Run(query, func(t *testing.T) {
			status, text := sendRequest(h, http.MethodGet, search+"?"+query, "")

			require.Equal(t, 200, status)
			var found []any
			require.NoError(t, json.Unmarshal([]byte(text), &found))
			require.Len(t, found, want)
		})
	}

	for name, query := range map[string]string{"no condition": "", "no property name": "?extra_properties.=a"} {
		t.Run(name, func(t *testing.T) {
			status, text := sendRequest(h, http.MethodGet, search+query, "")

			require.Equal(t, 400, status, text)
		})
	}
}

// TestRealSystem loads the dumps of a real system, and checks that the server returns them.
func TestRealSystem(t *testing.T) {
	sls := readRecordedFile(t, "data/sls-management-ncns.json")
	entries := readRecordedFile(t, "data/bss-bootparameters.json")
	nodes, err := fakes.NodesFromSLS(strings.NewReader(string(sls)))
	require.NoError(t, err)
	cluster := fakes.NewCluster(t, fakes.Layout{Nodes: nodes})
	require.NoError(t, fakeaccess.ClusterOf(cluster).LoadBSS(strings.NewReader(string(entries))))
	h := fakehttp.New(fakehttp.Config{Cluster: cluster, SLS: sls})

	dumps := map[string]string{
		"/apis/sls/v1/search/hardware?extra_properties.Role=Management": string(sls),
		"/apis/bss" + bootParametersPath:                                string(entries),
	}
	for path, want := range dumps {
		status, text := sendRequest(h, http.MethodGet, path, "")
		require.Equal(t, 200, status)
		require.JSONEq(t, want, text)
	}

	_, text := sendRequest(h, http.MethodGet, "/user-data", "", "X-Forwarded-For", "10.0.0.1, 10.252.1.4")
	require.Contains(t, text, "#cloud-config\nhostname: ")

	status, text := sendRequest(h, http.MethodGet, "/apis/bss/boot/v1/bootscript?name=x3000c0s7b0n0", "")
	require.Equal(t, 404, status, text)
}

func TestBadConfig(t *testing.T) {
	status, text := sendRequest(fakehttp.New(fakehttp.Config{}), http.MethodGet, bootParametersPath, "")
	require.Equal(t, 500, status)
	require.Contains(t, text, "Cluster")

	h := fakehttp.New(fakehttp.Config{Cluster: fakes.New(fakes.Layout{}), SLS: []byte(`{`)})
	status, text = sendRequest(h, http.MethodGet, "/apis/sls/v1/search/hardware?class=River", "")
	require.Equal(t, 500, status)
	require.Contains(t, text, "Config.SLS")
}

// TestDisabledEndpoint is section C of the recorded exchanges: BSS treats a node as unknown if its
// BMC is not in HSM.
func TestDisabledEndpoint(t *testing.T) {
	cluster := fakes.New(fakes.Layout{})
	require.NoError(t, fakeaccess.ClusterOf(cluster).LoadHSM(
		strings.NewReader(`{"Components":[{"ID":"x3000c0s7b0n0","Type":"Node","State":"Ready","NID":100004}]}`)))
	h := fakehttp.New(fakehttp.Config{Cluster: cluster, Bare: true, ChainURL: "http://127.0.0.1:27778"})
	status, _ := sendRequest(h, http.MethodPut, bootParametersPath,
		`{"hosts":["x3000c0s7b0n0"],"kernel":"http://127.0.0.1/k"}`)
	require.Equal(t, 200, status)

	status, script := sendRequest(h, http.MethodGet, "/boot/v1/bootscript?name=x3000c0s7b0n0", "")
	require.Equal(t, 200, status)
	const discoveryScript = `^#!ipxe\nsleep 1\nchain http://127.0.0.1:27778/boot/v1/bootscript` +
		`\?name=x3000c0s7b0n0&arch=\$\{buildarch\}&ts=\d+\n\n$`
	require.Regexp(t, discoveryScript, script)
	_, text := sendRequest(h, http.MethodGet, "/boot/v1/endpoint-history?name=x3000c0s7b0n0", "")
	require.Equal(t, "[]\n", text, "the discovery script does not count as a boot")

	status, script = sendRequest(h, http.MethodGet, "/boot/v1/bootscript?name=x3000c0s7b0n0&arch=x86_64", "")
	require.Equal(t, 200, status, "without an entry for unknown nodes, the node's own entry is used")
	require.Contains(t, script, "kernel --name kernel http://127.0.0.1/k xname=x3000c0s7b0n0 nid=100004 ")
}

func TestMetaDataOfRole(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	entries := map[string]map[string]any{
		"ncn-worker": {"from": "role", "both": map[string]any{"a": "role", "b": "role"}, "local-hostname": "role"},
		bss.Global:   {"k": "v"},
	}
	for host, meta := range entries {
		require.NoError(t, cluster.BSS().Put(t.Context(),
			bss.Entry{Hosts: []string{host}, CloudInit: bss.CloudInit{MetaData: meta}}))
	}
	require.NoError(t, cluster.BSS().Patch(t.Context(), bss.Patch{
		Host: "x3000c0s1b0n0", CloudInit: json.RawMessage(`{"meta-data":{"both":{"a":"node"}}}`),
	}))
	h := fakehttp.New(fakehttp.Config{Cluster: cluster})

	values := map[string]string{
		"from":           `"role"`,
		"both":           `{"a":"node","b":"role"}`,
		"local-hostname": `"ncn-w001"`,
		"shasta-type":    `"Management"`,
		"Global":         `{"k":"v"}`,
	}
	for key, want := range values {
		t.Run(key, func(t *testing.T) {
			status, text := sendRequest(h, http.MethodGet, "/meta-data?key="+key, "", "X-Forwarded-For", "10.252.1.4")
			require.Equal(t, 200, status, key)
			require.Equal(t, want+"\n", text, key)
		})
	}

	status, text := sendRequest(h, http.MethodGet, "/meta-data?key=instance-id", "", "X-Forwarded-For", "192.0.2.1")
	require.Equal(t, 200, status)
	require.Regexp(t, `^"default-[0-9a-f]{12}"\n$`, text, "a caller that is not known")

	status, _ = sendRequest(h, http.MethodPost, "/phone-home", `{}`, "X-Forwarded-For", "192.0.2.1")
	require.Equal(t, 404, status)
}

func FuzzBootParameters(f *testing.F) {
	for _, method := range []string{"PUT", "PATCH"} {
		f.Add(method, `{"hosts":["x3000c0s1b0n0"],"params":"a=b",`+
			`"cloud-init":{"meta-data":{"a":null,"b":{"c":[1,{}]}},"user-data":null}}`)
		f.Add(method, `{"macs":["00:00:00:00:00:01"],"nids":[100001,7],"kernel":"s3://k","initrd":"initrd"}`)
		f.Add(method, `{"hosts":["x3000c0s1b0n0","",null],"cloud-init":{"meta-data":[]}}`)
		f.Add(method, `null`)
		f.Add(method, `{"hosts":`)
	}

	f.Fuzz(func(t *testing.T, method, body string) {
		if method != "PUT" && method != "PATCH" {
			return
		}
		for _, openCHAMI := range []bool{false, true} {
			h := fakehttp.New(fakehttp.Config{
				Cluster: fakes.New(fakes.Layout{Workers: 1}), Bare: true, OpenCHAMI: openCHAMI,
				S3:      &fakehttp.S3{Endpoint: "http://s3"},
				OnEvent: func(fakehttp.Event) {},
			})

			switch status, text := sendRequest(h, method, bootParametersPath, body); status {
			case 200:
				if text != "" {
					t.Errorf("%d with a body: %q", status, text)
				}
			case 400, 404:
				if !json.Valid([]byte(text)) {
					t.Errorf("%d without a problem: %q", status, text)
				}
			default:
				t.Errorf("status %d: %s", status, text)
			}

			// Whatever was stored can be read, and booted.
			paths := []string{bootParametersPath, "/boot/v1/bootscript?name=x3000c0s1b0n0", "/meta-data", "/user-data"}
			for _, path := range paths {
				status, text := sendRequest(h, "GET", path, "", "X-Forwarded-For", "10.252.1.4")
				require.Contains(t, []int{http.StatusOK, http.StatusNotFound}, status, "%s: %s", path, text)
			}
		}
	})
}
