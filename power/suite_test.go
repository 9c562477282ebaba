package power_test

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

func TestMachineConforms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		powertest.Run(t, powertest.Harness{
			Controller: &powertest.Machine{Delay: 3 * time.Second, OffFor: 2 * time.Second}, BMC: node,
		})
	})
}

// The suite checks that a BMC differs exactly as its Harness declares.
func TestSuiteChecksDeclaredDifferences(t *testing.T) {
	tests := []struct {
		name    string
		machine *powertest.Machine
		known   powertest.Harness
	}{
		{
			name: "loses UEFI and persistence",
			machine: &powertest.Machine{
				BootFilter: func(b power.Boot) power.Boot { return power.Boot{Device: b.Device} },
			},
			known: powertest.Harness{LosesEFI: true, LosesPersist: true},
		},
		{
			name: "loses the override",
			machine: &powertest.Machine{
				BootFilter: func(power.Boot) power.Boot { return power.Boot{Device: power.DeviceNone} },
			},
			known: powertest.Harness{LosesBoot: true},
		},
		{
			name: "has no cycle and no soft-off",
			machine: &powertest.Machine{Hook: func(_ context.Context, c powertest.Call) (bool, error) {
				if c.Action == power.ActionCycle || c.Action == power.ActionSoftOff {
					return false, lifecycle.Invalid.Errorf("0xcc")
				}
				return true, nil
			}},
			known: powertest.Harness{NoCycle: true, NoSoftOff: true},
		},
		{name: "shows PoweringOn for a while", machine: newTransitioningMachine(), known: powertest.Harness{}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := tt.known
				h.Controller = tt.machine
				h.BMC = node
				powertest.Run(t, h)
			})
		})
	}

	t.Run("cycle turns the machine on", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			powertest.Run(t, powertest.Harness{
				Controller: cycleTurnsOnController{&powertest.Machine{}}, BMC: node, CycleTurnsOn: true,
			})
		})
	})
}

// newTransitioningMachine returns a machine whose BMC reports neither on nor off for two polls
// after each command, like Redfish's PoweringOn.
func newTransitioningMachine() *powertest.Machine {
	var polls atomic.Int32
	return &powertest.Machine{Hook: func(_ context.Context, c powertest.Call) (bool, error) {
		switch {
		case c.Op == powertest.Do:
			polls.Store(2)
		case c.Op == powertest.State && polls.Add(-1) >= 0:
			return false, lifecycle.Unavailable.Errorf("PoweringOn")
		}
		return true, nil
	}}
}

// recordingTB is a TB that notes failures instead of failing.
type recordingTB struct {
	ctx      context.Context
	failures []string
}

func (*recordingTB) Helper() {}

func (r *recordingTB) Context() context.Context { return r.ctx }

func (r *recordingTB) Errorf(format string, args ...any) {
	r.failures = append(r.failures, fmt.Sprintf(format, args...))
}

func (r *recordingTB) Fatalf(format string, args ...any) {
	r.Errorf(format, args...)
	runtime.Goexit()
}

// The suite finds every fault: each of these machines has one.
func TestSuiteDetectsFaultyMachines(t *testing.T) {
	tests := []struct {
		name, want string
		ctl        power.Controller
	}{
		{
			name: "ignores commands",
			want: "the machine is not on within 10s after on",
			ctl:  &powertest.Machine{Hook: ignoreFirstCommands(allCalls)},
		},
		{
			name: "unreachable",
			want: "State: the State failed on purpose",
			ctl: &powertest.Machine{
				Hook: failFirstCalls(powertest.State, allCalls, withoutEffect, lifecycle.Unavailable),
			},
		},
		{
			name: "loses the override",
			want: "Boot = no override, want pxe, UEFI, persistent",
			ctl:  &powertest.Machine{BootFilter: func(power.Boot) power.Boot { return power.Boot{} }},
		},
		{
			name: "loses UEFI",
			want: "Boot = pxe, legacy, persistent, want pxe, UEFI, persistent",
			ctl:  &powertest.Machine{BootFilter: func(b power.Boot) power.Boot { b.EFI = false; return b }},
		},
		{
			name: "no session left",
			want: "goroutines asking 20 times each",
			ctl:  &singleCallerController{Machine: newMachineOff()},
		},
		{
			name: "cycles a machine that is off",
			want: "cycle of a machine that is off: kind",
			ctl:  cycleTurnsOnController{newMachineOff()},
		},
		{
			name: "ignores cancellation",
			want: "under a canceled context",
			ctl:  contextIgnoringController{newMachineOff()},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				recorder := &recordingTB{ctx: t.Context()}

				// The suite needs its own goroutine, because Fatalf ends it with runtime.Goexit.
				var suite sync.WaitGroup
				suite.Go(func() {
					powertest.Run(recorder, powertest.Harness{Controller: tt.ctl, BMC: node, PollInterval: time.Second})
				})
				suite.Wait()

				require.Contains(t, strings.Join(recorder.failures, "\n"), tt.want)
			})
		})
	}
}

// singleCallerController refuses concurrent queries.
type singleCallerController struct {
	*powertest.Machine
	busy atomic.Bool
}

func (c *singleCallerController) State(ctx context.Context, bmc power.BMC) (power.State, error) {
	if !c.busy.CompareAndSwap(false, true) {
		return "", lifecycle.Unavailable.Errorf("no session left")
	}
	defer c.busy.Store(false)
	time.Sleep(time.Millisecond)
	return c.Machine.State(ctx, bmc)
}

// cycleTurnsOnController turns a machine on when asked to cycle it.
type cycleTurnsOnController struct{ *powertest.Machine }

func (c cycleTurnsOnController) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	if a == power.ActionCycle {
		a = power.ActionOn
	}
	return c.Machine.Do(ctx, bmc, a)
}

// contextIgnoringController ignores its context.
type contextIgnoringController struct{ *powertest.Machine }

func (c contextIgnoringController) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	return c.Machine.Do(context.WithoutCancel(ctx), bmc, a)
}

func TestPowerStripCanConform(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		powertest.Run(t, powertest.Harness{
			Controller: newPowerStrip(), BMC: node, NoCycle: true, NoSoftOff: true, ResetIgnored: true, LosesBoot: true,
		})
	})
}
