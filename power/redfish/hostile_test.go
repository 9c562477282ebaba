package redfish_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
	"github.com/ncnkit/lifecycle/power/redfish"
)

const (
	rootDoc    = `{"RedfishVersion":"1.8.0","Systems":{"@odata.id":"/redfish/v1/Systems"},"Links":{"Sessions":{"@odata.id":"/redfish/v1/SessionService/Sessions"}}}`
	systemsDoc = `{"Members":[{"@odata.id":"/redfish/v1/Systems/1"}]}`
	systemDoc  = `{"Id":"1","PowerState":"On","Actions":{"#ComputerSystem.Reset":{"target":"/redfish/v1/Systems/1/Actions/ComputerSystem.Reset","ResetType@Redfish.AllowableValues":["On","ForceOff"]}},
		"Boot":{"BootSourceOverrideTarget":"None","BootSourceOverrideEnabled":"Disabled"}}`
)

// newScriptedHandler uses the given handlers for "METHOD /path", and responds to other requests
// like a BMC.
func newScriptedHandler(handlers map[string]http.HandlerFunc) http.HandlerFunc {
	docs := map[string]string{
		"GET /redfish/v1/": rootDoc, "GET /redfish/v1/Systems": systemsDoc, "GET /redfish/v1/Systems/1": systemDoc,
	}
	return func(w http.ResponseWriter, r *http.Request) {
		if h, ok := handlers[r.Method+" "+r.URL.Path]; ok {
			h(w, r)
			return
		}
		doc, ok := docs[r.Method+" "+r.URL.Path]
		if !ok {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write([]byte(doc))
	}
}

// newInMemoryController returns a Controller for tests in testing/synctest. The handlers serve its
// requests.
func newInMemoryController(t *testing.T, handlers map[string]http.HandlerFunc) (*redfish.Controller, power.BMC) {
	t.Helper()
	transport := roundTripFunc(func(r *http.Request) (*http.Response, error) {
		w := httptest.NewRecorder()
		newScriptedHandler(handlers)(w, r)
		return w.Result(), nil
	})
	ctl := redfish.New(redfish.Config{Credentials: &countingCredentials{}, HTTP: &http.Client{Transport: transport}})
	t.Cleanup(func() { require.NoError(t, ctl.Close()) })
	return ctl, power.BMC{Name: name, Host: "10.1.0.7"}
}

// startScriptedBMC serves newScriptedHandler over TLS.
func startScriptedBMC(t *testing.T, handlers map[string]http.HandlerFunc) (bmc power.BMC, srv *httptest.Server) {
	t.Helper()
	srv = httptest.NewTLSServer(newScriptedHandler(handlers))
	t.Cleanup(srv.Close)
	u, err := url.Parse(srv.URL)
	require.NoError(t, err)
	return power.BMC{Name: name, Host: u.Host}, srv
}

func newTestController(t *testing.T, srv *httptest.Server, change ...func(*redfish.Config)) *redfish.Controller {
	t.Helper()
	transport, ok := srv.Client().Transport.(*http.Transport)
	require.True(t, ok)
	cfg := redfish.Config{
		Credentials: &countingCredentials{}, Roots: transport.TLSClientConfig.RootCAs, Timeout: time.Minute,
	}
	for _, f := range change {
		f(&cfg)
	}
	ctl := redfish.New(cfg)
	t.Cleanup(func() { require.NoError(t, ctl.Close()) })
	return ctl
}

func jsonHandler(doc string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write([]byte(doc))
	}
}

// Hostile and malformed responses end with an error that names the problem.
func TestHostileAnswers(t *testing.T) {
	elsewhere := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("somebody else was asked for %s with %q", r.URL, r.Header)
	}))
	defer elsewhere.Close()
	member := func(link string) http.HandlerFunc {
		return jsonHandler(fmt.Sprintf(`{"Members":[{"@odata.id":%q}]}`, link))
	}
	for _, tt := range []struct {
		name    string
		path    string
		handler http.HandlerFunc
		kind    lifecycle.Kind
		message string
	}{
		{
			"huge body", "/redfish/v1/Systems/1", jsonHandler(`{"PowerState":"On","x":"` + strings.Repeat("x",
				2<<20) + `"}`), lifecycle.Invalid, "larger than Config.MaxBody",
		},
		{"endless chunks", "/redfish/v1/Systems/1", func(w http.ResponseWriter, r *http.Request) {
			_, _ = w.Write([]byte(`{"PowerState":"On"`))
			for r.Context().Err() == nil {
				if _, err := w.Write([]byte(strings.Repeat(" ", 1<<12))); err != nil {
					return
				}
			}
		}, lifecycle.Invalid, "larger than Config.MaxBody"},
		{
			"deep", "/redfish/v1/Systems/1", jsonHandler(
				strings.Repeat(`{"a":`, 5000) + "1" + strings.Repeat("}", 5000)), lifecycle.Invalid, "levels deep",
		},
		{
			"deep array", "/redfish/v1/Systems/1", jsonHandler(`{"a":` + strings.Repeat("[", 5000) + strings.Repeat("]",
				5000) + "}"), lifecycle.Invalid, "levels deep",
		},
		{"NaN", "/redfish/v1/Systems/1", jsonHandler(`{"PowerState":"On","x":NaN}`), lifecycle.Invalid, "not JSON"},
		{
			"a name twice", "/redfish/v1/Systems/1", jsonHandler(`{"PowerState":"Off","PowerState":"On"}`),
			lifecycle.Invalid, `"PowerState" twice`,
		},
		{
			"another spelling", "/redfish/v1/Systems/1", jsonHandler(`{"powerstate":"On"}`), lifecycle.Unavailable,
			"neither On nor Off",
		},
		{
			"another type", "/redfish/v1/Systems/1", jsonHandler(`{"PowerState":true}`), lifecycle.Unavailable,
			"neither On nor Off",
		},
		{
			"two documents", "/redfish/v1/Systems/1", jsonHandler(systemDoc + systemDoc), lifecycle.Invalid,
			"has data after",
		},
		{"a list", "/redfish/v1/Systems/1", jsonHandler(`[]`), lifecycle.Invalid, "not an object"},
		{"nothing", "/redfish/v1/Systems/1", jsonHandler(``), lifecycle.Invalid, "empty"},
		{"half", "/redfish/v1/Systems/1", jsonHandler(systemDoc[:40]), lifecycle.Invalid, "JSON"},
		{"HTML", "/redfish/v1/Systems/1", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/html")
			_, _ = w.Write([]byte(systemDoc))
		}, lifecycle.Invalid, "text/html instead of JSON"},
		{"header bomb", "/redfish/v1/Systems/1", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("X", strings.Repeat("x", 1<<20))
		}, lifecycle.Unavailable, "exceeded"},
		{"redirect", "/redfish/v1/Systems/1", func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, elsewhere.URL+"/redfish/v1/Systems/1", http.StatusTemporaryRedirect)
		}, lifecycle.Invalid, "307"},
		{"redirect out of the service", "/redfish/v1/Systems/1", func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, "/admin", http.StatusFound)
		}, lifecycle.Invalid, "302"},
		{"redirect in a circle", "/redfish/v1/Systems/1", func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, r.URL.Path, http.StatusFound)
		}, lifecycle.Invalid, "302"},
		{
			"link to another host", "/redfish/v1/Systems", member(elsewhere.URL + "/redfish/v1/Systems/1"),
			lifecycle.Invalid, "is not followed",
		},
		{
			"link without a scheme", "/redfish/v1/Systems", member(strings.TrimPrefix(elsewhere.URL,
				"https:") + "/redfish/v1/Systems/1"), lifecycle.Invalid, "is not followed",
		},
		{"link upwards", "/redfish/v1/Systems", member("/redfish/v1/../../etc"), lifecycle.Invalid, "is not followed"},
		{
			"link upwards, escaped", "/redfish/v1/Systems", member("/redfish/v1/%2e%2e/%2e%2e/etc"), lifecycle.Invalid,
			"is not followed",
		},
		{
			"link with a query", "/redfish/v1/Systems", member("/redfish/v1/Systems/1?x=y"), lifecycle.Invalid,
			"is not followed",
		},
		{
			"link with a user", "/redfish/v1/Systems", member("https://me@bmc/redfish/v1/Systems/1"), lifecycle.Invalid,
			"is not followed",
		},
		{
			"long link", "/redfish/v1/Systems", member("/redfish/v1/Systems/" + strings.Repeat("1", 5000)),
			lifecycle.Invalid, "is not followed",
		},
		{"no link", "/redfish/v1/Systems", jsonHandler(`{"Members":[{}]}`), lifecycle.Invalid, "is not followed"},
		{"no members", "/redfish/v1/Systems", jsonHandler(`{"Members":[]}`), lifecycle.Unavailable, "lists no System"},
		{"no Redfish", "/redfish/v1/", http.NotFound, lifecycle.Invalid, "does not speak Redfish"},
		{"no systems", "/redfish/v1/", jsonHandler(`{}`), lifecycle.Invalid, "has no Systems"},
		{"gone", "/redfish/v1/Systems/1", http.NotFound, lifecycle.NotFound, "404"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			bmc, srv := startScriptedBMC(t, map[string]http.HandlerFunc{"GET " + tt.path: tt.handler})
			_, err := newTestController(t, srv).State(t.Context(), bmc)
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, tt.message)
			require.NotContains(t, err.Error(), "canary")
			require.NotContains(t, err.Error(), "\n")
			require.Less(t, len(err.Error()), 1500)
		})
	}
}

// A response that trickles in ends with Config.Timeout.
func TestTricklingResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{})
		r.net.handler = newScriptedHandler(map[string]http.HandlerFunc{
			"GET /redfish/v1/Systems/1": func(w http.ResponseWriter, _ *http.Request) {
				conn, _, _ := w.(http.Hijacker).Hijack()
				_, err := conn.Write([]byte("HTTP/1.1 200 OK\r\n\r\n"))
				for err == nil {
					time.Sleep(300 * time.Millisecond)
					_, err = conn.Write([]byte(" "))
				}
			},
		})
		start := time.Now()
		_, err := r.ctl.State(t.Context(), r.bmc)
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
		require.ErrorContains(t, err, "in time")
		require.NotContains(t, err.Error(), "canary")
		require.Equal(t, 20*time.Second, time.Since(start))
		time.Sleep(time.Second) // the handler notices the closed connection
	})
}

// A BMC cannot delay the caller with a huge Retry-After.
func TestHugeRetryAfter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctl, bmc := newInMemoryController(t, map[string]http.HandlerFunc{
			"GET /redfish/v1/Systems/1": func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Retry-After", "99999999999")
				w.WriteHeader(http.StatusServiceUnavailable)
			},
		})
		start := time.Now()
		_, err := ctl.State(t.Context(), bmc)
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
		require.ErrorContains(t, err, "503")
		require.NotContains(t, err.Error(), "canary")
		require.NotContains(t, err.Error(), "\n")
		require.Less(t, len(err.Error()), 1500)
		require.Equal(t, 4*time.Second, time.Since(start), "two pauses of 2 s")
	})
}

// A redirect that adds the missing slash is followed.
func TestHarmlessRedirect(t *testing.T) {
	bmc, srv := startScriptedBMC(t, map[string]http.HandlerFunc{
		"GET /redfish/v1/Systems": func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, "/redfish/v1/Systems/", http.StatusPermanentRedirect)
		},
		"GET /redfish/v1/Systems/": jsonHandler(systemsDoc),
	})
	state, err := newTestController(t, srv).State(t.Context(), bmc)
	require.NoError(t, err)
	require.Equal(t, power.On, state)
}

// Responses to a command.
func TestHostileCommandAnswers(t *testing.T) {
	const reset = "POST /redfish/v1/Systems/1/Actions/ComputerSystem.Reset"
	status := func(code int, body string, header ...string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			for i := 0; i+1 < len(header); i += 2 {
				w.Header().Set(header[i], header[i+1])
			}
			w.WriteHeader(code)
			_, _ = w.Write([]byte(body))
		}
	}
	info := func(id, text string) string {
		entry, err := json.Marshal(map[string]string{"MessageId": id, "Message": text})
		require.NoError(t, err)
		return fmt.Sprintf(`{"error":{"code":"x","@Message.ExtendedInfo":[%s]}}`, entry)
	}
	for _, tt := range []struct {
		name    string
		handler http.HandlerFunc
		kind    lifecycle.Kind
		message string
	}{
		{"204", status(204, ""), "", ""},
		{"200 and garbage", status(200, "<html>"), "", ""},
		{"200 and an endless body", func(w http.ResponseWriter, r *http.Request) {
			for r.Context().Err() == nil {
				if _, err := w.Write(make([]byte, 1<<12)); err != nil {
					return
				}
			}
		}, "", ""},
		{"redirect", status(307, "", "Location", "https://192.0.2.1/redfish/v1/"), lifecycle.Invalid, "307"},
		{
			"400, words",
			status(400, info("Base.1.0.ActionParameterNotSupported",
				"The value \n ForceOff \x1b[31mis not supported.")), lifecycle.Invalid,
			"(The value ForceOff [31mis not supported.)",
		},
		{
			"400, state", status(400, info("iLO.2.14.InvalidOperationForSystemState", "")), lifecycle.Precondition,
			"InvalidOperationForSystemState",
		},
		{
			"400, the password in the words", status(400, info("x", "root:"+password+" is not allowed")),
			lifecycle.Invalid, "root:[redacted] is not allowed",
		},
		{"400, endless words", status(400, info("x", strings.Repeat("no ", 10000))), lifecycle.Invalid, "no no"},
		{"403", status(403, ""), lifecycle.Denied, "role Operator"},
		{"404", status(404, ""), lifecycle.NotFound, "404"},
		{"409", status(409, ""), lifecycle.Precondition, "409"},
		{"423", status(423, ""), lifecycle.Conflict, "423"},
		{"429", status(429, ""), lifecycle.Unavailable, "429"},
		{"500", status(500, ""), lifecycle.Unknown, "does not say whether it did"},
		{"501", status(501, ""), lifecycle.Invalid, "501"},
		{"502", status(502, "<html>"), lifecycle.Unknown, "502"},
		{"503 of the BMC", status(503, "", "Retry-After", "30"), lifecycle.Unavailable, "503"},
		{"503 of something before it", status(503, "<html>"), lifecycle.Unknown, "503"},
		{"503 with an internal error", status(503, `{"error": {"code": "Base.1.0.InternalError", "message": "x"}}`),
			lifecycle.Unknown, "503"},
		{"202, no monitor", status(202, ""), "", ""},
		{"202, a monitor elsewhere", status(202, "", "Location", "https://192.0.2.1/redfish/v1/Tasks/1"), "", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			var sent atomic.Int32
			bmc, srv := startScriptedBMC(t,
				map[string]http.HandlerFunc{reset: func(w http.ResponseWriter, r *http.Request) {
					sent.Add(1)
					tt.handler(w, r)
				}})
			err := newTestController(t, srv).Do(t.Context(), bmc, power.ActionOff)
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.EqualValues(t, 1, sent.Load(), "a command is sent once, whatever comes back")
			if err != nil {
				require.ErrorContains(t, err, tt.message)
				require.NotContains(t, err.Error(), "canary")
				require.NotContains(t, err.Error(), "\n")
				require.Less(t, len(err.Error()), 1000)
			}
		})
	}
}

// The failure of an accepted task is reported.
func TestTask(t *testing.T) {
	const reset, monitor = "POST /redfish/v1/Systems/1/Actions/ComputerSystem.Reset",
		"/redfish/v1/TaskService/TaskMonitors/1"
	for _, tt := range []struct {
		name      string
		responses []string // "status body", the last stays
		kind      lifecycle.Kind
		asked     int
	}{
		{"done", []string{"202 {\"TaskState\":\"Running\"}", "204 "}, "", 2},
		{
			"a task, not a monitor", []string{"200 {\"TaskState\":\"Running\"}", "200 {\"TaskState\":\"Completed\"}"},
			"", 2,
		},
		{"exception", []string{"200 {\"TaskState\":\"Exception\"}"}, lifecycle.Unknown, 1},
		{"failed", []string{"202 ", "400 {\"error\":{\"message\":\"no power\"}}"}, lifecycle.Unknown, 2},
		{"gone", []string{"404 "}, "", 1},
		{"for ever", []string{"202 "}, "", 5},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var asked atomic.Int32
				ctl, bmc := newInMemoryController(t, map[string]http.HandlerFunc{
					reset: func(w http.ResponseWriter, _ *http.Request) {
						w.Header().Set("Location", monitor)
						w.WriteHeader(http.StatusAccepted)
					},
					"GET " + monitor: func(w http.ResponseWriter, _ *http.Request) {
						n := min(int(asked.Add(1)), len(tt.responses)) - 1
						var code int
						_, body, _ := strings.Cut(tt.responses[n], " ")
						_, _ = fmt.Sscan(tt.responses[n], &code)
						w.WriteHeader(code)
						_, _ = w.Write([]byte(body))
					},
				})
				start := time.Now()
				err := ctl.Do(t.Context(), bmc, power.ActionOff)
				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				require.GreaterOrEqual(t, int(asked.Load()), min(tt.asked, 4))
				require.Less(t, time.Since(start), 5*time.Second)
			})
		})
	}
}

// Of several Systems, only the one in Config.Systems is used.
func TestSystemSelection(t *testing.T) {
	two := jsonHandler(`{"Members":[{"@odata.id":"/redfish/v1/Systems/2"},{"@odata.id":"/redfish/v1/Systems/1"}]}`)
	second := jsonHandler(`{"Id":"2","UUID":"BBBB","SerialNumber":"S2","PowerState":"Off"}`)
	first := jsonHandler(`{"Id":"1","UUID":"AAAA","SerialNumber":"S1","PowerState":"On"}`)
	for _, tt := range []struct {
		name, want string
		members    http.HandlerFunc
		state      power.State
		message    string
	}{
		{"by UUID", "aaaa", two, power.On, ""},
		{"by serial number", "S2", two, power.Off, ""},
		{"by Id", "2", two, power.Off, ""},
		{
			"not named", "", two, "",
			`has 2 systems: set Config.Systems of x3000c0s7b0 to the UUID or serial number of one: Id "2", UUID "BBBB", serial number "S2"; Id "1"`,
		},
		{"not there", "S3", two, "", "has 2 systems"},
		{"one, checked", "AAAA", jsonHandler(systemsDoc), power.On, ""},
		{
			"one, another machine", "BBBB", jsonHandler(systemsDoc), "",
			"is not the one of Config.Systems, nothing was sent",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bmc, srv := startScriptedBMC(t, map[string]http.HandlerFunc{
				"GET /redfish/v1/Systems": tt.members, "GET /redfish/v1/Systems/1": first,
				"GET /redfish/v1/Systems/2": second,
			})
			ctl := newTestController(t, srv, func(c *redfish.Config) { c.Systems = map[string]string{name: tt.want} })
			for range 2 {
				state, err := ctl.State(t.Context(), bmc)
				if tt.message != "" {
					require.ErrorIs(t, err, lifecycle.Invalid)
					require.ErrorContains(t, err, tt.message)
					continue
				}
				require.NoError(t, err)
				require.Equal(t, tt.state, state)
			}
		})
	}
}

// The Controller notices that remembered paths have changed.
func TestPathsChange(t *testing.T) {
	var moved atomic.Bool
	bmc, srv := startScriptedBMC(t, map[string]http.HandlerFunc{
		"GET /redfish/v1/Systems": func(w http.ResponseWriter, r *http.Request) {
			if moved.Load() {
				jsonHandler(`{"Members":[{"@odata.id":"/redfish/v1/Systems/Self"}]}`)(w, r)
				return
			}
			jsonHandler(systemsDoc)(w, r)
		},
		"GET /redfish/v1/Systems/1": func(w http.ResponseWriter, r *http.Request) {
			if moved.Load() {
				http.NotFound(w, r)
				return
			}
			jsonHandler(systemDoc)(w, r)
		},
		"GET /redfish/v1/Systems/Self": jsonHandler(`{"PowerState":"Off"}`),
	})
	ctl := newTestController(t, srv)
	state, err := ctl.State(t.Context(), bmc)
	require.NoError(t, err)
	require.Equal(t, power.On, state)
	moved.Store(true)
	state, err = ctl.State(t.Context(), bmc)
	require.NoError(t, err)
	require.Equal(t, power.Off, state)
}
