package csm_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

const xname = "x3000c0s7b0n0"

// cannedResponse is a fixed HTTP response.
type cannedResponse struct {
	status int
	media  string // of the body; empty is application/json
	body   string
}

// okJSON returns a successful response.
func okJSON(body string) cannedResponse { return cannedResponse{status: http.StatusOK, body: body} }

// statusOnly returns a response without a body.
func statusOnly(status int) cannedResponse { return cannedResponse{status: status} }

func (r cannedResponse) writeResponse(w http.ResponseWriter, _ *http.Request) {
	media := r.media
	if media == "" {
		media = "application/json"
	}
	w.Header().Set("Content-Type", media)
	w.WriteHeader(r.status)
	_, _ = io.WriteString(w, r.body)
}

const (
	v2Body = `{"id":"x3000c0s7b0n0","configurationStatus":"pending","desiredConfig":"management-23.11","enabled":true,"errorCount":1,` +
		`"retryPolicy":3,"state":[{"cloneUrl":"https://vcs/cray/csm.git","commit":"43ec_failed","lastUpdated":"2026-01-01T00:00:00Z","playbook":"site.yml"}],"tags":{}}`
	v3Body = `{"id":"x3000c0s7b0n0","configuration_status":"pending","desired_config":"management-23.11","enabled":true,"error_count":1,` +
		`"logs":"https://ara.cmn/hosts?name=x3000c0s7b0n0","tags":{"owner":"me"}}`
	problemJSON = "application/problem+json"
	unknownNode = `{"detail":"Component x3000c0s7b0n0 could not be found","status":404,"title":"Component not found.","type":"about:blank"}`
	// the response of connexion, the web framework of CFS, to an unknown path
	unknownPath = `{"detail":"The requested URL was not found on the server. If you entered the URL manually please check your spelling and try again.","status":404,"title":"Not Found","type":"about:blank"}`
	htmlPage    = "<html><head><title>404 Not Found</title></head><body>nginx</body></html>"
)

var pendingNode = csm.Component{
	Status: csm.Configuring, Enabled: true, Desired: "management-23.11", Errors: 1,
}

// The client detects the API version, and remembers it.
func TestComponentVersions(t *testing.T) {
	v2, v3 := okJSON(v2Body), okJSON(v3Body)
	absent := cannedResponse{404, problemJSON, unknownNode}
	const pathV2, pathV3 = "/v2/components/" + xname, "/v3/components/" + xname
	tests := []struct {
		name      string
		v2, v3    cannedResponse
		kind      lifecycle.Kind
		requested []string // during two calls
		wantText  string
	}{
		{name: "v3", v2: v2, v3: v3, requested: []string{pathV3, pathV3}},
		{
			name:      "no v3, by CFS",
			v2:        v2,
			v3:        cannedResponse{404, problemJSON, unknownPath},
			requested: []string{pathV3, pathV2, pathV2},
		},
		{name: "no v3, by an empty gateway", v2: v2, v3: statusOnly(404), requested: []string{pathV3, pathV2, pathV2}},
		{
			name:      "no v3, by a page",
			v2:        v2,
			v3:        cannedResponse{404, "text/html", htmlPage},
			requested: []string{pathV3, pathV2, pathV2},
		},
		{
			name: "no v3, by a gateway that names the path",
			v2:   v2,
			v3: cannedResponse{
				404, "text/plain", "no route for /apis/cfs/v3/components/" + xname,
			},
			requested: []string{pathV3, pathV2, pathV2},
		},
		{
			name:      "no v3, and v2 fails",
			v2:        statusOnly(403),
			v3:        statusOnly(404),
			kind:      lifecycle.Denied,
			requested: []string{pathV3, pathV2, pathV3, pathV2},
		},
		{
			name:      "unknown node in v3",
			v2:        v2,
			v3:        absent,
			kind:      lifecycle.NotFound,
			requested: []string{pathV3, pathV3},
			wantText:  "could not be found",
		},
		{
			name:      "unknown node in v2",
			v2:        absent,
			v3:        statusOnly(404),
			kind:      lifecycle.NotFound,
			requested: []string{pathV3, pathV2, pathV2},
			wantText:  "could not be found",
		},
		{
			name: "another unknown node",
			v2:   v2,
			v3: cannedResponse{
				404, problemJSON, strings.Replace(unknownNode, xname, xname+"1", 1),
			},
			requested: []string{pathV3, pathV2, pathV2},
		},
		{
			name:      "no CFS",
			v2:        statusOnly(404),
			v3:        cannedResponse{404, "text/html", htmlPage},
			kind:      lifecycle.Invalid,
			requested: []string{pathV3, pathV2, pathV3, pathV2},
			wantText:  "3 and 2",
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			var requested []string
			cfs := csm.NewServices(csm.Config{Gateway: "https://gw.test",
				HTTP: newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
					path, ok := strings.CutPrefix(r.URL.String(), "https://gw.test/apis/cfs")
					assert.True(t, ok, r.URL.String())
					assert.Equal(t, http.MethodGet, r.Method)
					requested = append(requested, path)
					if strings.HasPrefix(path, "/v2") {
						tt.v2.writeResponse(w, r)
					} else {
						tt.v3.writeResponse(w, r)
					}
				})}).CFS

			for range 2 {
				got, err := cfs.Component(t.Context(), xname)
				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				if err == nil {
					require.Empty(t, cmp.Diff(pendingNode, got))
					continue
				}
				require.Equal(t, csm.Component{}, got)
				var e *lifecycle.Error
				require.ErrorAs(t, err, &e)
				require.ErrorContains(t, err, tt.wantText)
			}

			require.Equal(t, tt.requested, requested)
		})
	}
}

// Responses that violate the API are refused.
func TestComponentResponses(t *testing.T) {
	tests := []struct {
		name, v2, v3 string // by default, v3 is v2 with the field names in snake case
		want         csm.Component
		kind         lifecycle.Kind
		wantText     string
	}{
		{
			name: "configured",
			v2:   `{"id":"x3000c0s7b0n0","configurationStatus":"configured","desiredConfig":"a","enabled":true,"errorCount":0}`,
			want: csm.Component{Status: csm.FullyConfigured, Enabled: true, Desired: "a"},
		},
		{
			name: "failed",
			v2:   `{"id":"x3000c0s7b0n0","configurationStatus":"failed","desiredConfig":"a","enabled":false,"errorCount":3}`,
			want: csm.Component{Status: csm.FailedConfig, Desired: "a", Errors: 3},
		},
		{name: "nothing desired", v2: `{"id":"x3000c0s7b0n0","configurationStatus":"unconfigured","enabled":false}`,
			want: csm.Component{Status: csm.Unconfigured}},
		{
			name: "null",
			v2:   `{"id":"x3000c0s7b0n0","configurationStatus":"unconfigured","desiredConfig":null,"enabled":true,"errorCount":null}`,
			want: csm.Component{Status: csm.Unconfigured, Enabled: true},
		},
		{name: "undocumented status",
			v2:   `{"id":"x3000c0s7b0n0","configurationStatus":"config_deprecated","enabled":true}`,
			kind: lifecycle.Internal, wantText: `"config_deprecated"`},
		{
			name: "status in upper case",
			v2:   `{"id":"x3000c0s7b0n0","configurationStatus":"Configured","enabled":true}`, kind: lifecycle.Internal,
			wantText: `"Configured"`,
		},
		{
			name: "an empty status", v2: `{"id":"x3000c0s7b0n0","configurationStatus":"","enabled":true}`,
			kind: lifecycle.Internal, wantText: "status",
		},
		{
			name: "no status", v2: `{"id":"x3000c0s7b0n0","enabled":true}`, kind: lifecycle.Internal,
			wantText: "without a configuration status",
		},
		{
			name: "no enabled field", v2: `{"id":"x3000c0s7b0n0","configurationStatus":"configured"}`,
			kind: lifecycle.Internal, wantText: "enabled",
		},
		{name: "another component", v2: strings.Replace(v2Body, xname, "x3000c0s8b0n0", 1),
			v3:   strings.Replace(v3Body, xname, "x3000c0s8b0n0", 1),
			kind: lifecycle.Internal, wantText: "x3000c0s8b0n0"},
		{name: "no component ID", v2: `{}`, kind: lifecycle.Internal, wantText: "component"},
		{
			name: "negative error count",
			v2:   `{"id":"x3000c0s7b0n0","configurationStatus":"failed","enabled":true,"errorCount":-1}`,
			kind: lifecycle.Internal, wantText: "-1",
		},
		{
			name: "format of the other version", v2: v3Body, v3: v2Body, kind: lifecycle.Internal,
			wantText: "without a configuration status",
		},
		{name: "a list", v2: "[" + v2Body + "]", v3: "[" + v3Body + "]", kind: lifecycle.Invalid},
		{name: "null alone", v2: "null", kind: lifecycle.Internal},
		{
			name:     "two documents",
			v2:       v2Body + v2Body,
			v3:       v3Body + v3Body,
			kind:     lifecycle.Invalid,
			wantText: "data after",
		},
		{name: "truncated", v2: v2Body[:40], v3: v3Body[:40], kind: lifecycle.Invalid},
		{name: "empty", v2: "", kind: lifecycle.Invalid},
		{name: "HTML page", v2: htmlPage, kind: lifecycle.Invalid, wantText: "check that its URL leads to the service"},
		{
			name: "wrong field type", v2: `{"id":"x3000c0s7b0n0","configurationStatus":"configured","enabled":"true"}`,
			kind: lifecycle.Invalid,
		},
		{
			name: "fractional error count",
			v2:   `{"id":"x3000c0s7b0n0","configurationStatus":"failed","enabled":true,"errorCount":1.5}`,
			kind: lifecycle.Invalid,
		},
		{
			name:     "huge",
			v2:       `{"id":"` + strings.Repeat("x", 1<<20) + `"}`,
			kind:     lifecycle.Invalid,
			wantText: "size limit",
		},
	}

	for _, tt := range tests {
		bodies := map[int]string{2: tt.v2, 3: tt.v3}
		if tt.v3 == "" {
			bodies[3] = strings.NewReplacer("configurationStatus", "configuration_status", "desiredConfig",
				"desired_config", "errorCount", "error_count").Replace(tt.v2)
		}
		for version, body := range bodies {
			t.Run(fmt.Sprintf("%s in v%d", tt.name, version), func(t *testing.T) {
				cfs := csm.NewServices(csm.Config{
					Gateway: "https://gw.test",
					HTTP:    newCFSVersionClient(version, body),
				}).CFS

				got, err := cfs.Component(t.Context(), xname)

				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				require.Empty(t, cmp.Diff(tt.want, got))
				if err != nil {
					require.ErrorContains(t, err, tt.wantText)
					require.Less(t, len(err.Error()), 1000)
				}
			})
		}
	}
}

// A malformed xname is refused without a request.
func TestComponentNames(t *testing.T) {
	cfs := csm.NewServices(csm.Config{
		Gateway: "https://gw.test",
		HTTP:    newHandlerClient(func(http.ResponseWriter, *http.Request) { t.Error("unexpected request") }),
	}).CFS
	for _, name := range []string{
		"", "ncn-w001", "x3000c0s7b0", "x3000c0s7b0n0/../../v2/sessions", "x3000c0s7b0n0?a=b", "X3000C0S7B0N0",
		"x3000c0s7b0n0\n", " x3000c0s7b0n0", "x3000c0s7b0n0%2f",
	} {
		_, err := cfs.Component(t.Context(), name)
		require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), name)
	}

	_, err := csm.NewServices(csm.Config{}).CFS.Component(t.Context(), xname)
	require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err))
}

// failures lists the ways in which a request can fail. kind is the error kind for a read; write is
// that for a write, if it differs.
var failures = []struct {
	name        string
	reply       cannedResponse
	kind, write lifecycle.Kind
}{
	{
		"400", cannedResponse{400, problemJSON, `{"title":"Bad Request","detail":"no","status":400}`},
		lifecycle.Invalid, "",
	},
	{"401", cannedResponse{401, "text/plain", "Jwt is expired"}, lifecycle.Unauthenticated, ""},
	{"403", statusOnly(403), lifecycle.Denied, ""},
	{
		"500", cannedResponse{500, problemJSON, `{"title":"Internal Server Error","status":500}`},
		lifecycle.Unavailable, "",
	},
	{"502 of a gateway", cannedResponse{502, "text/html", htmlPage}, lifecycle.Unavailable, lifecycle.Unknown},
	{
		"503 of the service", cannedResponse{503, problemJSON, `{"title":"Database busy","status":503}`},
		lifecycle.Unavailable, "",
	},
	{"504 of a gateway", statusOnly(504), lifecycle.Unavailable, lifecycle.Unknown},
	{"302 to a login", cannedResponse{302, "text/html", "<a href=/login>"}, lifecycle.Invalid, ""},
	{"a page", cannedResponse{200, "text/html", htmlPage}, lifecycle.Invalid, ""},
	{"garbage", okJSON("{]"), lifecycle.Invalid, ""},
	{"huge", okJSON(`"` + strings.Repeat("x", 9<<20) + `"`), lifecycle.Invalid, lifecycle.Unknown},
}

// operations are the calls of both services.
var operations = map[string]struct {
	call  func(ctx context.Context, cfg csm.Config) error
	write bool
}{
	"Component": {call: func(ctx context.Context, cfg csm.Config) error {
		_, err := csm.NewServices(cfg).CFS.Component(ctx, xname)
		return err
	}},
	"Projectors": {call: func(ctx context.Context, cfg csm.Config) error {
		_, err := csm.NewServices(cfg).CPS.Projectors(ctx)
		return err
	}},
	"Project": {
		write: true,
		call: func(ctx context.Context, cfg csm.Config) error {
			return csm.NewServices(cfg).CPS.Project(ctx, "ncn-w001")
		},
	},
}

func TestServiceFailures(t *testing.T) {
	for operation, op := range operations {
		for _, tt := range failures {
			t.Run(operation+" "+tt.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var requested atomic.Int32
					err := op.call(t.Context(), csm.Config{Gateway: "https://user:canary@gw.test",
						HTTP: newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
							requested.Add(1)
							tt.reply.writeResponse(w, r)
						})})

					want := tt.kind
					if op.write && tt.write != "" {
						want = tt.write
					}
					require.Equal(t, want, lifecycle.KindOf(err), "%v", err)
					require.NotContains(t, err.Error(), "canary")
					require.Less(t, len(err.Error()), 1000)
					if op.write {
						require.EqualValues(t, 1, requested.Load(), "a write is not sent again")
					}
				})
			})
		}
	}
}

// Calls end when a response never comes, and when the service is unreachable.
func TestServiceTimeouts(t *testing.T) {
	for operation, op := range operations {
		t.Run(operation, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				hc := &http.Client{Transport: roundTripFunc(func(r *http.Request) (*http.Response, error) {
					select {
					case <-time.After(time.Hour):
						return nil, errors.New("too late")
					case <-r.Context().Done():
						return nil, r.Context().Err()
					}
				})}
				impatient := http.Client{Transport: hc.Transport, Timeout: time.Second}

				start := time.Now()
				err := op.call(t.Context(), csm.Config{Gateway: "https://gw.test", HTTP: &impatient})
				want := lifecycle.Unavailable
				if op.write {
					want = lifecycle.Unknown
				}
				require.Equal(t, want, lifecycle.KindOf(err), "%v", err)
				require.Less(t, time.Since(start), time.Minute)

				ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
				defer cancel()
				err = op.call(ctx, csm.Config{Gateway: "https://gw.test", HTTP: hc})
				if !op.write {
					want = lifecycle.Timeout
				}
				require.Equal(t, want, lifecycle.KindOf(err), "%v", err)

				refused := &http.Client{Transport: roundTripFunc(func(*http.Request) (*http.Response, error) {
					return nil, &net.OpError{Op: "dial", Err: errors.New("connection refused")}
				})}
				err = op.call(t.Context(), csm.Config{Gateway: "https://gw.test", HTTP: refused})
				require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "nothing was sent: %v", err)
			})
		})
	}
}

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// FuzzComponent checks that any response gives an error or a valid component.
func FuzzComponent(f *testing.F) {
	seeds := []string{v2Body, v3Body, unknownNode, "null", "[]",
		`{"id":"x3000c0s7b0n0","configuration_status":"configured","enabled":true}`,
		`{"id":"x3000c0s7b0n0","id":"x","configurationStatus":"configured","ENABLED":true,"errorCount":1e3}`,
		htmlPage}

	for _, body := range seeds {
		f.Add(body, true)
		f.Add(body, false)
	}
	f.Fuzz(func(t *testing.T, body string, v2 bool) {
		version := 3
		if v2 {
			version = 2
		}
		cfs := csm.NewServices(csm.Config{
			Gateway: "https://gw.test",
			HTTP:    newCFSVersionClient(version, body),
		}).CFS

		got, err := cfs.Component(t.Context(), xname)
		if err != nil {
			require.Contains(t, []lifecycle.Kind{lifecycle.Internal, lifecycle.Invalid}, lifecycle.KindOf(err))
			require.Equal(t, csm.Component{}, got)
			return
		}
		require.Contains(t, []csm.ComponentStatus{
			csm.Unconfigured, csm.Configuring, csm.FailedConfig, csm.FullyConfigured,
		}, got.Status)
		require.GreaterOrEqual(t, got.Errors, 0)
		require.Contains(t, strings.ToLower(body), "enabled")
	})
}

// newCFSVersionClient returns a client whose CFS has only one version of the API, and always
// returns body.
func newCFSVersionClient(version int, body string) *http.Client {
	return newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, fmt.Sprintf("/apis/cfs/v%d/", version)) {
			statusOnly(404).writeResponse(w, r)
			return
		}
		okJSON(body).writeResponse(w, r)
	})
}
