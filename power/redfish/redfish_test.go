package redfish_test

import (
	"context"
	"fmt"
	"net/http"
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

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	bmcName  = "x3000c0s7b0"
	user     = "root"
	password = "canary-initial0"
)

// countingCredentials counts its lookups.
type countingCredentials struct {
	mu      sync.Mutex
	lookups int
	respond func(n int) (lifecycle.Credential, error)
}

func (c *countingCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lookups++
	if !strings.HasPrefix(name, "bmc/x3000c0s") {
		return lifecycle.Credential{}, lifecycle.NotFound.Errorf("no %s", name)
	}
	if c.respond != nil {
		return c.respond(c.lookups)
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

// newBMCFixture starts a fake BMC. The test fails if it leaves a session or connection open.
func newBMCFixture(
	t *testing.T, m *powertest.Machine, p redfishserver.Personality, change ...func(*redfish.Config),
) *bmcFixture {
	t.Helper()
	f := &bmcFixture{machine: m, vault: &countingCredentials{}}
	var err error
	f.srv, err = redfishserver.New(redfishserver.Config{
		BMC: power.BMC{Name: bmcName}, Backend: m, Username: user, Password: lifecycle.NewSecret(password),
		Personality: withPowerCycle(p),
		OnEvent: func(e redfishserver.Event) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.seen = append(f.seen, e)
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, f.srv.Close()) })
	f.net = newNetwork(t, f.srv.Certificate(), f.srv)

	cfg := redfish.Config{Credentials: f.vault, Roots: f.srv.RootCAs(), HTTP: f.net.client()}
	for _, apply := range change {
		apply(&cfg)
	}
	f.ctl = redfish.New(cfg)

	t.Cleanup(func() {
		require.NoError(t, f.ctl.Close())
		require.Zero(t, f.srv.SessionCount(), "no session stays")
		synctest.Wait()
		open, _ := f.net.connectionCounts()
		require.Zero(t, open, "no connection stays")
	})
	f.bmc = power.BMC{Name: bmcName, Host: bmcAddr}
	return f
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

// quick shortens the waits of package power.
var quick = []power.Option{
	power.WithTimeout(time.Minute), power.WithPollInterval(time.Millisecond, 5*time.Millisecond),
	power.WithRetryInterval(100 * time.Millisecond),
	power.WithSettleTime(time.Millisecond),
}

// The suite passes with every simulated BMC model whose differences a Harness can declare.
func TestConformance(t *testing.T) {
	tests := []struct {
		name        string
		personality redfishserver.Personality
		change      func(*redfish.Config)
		known       powertest.Harness
	}{
		{name: "obeys", known: powertest.Harness{UnreachableBMC: power.BMC{Name: bmcName, Host: silentAddr}}},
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
		{name: "409 if already in that state", personality: redfishserver.Personality{AlreadyIs409: true}},
		{
			name:        "no PowerCycle",
			personality: redfishserver.Personality{NotImplemented: []string{"PowerCycle"}},
			known:       powertest.Harness{NoCycle: true},
		},
		{
			name: "offers no PowerCycle",
			personality: redfishserver.Personality{
				ResetTypes: []string{"On", "ForceOff", "GracefulShutdown", "ForceRestart"},
			},
			known: powertest.Harness{NoCycle: true},
		},
		{
			name: "no GracefulShutdown",
			personality: redfishserver.Personality{
				ResetTypes: []string{"On", "ForceOff", "ForceRestart", "PowerCycle"},
			},
			known: powertest.Harness{NoSoftOff: true},
		},
		{
			name:        "Once is Continuous",
			personality: redfishserver.Personality{OnceIsContinuous: true},
			known:       powertest.Harness{OnlyPersist: true},
		},
	}
	for _, tt := range tests {
		runInBubble(t, tt.name, func(t *testing.T) {
			const uuid = "4c4c4544-004a-3510-8052-b4c04f4e3332"
			f := newBMCFixture(t, &powertest.Machine{UUID: uuid, Delay: 10 * time.Millisecond}, tt.personality,
				func(c *redfish.Config) {
					if tt.change != nil {
						tt.change(c)
					}
				})
			h := tt.known
			h.UUID = uuid
			h.Controller = f.ctl
			h.BMC = f.bmc
			h.PollInterval = time.Millisecond
			h.Timeout = time.Second

			powertest.Run(t, h)

			_, most := f.net.connectionCounts()
			require.LessOrEqual(t, most, 2, "one connection; another while a closed one is still counted")
		})
	}
}

// Each action sends the right ResetType.
func TestResetTypes(t *testing.T) {
	tests := []struct {
		action  power.Action
		initial power.State
		offered []string
		want    string
		kind    lifecycle.Kind
	}{
		{action: power.ActionOn, initial: power.Off, want: "On"},
		{action: power.ActionOn, initial: power.Off, offered: []string{"ForceOn"}, want: "ForceOn"},
		{action: power.ActionOff, initial: power.On, want: "ForceOff"},
		{action: power.ActionSoftOff, initial: power.On, want: "GracefulShutdown"},
		{action: power.ActionCycle, initial: power.On, want: "PowerCycle"},
		{action: power.ActionReset, initial: power.On, want: "ForceRestart"},
		{
			action:  power.ActionOff,
			initial: power.On,
			offered: []string{"On", "GracefulShutdown"},
			kind:    lifecycle.Invalid,
		},
		{action: power.ActionCycle, initial: power.Off, kind: lifecycle.Precondition},
		{action: power.ActionReset, initial: power.Off, kind: lifecycle.Precondition},
	}
	for _, tt := range tests {
		runInBubble(t, fmt.Sprintf("%s while %s, offered %v", tt.action, tt.initial, tt.offered), func(t *testing.T) {
			personality := redfishserver.Personality{ResetTypes: tt.offered}
			f := newBMCFixture(t, &powertest.Machine{Initial: tt.initial}, personality)

			err := f.ctl.Do(t.Context(), f.bmc, tt.action)

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.want, strings.Join(f.receivedResetTypes(), " "))
		})
	}
}

// SetBoot tries the forms of the override in order.
func TestSetBootTriesVariantsInOrder(t *testing.T) {
	const (
		full        = `{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideMode":"UEFI","BootSourceOverrideTarget":"Pxe"}}`
		withoutMode = `{"Boot":{"BootSourceOverrideEnabled":"Once","BootSourceOverrideTarget":"Pxe"}}`
		system      = "/redfish/v1/Systems/1 "
		settings    = "/redfish/v1/Systems/1/SD "
	)
	tests := []struct {
		name        string
		personality redfishserver.Personality
		want        []string
		kind        lifecycle.Kind
	}{
		{name: "standard", personality: redfishserver.Personality{}, want: []string{system + full}},
		{
			name:        "refuses the mode",
			personality: redfishserver.Personality{RejectsMode: true},
			want:        []string{system + full, system + withoutMode},
		},
		{
			name:        "wants If-Match",
			personality: redfishserver.Personality{WantsIfMatch: true},
			want:        []string{system + full, system + full + ` "0"`},
		},
		{
			name:        "weak ETag",
			personality: redfishserver.Personality{WantsIfMatch: true, WeakETag: true},
			want:        []string{system + full, system + full + ` W/"0"`, system + full + ` "0"`},
		},
		{
			name:        "settings",
			personality: redfishserver.Personality{WantsSettings: true},
			want:        []string{strings.TrimSpace(system), strings.TrimSpace(system), settings + full},
		},
		{
			name:        "501",
			personality: redfishserver.Personality{NotImplemented: []string{"Boot"}},
			want:        []string{system + full, system + withoutMode},
			kind:        lifecycle.Invalid,
		},
		{name: "late", personality: redfishserver.Personality{WriteDelay: time.Hour}, want: []string{system + full}},
	}
	for _, tt := range tests {
		runInBubble(t, tt.name, func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{}, tt.personality)

			err := f.ctl.SetBoot(t.Context(), f.bmc, power.Boot{Device: power.PXE, EFI: true})

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			var got []string
			for _, e := range f.requestsWithMethod("PATCH") {
				got = append(got, strings.TrimSpace(e.Path+" "+e.Boot+" "+e.IfMatch))
			}
			if diff := cmp.Diff(tt.want, got); diff != "" {
				t.Errorf("writes (-want +got):\n%s", diff)
			}

			if err == nil && tt.personality.WriteDelay == 0 {
				kept, err := f.ctl.BootOverride(t.Context(), f.bmc)
				require.NoError(t, err)
				require.Equal(t, power.Boot{Device: power.PXE, EFI: true}, kept)
			}
		})
	}
}

// BootOverride also finds an override that another process wrote to the settings object, which
// applies after the next reset.
func TestPendingBoot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{WantsSettings: true})
		want := power.Boot{Device: power.Disk, EFI: true, Persistent: true}

		require.NoError(t, power.SetBoot(t.Context(), f.ctl, f.bmc, want, quick...))
		own, err := f.machine.BootOverride(t.Context(), f.bmc)
		require.NoError(t, err)
		require.Equal(t, power.DeviceNone, own.Device, "not before the reset")

		other := redfish.New(redfish.Config{Credentials: f.vault, Roots: f.srv.RootCAs(), HTTP: f.net.client()})
		defer other.Close()
		kept, err := other.BootOverride(t.Context(), f.bmc)
		require.NoError(t, err)
		require.Equal(t, want, kept)

		require.NoError(t, power.TurnOn(t.Context(), f.ctl, f.bmc, quick...))
		own, err = f.machine.BootOverride(t.Context(), f.bmc)
		require.NoError(t, err)
		require.Equal(t, want, own)
		kept, err = other.BootOverride(t.Context(), f.bmc)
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
	type operation = func(context.Context, power.Controller, power.BMC, ...power.Option) error
	setBoot := func(ctx context.Context, c power.Controller, b power.BMC, o ...power.Option) error {
		return power.SetBoot(ctx, c, b, power.Boot{Device: power.PXE, EFI: true}, o...)
	}
	short := []power.Option{power.WithTimeout(500 * time.Millisecond)}
	tests := []struct {
		name        string
		personality redfishserver.Personality
		machine     *powertest.Machine
		do          operation
		opts        []power.Option
		kind        lifecycle.Kind
		message     string
		sent        []power.Action
	}{
		{
			name:        "ignores writes, off",
			personality: redfishserver.Personality{IgnoresWrites: true},
			machine:     on(),
			do:          power.TurnOff,
			opts:        short,
			kind:        lifecycle.Timeout,
			message:     "last seen on, commands sent: 3",
		},
		{
			name:        "ignores writes, on",
			personality: redfishserver.Personality{IgnoresWrites: true},
			machine:     off(),
			do:          power.TurnOn,
			opts:        short,
			kind:        lifecycle.Timeout,
			message:     "last seen off, commands sent: 3",
		},
		{
			name:        "ignores writes, cycle",
			personality: redfishserver.Personality{IgnoresWrites: true},
			machine:     on(),
			do:          power.Cycle,
			opts:        short,
			kind:        lifecycle.Timeout,
		},
		{
			name:        "ignores writes, boot",
			personality: redfishserver.Personality{IgnoresWrites: true},
			machine:     on(),
			do:          setBoot,
			kind:        lifecycle.Unavailable,
			message:     `still reports "no override" after 3 attempts`,
		},
		{
			name:        "lies that it is on, off",
			personality: redfishserver.Personality{FixedPowerState: power.On},
			machine:     on(),
			do:          power.TurnOff,
			opts:        short,
			kind:        lifecycle.Timeout,
			message:     "last seen on",
			sent:        actionList(power.ActionOff, power.ActionOff, power.ActionOff),
		},
		{
			name:        "lies that it is on, cycle",
			personality: redfishserver.Personality{FixedPowerState: power.On},
			machine:     on(),
			do:          power.Cycle,
			opts:        short,
			kind:        lifecycle.Timeout,
			sent:        actionList(power.ActionOff, power.ActionOff, power.ActionOff),
		},
		{
			name:        "lies that it is off, on",
			personality: redfishserver.Personality{FixedPowerState: power.Off},
			machine:     off(),
			do:          power.TurnOn,
			opts:        short,
			kind:        lifecycle.Timeout,
			message:     "last seen off",
			sent:        actionList(power.ActionOn, power.ActionOn, power.ActionOn),
		},
		{
			name:        "late, off",
			personality: redfishserver.Personality{WriteDelay: 50 * time.Millisecond},
			machine:     on(),
			do:          power.TurnOff,
			sent:        actionList(power.ActionOff),
		},
		{
			name:        "late, cycle",
			personality: redfishserver.Personality{WriteDelay: 50 * time.Millisecond},
			machine:     on(),
			do:          power.Cycle,
			sent:        actionList(power.ActionOff, power.ActionOn),
		},
		{
			name:        "late, boot",
			personality: redfishserver.Personality{WriteDelay: 50 * time.Millisecond},
			machine:     on(),
			do:          setBoot,
		},
		{
			name:        "501, native cycle",
			personality: redfishserver.Personality{NotImplemented: []string{"PowerCycle"}},
			machine:     on(),
			kind:        lifecycle.Invalid,
			message:     "501",
			do: func(ctx context.Context, c power.Controller, b power.BMC, _ ...power.Option) error {
				return c.Do(ctx, b, power.ActionCycle)
			},
		},
		{
			name:        "501, cycle",
			personality: redfishserver.Personality{NotImplemented: []string{"PowerCycle"}},
			machine:     on(),
			do:          power.Cycle,
			sent:        actionList(power.ActionOff, power.ActionOn),
		},
		{
			name:        "501, off",
			personality: redfishserver.Personality{NotImplemented: []string{"ForceOff"}},
			machine:     on(),
			do:          power.TurnOff,
			kind:        lifecycle.Invalid,
		},
		{
			name:        "501, boot",
			personality: redfishserver.Personality{NotImplemented: []string{"Boot"}},
			machine:     on(),
			do:          setBoot,
			kind:        lifecycle.Invalid,
			message:     "501",
		},
		{
			name:        "Once is Continuous, boot",
			personality: redfishserver.Personality{OnceIsContinuous: true},
			machine:     on(),
			do:          setBoot,
			kind:        lifecycle.Unavailable,
			message:     `"pxe, UEFI, next boot only": the BMC still reports "pxe, UEFI, persistent" after 3 attempts`,
		},
		{
			name:        "If-Match, boot",
			personality: redfishserver.Personality{WantsIfMatch: true},
			machine:     on(),
			do:          setBoot,
		},
		{
			name:        "settings object, boot",
			personality: redfishserver.Personality{WantsSettings: true},
			machine:     on(),
			do:          setBoot,
		},
		{
			name:        "no mode, boot",
			personality: redfishserver.Personality{RejectsMode: true},
			machine:     on(),
			do:          setBoot,
		},
		{
			name:        "no mode, legacy boot",
			personality: redfishserver.Personality{RejectsMode: true},
			machine:     on(),
			kind:        lifecycle.Unavailable,
			message:     `still reports "pxe, UEFI, next boot only"`,
			do: func(ctx context.Context, c power.Controller, b power.BMC, o ...power.Option) error {
				return power.SetBoot(ctx, c, b, power.Boot{Device: power.PXE}, o...)
			},
		},
		{
			name:        "session only, cycle",
			personality: redfishserver.Personality{SessionOnly: true, Sessions: 1},
			machine:     on(),
			do:          power.Cycle,
			sent:        actionList(power.ActionOff, power.ActionOn),
		},
		{
			name:        "slow, off",
			personality: redfishserver.Personality{ResponseDelay: 20 * time.Millisecond},
			machine:     on(),
			do:          power.TurnOff,
			sent:        actionList(power.ActionOff),
		},
		{
			name:        "no ForceOff, off",
			personality: redfishserver.Personality{ResetTypes: []string{"On", "GracefulShutdown"}},
			machine:     on(),
			do:          power.TurnOff,
			kind:        lifecycle.Invalid,
			message:     "it offers On, GracefulShutdown",
		},
		{
			name: "no ForceOff, soft off",
			personality: redfishserver.Personality{
				ResetTypes: []string{"On", "GracefulShutdown"},
			},
			machine: on(),
			do:      power.TurnOff,
			opts:    []power.Option{power.WithSoftShutdownFirst(time.Minute)},
			sent:    actionList(power.ActionSoftOff),
		},
		{
			name:        "503 while it boots, off",
			personality: redfishserver.Personality{Booting: 2},
			machine:     on(),
			do:          power.TurnOff,
			sent:        actionList(power.ActionOff),
		},
		{
			name:        "503 for long, off",
			personality: redfishserver.Personality{Booting: 1 << 30},
			machine:     on(),
			do:          power.TurnOff,
			opts:        short,
			kind:        lifecycle.Timeout,
			message:     "it never reported its state",
		},
		{
			name: "null and PoweringOn, on",
			personality: redfishserver.Personality{
				PowerStates: []string{"null", "PoweringOn", "null"},
			},
			machine: off(),
			do:      power.TurnOn,
			sent:    actionList(power.ActionOn),
		},
		{
			name: "null for ever, off",
			personality: redfishserver.Personality{
				PowerStates: slices.Repeat([]string{"null"}, 10000),
			},
			machine: on(),
			do:      power.TurnOff,
			opts:    short,
			kind:    lifecycle.Timeout,
			message: "it never reported its state, commands sent: 0",
		},
		{
			name:        "tasks, cycle",
			personality: redfishserver.Personality{HasTasks: true},
			machine:     on(),
			do:          power.Cycle,
			sent:        actionList(power.ActionOff, power.ActionOn),
		},
		{
			name:        "409 if already in that state, off",
			personality: redfishserver.Personality{AlreadyIs409: true},
			machine:     on(),
			do:          power.TurnOff,
			sent:        actionList(power.ActionOff),
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // the number of commands depends on the clock
				v := newVendorBMC(t, tt.machine, power.BMC{Name: bmcName, Host: "10.1.0.7"},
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
					t.Errorf("commands (-want +got):\n%s", diff)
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
	tests := []struct {
		action  power.Action
		initial power.State
	}{
		{power.ActionCycle, power.On}, {power.ActionReset, power.On}, {power.ActionOff, power.On},
		{power.ActionOn, power.Off},
	}
	for _, tt := range tests {
		runInBubble(t, string(tt.action), func(t *testing.T) {
			m := &powertest.Machine{Initial: tt.initial, Hook: dropFirstResponse(powertest.Do)}
			f := newBMCFixture(t, m, redfishserver.Personality{})

			err := f.ctl.Do(t.Context(), f.bmc, tt.action)

			require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, "check the machine before retrying")
			require.Equal(t, actionList(tt.action), m.RecordedActions())
		})
	}

	runInBubble(t, "resolved", func(t *testing.T) {
		m := &powertest.Machine{Initial: power.On, Hook: dropFirstResponse(powertest.Do)}
		f := newBMCFixture(t, m, redfishserver.Personality{})

		require.NoError(t, power.TurnOff(t.Context(), f.ctl, f.bmc, quick...))
		require.Equal(t, actionList(power.ActionOff), m.RecordedActions())
	})

	runInBubble(t, "boot override", func(t *testing.T) {
		m := &powertest.Machine{Hook: dropFirstResponse(powertest.SetBoot)}
		f := newBMCFixture(t, m, redfishserver.Personality{})

		err := f.ctl.SetBoot(t.Context(), f.bmc, power.Boot{Device: power.PXE})

		require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
		require.Len(t, f.requestsWithMethod("PATCH"), 1, "no other form is tried while the outcome is unknown")
	})

	runInBubble(t, "query", func(t *testing.T) {
		m := &powertest.Machine{Initial: power.On, Hook: func(_ context.Context, c powertest.Call) (bool, error) {
			if c.N == 1 {
				return false, lifecycle.Unknown.Errorf("lost")
			}
			return true, nil
		}}
		f := newBMCFixture(t, m, redfishserver.Personality{})

		state, err := f.ctl.State(t.Context(), f.bmc)

		require.NoError(t, err, "the query is retried")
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
	wantByBackendError := map[lifecycle.Kind]lifecycle.Kind{
		lifecycle.Precondition: lifecycle.Precondition,
		lifecycle.Invalid:      lifecycle.Invalid,
		lifecycle.Denied:       lifecycle.Denied,
		lifecycle.Conflict:     lifecycle.Conflict,
		lifecycle.NotFound:     lifecycle.NotFound,
		lifecycle.Unavailable:  lifecycle.Unavailable,
		lifecycle.Internal:     lifecycle.Unknown, // a 500 leaves open whether the command was executed
	}
	for backend, want := range wantByBackendError {
		runInBubble(t, string(backend), func(t *testing.T) {
			m := &powertest.Machine{Initial: power.On, Hook: func(_ context.Context, c powertest.Call) (bool, error) {
				if c.Op == powertest.Do {
					return false, backend.Errorf("no")
				}
				return true, nil
			}}
			f := newBMCFixture(t, m, redfishserver.Personality{})

			err := f.ctl.Do(t.Context(), f.bmc, power.ActionOff)

			require.Equal(t, want, lifecycle.KindOf(err), "%v", err)
			require.Len(t, m.RecordedActions(), 1, "a command is sent once")
		})
	}
}

func TestPassword(t *testing.T) {
	right := lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}
	wrong := lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-wrong")}
	tests := []struct {
		name        string
		auth        redfish.Auth
		sessionOnly bool
		cred        lifecycle.Credential
		kind        lifecycle.Kind
		refusals    int // responses with status 401, in two operations
		logins      int
	}{
		{name: "right, basic", auth: redfish.Basic, cred: right},
		{name: "right, session", auth: redfish.Session, cred: right, logins: 2},
		{name: "right, session only", sessionOnly: true, cred: right, refusals: 1, logins: 2}, // basic is tried once
		{name: "wrong, basic", auth: redfish.Basic, cred: wrong, kind: lifecycle.Unauthenticated, refusals: 2},
		{name: "wrong, default method", cred: wrong, kind: lifecycle.Unauthenticated, refusals: 2},
		{
			name:     "wrong, session",
			auth:     redfish.Session,
			cred:     wrong,
			kind:     lifecycle.Unauthenticated,
			refusals: 2,
			logins:   2,
		},
		{name: "no name", cred: lifecycle.Credential{Password: wrong.Password}, kind: lifecycle.Invalid},
		{name: "colon", cred: lifecycle.Credential{Username: "a:b"}, kind: lifecycle.Invalid},
	}
	for _, tt := range tests {
		runInBubble(t, tt.name, func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{SessionOnly: tt.sessionOnly},
				func(c *redfish.Config) { c.Auth = tt.auth })
			f.vault.respond = func(int) (lifecycle.Credential, error) { return tt.cred, nil }

			for range 2 {
				_, err := f.ctl.State(t.Context(), f.bmc)
				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
				if err != nil {
					require.NotContains(t, fmt.Sprintf("%+v %#v", err, err), "canary")
				}
			}

			require.Equal(t, tt.refusals, f.count401s(), "more attempts may lock the user out")
			require.Len(t, f.requestsWithMethod("POST"), tt.logins)
		})
	}
}

// After a changed password or an expired session, the Controller logs in again.
func TestLoginIsRenewed(t *testing.T) {
	for name, auth := range map[string]redfish.Auth{"rotated": "", "rotated, sessions": redfish.Session} {
		runInBubble(t, name, func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, redfishserver.Personality{},
				func(c *redfish.Config) { c.Auth = auth })
			current := password
			f.vault.respond = func(int) (lifecycle.Credential, error) {
				return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(current)}, nil
			}
			require.NoError(t, f.ctl.Do(t.Context(), f.bmc, power.ActionOn))

			current = "canary-rotated"
			f.srv.SetPassword(lifecycle.NewSecret(current))

			require.NoError(t, f.ctl.Do(t.Context(), f.bmc, power.ActionOff))
			require.Equal(t, 2, f.vault.lookups)
		})
	}

	runInBubble(t, "the session expires", func(t *testing.T) {
		var f *bmcFixture
		m := &powertest.Machine{Initial: power.On, Hook: func(_ context.Context, c powertest.Call) (bool, error) {
			if c.Op == powertest.State && c.N == 1 {
				f.srv.ExpireSessions() // between the read and the command
			}
			return true, nil
		}}
		f = newBMCFixture(t, m, redfishserver.Personality{}, func(c *redfish.Config) { c.Auth = redfish.Session })

		require.NoError(t, f.ctl.Do(t.Context(), f.bmc, power.ActionOff))
		require.Equal(t, actionList(power.ActionOff), m.RecordedActions(), "the refused one had no effect")
	})

	runInBubble(t, "no session left", func(t *testing.T) {
		f := newBMCFixture(t, &powertest.Machine{Initial: power.On},
			redfishserver.Personality{SessionOnly: true, Sessions: 1})
		release := f.srv.OccupySessionSlots()

		err := f.ctl.Do(t.Context(), f.bmc, power.ActionOff)
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
		require.ErrorContains(t, err, "exceeding the limit")

		release()
		require.NoError(t, f.ctl.Do(t.Context(), f.bmc, power.ActionOff))
	})
}

// After a restart of the BMC, the Controller replaces the dead connection. If the BMC's certificate
// has changed, the call fails, and no password is sent.
func TestReconnectAfterBMCRestart(t *testing.T) {
	for _, auth := range []redfish.Auth{redfish.Basic, redfish.Session} {
		t.Run(string(auth), func(t *testing.T) {
			m := &powertest.Machine{Initial: power.On}
			conf := redfishserver.Config{
				BMC: power.BMC{Name: bmcName}, Backend: m, Username: user, Password: lifecycle.NewSecret(password),
			}
			first, err := redfishserver.Serve(conf)
			require.NoError(t, err)
			defer first.Close()
			conf.Addr, conf.Certificate = first.Addr(), first.Certificate()

			ctl := redfish.New(redfish.Config{
				Credentials: &countingCredentials{},
				Auth:        auth,
				Pins:        map[string][]string{bmcName: {first.Fingerprint()}},
			})
			defer ctl.Close()
			bmc := power.BMC{Name: bmcName, Host: first.Addr()}
			_, err = ctl.State(t.Context(), bmc)
			require.NoError(t, err)

			require.NoError(t, first.Close())
			same, err := redfishserver.Serve(conf)
			require.NoError(t, err)
			defer same.Close()
			require.NoError(t, ctl.Do(t.Context(), bmc, power.ActionOff))

			require.NoError(t, same.Close())
			conf.Certificate = nil
			conf.OnEvent = func(e redfishserver.Event) { t.Errorf("sent to an untrusted BMC: %v", e) }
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
