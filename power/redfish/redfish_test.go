package redfish_test

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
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

func TestMain(m *testing.M) {
	code := m.Run()
	if err := goleak.Find(); err != nil && code == 0 {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

const (
	name     = "x3000c0s7b0"
	user     = "root"
	password = "canary-initial0"
)

// countingCredentials counts its lookups.
type countingCredentials struct {
	mu      sync.Mutex
	asked   int
	respond func(n int) (lifecycle.Credential, error)
}

func (c *countingCredentials) Credential(_ context.Context, what string) (lifecycle.Credential, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.asked++
	if !strings.HasPrefix(what, "bmc/x3000c0s") {
		return lifecycle.Credential{}, lifecycle.NotFound.Errorf("no %s", what)
	}
	if c.respond != nil {
		return c.respond(c.asked)
	}
	return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}, nil
}

// bmcFixture is a fake BMC, its recorded requests, and a Controller for it, for tests in
// testing/synctest.
type bmcFixture struct {
	srv     *redfishserver.Server
	machine *powertest.Machine
	vault   *countingCredentials
	ctl     *redfish.Controller
	bmc     power.BMC
	net     *network

	mu   sync.Mutex
	seen []redfishserver.Event
}

// runInBubble runs a subtest in testing/synctest.
func runInBubble(t *testing.T, name string, f func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

// withPowerCycle adds PowerCycle, which few BMCs offer, to the default reset types.
func withPowerCycle(p redfishserver.Personality) redfishserver.Personality {
	if p.ResetTypes == nil {
		p.ResetTypes = []string{"On", "ForceOn", "ForceOff", "GracefulShutdown", "ForceRestart", "PowerCycle"}
	}
	return p
}

func newBMCFixture(
	t *testing.T, m *powertest.Machine, p redfishserver.Personality, change ...func(*redfish.Config),
) *bmcFixture {
	t.Helper()
	r := &bmcFixture{machine: m, vault: &countingCredentials{}}
	var err error
	r.srv, err = redfishserver.New(redfishserver.Config{
		BMC: power.BMC{Name: name}, Backend: m, Username: user, Password: lifecycle.NewSecret(password),
		Personality: withPowerCycle(p),
		OnEvent: func(e redfishserver.Event) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.seen = append(r.seen, e)
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, r.srv.Close()) })
	r.net = newNetwork(t, r.srv.Certificate(), r.srv)
	cfg := redfish.Config{Credentials: r.vault, Roots: r.srv.RootCAs(), HTTP: r.net.client()}
	for _, f := range change {
		f(&cfg)
	}
	r.ctl = redfish.New(cfg)
	t.Cleanup(func() {
		require.NoError(t, r.ctl.Close())
		require.Zero(t, r.srv.SessionCount(), "no session stays")
		synctest.Wait()
		open, _ := r.net.connectionCounts()
		require.Zero(t, open, "no connection stays")
	})
	r.bmc = power.BMC{Name: name, Host: bmcAddr}
	return r
}

// requestsWithMethod returns the requests with one of these methods.
func (f *bmcFixture) requestsWithMethod(methods ...string) (out []redfishserver.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range f.seen {
		if slices.Contains(methods, e.Method) {
			out = append(out, e)
		}
	}
	return out
}

// receivedResetTypes returns the ResetTypes that arrived.
func (f *bmcFixture) receivedResetTypes() (out []string) {
	for _, e := range f.requestsWithMethod("POST") {
		if e.Reset != "" {
			out = append(out, e.Reset)
		}
	}
	return out
}

var quick = []power.Option{
	power.WithTimeout(time.Minute), power.WithPollInterval(time.Millisecond, 5*time.Millisecond),
	power.WithRetryInterval(100 * time.Millisecond),
	power.WithSettleTime(time.Millisecond),
}

// The suite passes with every simulated BMC model whose differences a Harness can declare.
func TestConformance(t *testing.T) {
	for _, tt := range []struct {
		name        string
		personality redfishserver.Personality
		change      func(*redfish.Config)
		known       powertest.Harness
	}{
		{name: "obeys"},
		{name: "sessions", change: func(c *redfish.Config) { c.Auth = redfish.Session }},
		{name: "session only", personality: redfishserver.Personality{SessionOnly: true, Sessions: 1}},
		{name: "late", personality: redfishserver.Personality{WriteDelay: 20 * time.Millisecond}},
		{name: "slow", personality: redfishserver.Personality{ResponseDelay: time.Millisecond}},
		{name: "wants If-Match", personality: redfishserver.Personality{WantsIfMatch: true}},
		{name: "wants a strong If-Match", personality: redfishserver.Personality{WantsIfMatch: true, WeakETag: true}},
		{name: "wants the settings object", personality: redfishserver.Personality{WantsSettings: true}},
		{
			name:        "settings object and If-Match",
			personality: redfishserver.Personality{WantsSettings: true, WantsIfMatch: true},
		},
		{name: "wants the mode", personality: redfishserver.Personality{WantsMode: true}},
		{name: "no mode", personality: redfishserver.Personality{NoMode: true}},
		{name: "tasks", personality: redfishserver.Personality{HasTasks: true}},
		{name: "ActionInfo", personality: redfishserver.Personality{HasActionInfo: true}},
		{name: "lists no reset types", personality: redfishserver.Personality{NoAllowable: true}},
		{name: "409 for what is already so", personality: redfishserver.Personality{AlreadyIs409: true}},
		{
			name: "no PowerCycle", personality: redfishserver.Personality{NotImplemented: []string{"PowerCycle"}},
			known: powertest.Harness{NoCycle: true},
		},
		{name: "offers no PowerCycle", personality: redfishserver.Personality{
			ResetTypes: []string{"On", "ForceOff", "GracefulShutdown", "ForceRestart"},
		},
			known: powertest.Harness{NoCycle: true}},
		{
			name: "no GracefulShutdown", personality: redfishserver.Personality{
				ResetTypes: []string{"On", "ForceOff", "ForceRestart", "PowerCycle"},
			}, known: powertest.Harness{NoSoftOff: true},
		},
		{
			name: "Once is Continuous", personality: redfishserver.Personality{OnceIsContinuous: true},
			known: powertest.Harness{OnlyPersist: true},
		},
	} {
		runInBubble(t, tt.name, func(t *testing.T) {
			const uuid = "4c4c4544-004a-3510-8052-b4c04f4e3332"
			r := newBMCFixture(t, &powertest.Machine{UUID: uuid, Delay: 10 * time.Millisecond}, tt.personality,
				func(c *redfish.Config) {
					if tt.change != nil {
						tt.change(c)
					}
				})
			h := tt.known
			h.UUID = uuid
			h.Controller, h.BMC, h.PollInterval, h.Timeout = r.ctl, r.bmc, time.Millisecond, time.Second
			if tt.name == "obeys" {
				h.UnreachableBMC = power.BMC{Name: name, Host: silentAddr}
			}
			powertest.Run(t, h)
			_, most := r.net.connectionCounts()
			require.LessOrEqual(t, most, 2, "one connection; another while a closed one is still counted")
		})
	}
}

// Each action sends the right ResetType.
func TestResetTypes(t *testing.T) {
	for _, tt := range []struct {
		action power.Action
		on     power.State
		lists  []string
		want   string
		kind   lifecycle.Kind
	}{
		{power.ActionOn, power.Off, nil, "On", ""},
		{power.ActionOn, power.Off, []string{"ForceOn"}, "ForceOn", ""},
		{power.ActionOff, power.On, nil, "ForceOff", ""},
		{power.ActionSoftOff, power.On, nil, "GracefulShutdown", ""},
		{power.ActionCycle, power.On, nil, "PowerCycle", ""},
		{power.ActionReset, power.On, nil, "ForceRestart", ""},
		{power.ActionOff, power.On, []string{"On", "GracefulShutdown"}, "", lifecycle.Invalid},
		{power.ActionCycle, power.Off, nil, "", lifecycle.Precondition},
		{power.ActionReset, power.Off, nil, "", lifecycle.Precondition},
	} {
		runInBubble(t, fmt.Sprint(tt.action, tt.lists, tt.on), func(t *testing.T) {
			r := newBMCFixture(t, &powertest.Machine{Initial: tt.on}, redfishserver.Personality{ResetTypes: tt.lists})
			err := r.ctl.Do(t.Context(), r.bmc, tt.action)
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.want, strings.Join(r.receivedResetTypes(), " "))
		})
	}
}

// SetBoot tries the forms of the override in order.
func TestSetBootTriesVariantsInOrder(t *testing.T) {
	const (
		full = `{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideMode":"UEFI","BootSourceOverrideTarget":"Pxe"}}`
		less = `{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideTarget":"Pxe"}}`
		sys  = "/redfish/v1/Systems/1 "
		sd   = "/redfish/v1/Systems/1/SD "
	)
	for _, tt := range []struct {
		name        string
		personality redfishserver.Personality
		want        []string
		kind        lifecycle.Kind
	}{
		{"standard", redfishserver.Personality{}, []string{sys + full}, ""},
		{"refuses the mode", redfishserver.Personality{RejectsMode: true}, []string{sys + full, sys + less}, ""},
		{"wants If-Match", redfishserver.Personality{WantsIfMatch: true}, []string{sys + full, sys + full + ` "0"`}, ""},
		{
			"weak ETag", redfishserver.Personality{WantsIfMatch: true, WeakETag: true},
			[]string{sys + full, sys + full + ` W/"0"`, sys + full + ` "0"`}, "",
		},
		{
			"settings", redfishserver.Personality{WantsSettings: true},
			[]string{strings.TrimSpace(sys), strings.TrimSpace(sys), sd + full}, "",
		},
		{
			"501", redfishserver.Personality{NotImplemented: []string{"Boot"}}, []string{sys + full, sys + less},
			lifecycle.Invalid,
		},
		{"late", redfishserver.Personality{WriteDelay: time.Hour}, []string{sys + full}, ""},
	} {
		runInBubble(t, tt.name, func(t *testing.T) {
			r := newBMCFixture(t, &powertest.Machine{}, tt.personality)
			err := r.ctl.SetBoot(t.Context(), r.bmc, power.Boot{Device: power.PXE, EFI: true})
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			var got []string
			for _, e := range r.requestsWithMethod("PATCH") {
				got = append(got, strings.TrimSpace(e.Path+" "+e.Boot+" "+e.IfMatch))
			}
			if diff := cmp.Diff(tt.want, got); diff != "" {
				t.Errorf("writes (-want +got):\n%s", diff)
			}
			if err == nil && tt.personality.WriteDelay == 0 {
				kept, err := r.ctl.BootOverride(t.Context(), r.bmc)
				require.NoError(t, err)
				require.Equal(t, power.Boot{Device: power.PXE, EFI: true}, kept)
			}
		})
	}
}

// Boot also finds an override in the settings object that another process wrote, and the override
// applies after the next reset.
func TestPendingBoot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{WantsSettings: true})
		want := power.Boot{Device: power.Disk, EFI: true, Persistent: true}
		require.NoError(t, power.SetBoot(t.Context(), r.ctl, r.bmc, want, quick...))
		own, err := r.machine.BootOverride(t.Context(), r.bmc)
		require.NoError(t, err)
		require.Equal(t, power.DeviceNone, own.Device, "not before the reset")

		other := redfish.New(redfish.Config{Credentials: r.vault, Roots: r.srv.RootCAs(), HTTP: r.net.client()})
		defer other.Close()
		kept, err := other.BootOverride(t.Context(), r.bmc)
		require.NoError(t, err)
		require.Equal(t, want, kept)
		require.NoError(t, power.TurnOn(t.Context(), r.ctl, r.bmc, quick...))
		own, err = r.machine.BootOverride(t.Context(), r.bmc)
		require.NoError(t, err)
		require.Equal(t, want, own)
		kept, err = other.BootOverride(t.Context(), r.bmc)
		require.NoError(t, err)
		require.Equal(t, want, kept)
	})
}

func actionList(a ...power.Action) []power.Action { return a }

// With BMCs that ignore commands or report false states, the functions of package power succeed
// only if the machine has reached the state.
func TestPersonality(t *testing.T) {
	on := func() *powertest.Machine { return &powertest.Machine{Initial: power.On} }
	off := func() *powertest.Machine { return &powertest.Machine{} }
	type verb = func(context.Context, power.Controller, power.BMC, ...power.Option) error
	setBoot := func(ctx context.Context, c power.Controller, b power.BMC, o ...power.Option) error {
		return power.SetBoot(ctx, c, b, power.Boot{Device: power.PXE, EFI: true}, o...)
	}
	short := []power.Option{power.WithTimeout(500 * time.Millisecond)}
	for _, tt := range []struct {
		name        string
		personality redfishserver.Personality
		machine     *powertest.Machine
		do          verb
		opts        []power.Option
		kind        lifecycle.Kind
		message     string
		sent        []power.Action
	}{
		{
			name: "ignores writes, off", personality: redfishserver.Personality{IgnoresWrites: true}, machine: on(),
			do: power.TurnOff, opts: short, kind: lifecycle.Timeout, message: "last seen on, commands sent: 3",
		},
		{
			name: "ignores writes, on", personality: redfishserver.Personality{IgnoresWrites: true}, machine: off(),
			do: power.TurnOn, opts: short, kind: lifecycle.Timeout, message: "last seen off, commands sent: 3",
		},
		{
			name: "ignores writes, cycle", personality: redfishserver.Personality{IgnoresWrites: true}, machine: on(),
			do: power.Cycle, opts: short, kind: lifecycle.Timeout,
		},
		{
			name: "ignores writes, boot", personality: redfishserver.Personality{IgnoresWrites: true}, machine: on(),
			do: setBoot, kind: lifecycle.Unavailable, message: `still reports "no override" after 3 attempts`,
		},
		{
			name: "lies that it is on, off", personality: redfishserver.Personality{FixedPowerState: power.On}, machine: on(),
			do: power.TurnOff, opts: short, kind: lifecycle.Timeout, message: "last seen on",
			sent: actionList(power.ActionOff, power.ActionOff, power.ActionOff),
		},
		{
			name: "lies that it is on, cycle", personality: redfishserver.Personality{FixedPowerState: power.On},
			machine: on(), do: power.Cycle, opts: short, kind: lifecycle.Timeout,
			sent: actionList(power.ActionOff, power.ActionOff, power.ActionOff),
		},
		{
			name: "lies that it is off, on", personality: redfishserver.Personality{FixedPowerState: power.Off},
			machine: off(), do: power.TurnOn, opts: short, kind: lifecycle.Timeout, message: "last seen off",
			sent: actionList(power.ActionOn, power.ActionOn, power.ActionOn),
		},
		{
			name: "late, off", personality: redfishserver.Personality{WriteDelay: 50 * time.Millisecond}, machine: on(),
			do: power.TurnOff, sent: actionList(power.ActionOff),
		},
		{
			name: "late, cycle", personality: redfishserver.Personality{WriteDelay: 50 * time.Millisecond}, machine: on(),
			do: power.Cycle, sent: actionList(power.ActionOff, power.ActionOn),
		},
		{
			name: "late, boot", personality: redfishserver.Personality{WriteDelay: 50 * time.Millisecond},
			machine: on(), do: setBoot,
		},
		{
			name: "501, native cycle", personality: redfishserver.Personality{NotImplemented: []string{"PowerCycle"}},
			machine: on(), kind: lifecycle.Invalid, message: "501",
			do: func(ctx context.Context, c power.Controller, b power.BMC, _ ...power.Option) error {
				return c.Do(ctx, b, power.ActionCycle)
			},
		},
		{
			name: "501, cycle", personality: redfishserver.Personality{NotImplemented: []string{"PowerCycle"}}, machine: on(),
			do: power.Cycle, sent: actionList(power.ActionOff, power.ActionOn),
		},
		{
			name: "501, off", personality: redfishserver.Personality{NotImplemented: []string{"ForceOff"}}, machine: on(),
			do: power.TurnOff, kind: lifecycle.Invalid,
		},
		{
			name: "501, boot", personality: redfishserver.Personality{NotImplemented: []string{"Boot"}}, machine: on(),
			do: setBoot, kind: lifecycle.Invalid, message: "501",
		},
		{
			name: "Once is Continuous, boot", personality: redfishserver.Personality{OnceIsContinuous: true}, machine: on(),
			do: setBoot, kind: lifecycle.Unavailable,
			message: `"pxe, UEFI, next boot only": the BMC still reports "pxe, UEFI, persistent" after 3 attempts`,
		},
		{name: "If-Match, boot", personality: redfishserver.Personality{WantsIfMatch: true}, machine: on(), do: setBoot},
		{
			name: "settings object, boot", personality: redfishserver.Personality{WantsSettings: true},
			machine: on(), do: setBoot,
		},
		{name: "no mode, boot", personality: redfishserver.Personality{RejectsMode: true}, machine: on(), do: setBoot},
		{name: "no mode, legacy boot", personality: redfishserver.Personality{RejectsMode: true}, machine: on(),
			kind: lifecycle.Unavailable, message: `still reports "pxe, UEFI, next boot only"`,
			do: func(ctx context.Context, c power.Controller, b power.BMC, o ...power.Option) error {
				return power.SetBoot(ctx, c, b, power.Boot{Device: power.PXE}, o...)
			}},
		{
			name: "session only, cycle", personality: redfishserver.Personality{SessionOnly: true, Sessions: 1},
			machine: on(), do: power.Cycle, sent: actionList(power.ActionOff, power.ActionOn),
		},
		{
			name: "slow, off", personality: redfishserver.Personality{ResponseDelay: 20 * time.Millisecond}, machine: on(),
			do: power.TurnOff, sent: actionList(power.ActionOff),
		},
		{
			name: "no ForceOff, off", personality: redfishserver.Personality{ResetTypes: []string{"On", "GracefulShutdown"}},
			machine: on(), do: power.TurnOff, kind: lifecycle.Invalid, message: "it offers On, GracefulShutdown",
		},
		{
			name: "no ForceOff, soft off", personality: redfishserver.Personality{
				ResetTypes: []string{"On", "GracefulShutdown"},
			}, machine: on(), do: power.TurnOff, opts: []power.Option{power.WithSoftShutdownFirst(time.Minute)},
			sent: actionList(power.ActionSoftOff),
		},
		{
			name: "503 while it boots, off", personality: redfishserver.Personality{Booting: 2}, machine: on(),
			do: power.TurnOff, sent: actionList(power.ActionOff),
		},
		{
			name: "503 for long, off", personality: redfishserver.Personality{Booting: 1 << 30}, machine: on(),
			do: power.TurnOff, opts: short, kind: lifecycle.Timeout, message: "it never reported its state",
		},
		{
			name: "null and PoweringOn, on", personality: redfishserver.Personality{
				PowerStates: []string{"null", "PoweringOn", "null"},
			}, machine: off(), do: power.TurnOn, sent: actionList(power.ActionOn),
		},
		{
			name: "PoweringOff for ever, off", personality: redfishserver.Personality{
				PowerStates: slices.Repeat([]string{"PoweringOff"}, 10000),
			}, machine: on(), do: power.TurnOff, opts: short, kind: lifecycle.Timeout,
			message: "it never reported its state, commands sent: 0",
		},
		{
			name: "tasks, cycle", personality: redfishserver.Personality{HasTasks: true}, machine: on(), do: power.Cycle,
			sent: actionList(power.ActionOff, power.ActionOn),
		},
		{
			name: "409 for what is already so, off", personality: redfishserver.Personality{AlreadyIs409: true},
			machine: on(), do: power.TurnOff, sent: actionList(power.ActionOff),
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // the number of commands depends on the clock
				v := newVendorBMC(t, tt.machine, power.BMC{Name: name, Host: "10.1.0.7"},
					withPowerCycle(tt.personality))
				ctl := redfish.New(redfish.Config{
					HTTP: &http.Client{Transport: v}, Credentials: &countingCredentials{},
				})
				err := tt.do(t.Context(), ctl, v.bmc, slices.Concat(quick, tt.opts)...)
				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				if tt.message != "" {
					require.ErrorContains(t, err, tt.message)
				}
				if diff := cmp.Diff(tt.sent, tt.machine.RecordedActions()); diff != "" {
					t.Errorf("what the machine was told (-want +got):\n%s", diff)
				}
				require.NoError(t, ctl.Close())
				require.Zero(t, v.SessionCount(), "no session stays")
			})
		})
	}
}

// A command whose response is lost is Unknown, is executed once, and the functions of package power
// check the machine's state.
func TestLostResponse(t *testing.T) {
	for _, tt := range []struct {
		action  power.Action
		initial power.State
	}{
		{power.ActionCycle, power.On}, {power.ActionReset, power.On}, {power.ActionOff, power.On},
		{power.ActionOn, power.Off},
	} {
		runInBubble(t, string(tt.action), func(t *testing.T) {
			m := &powertest.Machine{Initial: tt.initial, Hook: dropFirstResponse(powertest.Do)}
			r := newBMCFixture(t, m, redfishserver.Personality{})
			err := r.ctl.Do(t.Context(), r.bmc, tt.action)
			require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, "check the machine before retrying")
			require.Equal(t, actionList(tt.action), m.RecordedActions())
		})
	}
	runInBubble(t, "resolved", func(t *testing.T) {
		m := &powertest.Machine{Initial: power.On, Hook: dropFirstResponse(powertest.Do)}
		r := newBMCFixture(t, m, redfishserver.Personality{})
		require.NoError(t, power.TurnOff(t.Context(), r.ctl, r.bmc, quick...))
		require.Equal(t, actionList(power.ActionOff), m.RecordedActions())
	})
	runInBubble(t, "boot override", func(t *testing.T) {
		m := &powertest.Machine{Hook: dropFirstResponse(powertest.SetBoot)}
		r := newBMCFixture(t, m, redfishserver.Personality{WantsSettings: false})
		err := r.ctl.SetBoot(t.Context(), r.bmc, power.Boot{Device: power.PXE})
		require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
		require.Len(t, r.requestsWithMethod("PATCH"), 1, "no other way is tried before somebody has looked")
	})
	runInBubble(t, "of a question", func(t *testing.T) {
		m := &powertest.Machine{Initial: power.On, Hook: func(_ context.Context, c powertest.Call) (bool, error) {
			if c.N == 1 {
				return false, lifecycle.Unknown.Errorf("lost")
			}
			return true, nil
		}}
		r := newBMCFixture(t, m, redfishserver.Personality{})
		state, err := r.ctl.State(t.Context(), r.bmc)
		require.NoError(t, err, "it is asked again")
		require.Equal(t, power.On, state)
	})
}

// dropFirstResponse loses the response to the first call of that kind.
func dropFirstResponse(op powertest.Op) func(context.Context, powertest.Call) (bool, error) {
	return func(_ context.Context, c powertest.Call) (bool, error) {
		if c.Op == op && c.N == 1 {
			return true, lifecycle.Unknown.Errorf("lost")
		}
		return true, nil
	}
}

// Each response to a command has the right error kind.
func TestErrorKinds(t *testing.T) {
	for backend, want := range map[lifecycle.Kind]lifecycle.Kind{
		lifecycle.Precondition: lifecycle.Precondition, lifecycle.Invalid: lifecycle.Invalid,
		lifecycle.Denied:   lifecycle.Denied,
		lifecycle.Conflict: lifecycle.Conflict, lifecycle.NotFound: lifecycle.NotFound,
		lifecycle.Unavailable: lifecycle.Unavailable,
		lifecycle.Internal:    lifecycle.Unknown,
	} {
		runInBubble(t, string(backend), func(t *testing.T) {
			m := &powertest.Machine{Initial: power.On, Hook: func(_ context.Context, c powertest.Call) (bool, error) {
				if c.Op == powertest.Do {
					return false, backend.Errorf("no")
				}
				return true, nil
			}}
			r := newBMCFixture(t, m, redfishserver.Personality{})
			err := r.ctl.Do(t.Context(), r.bmc, power.ActionOff)
			require.Equal(t, want, lifecycle.KindOf(err), "%v", err)
			require.Len(t, m.RecordedActions(), 1, "a command is sent once")
		})
	}
}

func TestPassword(t *testing.T) {
	for _, tt := range []struct {
		name   string
		auth   redfish.Auth
		only   bool
		cred   lifecycle.Credential
		kind   lifecycle.Kind
		tries  int // that the BMC refuses, of two operations
		logins int
	}{
		{
			"right, basic", redfish.Basic, false,
			lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}, "", 0, 0,
		},
		{
			"right, session", redfish.Session, false,
			lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}, "", 0, 2,
		},
		{
			"right, session only", "", true,
			lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}, "", 1, 2,
		},
		{
			"wrong, basic", redfish.Basic, false, lifecycle.Credential{
				Username: user, Password: lifecycle.NewSecret("canary-wrong"),
			}, lifecycle.Unauthenticated, 2, 0,
		},
		{
			"wrong, whatever", "", false, lifecycle.Credential{
				Username: user, Password: lifecycle.NewSecret("canary-wrong"),
			}, lifecycle.Unauthenticated, 2, 0,
		},
		{
			"wrong, session", redfish.Session, false, lifecycle.Credential{
				Username: user, Password: lifecycle.NewSecret("canary-wrong"),
			}, lifecycle.Unauthenticated, 2, 2,
		},
		{
			"no name", "", false, lifecycle.Credential{Password: lifecycle.NewSecret("canary-wrong")},
			lifecycle.Invalid, 0, 0,
		},
		{"colon", "", false, lifecycle.Credential{Username: "a:b"}, lifecycle.Invalid, 0, 0},
	} {
		runInBubble(t, tt.name, func(t *testing.T) {
			r := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{SessionOnly: tt.only},
				func(c *redfish.Config) { c.Auth = tt.auth })
			r.vault.respond = func(int) (lifecycle.Credential, error) { return tt.cred, nil }
			for range 2 {
				_, err := r.ctl.State(t.Context(), r.bmc)
				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				if err != nil {
					require.NotContains(t, fmt.Sprintf("%+v %#v", err, err), "canary")
				}
			}
			refused, logins := 0, 0
			for _, e := range r.requestsWithMethod("GET", "POST", "DELETE") {
				if e.Status == 401 {
					refused++
				}
				if e.Method == http.MethodPost {
					logins++
				}
			}
			require.Equal(t, tt.tries, refused, "more may lock the user out")
			require.Equal(t, tt.logins, logins)
		})
	}
}

// After a changed password or an expired session, the Controller logs in again.
func TestLoginIsRenewed(t *testing.T) {
	runInBubble(t, "rotated", func(t *testing.T) {
		r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, redfishserver.Personality{})
		current := password
		r.vault.respond = func(int) (lifecycle.Credential, error) {
			return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(current)}, nil
		}
		require.NoError(t, r.ctl.Do(t.Context(), r.bmc, power.ActionOn))
		current = "canary-rotated"
		r.srv.SetPassword(lifecycle.NewSecret(current))
		require.NoError(t, r.ctl.Do(t.Context(), r.bmc, power.ActionOff))
		require.Equal(t, 2, r.vault.asked)
	})
	runInBubble(t, "rotated, sessions", func(t *testing.T) {
		r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, redfishserver.Personality{},
			func(c *redfish.Config) { c.Auth = redfish.Session })
		current := password
		r.vault.respond = func(int) (lifecycle.Credential, error) {
			return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(current)}, nil
		}
		require.NoError(t, r.ctl.Do(t.Context(), r.bmc, power.ActionOn))
		current = "canary-rotated"
		r.srv.SetPassword(lifecycle.NewSecret(current))
		require.NoError(t, r.ctl.Do(t.Context(), r.bmc, power.ActionOff))
		require.Equal(t, 2, r.vault.asked)
	})
	runInBubble(t, "the session expires", func(t *testing.T) {
		var r *bmcFixture
		m := &powertest.Machine{Initial: power.On, Hook: func(_ context.Context, c powertest.Call) (bool, error) {
			if c.Op == powertest.State && c.N == 1 {
				r.srv.ExpireSessions() // between the look and the command
			}
			return true, nil
		}}
		r = newBMCFixture(t, m, redfishserver.Personality{}, func(c *redfish.Config) { c.Auth = redfish.Session })
		require.NoError(t, r.ctl.Do(t.Context(), r.bmc, power.ActionOff))
		require.Equal(t, actionList(power.ActionOff), m.RecordedActions(), "the refused one had no effect")
	})
	runInBubble(t, "no session left", func(t *testing.T) {
		r := newBMCFixture(t, &powertest.Machine{Initial: power.On},
			redfishserver.Personality{SessionOnly: true, Sessions: 1})
		release := r.srv.OccupySessionSlots()
		err := r.ctl.Do(t.Context(), r.bmc, power.ActionOff)
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
		require.ErrorContains(t, err, "exceeding the limit")
		release()
		require.NoError(t, r.ctl.Do(t.Context(), r.bmc, power.ActionOff))
	})
}

// After a restart of the BMC, the Controller replaces the dead connection. If the BMC's certificate
// has changed, the call fails, and no password is sent.
func TestReconnectAfterBMCRestart(t *testing.T) {
	for _, auth := range []redfish.Auth{redfish.Basic, redfish.Session} {
		t.Run(string(auth), func(t *testing.T) {
			m := &powertest.Machine{Initial: power.On}
			conf := redfishserver.Config{
				BMC: power.BMC{Name: name}, Backend: m, Username: user, Password: lifecycle.NewSecret(password),
			}
			first, err := redfishserver.Serve(conf)
			require.NoError(t, err)
			defer first.Close()
			conf.Addr, conf.Certificate = first.Addr(), first.Certificate()
			ctl := redfish.New(redfish.Config{
				Credentials: &countingCredentials{}, Auth: auth, Pins: map[string][]string{name: {first.Fingerprint()}},
			})
			defer ctl.Close()
			bmc := power.BMC{Name: name, Host: first.Addr()}
			_, err = ctl.State(t.Context(), bmc)
			require.NoError(t, err)

			require.NoError(t, first.Close())
			same, err := redfishserver.Serve(conf)
			require.NoError(t, err)
			defer same.Close()
			require.NoError(t, ctl.Do(t.Context(), bmc, power.ActionOff))

			require.NoError(t, same.Close())
			conf.Certificate = nil
			conf.OnEvent = func(e redfishserver.Event) { t.Errorf("sent to somebody else: %v", e) }
			other, err := redfishserver.Serve(conf)
			require.NoError(t, err)
			defer other.Close()
			err = ctl.Do(t.Context(), bmc, power.ActionOn)
			require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, "Config.Pins")
			require.Equal(t, actionList(power.ActionOff), m.RecordedActions())
		})
	}
}
