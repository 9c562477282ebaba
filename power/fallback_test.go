package power_test

import (
	"context"
	"fmt"
	"reflect"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/go-multierror"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// chainFixture is one machine behind two transports, and the recorded attempts.
type chainFixture struct {
	machine  *powertest.Machine
	chain    power.Controller
	attempts []string // "OPERATION by CONTROLLER: ERROR KIND"
}

// hookedController is one of two transports to the same machine, with its own hook.
type hookedController struct {
	*powertest.Machine
	fixture *chainFixture
	number  int
	hook    hook
	count   map[powertest.Op]int
}

func (hc *hookedController) callWithHook(ctx context.Context, c powertest.Call, do func() error) (err error) {
	defer func() {
		what := string(c.Op)
		if c.Op == powertest.Do {
			what = string(c.Action)
		}
		attempt := fmt.Sprintf("%s by %d: %s", what, hc.number, lifecycle.KindOf(err))
		hc.fixture.attempts = append(hc.fixture.attempts, attempt)
	}()

	hc.count[c.Op]++
	c.N = hc.count[c.Op]
	if hc.hook == nil {
		return do()
	}

	effect, err := hc.hook(ctx, c)
	if !effect {
		return err
	}
	if err != nil {
		_ = do() // the response is lost
		return err
	}
	return do()
}

func (hc *hookedController) State(ctx context.Context, bmc power.BMC) (state power.State, err error) {
	err = hc.callWithHook(ctx, powertest.Call{Op: powertest.State}, func() (err error) {
		state, err = hc.Machine.State(ctx, bmc)
		return err
	})
	return state, err
}

func (hc *hookedController) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	return hc.callWithHook(ctx, powertest.Call{Op: powertest.Do, Action: a}, func() error {
		return hc.Machine.Do(ctx, bmc, a)
	})
}

func (hc *hookedController) BootOverride(ctx context.Context, bmc power.BMC) (b power.Boot, err error) {
	err = hc.callWithHook(ctx, powertest.Call{Op: powertest.Boot}, func() (err error) {
		b, err = hc.Machine.BootOverride(ctx, bmc)
		return err
	})
	return b, err
}

func (hc *hookedController) SetBoot(ctx context.Context, bmc power.BMC, b power.Boot) error {
	return hc.callWithHook(ctx, powertest.Call{Op: powertest.SetBoot, Boot: b}, func() error {
		return hc.Machine.SetBoot(ctx, bmc, b)
	})
}

func newChainFixture(m *powertest.Machine, first, second hook) *chainFixture {
	fixture := &chainFixture{machine: m}
	fixture.chain = power.Fallback(
		&hookedController{Machine: m, fixture: fixture, number: 1, hook: first, count: map[powertest.Op]int{}},
		&hookedController{Machine: m, fixture: fixture, number: 2, hook: second, count: map[powertest.Op]int{}},
	)
	return fixture
}

// failAlways fails every call of these operations, withEffect or withoutEffect.
func failAlways(effect bool, kind lifecycle.Kind, ops ...powertest.Op) hook {
	return func(_ context.Context, c powertest.Call) (bool, error) {
		for _, op := range ops {
			if c.Op == op {
				return effect, kind.Errorf("%s of %s", kind, c.Op)
			}
		}
		return true, nil
	}
}

func TestFallback(t *testing.T) {
	off := func(ctx context.Context, c power.Controller) error { return c.Do(ctx, node, power.ActionOff) }
	state := func(ctx context.Context, c power.Controller) error { _, err := c.State(ctx, node); return err }
	do := func(a power.Action) func(context.Context, power.Controller) error {
		return func(ctx context.Context, c power.Controller) error { return c.Do(ctx, node, a) }
	}
	setBoot := func(ctx context.Context, c power.Controller) error {
		return c.SetBoot(ctx, node, power.Boot{Device: power.PXE})
	}

	tests := []struct {
		name          string
		first, second hook
		do            func(context.Context, power.Controller) error
		kind          lifecycle.Kind
		attempts      []string
		sent          []power.Action
	}{
		{name: "the first succeeds", do: off, attempts: []string{"off by 1: "}, sent: actionList(power.ActionOff)},
		{
			name:     "not implemented",
			first:    failAlways(withoutEffect, lifecycle.Invalid, powertest.Do),
			do:       off,
			attempts: []string{"off by 1: invalid", "off by 2: "},
			sent:     actionList(power.ActionOff),
		},
		{
			name:     "unreachable",
			first:    failAlways(withoutEffect, lifecycle.Unavailable, powertest.State),
			do:       state,
			attempts: []string{"State by 1: unavailable", "State by 2: "},
		},
		{
			name:     "unauthenticated",
			first:    failAlways(withoutEffect, lifecycle.Unauthenticated, powertest.Do),
			do:       off,
			attempts: []string{"off by 1: unauthenticated", "off by 2: "},
			sent:     actionList(power.ActionOff),
		},
		{
			name:     "locked: the refusal is final",
			first:    failAlways(withoutEffect, lifecycle.Conflict, powertest.Do),
			do:       off,
			kind:     lifecycle.Conflict,
			attempts: []string{"off by 1: conflict"},
		},
		{
			name:     "certificate not trusted: no fallback to a weaker protocol",
			first:    failAlways(withoutEffect, lifecycle.Denied, powertest.Do),
			do:       off,
			kind:     lifecycle.Denied,
			attempts: []string{"off by 1: denied"},
		},
		{
			name:     "precondition: the refusal is final",
			first:    failAlways(withoutEffect, lifecycle.Precondition, powertest.Do),
			do:       do(power.ActionReset),
			kind:     lifecycle.Precondition,
			attempts: []string{"reset by 1: precondition"},
		},
		{
			name:     "unknown, and it happened",
			first:    failAlways(withEffect, lifecycle.Unknown, powertest.Do),
			do:       off,
			attempts: []string{"off by 1: outcome unknown", "State by 1: "},
			sent:     actionList(power.ActionOff),
		},
		{
			name:     "unknown, and it did not happen",
			first:    failAlways(withoutEffect, lifecycle.Unknown, powertest.Do),
			do:       off,
			attempts: []string{"off by 1: outcome unknown", "State by 1: ", "off by 2: "},
			sent:     actionList(power.ActionOff),
		},
		{
			name:     "unknown, and the second cannot",
			first:    failAlways(withoutEffect, lifecycle.Unknown, powertest.Do),
			second:   failAlways(withoutEffect, lifecycle.Invalid, powertest.Do),
			do:       off,
			kind:     lifecycle.Unknown,
			attempts: []string{"off by 1: outcome unknown", "State by 1: ", "off by 2: invalid"},
		},
		{
			name: "unknown, and the state cannot be read",
			first: combineHooks(
				failAlways(withoutEffect, lifecycle.Unknown, powertest.Do),
				failAlways(withoutEffect, lifecycle.Unavailable, powertest.State),
			),
			second:   failAlways(withoutEffect, lifecycle.Unavailable, powertest.State),
			do:       off,
			kind:     lifecycle.Unknown,
			attempts: []string{"off by 1: outcome unknown", "State by 1: unavailable", "State by 2: unavailable"},
		},
		{
			name:     "reset with unknown outcome is not repeated",
			first:    failAlways(withEffect, lifecycle.Unknown, powertest.Do),
			do:       do(power.ActionReset),
			kind:     lifecycle.Unknown,
			attempts: []string{"reset by 1: outcome unknown"},
			sent:     actionList(power.ActionReset),
		},
		{
			name:     "cycle with unknown outcome is not repeated",
			first:    failAlways(withoutEffect, lifecycle.Unknown, powertest.Do),
			do:       do(power.ActionCycle),
			kind:     lifecycle.Unknown,
			attempts: []string{"cycle by 1: outcome unknown"},
		},
		{
			name:     "soft-off with unknown outcome is not repeated",
			first:    failAlways(withoutEffect, lifecycle.Unknown, powertest.Do),
			do:       do(power.ActionSoftOff),
			kind:     lifecycle.Unknown,
			attempts: []string{"soft-off by 1: outcome unknown"},
		},
		{
			name:     "internal error counts as unknown outcome",
			first:    failAlways(withoutEffect, lifecycle.Internal, powertest.Do),
			do:       do(power.ActionReset),
			kind:     lifecycle.Unknown,
			attempts: []string{"reset by 1: internal"},
		},
		{
			name:     "boot override unknown, and it is there",
			first:    failAlways(withEffect, lifecycle.Unknown, powertest.SetBoot),
			do:       setBoot,
			attempts: []string{"SetBoot by 1: outcome unknown", "Boot by 1: "},
		},
		{
			name:     "boot override unknown, and it is not",
			first:    failAlways(withoutEffect, lifecycle.Unknown, powertest.SetBoot),
			do:       setBoot,
			attempts: []string{"SetBoot by 1: outcome unknown", "Boot by 1: ", "SetBoot by 2: "},
		},
		{
			name:     "both unreachable: a retry may help",
			first:    failAlways(withoutEffect, lifecycle.Unavailable, powertest.State),
			second:   failAlways(withoutEffect, lifecycle.Unauthenticated, powertest.State),
			do:       state,
			kind:     lifecycle.Unavailable,
			attempts: []string{"State by 1: unavailable", "State by 2: unauthenticated"},
		},
		{
			name:     "neither implements it",
			first:    failAlways(withoutEffect, lifecycle.Invalid, powertest.Do),
			second:   failAlways(withoutEffect, lifecycle.Invalid, powertest.Do),
			do:       off,
			kind:     lifecycle.Invalid,
			attempts: []string{"off by 1: invalid", "off by 2: invalid"},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			fixture := newChainFixture(newMachineOn(), tt.first, tt.second)

			err := tt.do(t.Context(), fixture.chain)

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			if diff := cmp.Diff(tt.attempts, fixture.attempts); diff != "" {
				t.Errorf("attempts (-want +got):\n%s", diff)
			}
			if diff := cmp.Diff(tt.sent, fixture.machine.RecordedActions()); diff != "" {
				t.Errorf("commands (-want +got):\n%s", diff)
			}
		})
	}
}

func actionList(a ...power.Action) []power.Action { return a }

func combineHooks(a, b hook) hook {
	return func(ctx context.Context, c powertest.Call) (bool, error) {
		if effect, err := a(ctx, c); !effect || err != nil {
			return effect, err
		}
		return b(ctx, c)
	}
}

// The error has the details of each attempt.
func TestFallbackError(t *testing.T) {
	fixture := newChainFixture(newMachineOn(), failAlways(withoutEffect, lifecycle.Unavailable, powertest.State),
		failAlways(withoutEffect, lifecycle.Unauthenticated, powertest.State))

	_, err := fixture.chain.State(t.Context(), node)

	require.EqualError(t, err,
		"x3000c0s7b0: power_test.hookedController 1: unavailable of State; power_test.hookedController 2: "+
			"unauthenticated of State")
	var all *multierror.Error
	require.ErrorAs(t, err, &all)
	require.Len(t, all.Errors, 2)
	require.ErrorIs(t, err, lifecycle.Unauthenticated, "each attempt is a cause")
}

// The controller that succeeded is tried first for ten minutes. A boot override is read through the
// controller that wrote it.
func TestFallbackPrefersLastWorkingController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := true
		fixture := newChainFixture(newMachineOn(), func(_ context.Context, c powertest.Call) (bool, error) {
			if down && c.Op != powertest.Boot {
				return false, lifecycle.Unavailable.Errorf("down")
			}
			return true, nil
		}, nil)
		readState := func() {
			_, err := fixture.chain.State(t.Context(), node)
			require.NoError(t, err)
		}

		readState()
		down = false
		readState()
		_, err := fixture.chain.State(t.Context(), power.BMC{Name: "other", Host: "10.9.9.9"})
		require.NoError(t, err)
		want := []string{"State by 1: unavailable", "State by 2: ", "State by 2: ", "State by 1: "}
		require.Equal(t, want, fixture.attempts)

		time.Sleep(9 * time.Minute) // the second controller is still preferred
		readState()
		time.Sleep(time.Minute) // the preference expires after ten minutes
		fixture.attempts = nil
		readState()
		require.Equal(t, []string{"State by 1: "}, fixture.attempts,
			"the first controller is tried again, although the second was in constant use")

		down = true
		fixture.attempts = nil
		require.NoError(t, power.SetBoot(t.Context(), fixture.chain, node, power.Boot{Device: power.PXE}))
		require.Equal(t, []string{"SetBoot by 1: unavailable", "SetBoot by 2: ", "Boot by 2: "}, fixture.attempts)
	})
}

// A transport that hangs leaves time for the next.
func TestFallbackSplitsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fixture := newChainFixture(newMachineOn(), hangFirstCalls(powertest.State, allCalls), nil)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		start := time.Now()

		_, err := fixture.chain.State(ctx, node)

		require.NoError(t, err)
		require.Equal(t, 15*time.Second, time.Since(start))
	})
}

func TestFallbackInvalid(t *testing.T) {
	tests := map[string]power.Controller{
		"no controllers": power.Fallback(),
		"nil controller": power.Fallback(newMachineOn(), nil),
	}
	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := c.State(t.Context(), node)
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorIs(t, c.Do(t.Context(), node, power.ActionOn), lifecycle.Invalid)
		})
	}
}

func TestFallbackConforms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &powertest.Machine{Delay: 3 * time.Second, OffFor: 2 * time.Second}
		unsupported := &powertest.Machine{Hook: func(_ context.Context, c powertest.Call) (bool, error) {
			return false, lifecycle.Invalid.Errorf("not implemented")
		}}
		ctl := power.Fallback(unsupported, m)

		powertest.Run(t, powertest.Harness{Controller: ctl, BMC: node, Timeout: 20 * time.Second})
	})
}

// Fallback remembers a limited number of BMCs, and is safe for concurrent use.
func TestFallbackMemoryIsBounded(t *testing.T) {
	c := power.Fallback(newMachineOn())

	var wg sync.WaitGroup
	for g := range 4 {
		wg.Go(func() {
			for i := range 3000 {
				_, err := c.State(t.Context(), power.BMC{Host: fmt.Sprintf("10.%d.%d.%d", g, i/256, i%256)})
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()

	// An export_test.go would make go test recompile ncn and the fakes for this one line.
	require.LessOrEqual(t, reflect.ValueOf(c).Elem().FieldByName("preferences").Len(), 4096)
}

func ExampleFallback() {
	broken := &powertest.Machine{Hook: func(context.Context, powertest.Call) (bool, error) {
		return false, lifecycle.Wrap(lifecycle.Unavailable.Errorf("the BMC returns 503"), "x3000c0s7b0")
	}}
	ctl := power.Fallback(broken, &powertest.Machine{Initial: power.On}) // redfish.New(…), ipmi.New(…)

	state, err := ctl.State(context.Background(), power.BMC{Name: "x3000c0s7b0", Host: "10.1.0.7"})
	fmt.Println(state, err)
	// Output: on <nil>
}
