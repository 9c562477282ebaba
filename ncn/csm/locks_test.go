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

// The xnames of that BMC and of its first node.
const bmcID, nodeID = "x3000c0s7b0", "x3000c0s7b0n0"

// The lock states of a component, as JSON fields.
const (
	free              = `"Locked":false,"Reserved":false,"ReservationDisabled":false`
	locked            = `"Locked":true,"Reserved":false,"ReservationDisabled":false`
	reserved          = `"Locked":false,"Reserved":true,"ReservationDisabled":false`
	lockedAndReserved = `"Locked":true,"Reserved":true,"ReservationDisabled":false`
	unreservable      = `"Locked":false,"Reserved":false,"ReservationDisabled":true`
)

// lockStatus returns HSM's response for a BMC and its only node, which have the given fields.
func lockStatus(bmc, node string) string {
	return `{"Components":[{"ID":"` + bmcID + `",` + bmc + `},{"ID":"` + nodeID + `",` + node + `}],` +
		`"NotFound":["x3000c0s7b0n1","x3000c0s7b0n2","x3000c0s7b0n3"]}`
}

func newTestLocks(r cannedResponse) power.Locks {
	return csm.NewLocks(csm.Config{Gateway: "https://gw.test", HTTP: newHandlerClient(r.writeResponse)})
}

func TestLocks(t *testing.T) {
	noon := time.Date(2026, 11, 20, 12, 0, 0, 0, time.UTC)
	const otherNodes = `"x3000c0s7b0n1","x3000c0s7b0n2","x3000c0s7b0n3"`
	const times = `,"CreationTime":"2026-11-20T12:00:00Z","ExpirationTime":"2026-11-20T13:00:00+01:00"`
	edited := func(from, to string) cannedResponse {
		return okJSON(strings.Replace(lockStatus(free, free), from, to, 1))
	}

	tests := []struct {
		name     string
		response cannedResponse
		kind     lifecycle.Kind
		wantText string
		want     power.Lock
	}{
		{name: "free", response: okJSON(lockStatus(free, free))},
		{
			name: "the node is unknown",
			response: okJSON(`{"Components":[{"ID":"x3000c0s7b0",` + free + `}],` +
				`"NotFound":["x3000c0s7b0n0",` + otherNodes + `]}`),
		},
		{
			name:     "BMC and node are locked",
			response: okJSON(lockStatus(locked, locked)),
			want: power.Lock{
				Locked: true, Remedy: "`cray hsm locks unlock create --component-ids x3000c0s7b0,x3000c0s7b0n0`",
			},
		},
		{
			name:     "only the node is locked",
			response: okJSON(lockStatus(free, locked)),
			want:     power.Lock{Locked: true, Remedy: "`cray hsm locks unlock create --component-ids x3000c0s7b0n0`"},
		},
		{
			name:     "reserved and locked",
			response: okJSON(lockStatus(locked, lockedAndReserved+times)),
			want: power.Lock{
				Locked: true, Reserved: true, Since: noon, Until: noon,
				Remedy: "`POST /apis/smd/hsm/v2/locks/reservations/remove` with {\"ComponentIDs\":[\"x3000c0s7b0n0\"]}",
			},
		},
		{
			name:     "reserved, with a malformed time",
			response: okJSON(lockStatus(reserved+`,"CreationTime":"yesterday"`, free)),
			want: power.Lock{
				Reserved: true,
				Remedy:   "`POST /apis/smd/hsm/v2/locks/reservations/remove` with {\"ComponentIDs\":[\"x3000c0s7b0\"]}",
			},
		},
		{
			name:     "reservations are disabled",
			response: okJSON(lockStatus(unreservable, free)),
			want:     power.Lock{Disabled: true, Remedy: "`cray hsm locks repair create --component-ids x3000c0s7b0`"},
		},

		{
			name: "none is known", response: cannedResponse{
				400, problemJSON,
				`{"type":"about:blank","title":"Bad Request","detail":"Component not found","status":400}`,
			}, kind: lifecycle.NotFound, wantText: "neither",
		},
		{
			name:     "all are listed as not found",
			response: okJSON(`{"Components":[],"NotFound":["x3000c0s7b0","x3000c0s7b0n0",` + otherNodes + `]}`),
			kind:     lifecycle.NotFound,
		},
		{
			name: "another 400", response: cannedResponse{
				400, problemJSON, `{"detail":"Argument was not a valid xname ID","status":400}`,
			}, kind: lifecycle.Invalid,
		},
		{
			name: "400 from a proxy", response: cannedResponse{400, "text/plain", `Component not found`},
			kind: lifecycle.Invalid,
		},
		{name: "no HSM", response: cannedResponse{404, "text/plain", "no such route"}, kind: lifecycle.NotFound},
		{name: "denied", response: statusOnly(403), kind: lifecycle.Denied},
		{name: "unavailable", response: statusOnly(503), kind: lifecycle.Unavailable},
		{name: "HTML page", response: cannedResponse{200, "text/html", htmlPage}, kind: lifecycle.Invalid},
		{
			name: "nothing", response: okJSON(`{}`), kind: lifecycle.Internal,
			wantText: "leaves out x3000c0s7b0",
		},
		{name: "null", response: okJSON(`null`), kind: lifecycle.Internal},
		{
			name: "no flags", response: edited(","+free, ""),
			kind: lifecycle.Internal, wantText: "is missing required fields of x3000c0s7b0",
		},
		{name: "a flag is null", response: edited(`"Locked":false`, `"Locked":null`), kind: lifecycle.Internal},
		{name: "a flag is a word", response: edited(`"Locked":false`, `"Locked":"no"`), kind: lifecycle.Invalid},
		{
			name: "another BMC", response: edited(bmcID, "x3000c0s8b0"),
			kind: lifecycle.Internal, wantText: `includes "x3000c0s8b0"`,
		},
		{
			name:     "the BMC is listed twice",
			response: okJSON(strings.Replace(lockStatus(locked, free), nodeID, bmcID, 1)),
			kind:     lifecycle.Internal, wantText: "has x3000c0s7b0 twice",
		},
		{
			name: "both found and not found", response: edited(`"NotFound":[`, `"NotFound":["x3000c0s7b0",`),
			kind: lifecycle.Internal,
		},
		{name: "the BMC is left out", response: edited(`{"ID":"x3000c0s7b0",`+free+`},`, ""), kind: lifecycle.Internal},
		{name: "trailing data", response: okJSON(lockStatus(free, free) + "{}"), kind: lifecycle.Invalid},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				lock, err := newTestLocks(tt.response).LookupLock(t.Context(), w001bmc)

				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				if tt.wantText != "" {
					require.ErrorContains(t, err, tt.wantText)
				}
				require.Empty(t, cmp.Diff(tt.want, lock))
			})
		})
	}
}

// LookupLock sends the right request, and none for a malformed xname, because an empty list would
// mean all components.
func TestLocksRequests(t *testing.T) {
	var seen []string
	locks := csm.NewLocks(csm.Config{Gateway: "https://gw.test/",
		HTTP: newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			seen = append(seen, r.Method+" "+r.URL.String()+" "+string(body))
			_, _ = io.WriteString(w, lockStatus(free, free))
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
	const deputyKey = "x3000c0s7b0:dk:canary"
	ownKey := newDeputyKeys(bmcID, deputyKey)
	own := power.Lock{Reserved: true, OwnReservation: true}
	tests := []struct {
		name            string
		bmc, node       string // lock states
		keys            lifecycle.Credentials
		check           cannedResponse
		kind            lifecycle.Kind
		ours, requested bool
	}{
		{
			name:      "ours",
			bmc:       lockedAndReserved,
			node:      free,
			keys:      ownKey,
			check:     okJSON(`{"Success":[{"ID":"x3000c0s7b0","DeputyKey":"` + deputyKey + `"}],"Failure":[]}`),
			ours:      true,
			requested: true,
		},
		{
			name: "the node is locked besides", bmc: lockedAndReserved, node: locked, keys: ownKey,
			check: okJSON(`{"Success":[{"ID":"x3000c0s7b0"}]}`), requested: true,
		},
		{
			name:      "expired",
			bmc:       lockedAndReserved,
			node:      free,
			keys:      ownKey,
			check:     okJSON(`{"Success":[],"Failure":[{"ID":"x3000c0s7b0","Reason":"NotFound"}]}`),
			requested: true,
		},
		{
			name: "the key of another component", bmc: lockedAndReserved, node: free, keys: ownKey,
			check: okJSON(`{"Success":[{"ID":"x3000c0s8b0"}]}`), requested: true,
		},
		{
			name: "a response about two", bmc: lockedAndReserved, node: free, keys: ownKey,
			check: okJSON(`{"Success":[{"ID":"x3000c0s7b0"},{"ID":"x3000c0s8b0"}]}`), requested: true,
		},
		{name: "no key", bmc: lockedAndReserved, node: free, keys: newDeputyKeys("x3000c0s8b0", deputyKey)},
		{name: "an empty key", bmc: lockedAndReserved, node: free, keys: newDeputyKeys("x3000c0s7b0", "")},
		{name: "no keys at all", bmc: lockedAndReserved, node: free},
		{name: "no reservation: the key is not even asked for", bmc: locked, node: free, keys: brokenKeys{}},
		{
			name: "keys are unavailable",
			bmc:  lockedAndReserved,
			node: free,
			keys: brokenKeys{},
			kind: lifecycle.Unavailable,
		},
		{
			name:      "HSM fails",
			bmc:       lockedAndReserved,
			node:      free,
			keys:      ownKey,
			check:     cannedResponse{500, "text/plain", "the key " + deputyKey},
			kind:      lifecycle.Unavailable,
			requested: true,
		},
		{
			name: "HSM rejects the request", bmc: lockedAndReserved, node: free, keys: ownKey,
			check: cannedResponse{400, "text/plain", "the key " + deputyKey}, kind: lifecycle.Invalid, requested: true,
		},
		{
			name: "nonsense", bmc: lockedAndReserved, node: free, keys: ownKey,
			check: okJSON(deputyKey), kind: lifecycle.Invalid, requested: true,
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var requested []string
				locks := csm.NewLocks(csm.Config{Gateway: "https://gw.test", DeputyKeys: tt.keys,
					HTTP: newHandlerClient(func(w http.ResponseWriter, r *http.Request) {
						if r.URL.Path != "/apis/smd/hsm/v2/locks/service/reservations/check" {
							okJSON(lockStatus(tt.bmc, tt.node)).writeResponse(w, r)
							return
						}
						body, _ := io.ReadAll(r.Body)
						requested = append(requested, string(body))
						tt.check.writeResponse(w, r)
					})})

				lock, err := locks.LookupLock(t.Context(), w001bmc)

				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				if tt.requested {
					require.Contains(t, requested, `{"DeputyKeys":[{"ID":"x3000c0s7b0","Key":"`+deputyKey+`"}]}`)
				} else {
					require.Empty(t, requested)
				}
				if err != nil {
					require.NotContains(t, err.Error(), "canary")
					return
				}
				if tt.ours {
					require.Empty(t, cmp.Diff(own, lock))
				} else {
					require.False(t, lock.OwnReservation)
				}
			})
		})
	}
}

// FuzzLocks checks that any response gives an error or the lock that the response describes.
func FuzzLocks(f *testing.F) {
	seeds := []string{
		lockStatus(free, `"Locked":true,"Reserved":true,"ReservationDisabled":true`),
		`{}`, `null`, `[]`, htmlPage,
		`{"Components":null,"NotFound":null}`, `{"components":[{"id":"x3000c0s7b0","locked":false}]}`,
	}

	for _, body := range seeds {
		f.Add(body)
	}

	f.Fuzz(func(t *testing.T, body string) {
		lock, err := newTestLocks(okJSON(body)).LookupLock(t.Context(), w001bmc)
		if err != nil {
			require.Contains(t, []lifecycle.Kind{lifecycle.Internal, lifecycle.Invalid, lifecycle.NotFound},
				lifecycle.KindOf(err))
			return
		}

		var response struct {
			Components []struct{ Locked, Reserved, ReservationDisabled bool }
		}
		require.NoError(t, json.Unmarshal([]byte(body), &response))
		require.NotEmpty(t, response.Components, "a response without components must not count as unlocked")
		want := power.Lock{}
		for _, c := range response.Components {
			want.Locked = want.Locked || c.Locked
			want.Reserved = want.Reserved || c.Reserved
			want.Disabled = want.Disabled || c.ReservationDisabled
		}
		require.Equal(t, want, power.Lock{Locked: lock.Locked, Reserved: lock.Reserved, Disabled: lock.Disabled})
	})
}
