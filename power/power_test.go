package power_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

var node = power.BMC{Name: "x3000c0s7b0", Host: "10.1.0.7"}

type hook = func(ctx context.Context, c powertest.Call) (bool, error)

// Whether a call that fails still takes effect, as it does when only its response is lost.
const (
	withEffect    = true
	withoutEffect = false
)

// failFirstCalls fails the first n calls of op, withEffect or withoutEffect.
func failFirstCalls(op powertest.Op, n int, effect bool, kind lifecycle.Kind) hook {
	return func(_ context.Context, c powertest.Call) (bool, error) {
		if c.Op == op && c.N <= n {
			return effect, kind.Errorf("the %s failed on purpose", op)
		}
		return true, nil
	}
}

// ignoreFirstCommands accepts the first n commands without effect.
func ignoreFirstCommands(n int) hook {
	return func(_ context.Context, c powertest.Call) (bool, error) { return c.Op != powertest.Do || c.N > n, nil }
}

// hangFirstCalls responds to the first n calls of op only when the context ends.
func hangFirstCalls(op powertest.Op, n int) hook {
	return func(ctx context.Context, c powertest.Call) (bool, error) {
		if c.Op == op && c.N <= n {
			<-ctx.Done()
			return false, ctx.Err()
		}
		return true, nil
	}
}

var errNoForce = lifecycle.Wrap(lifecycle.Precondition.Errorf("the node has pods"), node.Name)

const allCalls = 1 << 30 // more calls than any test makes

func newMachineOn() *powertest.Machine  { return &powertest.Machine{Initial: power.On} }
func newMachineOff() *powertest.Machine { return &powertest.Machine{} }

// TurnOn, TurnOff and Cycle send only the commands that are needed, however the BMC misbehaves.
func TestOperations(t *testing.T) {
	type operation = func(context.Context, power.Controller, power.BMC, ...power.Option) error
	with := func(op operation, opts ...power.Option) operation {
		return func(ctx context.Context, ctl power.Controller, bmc power.BMC, _ ...power.Option) error {
			return op(ctx, ctl, bmc, opts...)
		}
	}
	tests := []struct {
		name    string
		machine *powertest.Machine
		hook    hook
		delay   time.Duration
		do      operation
		kind    lifecycle.Kind
		message string // part of the error's text
		sent    []power.Action
		state   power.State // at the end
		atMost  time.Duration
	}{
		{name: "on already: nothing is sent", machine: newMachineOn(), do: power.TurnOn, state: power.On},
		{name: "off already: nothing is sent", machine: newMachineOff(), do: power.TurnOff, state: power.Off},
		{
			name:    "on",
			machine: newMachineOff(),
			do:      power.TurnOn,
			sent:    actionList(power.ActionOn),
			state:   power.On,
			atMost:  time.Second,
		},
		{
			name:    "off",
			machine: newMachineOn(),
			do:      power.TurnOff,
			sent:    actionList(power.ActionOff),
			state:   power.Off,
			atMost:  11 * time.Second,
		},
		{
			name:    "late, but within the retry interval",
			machine: newMachineOff(),
			delay:   15 * time.Second,
			do:      power.TurnOn,
			sent:    actionList(power.ActionOn),
			state:   power.On,
			atMost:  20 * time.Second,
		},
		{
			name:    "accepted and ignored once",
			machine: newMachineOff(),
			hook:    ignoreFirstCommands(1),
			do:      power.TurnOn,
			sent:    actionList(power.ActionOn, power.ActionOn),
			state:   power.On,
			atMost:  30 * time.Second,
		},
		{
			name:    "ignored for ever: three commands, then Timeout",
			machine: newMachineOn(),
			hook:    ignoreFirstCommands(allCalls),
			do:      power.TurnOff,
			kind:    lifecycle.Timeout,
			message: "waited 2m0s for the machine of the BMC at 10.1.0.7 to be off; last seen on, commands sent: 3",
			sent:    actionList(power.ActionOff, power.ActionOff, power.ActionOff),
			state:   power.On,
			atMost:  2 * time.Minute,
		},
		{
			name:    "the response is lost: seen, not sent again",
			machine: newMachineOff(),
			hook:    failFirstCalls(powertest.Do, 1, withEffect, lifecycle.Unknown),
			do:      power.TurnOn,
			sent:    actionList(power.ActionOn),
			state:   power.On,
		},
		{
			name:    "the command is lost: sent again",
			machine: newMachineOff(),
			hook:    failFirstCalls(powertest.Do, 1, withoutEffect, lifecycle.Unknown),
			do:      power.TurnOn,
			sent:    actionList(power.ActionOn, power.ActionOn),
			state:   power.On,
		},
		{
			name:    "no session for commands: not counted as sent",
			machine: newMachineOff(),
			hook:    failFirstCalls(powertest.Do, 5, withoutEffect, lifecycle.Unavailable),
			do:      power.TurnOn,
			sent:    slices.Repeat(actionList(power.ActionOn), 6),
			state:   power.On,
			atMost:  30 * time.Second,
		},
		{
			name:    "unreachable for a while",
			machine: newMachineOff(),
			hook:    failFirstCalls(powertest.State, 4, withoutEffect, lifecycle.Unavailable),
			do:      power.TurnOn,
			sent:    actionList(power.ActionOn),
			state:   power.On,
			atMost:  time.Minute,
		},
		{
			name:    "never reachable: nothing is sent",
			machine: newMachineOff(),
			hook:    failFirstCalls(powertest.State, allCalls, withoutEffect, lifecycle.Unavailable),
			do:      power.TurnOn,
			kind:    lifecycle.Timeout,
			message: "it never reported its state, commands sent: 0: the State failed on purpose",
			atMost:  2 * time.Minute,
		},
		{
			name:    "one query hangs",
			machine: newMachineOff(),
			hook:    hangFirstCalls(powertest.State, 1),
			do:      power.TurnOn,
			sent:    actionList(power.ActionOn),
			state:   power.On,
			atMost:  time.Minute,
		},
		{
			name:    "wrong password ends at once",
			machine: newMachineOff(),
			hook:    failFirstCalls(powertest.State, allCalls, withoutEffect, lifecycle.Unauthenticated),
			do:      power.TurnOn,
			kind:    lifecycle.Unauthenticated,
			atMost:  time.Nanosecond,
		},
		{
			name:    "refused for now, then accepted",
			machine: newMachineOn(),
			hook:    failFirstCalls(powertest.Do, 1, withoutEffect, lifecycle.Precondition),
			do:      power.TurnOff,
			sent:    actionList(power.ActionOff, power.ActionOff),
			state:   power.Off,
			atMost:  40 * time.Second,
		},
		{
			name:    "denied",
			machine: newMachineOn(),
			hook:    failFirstCalls(powertest.Do, allCalls, withoutEffect, lifecycle.Denied),
			do:      power.TurnOff,
			kind:    lifecycle.Denied,
			sent:    actionList(power.ActionOff),
			state:   power.On,
		},

		{
			name:    "soft first, obeyed",
			machine: newMachineOn(),
			delay:   30 * time.Second,
			do:      with(power.TurnOff, power.WithSoftShutdownFirst(time.Minute)),
			sent:    actionList(power.ActionSoftOff),
			state:   power.Off,
			atMost:  50 * time.Second,
		},
		{
			name:    "soft first, ignored, then hard",
			machine: newMachineOn(),
			hook:    ignoreFirstCommands(1),
			do:      with(power.TurnOff, power.WithSoftShutdownFirst(time.Minute)),
			sent:    actionList(power.ActionSoftOff, power.ActionOff),
			state:   power.Off,
			atMost:  80 * time.Second,
		},
		{
			name:    "soft first, not implemented: hard at the next poll",
			machine: newMachineOn(),
			hook:    failFirstCalls(powertest.Do, 1, withoutEffect, lifecycle.Invalid),
			do:      with(power.TurnOff, power.WithSoftShutdownFirst(time.Minute)),
			sent:    actionList(power.ActionSoftOff, power.ActionOff),
			state:   power.Off,
			atMost:  15 * time.Second,
		},
		{
			name:    "soft first, force is refused",
			machine: newMachineOn(),
			hook:    ignoreFirstCommands(allCalls),
			do: with(power.TurnOff, power.WithSoftShutdownFirst(time.Minute),
				power.WithCheckBeforeForceOff(func(context.Context) error { return errNoForce })),
			kind:  lifecycle.Precondition,
			sent:  actionList(power.ActionSoftOff),
			state: power.On,
		},

		{
			name:    "cycle",
			machine: newMachineOn(),
			do:      power.Cycle,
			sent:    actionList(power.ActionOff, power.ActionOn),
			state:   power.On,
			atMost:  10 * time.Second,
		},
		{
			name:    "cycle of a machine that is off",
			machine: newMachineOff(),
			do:      power.Cycle,
			sent:    actionList(power.ActionOn),
			state:   power.On,
			atMost:  10 * time.Second,
		},
		{
			name:    "cycle: off is ignored",
			machine: newMachineOn(),
			hook:    ignoreFirstCommands(1),
			do:      power.Cycle,
			sent:    actionList(power.ActionOff, power.ActionOff, power.ActionOn),
			state:   power.On,
			atMost:  time.Minute,
		},
		{
			name:    "cycle: never off, so never on",
			machine: newMachineOn(),
			hook:    ignoreFirstCommands(allCalls),
			do:      power.Cycle,
			kind:    lifecycle.Timeout,
			sent:    actionList(power.ActionOff, power.ActionOff, power.ActionOff),
			state:   power.On,
		},
		{
			name:    "cycle soft",
			machine: newMachineOn(),
			do:      with(power.Cycle, power.WithSoftShutdownFirst(time.Minute)),
			sent:    actionList(power.ActionSoftOff, power.ActionOn),
			state:   power.On,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := tt.machine
				m.Hook = tt.hook
				m.Delay = tt.delay

				start := time.Now()
				err := tt.do(t.Context(), m, node)
				took := time.Since(start)

				require.Equal(t, tt.kind, lifecycle.KindOf(err), "error: %v", err)
				if tt.message != "" {
					require.ErrorContains(t, err, tt.message)
				}
				if err != nil {
					var e *lifecycle.Error
					require.ErrorAs(t, err, &e)
					require.Equal(t, node.Name, e.Host)
				}
				if diff := cmp.Diff(tt.sent, m.RecordedActions()); diff != "" {
					t.Errorf("commands (-want +got):\n%s", diff)
				}
				if tt.atMost != 0 {
					require.LessOrEqual(t, took, tt.atMost)
				}
				if tt.state != "" {
					m.Hook = nil
					state, err := m.State(t.Context(), node)
					require.NoError(t, err)
					require.Equal(t, tt.state, state)
				}
			})
		})
	}
}

func TestInvalid(t *testing.T) {
	ctx := t.Context()
	tests := map[string]error{
		"nil controller": power.TurnOn(ctx, nil, node),
		"no host":        power.TurnOff(ctx, newMachineOn(), power.BMC{Name: "x3000c0s7b0"}),
		"cycle":          power.Cycle(ctx, nil, node),
		"set boot":       power.SetBoot(ctx, nil, node, power.Boot{Device: power.PXE}),
		"device":         power.SetBoot(ctx, newMachineOn(), node, power.Boot{Device: "toaster"}),
		"no device":      power.SetBoot(ctx, newMachineOn(), node, power.Boot{}),
	}
	for name, err := range tests {
		t.Run(name, func(t *testing.T) {
			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}
}

// A canceled wait returns Canceled, with the last observations.
func TestCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachineOn()
		m.Hook = ignoreFirstCommands(allCalls)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(7*time.Second, cancel)
		start := time.Now()

		err := power.TurnOff(ctx, m, node)
		require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err))
		require.ErrorContains(t, err, "last seen on, commands sent: 1")
		require.Equal(t, 7*time.Second, time.Since(start))

		ctx, cancel = context.WithCancel(t.Context())
		time.AfterFunc(2*time.Second, cancel)
		m.Hook = failFirstCalls(powertest.State, allCalls, withoutEffect, lifecycle.Unavailable)
		require.ErrorIs(t, power.Cycle(ctx, m, node), lifecycle.Canceled, "nothing was sent yet")
		require.Len(t, m.Calls(powertest.Do), 1)
	})
}

// controllerVariants returns Controllers for one machine, which must all behave alike.
func controllerVariants(m *powertest.Machine) map[string]power.Controller {
	unreachable := &powertest.Machine{Hook: func(context.Context, powertest.Call) (bool, error) {
		return false, lifecycle.Unavailable.Errorf("no Redfish here")
	}}
	return map[string]power.Controller{"alone": m, "fallback": power.Fallback(unreachable, m)}
}

// Canceling the context does not leave the machine off.
func TestCycleTurnsOnAfterCancel(t *testing.T) {
	for name := range controllerVariants(nil) {
		deadlines := []time.Duration{
			time.Millisecond, 2 * time.Second, 4 * time.Second, 9 * time.Second, 11 * time.Second,
		}
		for _, deadline := range deadlines {
			t.Run(fmt.Sprint(name, " ", deadline), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					m := newMachineOn()
					m.Delay = 3 * time.Second
					ctx, cancel := context.WithTimeout(t.Context(), deadline)
					defer cancel()

					err := power.Cycle(ctx, controllerVariants(m)[name], node)

					time.Sleep(time.Minute) // let the last command take effect
					state, _ := m.State(t.Context(), node)
					require.Equal(t, power.On, state)
					require.NoError(t, err)
					require.Equal(t, []power.Action{power.ActionOff, power.ActionOn}, m.RecordedActions())
				})
			})
		}
	}
}

// TurnOff notices that another program is restarting the machine.
func TestTurnOffDuringAnothersRestart(t *testing.T) {
	restart := map[string]func(ctx context.Context, m *powertest.Machine) error{
		"BMC":   func(ctx context.Context, m *powertest.Machine) error { return m.Do(ctx, node, power.ActionCycle) },
		"Cycle": func(ctx context.Context, m *powertest.Machine) error { return power.Cycle(ctx, m, node) },
	}
	for name := range controllerVariants(nil) {
		for by, restart := range restart {
			for _, after := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second, 6 * time.Second} {
				t.Run(fmt.Sprint(name, " ", by, " ", after), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						m := newMachineOn()
						m.Delay, m.OffFor = time.Second, 5*time.Second
						go func() { _ = restart(t.Context(), m) }()
						time.Sleep(after)

						require.NoError(t, power.TurnOff(t.Context(), controllerVariants(m)[name], node))

						time.Sleep(time.Minute) // long enough for the restart to turn the machine on again
						state, _ := m.State(t.Context(), node)
						require.Equal(t, power.Off, state)
					})
				})
			}
		}
	}

	t.Run("turned on again every time", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			m := newMachineOn()
			m.Hook = func(_ context.Context, c powertest.Call) (bool, error) {
				if c.Op == powertest.Do && c.Action == power.ActionOff {
					time.AfterFunc(5*time.Second, func() { _ = m.Do(context.Background(), node, power.ActionOn) })
				}
				return true, nil
			}

			err := power.TurnOff(t.Context(), m, node)

			require.ErrorIs(t, err, lifecycle.Conflict)
			require.ErrorContains(t, err, "find out what is powering it on")
		})
	})
}

// Every poll reports what the wait is for, and the polling interval starts short (I11).
func TestProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachineOn()
		m.Delay = 9 * time.Second
		type report struct {
			At              time.Duration
			WaitingFor, Why string
		}
		var got []report
		start := time.Now()

		err := power.Cycle(t.Context(), m, node, power.WithSettleTime(3*time.Second),
			power.WithProgress(func(waitingFor, why string) {
				got = append(got, report{time.Since(start), waitingFor, why})
			}))

		require.NoError(t, err)
		want := []report{
			{0, "x3000c0s7b0 to be off", "last seen on, commands sent: 1"},
			{1 * time.Second, "x3000c0s7b0 to be off", "last seen on, commands sent: 1"},
			{3 * time.Second, "x3000c0s7b0 to be off", "last seen on, commands sent: 1"},
			{7 * time.Second, "x3000c0s7b0 to be off", "last seen on, commands sent: 1"},
			{12 * time.Second, "x3000c0s7b0 to stay off for 3s", "last seen off, commands sent: 0"},
			{13 * time.Second, "x3000c0s7b0 to stay off for 3s", "last seen off, commands sent: 0"},
			{15 * time.Second, "x3000c0s7b0 to be on", "last seen off, commands sent: 1"},
			{16 * time.Second, "x3000c0s7b0 to be on", "last seen off, commands sent: 1"},
			{18 * time.Second, "x3000c0s7b0 to be on", "last seen off, commands sent: 1"},
			{22 * time.Second, "x3000c0s7b0 to be on", "last seen off, commands sent: 1"},
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("progress (-want +got):\n%s", diff)
		}
	})
}

// Cycle leaves the machine off for the time of WithSettleTime.
func TestSettleTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachineOn()

		require.NoError(t, power.Cycle(t.Context(), m, node, power.WithSettleTime(42*time.Second)))

		calls := m.Calls(powertest.Do)
		require.Len(t, calls, 2)
		require.GreaterOrEqual(t, calls[1].At.Sub(calls[0].At), 42*time.Second)
	})
}

func TestOptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachineOff()
		m.Hook = ignoreFirstCommands(allCalls)
		start := time.Now()

		err := power.TurnOn(t.Context(), m, node, power.WithTimeout(10*time.Second),
			power.WithPollInterval(100*time.Millisecond, 200*time.Millisecond),
			power.WithRetryInterval(2*time.Second), power.WithProgress(nil))

		require.ErrorIs(t, err, lifecycle.Timeout)
		require.Equal(t, 10*time.Second, time.Since(start))
		sent := m.Calls(powertest.Do)
		require.Len(t, sent, 3)
		for i := 1; i < len(sent); i++ {
			require.InDelta(t, 2*time.Second, sent[i].At.Sub(sent[i-1].At), float64(200*time.Millisecond))
		}
		polls := m.Calls(powertest.State)
		require.InDelta(t, 50, len(polls), 8, "polls in 10 s, 200 ms apart")
	})
}

func TestSetBoot(t *testing.T) {
	pxe := power.Boot{Device: power.PXE, EFI: true}
	tests := []struct {
		name    string
		keep    func(power.Boot) power.Boot
		hook    hook
		want    power.Boot
		kind    lifecycle.Kind
		message string
		writes  int // -1: any number, until the deadline
	}{
		{name: "kept", want: pxe, writes: 1},
		{
			name:   "cleared",
			want:   power.Boot{Device: power.DeviceNone, EFI: true},
			writes: 1,
			keep:   func(power.Boot) power.Boot { return power.Boot{Device: power.DeviceNone} },
		},
		{
			name:    "UEFI is lost",
			want:    pxe,
			writes:  3,
			kind:    lifecycle.Unavailable,
			keep:    func(b power.Boot) power.Boot { b.EFI = false; return b },
			message: `"pxe, UEFI, next boot only": the BMC still reports "pxe, legacy, next boot only" after 3 attempts`,
		},
		{
			name: "persistence is lost",
			want: power.Boot{
				Device: power.Disk, Persistent: true,
			},
			writes: 3,
			kind:   lifecycle.Unavailable,
			keep:   func(b power.Boot) power.Boot { b.Persistent = false; return b },
		},
		{
			name:   "the write is ignored once",
			want:   pxe,
			writes: 2,
			hook: func(_ context.Context, c powertest.Call) (bool, error) {
				return c.Op != powertest.SetBoot || c.N > 1, nil
			},
		},
		{
			name:   "the response is lost",
			want:   pxe,
			hook:   failFirstCalls(powertest.SetBoot, 1, withEffect, lifecycle.Unknown),
			writes: 1,
		},
		{
			name:   "the write is lost",
			want:   pxe,
			hook:   failFirstCalls(powertest.SetBoot, 1, withoutEffect, lifecycle.Unknown),
			writes: 2,
		},
		{
			name:   "not written: an old override proves nothing",
			want:   pxe,
			hook:   failFirstCalls(powertest.SetBoot, 2, withEffect, lifecycle.Unavailable),
			writes: 3,
		},
		{
			name:   "reading fails for a while",
			want:   pxe,
			hook:   failFirstCalls(powertest.Boot, 2, withoutEffect, lifecycle.Unavailable),
			writes: 1,
		},
		{
			name:    "reading always fails",
			want:    pxe,
			hook:    failFirstCalls(powertest.Boot, allCalls, withoutEffect, lifecycle.Unavailable),
			writes:  3,
			kind:    lifecycle.Unavailable,
			message: "the Boot failed on purpose",
		},
		{
			name:   "refused",
			want:   pxe,
			hook:   failFirstCalls(powertest.SetBoot, allCalls, withoutEffect, lifecycle.Denied),
			writes: 1,
			kind:   lifecycle.Denied,
		},
		{
			name:   "refused for now",
			want:   pxe,
			hook:   failFirstCalls(powertest.SetBoot, 10, withoutEffect, lifecycle.Precondition),
			writes: 11,
		},
		{
			name:    "refused for ever",
			want:    pxe,
			hook:    failFirstCalls(powertest.SetBoot, allCalls, withoutEffect, lifecycle.Precondition),
			writes:  -1,
			kind:    lifecycle.Timeout,
			message: "the SetBoot failed on purpose",
		},
		{
			name:   "never reachable",
			want:   pxe,
			hook:   failFirstCalls(powertest.SetBoot, allCalls, withoutEffect, lifecycle.Unavailable),
			writes: -1,
			kind:   lifecycle.Timeout,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := &powertest.Machine{BootFilter: tt.keep, Hook: tt.hook}

				err := power.SetBoot(t.Context(), m, node, tt.want)

				require.Equal(t, tt.kind, lifecycle.KindOf(err), "error: %v", err)
				if tt.message != "" {
					require.ErrorContains(t, err, tt.message)
				}
				if tt.writes >= 0 {
					require.Len(t, m.Calls(powertest.SetBoot), tt.writes)
				}
			})
		})
	}
}

// SetBoot clears an override for one boot that the BMC made persistent. Otherwise the machine would
// boot from the network every time, and might be erased.
func TestSetBootClearsUnrequestedPersistence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &powertest.Machine{BootFilter: func(b power.Boot) power.Boot { b.Persistent = true; return b }}

		err := power.SetBoot(t.Context(), m, node, power.Boot{Device: power.PXE, EFI: true})

		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorContains(t, err, `still reports "pxe, UEFI, persistent" after 3 attempts and was told to clear it`)
		kept, err := m.BootOverride(t.Context(), node)
		require.NoError(t, err)
		require.Equal(t, power.DeviceNone, kept.Device)
	})
}

func TestBMCString(t *testing.T) {
	require.Equal(t, "x3000c0s7b0", node.String())
	require.Equal(t, "10.1.0.7", power.BMC{Host: "10.1.0.7"}.String())
}

// newPowerStrip returns a device that can only switch on and off.
func newPowerStrip() *powertest.Machine {
	return &powertest.Machine{Initial: power.On, Hook: func(_ context.Context, c powertest.Call) (bool, error) {
		if c.Op == powertest.State || c.Action == power.ActionOn || c.Action == power.ActionOff {
			return true, nil
		}
		return false, lifecycle.Invalid.Errorf("an outlet can only switch on and off")
	}}
}

func TestFailedShutdownFallbackCutsNoPower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		strip := newPowerStrip()

		err := power.TurnOff(t.Context(), strip, node, power.WithSoftShutdownFirst(time.Minute),
			power.WithShutdownFallback(func(context.Context) error { return lifecycle.Invalid }))

		require.ErrorIs(t, err, lifecycle.Invalid)
		require.NotContains(t, strip.RecordedActions(), power.ActionOff)
	})
}

// The machine may be in the middle of a restart, so it must not be fenced on this evidence.
func TestUnreachableBMCDoesNotConfirmThatTheMachineStayedOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turnOffWithBMCReachableFor := func(d time.Duration) error {
			end := time.Now().Add(d)
			machine := &powertest.Machine{Initial: power.Off}
			machine.Hook = func(context.Context, powertest.Call) (bool, error) {
				if time.Now().Before(end) {
					return true, nil
				}
				return false, lifecycle.Unavailable
			}
			return power.TurnOff(t.Context(), machine, node)
		}

		require.NoError(t, turnOffWithBMCReachableFor(time.Hour))
		require.ErrorIs(t, turnOffWithBMCReachableFor(3*time.Second), lifecycle.Timeout)
	})
}
