package redfishserver_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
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

// redfishFixture talks to a fake BMC without any client of ours.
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
		require.NoError(t, srv.Close())
	})
	return &redfishFixture{t, srv, client}
}

// sendRequest sends one request, "METHOD path" with headers after it, and returns status and body.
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
		reset = "POST /redfish/v1/Systems/1/Actions/ComputerSystem.Reset"
		patch = "PATCH /redfish/v1/Systems/1"
		sd    = "PATCH /redfish/v1/Systems/1/SD"
		once  = `{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideTarget":"Pxe","BootSourceOverrideMode":"UEFI"}}`
		bare  = `{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideTarget":"Pxe"}}`
		off   = `{"ResetType":"ForceOff"}`
	)
	for _, tt := range []struct {
		name        string
		personality redfishserver.Personality
		request     string
		body        string
		headers     []string
		status      int
		power       any
		enabled     string
	}{
		{"obeys", redfishserver.Personality{}, reset, off, nil, 204, "Off", "Disabled"},
		{"boot", redfishserver.Personality{}, patch, once, nil, 204, "On", "Once"},
		{
			"PowerCycle is not offered", redfishserver.Personality{}, reset, `{"ResetType":"PowerCycle"}`, nil, 400,
			"On", "Disabled",
		},
		{"ignores", redfishserver.Personality{IgnoresWrites: true}, reset, off, nil, 204, "On", "Disabled"},
		{"ignores boot", redfishserver.Personality{IgnoresWrites: true}, patch, once, nil, 204, "On", "Disabled"},
		{"lies", redfishserver.Personality{FixedPowerState: power.On}, reset, off, nil, 204, "On", "Disabled"},
		{"late", redfishserver.Personality{WriteDelay: time.Hour}, reset, off, nil, 204, "On", "Disabled"},
		{"501", redfishserver.Personality{NotImplemented: []string{"ForceOff"}}, reset, off, nil, 501, "On", "Disabled"},
		{"not listed", redfishserver.Personality{ResetTypes: []string{"On"}}, reset, off, nil, 400, "On", "Disabled"},
		{"409", redfishserver.Personality{AlreadyIs409: true}, reset, `{"ResetType":"On"}`, nil, 409, "On", "Disabled"},
		{"task", redfishserver.Personality{HasTasks: true}, reset, off, nil, 202, "Off", "Disabled"},
		{"no JSON", redfishserver.Personality{}, reset, `{`, nil, 400, "On", "Disabled"},
		{"Once is Continuous", redfishserver.Personality{OnceIsContinuous: true}, patch, once, nil, 204, "On", "Continuous"},
		{"no If-Match", redfishserver.Personality{WantsIfMatch: true}, patch, once, nil, 428, "On", "Disabled"},
		{
			"old If-Match", redfishserver.Personality{WantsIfMatch: true}, patch, once, []string{`If-Match: "7"`}, 412,
			"On", "Disabled",
		},
		{
			"If-Match", redfishserver.Personality{WantsIfMatch: true}, patch, once, []string{`If-Match: "0"`},
			204, "On", "Once",
		},
		{"refuses the mode", redfishserver.Personality{RejectsMode: true}, patch, once, nil, 400, "On", "Disabled"},
		{"takes none", redfishserver.Personality{RejectsMode: true}, patch, bare, nil, 204, "On", "Once"},
		{"wants the mode", redfishserver.Personality{WantsMode: true}, patch, bare, nil, 400, "On", "Disabled"},
		{"not the System", redfishserver.Personality{WantsSettings: true}, patch, once, nil, 405, "On", "Disabled"},
		{
			"the settings, from the next reset on", redfishserver.Personality{WantsSettings: true}, sd, once, nil, 204,
			"On", "Disabled",
		},
		{"no settings", redfishserver.Personality{}, sd, once, nil, 404, "On", "Disabled"},
		{
			"no boot override", redfishserver.Personality{NotImplemented: []string{"Boot"}}, patch, once, nil, 501,
			"On", "Disabled",
		},
		{"null", redfishserver.Personality{PowerStates: []string{"null"}}, getSystemRequest, "", nil, 200, "On", "Disabled"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newRedfishFixture(t, &powertest.Machine{Initial: power.On}, tt.personality)
			status, _ := s.sendRequest(tt.request, tt.body, tt.headers...)
			require.Equal(t, tt.status, status)
			_, doc := s.sendRequest(getSystemRequest, "")
			boot, ok := doc["Boot"].(map[string]any)
			require.True(t, ok)
			got := []any{doc["PowerState"], boot["BootSourceOverrideEnabled"]}
			if diff := cmp.Diff([]any{tt.power, tt.enabled}, got); diff != "" {
				t.Errorf("the System (-want +got):\n%s", diff)
			}
		})
	}
}

// Fields that a PATCH does not contain stay unchanged.
func TestRedfishPatchKeepsTheRest(t *testing.T) {
	for _, p := range []redfishserver.Personality{{}, {WantsSettings: true}} {
		path := "/redfish/v1/Systems/1"
		if p.WantsSettings {
			path += "/SD"
		}
		s := newRedfishFixture(t, &powertest.Machine{}, p)
		shown := func() []any {
			_, doc := s.sendRequest("GET "+path, "")
			boot, _ := doc["Boot"].(map[string]any)
			return []any{
				boot["BootSourceOverrideEnabled"], boot["BootSourceOverrideTarget"], boot["BootSourceOverrideMode"],
			}
		}
		for _, step := range []struct {
			body string
			want []any
		}{
			{
				`{"Boot":{"BootSourceOverrideEnabled":"Continuous","BootSourceOverrideTarget":"Pxe","BootSourceOverrideMode":"UEFI"}}`, []any{"Continuous", "Pxe", "UEFI"},
			},
			{`{"Boot":{"BootSourceOverrideTarget":"Hdd"}}`, []any{"Continuous", "Hdd", "UEFI"}},
			{
				`{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideTarget":"Pxe"}}`,
				[]any{"Once", "Pxe", "UEFI"},
			},
			{`{"Boot":{"BootSourceOverrideMode":"Legacy"}}`, []any{"Once", "Pxe", "Legacy"}},
			{`{"Boot":{"BootSourceOverrideEnabled":"Disabled"}}`, []any{"Disabled", "None", "Legacy"}},
		} {
			status, _ := s.sendRequest("PATCH "+path, step.body)
			require.Equal(t, 204, status)
			require.Equal(t, step.want, shown(), step.body)
		}
	}
}

func TestRedfishUsers(t *testing.T) {
	s := newRedfishFixture(t, &powertest.Machine{}, redfishserver.Personality{
		SessionOnly: true, Sessions: 1, Booting: 1, PowerStates: []string{"null", "PoweringOn"},
	})
	status, _ := s.sendRequest("GET /redfish/v1/", "")
	require.Equal(t, 503, status, "it boots")
	status, _ = s.sendRequest("GET /redfish/v1/", "")
	require.Equal(t, 200, status)
	status, _ = s.sendRequest(getSystemRequest, "")
	require.Equal(t, 401, status, "no basic authentication")
	const login, good = "POST /redfish/v1/SessionService/Sessions", `{"UserName":"root","Password":"initial0"}`
	status, _ = s.sendRequest(login, `{"UserName":"root","Password":"wrong"}`)
	require.Equal(t, 401, status)
	status, doc := s.sendRequest(login, good)
	require.Equal(t, 201, status)
	status, _ = s.sendRequest(login, good)
	require.Equal(t, 503, status, "one session only")
	for _, want := range []any{nil, "PoweringOn", "Off"} {
		_, sys := s.sendRequest(getSystemRequest, "", "X-Auth-Token: token-1")
		require.Equal(t, want, sys["PowerState"])
	}
	status, _ = s.sendRequest(fmt.Sprint("DELETE ", doc["@odata.id"]), "", "X-Auth-Token: token-1")
	require.Equal(t, 204, status)
	require.Zero(t, s.srv.SessionCount())
	status, _ = s.sendRequest(getSystemRequest, "", "X-Auth-Token: token-1")
	require.Equal(t, 401, status)
}

// Backend errors become HTTP statuses or a lost response.
func TestRedfishErrors(t *testing.T) {
	for kind, want := range map[lifecycle.Kind]int{
		lifecycle.Precondition: 409, lifecycle.Invalid: 400, lifecycle.Denied: 403, lifecycle.Conflict: 423,
		lifecycle.NotFound: 404, lifecycle.Unavailable: 503, lifecycle.Internal: 500, lifecycle.Unknown: 0,
	} {
		t.Run(string(kind), func(t *testing.T) {
			m := &powertest.Machine{Hook: func(context.Context, powertest.Call) (bool, error) {
				return true, kind.Errorf("no")
			}}
			var seen []redfishserver.Event
			s := newRedfishFixture(t, m, redfishserver.Personality{}, func(c *redfishserver.Config) {
				c.OnEvent = func(e redfishserver.Event) { seen = append(seen, e) }
			})
			status, _ := s.sendRequest("POST /redfish/v1/Systems/1/Actions/ComputerSystem.Reset", `{"ResetType":"On"}`)
			require.Equal(t, want, status)
			require.Len(t, m.RecordedActions(), 1)
			require.Len(t, seen, 1)
			require.Equal(t, want == 0, seen[0].Lost)
		})
	}
}

func TestServeRedfishInvalid(t *testing.T) {
	for what, cfg := range map[string]redfishserver.Config{
		"no backend":  {Username: "root", Password: secret},
		"no user":     {Backend: &powertest.Machine{}, Password: secret},
		"no password": {Backend: &powertest.Machine{}, Username: "root"},
	} {
		_, err := redfishserver.Serve(cfg)
		require.ErrorIs(t, err, lifecycle.Invalid, what)
	}
	_, err := redfishserver.Serve(redfishserver.Config{
		Addr: "127.0.0.1:99999", Backend: &powertest.Machine{}, Username: "root", Password: secret,
	})
	require.ErrorIs(t, err, lifecycle.Unavailable)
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
