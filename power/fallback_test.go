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
	machine *powertest.Machine
	chain   power.Controller
	said    []string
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
		hc.fixture.said = append(hc.fixture.said, fmt.Sprintf("%s by %d: %s", what, hc.number, lifecycle.KindOf(err)))
	}()
	hc.count[c.Op]++
	c.N = hc.count[c.Op]
	if hc.hook != nil {
		effect, err := hc.hook(ctx, c)
		if effect && err != nil {
			_ = do()
		}
		if !effect || err != nil {
			return err
		}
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
	p := &chainFixture{machine: m}
	p.chain = power.Fallback(&hookedController{m, p, 1, first, map[powertest.Op]int{}},
		&hookedController{m, p, 2, second, map[powertest.Op]int{}})
	return p
}

// failAlways fails every call of these kinds.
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
	for _, tt := range []struct {
		name          string
		first, second hook
		do            func(context.Context, power.Controller) error
		kind          lifecycle.Kind
		said          []string
		sent          []power.Action
	}{
		{name: "the first serves", do: off, said: []string{"off by 1: "}, sent: actionList(power.ActionOff)},
		{
			name: "not implemented", first: failAlways(false, lifecycle.Invalid, powertest.Do), do: off,
			said: []string{"off by 1: invalid", "off by 2: "}, sent: actionList(power.ActionOff),
		},
		{
			name: "unreachable", first: failAlways(false, lifecycle.Unavailable, powertest.State), do: state,
			said: []string{"State by 1: unavailable", "State by 2: "},
		},
		{
			name: "not let in", first: failAlways(false, lifecycle.Unauthenticated, powertest.Do), do: off,
			said: []string{"off by 1: unauthenticated", "off by 2: "}, sent: actionList(power.ActionOff),
		},
		{
			name: "locked: the word stands", first: failAlways(false, lifecycle.Conflict, powertest.Do), do: off,
			kind: lifecycle.Conflict, said: []string{"off by 1: conflict"},
		},
		{
			name: "certificate not trusted: nobody is driven to a weaker protocol", first: failAlways(false,
				lifecycle.Denied, powertest.Do), do: off, kind: lifecycle.Denied, said: []string{"off by 1: denied"},
		},
		{
			name: "precondition: the word stands", first: failAlways(false, lifecycle.Precondition, powertest.Do),
			do: do(power.ActionReset), kind: lifecycle.Precondition, said: []string{"reset by 1: precondition"},
		},
		{
			name: "unknown, and it happened", first: failAlways(true, lifecycle.Unknown, powertest.Do), do: off,
			said: []string{"off by 1: outcome unknown", "State by 1: "}, sent: actionList(power.ActionOff),
		},
		{
			name: "unknown, and it did not happen", first: failAlways(false, lifecycle.Unknown, powertest.Do), do: off,
			said: []string{"off by 1: outcome unknown", "State by 1: ", "off by 2: "},
			sent: actionList(power.ActionOff),
		},
		{name: "unknown, and the second cannot", first: failAlways(false, lifecycle.Unknown, powertest.Do),
			second: failAlways(false, lifecycle.Invalid, powertest.Do), do: off, kind: lifecycle.Unknown,
			said: []string{"off by 1: outcome unknown", "State by 1: ", "off by 2: invalid"}},
		{name: "unknown, and nobody can look", first: failAlways(false, lifecycle.Unknown, powertest.Do), do: off,
			kind: lifecycle.Unknown,
			said: []string{"off by 1: outcome unknown", "State by 1: unavailable", "State by 2: unavailable"}},
		{
			name:  "a reset of which nobody knows is not sent again",
			first: failAlways(true, lifecycle.Unknown, powertest.Do), do: do(power.ActionReset),
			kind: lifecycle.Unknown, said: []string{"reset by 1: outcome unknown"}, sent: actionList(power.ActionReset),
		},
		{
			name: "nor a cycle", first: failAlways(false, lifecycle.Unknown, powertest.Do), do: do(power.ActionCycle),
			kind: lifecycle.Unknown, said: []string{"cycle by 1: outcome unknown"},
		},
		{
			name: "nor a request to the operating system", first: failAlways(false, lifecycle.Unknown, powertest.Do),
			do: do(power.ActionSoftOff), kind: lifecycle.Unknown, said: []string{"soft-off by 1: outcome unknown"},
		},
		{
			name:  "an error that promises nothing is taken for the worst",
			first: failAlways(false, lifecycle.Internal, powertest.Do), do: do(power.ActionReset),
			kind: lifecycle.Unknown, said: []string{"reset by 1: internal"},
		},
		{
			name: "boot override unknown, and it is there", first: failAlways(true, lifecycle.Unknown,
				powertest.SetBoot), do: setBoot, said: []string{"SetBoot by 1: outcome unknown", "Boot by 1: "},
		},
		{
			name:  "boot override unknown, and it is not",
			first: failAlways(false, lifecycle.Unknown, powertest.SetBoot), do: setBoot,
			said: []string{"SetBoot by 1: outcome unknown", "Boot by 1: ", "SetBoot by 2: "},
		},
		{
			name: "both unreachable: again may help", first: failAlways(false, lifecycle.Unavailable, powertest.State),
			second: failAlways(false, lifecycle.Unauthenticated, powertest.State), do: state,
			kind: lifecycle.Unavailable, said: []string{"State by 1: unavailable", "State by 2: unauthenticated"},
		},
		{
			name: "neither implements it", first: failAlways(false, lifecycle.Invalid, powertest.Do),
			second: failAlways(false, lifecycle.Invalid, powertest.Do), do: off, kind: lifecycle.Invalid,
			said: []string{"off by 1: invalid", "off by 2: invalid"},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			first, second := tt.first, tt.second
			if tt.name == "unknown, and nobody can look" {
				first = combineHooks(first, failAlways(false, lifecycle.Unavailable, powertest.State))
				second = failAlways(false, lifecycle.Unavailable, powertest.State)
			}
			p := newChainFixture(newMachineOn(), first, second)
			err := tt.do(t.Context(), p.chain)
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			if diff := cmp.Diff(tt.said, p.said); diff != "" {
				t.Errorf("attempts (-want +got):\n%s", diff)
			}
			if diff := cmp.Diff(tt.sent, p.machine.RecordedActions()); diff != "" {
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
	p := newChainFixture(newMachineOn(), failAlways(false, lifecycle.Unavailable, powertest.State),
		failAlways(false, lifecycle.Unauthenticated, powertest.State))
	_, err := p.chain.State(t.Context(), node)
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
		p := newChainFixture(newMachineOn(), func(_ context.Context, c powertest.Call) (bool, error) {
			if down && c.Op != powertest.Boot {
				return false, lifecycle.Unavailable.Errorf("down")
			}
			return true, nil
		}, nil)
		ask := func() {
			_, err := p.chain.State(t.Context(), node)
			require.NoError(t, err)
		}
		ask()
		down = false
		ask()
		_, err := p.chain.State(t.Context(), power.BMC{Name: "other", Host: "10.9.9.9"})
		require.NoError(t, err)
		require.Equal(t, []string{"State by 1: unavailable", "State by 2: ", "State by 2: ", "State by 1: "}, p.said)

		time.Sleep(9 * time.Minute)
		ask()
		time.Sleep(time.Minute)
		p.said = nil
		ask()
		require.Equal(t, []string{"State by 1: "}, p.said,
			"the preferred one has another chance, though the other was asked all the time")

		down, p.said = true, nil
		require.NoError(t, power.SetBoot(t.Context(), p.chain, node, power.Boot{Device: power.PXE}))
		require.Equal(t, []string{"SetBoot by 1: unavailable", "SetBoot by 2: ", "Boot by 2: "}, p.said)
	})
}

// A transport that hangs leaves time for the next.
func TestFallbackSplitsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newChainFixture(newMachineOn(), hangFirstCalls(powertest.State, many), nil)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		start := time.Now()
		_, err := p.chain.State(ctx, node)
		require.NoError(t, err)
		require.Equal(t, 15*time.Second, time.Since(start))
	})
}

func TestFallbackInvalid(t *testing.T) {
	for _, c := range []power.Controller{power.Fallback(), power.Fallback(newMachineOn(), nil)} {
		_, err := c.State(t.Context(), node)
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorIs(t, c.Do(t.Context(), node, power.ActionOn), lifecycle.Invalid)
	}
}

func TestFallbackConforms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &powertest.Machine{Delay: 3 * time.Second, OffFor: 2 * time.Second}
		lame := &powertest.Machine{Hook: func(_ context.Context, c powertest.Call) (bool, error) {
			return false, lifecycle.Invalid.Errorf("not implemented")
		}}
		powertest.Run(t, powertest.Harness{Controller: power.Fallback(lame, m), BMC: node, Timeout: 20 * time.Second})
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
