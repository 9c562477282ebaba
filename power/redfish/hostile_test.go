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
	rootDoc = `{"RedfishVersion":"1.8.0","Systems":{"@odata.id":"/redfish/v1/Systems"},` +
		`"Links":{"Sessions":{"@odata.id":"/redfish/v1/SessionService/Sessions"}}}`
	systemsDoc = `{"Members":[{"@odata.id":"/redfish/v1/Systems/1"}]}`
	systemDoc  = `{"Id":"1","PowerState":"On","Actions":{"#ComputerSystem.Reset":{` +
		`"target":"/redfish/v1/Systems/1/Actions/ComputerSystem.Reset",` +
		`"ResetType@Redfish.AllowableValues":["On","ForceOff"]}},` +
		`"Boot":{"BootSourceOverrideTarget":"None","BootSourceOverrideEnabled":"Disabled"}}`

	systemsPath = "/redfish/v1/Systems"
	systemPath  = "/redfish/v1/Systems/1"
	resetRoute  = "POST /redfish/v1/Systems/1/Actions/ComputerSystem.Reset"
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
		jsonHandler(doc)(w, r)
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
	return ctl, power.BMC{Name: bmcName, Host: "10.1.0.7"}
}

// startScriptedBMC serves newScriptedHandler over TLS.
func startScriptedBMC(t *testing.T, handlers map[string]http.HandlerFunc) (bmc power.BMC, srv *httptest.Server) {
	t.Helper()
	srv = httptest.NewTLSServer(newScriptedHandler(handlers))
	t.Cleanup(srv.Close)
	u, err := url.Parse(srv.URL)
	require.NoError(t, err)
	return power.BMC{Name: bmcName, Host: u.Host}, srv
}

// newTestController returns a Controller that trusts the certificate of srv.
func newTestController(t *testing.T, srv *httptest.Server, change ...func(*redfish.Config)) *redfish.Controller {
	t.Helper()
	transport, ok := srv.Client().Transport.(*http.Transport)
	require.True(t, ok)
	cfg := redfish.Config{
		Credentials: &countingCredentials{}, Roots: transport.TLSClientConfig.RootCAs, Timeout: time.Minute,
	}
	for _, apply := range change {
		apply(&cfg)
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
func TestHostileResponses(t *testing.T) {
	elsewhere := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("another host received a request for %s with %q", r.URL, r.Header)
	}))
	t.Cleanup(elsewhere.Close) // after the parallel subtests
	member := func(link string) http.HandlerFunc {
		return jsonHandler(fmt.Sprintf(`{"Members":[{"@odata.id":%q}]}`, link))
	}

	tests := []struct {
		name    string
		path    string
		handler http.HandlerFunc
		kind    lifecycle.Kind
		message string
	}{
		{
			name:    "huge body",
			path:    systemPath,
			handler: jsonHandler(`{"PowerState":"On","x":"` + strings.Repeat("x", 2<<20) + `"}`),
			kind:    lifecycle.Invalid,
			message: "larger than Config.MaxBody",
		},
		{
			name: "endless chunks",
			path: systemPath,
			handler: func(w http.ResponseWriter, r *http.Request) {
				_, _ = w.Write([]byte(`{"PowerState":"On"`))
				for r.Context().Err() == nil {
					if _, err := w.Write([]byte(strings.Repeat(" ", 1<<12))); err != nil {
						return
					}
				}
			},
			kind:    lifecycle.Invalid,
			message: "larger than Config.MaxBody",
		},
		{
			name:    "deep",
			path:    systemPath,
			handler: jsonHandler(strings.Repeat(`{"a":`, 5000) + "1" + strings.Repeat("}", 5000)),
			kind:    lifecycle.Invalid,
			message: "levels deep",
		},
		{
			name:    "deep array",
			path:    systemPath,
			handler: jsonHandler(`{"a":` + strings.Repeat("[", 5000) + strings.Repeat("]", 5000) + "}"),
			kind:    lifecycle.Invalid,
			message: "levels deep",
		},
		{
			name:    "NaN",
			path:    systemPath,
			handler: jsonHandler(`{"PowerState":"On","x":NaN}`),
			kind:    lifecycle.Invalid,
			message: "not JSON",
		},
		{
			name:    "a name twice",
			path:    systemPath,
			handler: jsonHandler(`{"PowerState":"Off","PowerState":"On"}`),
			kind:    lifecycle.Invalid,
			message: `"PowerState" twice`,
		},
		{
			name:    "another spelling",
			path:    systemPath,
			handler: jsonHandler(`{"powerstate":"On"}`),
			kind:    lifecycle.Unavailable,
			message: "neither On nor Off",
		},
		{
			name:    "another type",
			path:    systemPath,
			handler: jsonHandler(`{"PowerState":true}`),
			kind:    lifecycle.Unavailable,
			message: "neither On nor Off",
		},
		{
			name:    "two documents",
			path:    systemPath,
			handler: jsonHandler(systemDoc + systemDoc),
			kind:    lifecycle.Invalid,
			message: "has data after",
		},
		{
			name:    "a list",
			path:    systemPath,
			handler: jsonHandler(`[]`),
			kind:    lifecycle.Invalid,
			message: "not an object",
		},
		{name: "nothing", path: systemPath, handler: jsonHandler(``), kind: lifecycle.Invalid, message: "empty"},
		{
			name:    "half",
			path:    systemPath,
			handler: jsonHandler(systemDoc[:40]),
			kind:    lifecycle.Invalid,
			message: "JSON",
		},
		{
			name: "HTML",
			path: systemPath,
			handler: func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", "text/html")
				_, _ = w.Write([]byte(systemDoc))
			},
			kind:    lifecycle.Invalid,
			message: "text/html instead of JSON",
		},
		{
			name: "header bomb",
			path: systemPath,
			handler: func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("X", strings.Repeat("x", 1<<20))
			},
			kind:    lifecycle.Unavailable,
			message: "exceeded",
		},
		{
			name: "redirect",
			path: systemPath,
			handler: func(w http.ResponseWriter, r *http.Request) {
				http.Redirect(w, r, elsewhere.URL+"/redfish/v1/Systems/1", http.StatusTemporaryRedirect)
			},
			kind:    lifecycle.Invalid,
			message: "307",
		},
		{
			name: "redirect out of the service",
			path: systemPath,
			handler: func(w http.ResponseWriter, r *http.Request) {
				http.Redirect(w, r, "/admin", http.StatusFound)
			},
			kind:    lifecycle.Invalid,
			message: "302",
		},
		{
			name: "redirect in a circle",
			path: systemPath,
			handler: func(w http.ResponseWriter, r *http.Request) {
				http.Redirect(w, r, r.URL.Path, http.StatusFound)
			},
			kind:    lifecycle.Invalid,
			message: "302",
		},
		{
			name:    "link to another host",
			path:    systemsPath,
			handler: member(elsewhere.URL + "/redfish/v1/Systems/1"),
			kind:    lifecycle.Invalid,
			message: "is not followed",
		},
		{
			name:    "link without a scheme",
			path:    systemsPath,
			handler: member(strings.TrimPrefix(elsewhere.URL, "https:") + systemPath),
			kind:    lifecycle.Invalid,
			message: "is not followed",
		},
		{
			name:    "link upwards",
			path:    systemsPath,
			handler: member("/redfish/v1/../../etc"),
			kind:    lifecycle.Invalid,
			message: "is not followed",
		},
		{
			name:    "link upwards, escaped",
			path:    systemsPath,
			handler: member("/redfish/v1/%2e%2e/%2e%2e/etc"),
			kind:    lifecycle.Invalid,
			message: "is not followed",
		},
		{
			name:    "link with a query",
			path:    systemsPath,
			handler: member("/redfish/v1/Systems/1?x=y"),
			kind:    lifecycle.Invalid,
			message: "is not followed",
		},
		{
			name:    "link with a user",
			path:    systemsPath,
			handler: member("https://me@bmc/redfish/v1/Systems/1"),
			kind:    lifecycle.Invalid,
			message: "is not followed",
		},
		{
			name:    "long link",
			path:    systemsPath,
			handler: member("/redfish/v1/Systems/" + strings.Repeat("1", 5000)),
			kind:    lifecycle.Invalid,
			message: "is not followed",
		},
		{
			name:    "no link",
			path:    systemsPath,
			handler: jsonHandler(`{"Members":[{}]}`),
			kind:    lifecycle.Invalid,
			message: "is not followed",
		},
		{
			name:    "no members",
			path:    systemsPath,
			handler: jsonHandler(`{"Members":[]}`),
			kind:    lifecycle.Unavailable,
			message: "lists no System",
		},
		{
			name:    "no Redfish",
			path:    "/redfish/v1/",
			handler: http.NotFound,
			kind:    lifecycle.Invalid,
			message: "does not speak Redfish",
		},
		{
			name:    "no systems",
			path:    "/redfish/v1/",
			handler: jsonHandler(`{}`),
			kind:    lifecycle.Invalid,
			message: "has no Systems",
		},
		{name: "gone", path: systemPath, handler: http.NotFound, kind: lifecycle.NotFound, message: "404"},
	}
	for _, tt := range tests {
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
		f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{})
		f.net.handler = newScriptedHandler(map[string]http.HandlerFunc{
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

		_, err := f.ctl.State(t.Context(), f.bmc)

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

// Whatever the response, a command is sent once, and its error has the right kind and no secrets.
func TestHostileCommandResponses(t *testing.T) {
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

	tests := []struct {
		name    string
		handler http.HandlerFunc
		kind    lifecycle.Kind
		message string
	}{
		{name: "204", handler: status(204, "")},
		{name: "200 and garbage", handler: status(200, "<html>")},
		{
			name: "200 and an endless body",
			handler: func(w http.ResponseWriter, r *http.Request) {
				for r.Context().Err() == nil {
					if _, err := w.Write(make([]byte, 1<<12)); err != nil {
						return
					}
				}
			},
		},
		{
			name:    "redirect",
			handler: status(307, "", "Location", "https://192.0.2.1/redfish/v1/"),
			kind:    lifecycle.Invalid,
			message: "307",
		},
		{
			name: "400, control characters in the message",
			handler: status(400, info("Base.1.0.ActionParameterNotSupported",
				"The value \n ForceOff \x1b[31mis not supported.")),
			kind:    lifecycle.Invalid,
			message: "(The value ForceOff [31mis not supported.)",
		},
		{
			name:    "400, state",
			handler: status(400, info("iLO.2.14.InvalidOperationForSystemState", "")),
			kind:    lifecycle.Precondition,
			message: "InvalidOperationForSystemState",
		},
		{
			name:    "400, the password in the message",
			handler: status(400, info("x", "root:"+password+" is not allowed")),
			kind:    lifecycle.Invalid,
			message: "root:[redacted] is not allowed",
		},
		{
			name:    "400, very long message",
			handler: status(400, info("x", strings.Repeat("no ", 10000))),
			kind:    lifecycle.Invalid,
			message: "no no",
		},
		{name: "403", handler: status(403, ""), kind: lifecycle.Denied, message: "role Operator"},
		{name: "404", handler: status(404, ""), kind: lifecycle.NotFound, message: "404"},
		{name: "409", handler: status(409, ""), kind: lifecycle.Precondition, message: "409"},
		{name: "423", handler: status(423, ""), kind: lifecycle.Conflict, message: "423"},
		{name: "429", handler: status(429, ""), kind: lifecycle.Unavailable, message: "429"},
		{name: "500", handler: status(500, ""), kind: lifecycle.Unknown, message: "does not say whether it did"},
		{name: "501", handler: status(501, ""), kind: lifecycle.Invalid, message: "501"},
		{name: "502", handler: status(502, "<html>"), kind: lifecycle.Unknown, message: "502"},
		{
			name:    "503 of the BMC",
			handler: status(503, "", "Retry-After", "30"),
			kind:    lifecycle.Unavailable,
			message: "503",
		},
		{name: "503 of a proxy", handler: status(503, "<html>"), kind: lifecycle.Unknown, message: "503"},
		{
			name:    "503 with an internal error",
			handler: status(503, `{"error": {"code": "Base.1.0.InternalError", "message": "x"}}`),
			kind:    lifecycle.Unknown,
			message: "503",
		},
		{name: "202, no monitor", handler: status(202, "")},
		{
			name:    "202, a monitor elsewhere",
			handler: status(202, "", "Location", "https://192.0.2.1/redfish/v1/Tasks/1"),
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			var sent atomic.Int32
			bmc, srv := startScriptedBMC(t,
				map[string]http.HandlerFunc{resetRoute: func(w http.ResponseWriter, r *http.Request) {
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
	const monitor = "/redfish/v1/TaskService/TaskMonitors/1"
	tests := []struct {
		name      string
		responses []string // "status body"; the last one is repeated
		kind      lifecycle.Kind
		minPolls  int
	}{
		{name: "done", responses: []string{"202 {\"TaskState\":\"Running\"}", "204 "}, minPolls: 2},
		{
			name:      "a task, not a monitor",
			responses: []string{"200 {\"TaskState\":\"Running\"}", "200 {\"TaskState\":\"Completed\"}"},
			minPolls:  2,
		},
		{
			name:      "exception",
			responses: []string{"200 {\"TaskState\":\"Exception\"}"},
			kind:      lifecycle.Unknown,
			minPolls:  1,
		},
		{
			name:      "failed",
			responses: []string{"202 ", "400 {\"error\":{\"message\":\"no power\"}}"},
			kind:      lifecycle.Unknown,
			minPolls:  2,
		},
		{name: "gone", responses: []string{"404 "}, minPolls: 1},
		{name: "for ever", responses: []string{"202 "}, minPolls: 4},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var polls atomic.Int32
				ctl, bmc := newInMemoryController(t, map[string]http.HandlerFunc{
					resetRoute: func(w http.ResponseWriter, _ *http.Request) {
						w.Header().Set("Location", monitor)
						w.WriteHeader(http.StatusAccepted)
					},
					"GET " + monitor: func(w http.ResponseWriter, _ *http.Request) {
						n := min(int(polls.Add(1)), len(tt.responses)) - 1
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
				require.GreaterOrEqual(t, int(polls.Load()), tt.minPolls)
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
	tests := []struct {
		name, selector string
		members        http.HandlerFunc
		state          power.State
		message        string
	}{
		{name: "by UUID", selector: "aaaa", members: two, state: power.On},
		{name: "by serial number", selector: "S2", members: two, state: power.Off},
		{name: "by Id", selector: "2", members: two, state: power.Off},
		{
			name:    "not named",
			members: two,
			message: `has 2 systems: set Config.Systems of x3000c0s7b0 to the UUID or serial number of one: ` +
				`Id "2", UUID "BBBB", serial number "S2"; Id "1"`,
		},
		{name: "not there", selector: "S3", members: two, message: "has 2 systems"},
		{name: "one, checked", selector: "AAAA", members: jsonHandler(systemsDoc), state: power.On},
		{
			name:     "one, another machine",
			selector: "BBBB",
			members:  jsonHandler(systemsDoc),
			message:  "is not the one of Config.Systems, nothing was sent",
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			bmc, srv := startScriptedBMC(t, map[string]http.HandlerFunc{
				"GET /redfish/v1/Systems": tt.members, "GET /redfish/v1/Systems/1": first,
				"GET /redfish/v1/Systems/2": second,
			})
			ctl := newTestController(t, srv, func(c *redfish.Config) {
				c.Systems = map[string]string{bmcName: tt.selector}
			})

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
