package csm_test

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

var w001bmc = power.BMC{Name: "x3000c0s7b0", Host: "10.1.0.7"}

// componentLockJSON is one entry of HSM's response, flags in the order locked, reserved,
// reservation disabled.
func componentLockJSON(id, flags, more string) string {
	is := func(i int) string { return map[bool]string{true: "true", false: "false"}[flags[i] == 'y'] }
	return `{"ID":"` + id + `","Locked":` + is(0) + `,"Reserved":` + is(1) + `,"ReservationDisabled":` + is(
		2) + more + `}`
}

// lockStatusJSON is HSM's response about the BMC and its first node; the other nodes are not there.
func lockStatusJSON(bmc, n0 string) string {
	return `{"Components":[` + bmc + `,` + n0 + `],"NotFound":["x3000c0s7b0n1","x3000c0s7b0n2","x3000c0s7b0n3"]}`
}

const rfc9457 = "application/problem+json"

func newTestLocks(r cannedResponse) power.Locks {
	return csm.NewLocks(csm.Config{Gateway: "https://gw.test", HTTP: newHandlerClient(r.writeResponse)})
}

func TestLocks(t *testing.T) {
	b, n := "x3000c0s7b0", "x3000c0s7b0n0"
	noon := time.Date(2026, 11, 20, 12, 0, 0, 0, time.UTC)
	free := componentLockJSON(b, "nnn", "")
	for _, tt := range []struct {
		name     string
		response cannedResponse
		kind     lifecycle.Kind
		phrase   string
		want     power.Lock
	}{
		{name: "free", response: cannedResponse{200, "", lockStatusJSON(free, componentLockJSON(n, "nnn", ""))}},
		{
			name: "the node is unknown", response: cannedResponse{
				200, "", `{"Components":[` + free +
					`],"NotFound":["x3000c0s7b0n0","x3000c0s7b0n1","x3000c0s7b0n2","x3000c0s7b0n3"]}`,
			},
		},
		{name: "BMC and node are locked", response: cannedResponse{
			200, "", lockStatusJSON(componentLockJSON(b, "ynn", ""), componentLockJSON(n, "ynn", "")),
		},
			want: power.Lock{
				Locked: true, Remedy: "`cray hsm locks unlock create --component-ids x3000c0s7b0,x3000c0s7b0n0`",
			}},
		{name: "only the node is locked", response: cannedResponse{
			200, "", lockStatusJSON(free, componentLockJSON(n, "ynn", "")),
		},
			want: power.Lock{Locked: true, Remedy: "`cray hsm locks unlock create --component-ids x3000c0s7b0n0`"}},
		{name: "reserved, and locked", response: cannedResponse{
			200, "", lockStatusJSON(componentLockJSON(b, "ynn", ""), componentLockJSON(n, "yyn",
				`,"CreationTime":"2026-11-20T12:00:00Z","ExpirationTime":"2026-11-20T13:00:00+01:00"`)),
		},
			want: power.Lock{
				Locked: true, Reserved: true, Since: noon, Until: noon,
				Remedy: "`POST /apis/smd/hsm/v2/locks/reservations/remove` with {\"ComponentIDs\":[\"x3000c0s7b0n0\"]}",
			}},
		{name: "reserved at an odd time", response: cannedResponse{
			200, "", lockStatusJSON(componentLockJSON(b, "nyn", `,"CreationTime":"yesterday"`),
				componentLockJSON(n, "nnn", "")),
		},
			want: power.Lock{
				Reserved: true, Remedy: "`POST /apis/smd/hsm/v2/locks/reservations/remove` with " +
					"{\"ComponentIDs\":[\"x3000c0s7b0\"]}",
			}},
		{name: "closed", response: cannedResponse{
			200, "", lockStatusJSON(componentLockJSON(b, "nny", ""), componentLockJSON(n, "nnn", "")),
		},
			want: power.Lock{Disabled: true, Remedy: "`cray hsm locks repair create --component-ids x3000c0s7b0`"}},

		{
			name: "none is known", response: cannedResponse{
				400, rfc9457,
				`{"type":"about:blank","title":"Bad Request","detail":"Component not found","status":400}`,
			}, kind: lifecycle.NotFound, phrase: "neither",
		},
		{
			name: "none is known, told otherwise", response: cannedResponse{
				200, "",
				`{"Components":[],"NotFound":["x3000c0s7b0","x3000c0s7b0n0","x3000c0s7b0n1","x3000c0s7b0n2","x3000c0s7b0n3"]}`,
			}, kind: lifecycle.NotFound,
		},
		{
			name: "another 400", response: cannedResponse{
				400, rfc9457, `{"detail":"Argument was not a valid xname ID","status":400}`,
			}, kind: lifecycle.Invalid,
		},
		{
			name: "another's 400", response: cannedResponse{400, "text/plain", `Component not found`},
			kind: lifecycle.Invalid,
		},
		{name: "no HSM", response: cannedResponse{404, "text/plain", "no such route"}, kind: lifecycle.NotFound},
		{name: "denied", response: cannedResponse{403, "", ""}, kind: lifecycle.Denied},
		{name: "away", response: cannedResponse{503, "", ""}, kind: lifecycle.Unavailable},
		{name: "a page", response: cannedResponse{200, "text/html", htmlPage}, kind: lifecycle.Invalid},
		{
			name: "nothing", response: cannedResponse{200, "", `{}`}, kind: lifecycle.Internal,
			phrase: "leaves out x3000c0s7b0",
		},
		{name: "null", response: cannedResponse{200, "", `null`}, kind: lifecycle.Internal},
		{
			name: "no flags", response: cannedResponse{
				200, "", lockStatusJSON(`{"ID":"x3000c0s7b0"}`, componentLockJSON(n, "nnn", "")),
			}, kind: lifecycle.Internal, phrase: "is missing required fields of x3000c0s7b0",
		},
		{
			name: "a flag is null", response: cannedResponse{
				200, "", lockStatusJSON(strings.Replace(free, `"Locked":false`, `"Locked":null`, 1),
					componentLockJSON(n, "nnn", "")),
			}, kind: lifecycle.Internal,
		},
		{
			name: "a flag is a word", response: cannedResponse{
				200, "", lockStatusJSON(strings.Replace(free, `"Locked":false`, `"Locked":"no"`, 1),
					componentLockJSON(n, "nnn", "")),
			}, kind: lifecycle.Invalid,
		},
		{
			name: "another BMC", response: cannedResponse{
				200, "", lockStatusJSON(componentLockJSON("x3000c0s8b0", "nnn", ""), componentLockJSON(n, "nnn", "")),
			}, kind: lifecycle.Internal, phrase: `includes "x3000c0s8b0"`,
		},
		{
			name: "twice", response: cannedResponse{200, "", lockStatusJSON(componentLockJSON(b, "ynn", ""), free)},
			kind: lifecycle.Internal, phrase: "has x3000c0s7b0 twice",
		},
		{
			name: "known and not known", response: cannedResponse{
				200, "", strings.Replace(lockStatusJSON(free, componentLockJSON(n, "nnn", "")), `"NotFound":[`,
					`"NotFound":["x3000c0s7b0",`, 1),
			}, kind: lifecycle.Internal,
		},
		{
			name: "the BMC is left out", response: cannedResponse{
				200, "", `{"Components":[` + componentLockJSON(n, "nnn",
					"") + `],"NotFound":["x3000c0s7b0n1","x3000c0s7b0n2","x3000c0s7b0n3"]}`,
			}, kind: lifecycle.Internal,
		},
		{
			name: "more follows", response: cannedResponse{
				200, "", lockStatusJSON(free, componentLockJSON(n, "nnn", "")) + "{}",
			}, kind: lifecycle.Invalid,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				lock, err := newTestLocks(tt.response).LookupLock(t.Context(), w001bmc)
				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				if tt.phrase != "" {
					require.ErrorContains(t, err, tt.phrase)
				}
				require.Empty(t, cmp.Diff(tt.want, lock))
			})
		})
	}
}

// Locked sends the right request, and none for a malformed xname, because an empty list would mean
// all components.
func TestLocksRequests(t *testing.T) {
	var seen []string
	locks := csm.NewLocks(csm.Config{Gateway: "https://gw.test/",
		HTTP: newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			seen = append(seen, r.Method+" "+r.URL.String()+" "+string(body))
			_, _ = io.WriteString(w, lockStatusJSON(componentLockJSON("x3000c0s7b0", "nnn", ""),
				componentLockJSON("x3000c0s7b0n0", "nnn", "")))
		})})
	_, err := locks.LookupLock(t.Context(), w001bmc)
	require.NoError(t, err)
	require.Equal(t, []string{
		`POST https://gw.test/apis/smd/hsm/v2/locks/status {"ComponentIDs":["x3000c0s7b0","x3000c0s7b0n0","x3000c0s7b0n1","x3000c0s7b0n2","x3000c0s7b0n3"]}`,
	}, seen)
	for _, name := range []string{
		"", "10.1.0.7", "ncn-w001", "x3000c0s7b0n0", "X3000C0S7B0", "x3000c0s07b0", "x3000c0s7b00", "x3000c0s7b0\n",
		"all", "s0", "x99999c0s7b0", " x3000c0s7b0",
	} {
		_, err := locks.LookupLock(t.Context(), power.BMC{Name: name, Host: "10.1.0.7"})
		require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), name)
		require.ErrorContains(t, err, "xname")
	}
	require.Len(t, seen, 1)
	_, err = csm.NewLocks(csm.Config{}).LookupLock(t.Context(), w001bmc)
	require.ErrorIs(t, err, lifecycle.Invalid)
}

func newCredential(user, password string) lifecycle.Credential {
	return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}
}

// A reservation is the caller's own if HSM accepts the caller's key for it. Each component needs
// its own key.
func TestOwnReservations(t *testing.T) {
	const dk = "x3000c0s7b0:dk:canary"
	own := power.Lock{Reserved: true, OwnReservation: true}
	for _, tt := range []struct {
		name        string
		bmc, n0     string // flags
		keys        lifecycle.Credentials
		check       cannedResponse
		kind        lifecycle.Kind
		ours, asked bool
	}{
		{
			name: "ours", bmc: "yyn", n0: "nnn", keys: newDeputyKeys("x3000c0s7b0", dk), check: cannedResponse{
				200, "", `{"Success":[{"ID":"x3000c0s7b0","DeputyKey":"` + dk + `"}],"Failure":[]}`,
			}, ours: true, asked: true,
		},
		{
			name: "the node is locked besides", bmc: "yyn", n0: "ynn", keys: newDeputyKeys("x3000c0s7b0", dk),
			check: cannedResponse{200, "", `{"Success":[{"ID":"x3000c0s7b0"}]}`}, asked: true,
		},
		{
			name: "expired", bmc: "yyn", n0: "nnn", keys: newDeputyKeys("x3000c0s7b0", dk), check: cannedResponse{
				200, "", `{"Success":[],"Failure":[{"ID":"x3000c0s7b0","Reason":"NotFound"}]}`,
			}, asked: true,
		},
		{
			name: "the key of another component", bmc: "yyn", n0: "nnn", keys: newDeputyKeys("x3000c0s7b0", dk),
			check: cannedResponse{200, "", `{"Success":[{"ID":"x3000c0s8b0"}]}`}, asked: true,
		},
		{
			name: "a response about two", bmc: "yyn", n0: "nnn", keys: newDeputyKeys("x3000c0s7b0", dk),
			check: cannedResponse{200, "", `{"Success":[{"ID":"x3000c0s7b0"},{"ID":"x3000c0s8b0"}]}`}, asked: true,
		},
		{name: "no key", bmc: "yyn", n0: "nnn", keys: newDeputyKeys("x3000c0s8b0", dk)},
		{name: "an empty key", bmc: "yyn", n0: "nnn", keys: newDeputyKeys("x3000c0s7b0", "")},
		{name: "no keys at all", bmc: "yyn", n0: "nnn"},
		{name: "no reservation: the key is not even asked for", bmc: "ynn", n0: "nnn", keys: brokenKeys{}},
		{name: "keys that cannot be asked", bmc: "yyn", n0: "nnn", keys: brokenKeys{}, kind: lifecycle.Unavailable},
		{
			name: "HSM cannot say", bmc: "yyn", n0: "nnn", keys: newDeputyKeys("x3000c0s7b0", dk),
			check: cannedResponse{500, "text/plain", "the key " + dk}, kind: lifecycle.Unavailable, asked: true,
		},
		{
			name: "HSM does not take it", bmc: "yyn", n0: "nnn", keys: newDeputyKeys("x3000c0s7b0", dk),
			check: cannedResponse{400, "text/plain", "the key " + dk}, kind: lifecycle.Invalid, asked: true,
		},
		{
			name: "nonsense", bmc: "yyn", n0: "nnn", keys: newDeputyKeys("x3000c0s7b0", dk),
			check: cannedResponse{200, "", dk}, kind: lifecycle.Invalid, asked: true,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var asked []string
				locks := csm.NewLocks(csm.Config{Gateway: "https://gw.test", DeputyKeys: tt.keys,
					HTTP: newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
						if r.URL.Path != "/apis/smd/hsm/v2/locks/service/reservations/check" {
							cannedResponse{
								200, "", lockStatusJSON(componentLockJSON("x3000c0s7b0", tt.bmc, ""),
									componentLockJSON("x3000c0s7b0n0", tt.n0, "")),
							}.writeResponse(w, r)
							return
						}
						body, _ := io.ReadAll(r.Body)
						asked = append(asked, string(body))
						tt.check.writeResponse(w, r)
					})})
				lock, err := locks.LookupLock(t.Context(), w001bmc)
				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				if tt.asked {
					require.Contains(t, asked, `{"DeputyKeys":[{"ID":"x3000c0s7b0","Key":"`+dk+`"}]}`)
				} else {
					require.Empty(t, asked)
				}
				if err != nil {
					require.NotContains(t, err.Error(), "canary")
					return
				}
				require.Equal(t, tt.ours, cmp.Equal(own, lock), "%+v", lock)
				require.Equal(t, tt.ours, lock.OwnReservation)
			})
		})
	}
}

// FuzzLocks checks that any response gives an error or the lock that the response describes.
func FuzzLocks(f *testing.F) {
	for _, body := range []string{
		lockStatusJSON(componentLockJSON("x3000c0s7b0", "nnn", ""), componentLockJSON("x3000c0s7b0n0", "yyy", "")),
		`{}`, `null`, `[]`, htmlPage,
		`{"Components":null,"NotFound":null}`, `{"components":[{"id":"x3000c0s7b0","locked":false}]}`,
	} {
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body string) {
		lock, err := newTestLocks(cannedResponse{200, "", body}).LookupLock(t.Context(), w001bmc)
		if err != nil {
			require.Contains(t, []lifecycle.Kind{lifecycle.Internal, lifecycle.Invalid, lifecycle.NotFound},
				lifecycle.KindOf(err))
			return
		}
		var said struct {
			Components []struct{ Locked, Reserved, ReservationDisabled bool }
		}
		require.NoError(t, json.Unmarshal([]byte(body), &said))
		require.NotEmpty(t, said.Components, "free without a word about it")
		want := power.Lock{}
		for _, c := range said.Components {
			want.Locked, want.Reserved, want.Disabled = want.Locked || c.Locked, want.Reserved ||
				c.Reserved, want.Disabled || c.ReservationDisabled
		}
		require.Equal(t, want, power.Lock{Locked: lock.Locked, Reserved: lock.Reserved, Disabled: lock.Disabled})
	})
}
