package redfishserver_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
	"github.com/ncnkit/lifecycle/power/redfish"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	bmc    = power.BMC{Name: "x3000c0s7b0"}
	secret = lifecycle.NewSecret("initial0")
)

// redfishFixture sends plain HTTP requests to a fake BMC, without this module's Redfish client.
type redfishFixture struct {
	t    *testing.T
	srv  *redfishserver.Server
	http *http.Client
}

func newRedfishFixture(
	t *testing.T, backend power.Controller, p redfishserver.Personality, change ...func(*redfishserver.Config),
) *redfishFixture {
	t.Helper()
	cfg := redfishserver.Config{BMC: bmc, Backend: backend, Username: "root", Password: secret, Personality: p}
	for _, f := range change {
		f(&cfg)
	}
	srv, err := redfishserver.Serve(cfg)
	require.NoError(t, err)

	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: srv.RootCAs()}}}
	t.Cleanup(func() {
		client.CloseIdleConnections()
		require.NoError(t, srv.Close())
		require.NoError(t, srv.Close(), "a second Close does nothing")
	})
	return &redfishFixture{t, srv, client}
}

// sendRequest sends a request of the form "METHOD path", and returns the status and the body. The
// status is 0 if there is no response.
func (f *redfishFixture) sendRequest(request, body string, headers ...string) (int, map[string]any) {
	f.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	req, err := http.NewRequestWithContext(f.t.Context(), method, "https://"+f.srv.Addr()+path, strings.NewReader(body))
	require.NoError(f.t, err)
	req.SetBasicAuth("root", secret.Reveal())
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
	}

	resp, err := f.http.Do(req)
	if err != nil {
		return 0, nil
	}
	defer resp.Body.Close()

	var out map[string]any
	_ = json.NewDecoder(resp.Body).Decode(&out)
	return resp.StatusCode, out
}

const getSystemRequest = "GET /redfish/v1/Systems/1"

// Each personality shows its quirk to a plain HTTP client.
func TestRedfishPersonalities(t *testing.T) {
	const (
		reset         = "POST /redfish/v1/Systems/1/Actions/ComputerSystem.Reset"
		patch         = "PATCH /redfish/v1/Systems/1"
		patchSettings = "PATCH /redfish/v1/Systems/1/SD"
		once          = `{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideTarget":"Pxe","BootSourceOverrideMode":"UEFI"}}`
		noMode        = `{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideTarget":"Pxe"}}`
		off           = `{"ResetType":"ForceOff"}`
	)
	type quirks = redfishserver.Personality
	// The machine is on and has no boot override. It must stay so, unless a case says otherwise.
	tests := map[string]struct {
		quirks                  quirks
		request, body           string
		headers                 []string
		wantStatus              int
		wantPower, wantOverride string
	}{
		"powers off":                {request: reset, body: off, wantStatus: 204, wantPower: "Off"},
		"stores an override":        {request: patch, body: once, wantStatus: 204, wantOverride: "Once"},
		"PowerCycle is not offered": {request: reset, body: `{"ResetType":"PowerCycle"}`, wantStatus: 400},
		"malformed JSON":            {request: reset, body: `{`, wantStatus: 400},
		"no settings object":        {request: patchSettings, body: once, wantStatus: 404},

		"ignores a reset":     {quirks: quirks{IgnoresWrites: true}, request: reset, body: off, wantStatus: 204},
		"ignores an override": {quirks: quirks{IgnoresWrites: true}, request: patch, body: once, wantStatus: 204},
		"always reports On":   {quirks: quirks{FixedPowerState: power.On}, request: reset, body: off, wantStatus: 204},
		"delays a reset":      {quirks: quirks{WriteDelay: time.Hour}, request: reset, body: off, wantStatus: 204},
		"reset type is not implemented": {
			quirks: quirks{NotImplemented: []string{"ForceOff"}}, request: reset, body: off, wantStatus: 501,
		},
		"reset type is not listed": {
			quirks: quirks{ResetTypes: []string{"On"}}, request: reset, body: off, wantStatus: 400,
		},
		"already on": {
			quirks: quirks{AlreadyIs409: true}, request: reset, body: `{"ResetType":"On"}`, wantStatus: 409,
		},
		"responds with a task": {
			quirks: quirks{HasTasks: true}, request: reset, body: off, wantStatus: 202, wantPower: "Off",
		},
		"stores Once as Continuous": {
			quirks: quirks{OnceIsContinuous: true}, request: patch, body: once,
			wantStatus: 204, wantOverride: "Continuous",
		},
		"missing If-Match": {quirks: quirks{WantsIfMatch: true}, request: patch, body: once, wantStatus: 428},
		"stale If-Match": {
			quirks: quirks{WantsIfMatch: true}, request: patch, body: once, headers: []string{`If-Match: "7"`},
			wantStatus: 412,
		},
		"current If-Match": {
			quirks: quirks{WantsIfMatch: true}, request: patch, body: once, headers: []string{`If-Match: "0"`},
			wantStatus: 204, wantOverride: "Once",
		},
		"rejects the mode": {quirks: quirks{RejectsMode: true}, request: patch, body: once, wantStatus: 400},
		"accepts an override without the mode": {
			quirks: quirks{RejectsMode: true}, request: patch, body: noMode, wantStatus: 204, wantOverride: "Once",
		},
		"requires the mode": {quirks: quirks{WantsMode: true}, request: patch, body: noMode, wantStatus: 400},
		"requires the settings object": {
			quirks: quirks{WantsSettings: true}, request: patch, body: once, wantStatus: 405,
		},
		"settings have no effect before the next reset": {
			quirks: quirks{WantsSettings: true}, request: patchSettings, body: once, wantStatus: 204,
		},
		"overrides are not implemented": {
			quirks: quirks{NotImplemented: []string{"Boot"}}, request: patch, body: once, wantStatus: 501,
		},
		"power state is null for one read": {
			quirks: quirks{PowerStates: []string{"null"}}, request: getSystemRequest, wantStatus: 200,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f := newRedfishFixture(t, &powertest.Machine{Initial: power.On}, tt.quirks)

			status, _ := f.sendRequest(tt.request, tt.body, tt.headers...)

			require.Equal(t, tt.wantStatus, status)
			_, system := f.sendRequest(getSystemRequest, "")
			boot, ok := system["Boot"].(map[string]any)
			require.True(t, ok)
			require.Equal(t, cmp.Or(tt.wantPower, "On"), system["PowerState"])
			require.Equal(t, cmp.Or(tt.wantOverride, "Disabled"), boot["BootSourceOverrideEnabled"])
		})
	}
}

// Fields that a PATCH does not contain stay unchanged.
func TestRedfishPatchKeepsTheRest(t *testing.T) {
	steps := []struct {
		body string
		want []any // enabled, target and mode
	}{
		{
			`{"Boot":{"BootSourceOverrideEnabled":"Continuous","BootSourceOverrideTarget":"Pxe","BootSourceOverrideMode":"UEFI"}}`,
			[]any{"Continuous", "Pxe", "UEFI"},
		},
		{`{"Boot":{"BootSourceOverrideTarget":"Hdd"}}`, []any{"Continuous", "Hdd", "UEFI"}},
		{
			`{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideTarget":"Pxe"}}`,
			[]any{"Once", "Pxe", "UEFI"},
		},
		{`{"Boot":{"BootSourceOverrideMode":"Legacy"}}`, []any{"Once", "Pxe", "Legacy"}},
		{`{"Boot":{"BootSourceOverrideEnabled":"Disabled"}}`, []any{"Disabled", "None", "Legacy"}},
	}
	tests := map[string]struct {
		path        string
		personality redfishserver.Personality
	}{
		"System":   {path: "/redfish/v1/Systems/1"},
		"settings": {path: "/redfish/v1/Systems/1/SD", personality: redfishserver.Personality{WantsSettings: true}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f := newRedfishFixture(t, &powertest.Machine{}, tt.personality)

			for _, step := range steps {
				status, _ := f.sendRequest("PATCH "+tt.path, step.body)

				require.Equal(t, 204, status)
				_, doc := f.sendRequest("GET "+tt.path, "")
				boot, _ := doc["Boot"].(map[string]any)
				got := []any{
					boot["BootSourceOverrideEnabled"], boot["BootSourceOverrideTarget"], boot["BootSourceOverrideMode"],
				}
				require.Equal(t, step.want, got, step.body)
			}
		})
	}
}

// A client waits for the BMC to boot, logs in, reads with the session's token, and logs out.
func TestRedfishUsers(t *testing.T) {
	f := newRedfishFixture(t, &powertest.Machine{}, redfishserver.Personality{
		SessionOnly: true, Sessions: 1, Booting: 1, PowerStates: []string{"null", "PoweringOn"},
	})

	status, _ := f.sendRequest("GET /redfish/v1/", "")
	require.Equal(t, 503, status, "the BMC is still booting")
	status, _ = f.sendRequest("GET /redfish/v1/", "")
	require.Equal(t, 200, status)
	status, _ = f.sendRequest(getSystemRequest, "")
	require.Equal(t, 401, status, "no basic authentication")

	const login, good = "POST /redfish/v1/SessionService/Sessions", `{"UserName":"root","Password":"initial0"}`
	status, _ = f.sendRequest(login, `{"UserName":"root","Password":"wrong"}`)
	require.Equal(t, 401, status)
	status, doc := f.sendRequest(login, good)
	require.Equal(t, 201, status)
	status, _ = f.sendRequest(login, good)
	require.Equal(t, 503, status, "one session only")

	for _, want := range []any{nil, "PoweringOn", "Off"} {
		_, sys := f.sendRequest(getSystemRequest, "", "X-Auth-Token: token-1")
		require.Equal(t, want, sys["PowerState"])
	}

	status, _ = f.sendRequest(fmt.Sprint("DELETE ", doc["@odata.id"]), "", "X-Auth-Token: token-1")
	require.Equal(t, 204, status)
	require.Zero(t, f.srv.SessionCount())
	status, _ = f.sendRequest(getSystemRequest, "", "X-Auth-Token: token-1")
	require.Equal(t, 401, status)
}

// Backend errors become HTTP statuses or a lost response.
func TestRedfishErrors(t *testing.T) {
	tests := map[lifecycle.Kind]struct {
		status int
		isLost bool
	}{
		lifecycle.Precondition: {status: 409},
		lifecycle.Invalid:      {status: 400},
		lifecycle.Denied:       {status: 403},
		lifecycle.Conflict:     {status: 423},
		lifecycle.NotFound:     {status: 404},
		lifecycle.Unavailable:  {status: 503},
		lifecycle.Internal:     {status: 500},
		lifecycle.Unknown:      {isLost: true},
	}
	for kind, want := range tests {
		t.Run(string(kind), func(t *testing.T) {
			m := &powertest.Machine{Hook: func(context.Context, powertest.Call) (bool, error) {
				return true, kind.Errorf("no")
			}}
			var seen []redfishserver.Event
			f := newRedfishFixture(t, m, redfishserver.Personality{}, func(c *redfishserver.Config) {
				c.OnEvent = func(e redfishserver.Event) { seen = append(seen, e) }
			})

			status, _ := f.sendRequest("POST /redfish/v1/Systems/1/Actions/ComputerSystem.Reset", `{"ResetType":"On"}`)

			require.Equal(t, want.status, status)
			require.Len(t, m.RecordedActions(), 1)
			require.Len(t, seen, 1)
			require.Equal(t, want.isLost, seen[0].Lost)
		})
	}
}

func TestServeRedfishInvalid(t *testing.T) {
	tests := map[string]redfishserver.Config{
		"no backend":  {Username: "root", Password: secret},
		"no user":     {Backend: &powertest.Machine{}, Password: secret},
		"no password": {Backend: &powertest.Machine{}, Username: "root"},
	}
	for name, cfg := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := redfishserver.Serve(cfg)
			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}

	t.Run("port out of range", func(t *testing.T) {
		_, err := redfishserver.Serve(redfishserver.Config{
			Addr: "127.0.0.1:99999", Backend: &powertest.Machine{}, Username: "root", Password: secret,
		})
		require.ErrorIs(t, err, lifecycle.Unavailable)
	})
}

func ExampleServe() {
	root := lifecycle.Credential{Username: "root", Password: lifecycle.NewSecret("initial0")}
	machine := &powertest.Machine{}
	srv, err := redfishserver.Serve(redfishserver.Config{
		BMC: power.BMC{Name: "x3000c0s7b0"}, Backend: machine, Username: root.Username, Password: root.Password,
		Personality: redfishserver.Personality{ResetTypes: []string{"ForceOn", "ForceOff"}},
		OnEvent:     func(e redfishserver.Event) { fmt.Println(e) },
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer srv.Close()

	ctl := redfish.New(
		redfish.Config{Credentials: lifecycle.StaticCredentials{"bmc/x3000c0s7b0": root}, Roots: srv.RootCAs()},
	)
	defer ctl.Close()

	err = ctl.Do(context.Background(), power.BMC{Name: "x3000c0s7b0", Host: srv.Addr()}, power.ActionOn)
	fmt.Println(err, machine.RecordedActions())
	// Output:
	// x3000c0s7b0: GET /redfish/v1/: 200
	// x3000c0s7b0: GET /redfish/v1/Systems by root: 200
	// x3000c0s7b0: GET /redfish/v1/Systems/1 by root: 200
	// x3000c0s7b0: POST /redfish/v1/Systems/1/Actions/ComputerSystem.Reset by root: ForceOn: 204
	// <nil> [on]
}
