package powertest

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// Op names a method of power.Controller.
type Op string

// The methods.
const (
	State   Op = "State"
	Do      Op = "Do"
	Boot    Op = "Boot"
	SetBoot Op = "SetBoot"
)

// Call is one recorded call of a [Machine].
type Call struct {
	Op     Op
	Action power.Action // the argument of Do
	Boot   power.Boot   // the argument of SetBoot
	N      int          // number of the call among those of this Op, from 1
	At     time.Time
}

// Machine is a power.Controller for one simulated machine, regardless of the BMC argument. The zero
// Machine is off, obeys at once and keeps every boot override. Set the fields before the first
// call. A Machine is safe for concurrent use, and starts no goroutines and no timers.
type Machine struct {
	Initial    power.State                 // default: off
	UUID       string                      // default: none
	Delay      time.Duration               // time from a command to its effect
	OffFor     time.Duration               // how long ActionCycle leaves the machine off
	BootFilter func(power.Boot) power.Boot // changes an override before the BMC stores it; default: unchanged

	// Hook decides whether a call takes effect, and which error it returns. nil means (true, nil).
	// To simulate a lost response, return true and an error of kind Unknown. To simulate an ignored
	// command, return false and nil.
	Hook func(ctx context.Context, c Call) (effect bool, err error)

	mu      sync.Mutex
	state   power.State
	pending []stateChange
	boot    power.Boot
	calls   []Call
	count   map[Op]int
}

type stateChange struct {
	at    time.Time
	state power.State
}

var _ power.Controller = (*Machine)(nil)

// State implements power.Controller.
func (m *Machine) State(ctx context.Context, _ power.BMC) (power.State, error) {
	if _, err := m.recordCallAndRunHook(ctx, Call{Op: State}); err != nil {
		return "", err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	return m.currentState(), nil
}

// Do implements power.Controller. It refuses ActionCycle and ActionReset while the machine is off.
func (m *Machine) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	effect, err := m.recordCallAndRunHook(ctx, Call{Op: Do, Action: a})
	if !effect {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	at := time.Now().Add(m.Delay)
	switch a {
	case power.ActionOn:
		m.pending = append(m.pending, stateChange{at, power.On})
	case power.ActionOff, power.ActionSoftOff:
		m.pending = append(m.pending, stateChange{at, power.Off})
	case power.ActionCycle, power.ActionReset:
		if m.currentState() == power.Off {
			return lifecycle.Wrap(lifecycle.Precondition.Errorf("the machine is off"), bmc.String())
		}
		if a == power.ActionCycle {
			m.pending = append(m.pending, stateChange{at, power.Off}, stateChange{at.Add(m.OffFor), power.On})
		}
	default:
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("unknown action %q", string(a)), bmc.String())
	}
	return err
}

// BootOverride implements power.Controller.
func (m *Machine) BootOverride(ctx context.Context, _ power.BMC) (power.Boot, error) {
	if _, err := m.recordCallAndRunHook(ctx, Call{Op: Boot}); err != nil {
		return power.Boot{}, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.boot.Device == "" {
		m.boot.Device = power.DeviceNone
	}
	return m.boot, nil
}

// SetBoot implements power.Controller.
func (m *Machine) SetBoot(ctx context.Context, bmc power.BMC, b power.Boot) error {
	effect, err := m.recordCallAndRunHook(ctx, Call{Op: SetBoot, Boot: b})
	if !effect {
		return err
	}

	switch b.Device {
	case power.DeviceNone, power.PXE, power.Disk, "cdrom", "bios-setup":
	default:
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("unknown device %q",
			string(b.Device)), bmc.String())
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.BootFilter != nil {
		b = m.BootFilter(b)
	}
	m.boot = b
	return err
}

// CheckWritePermitted permits every write. For locks, see [power.Guard].
func (*Machine) CheckWritePermitted(context.Context, power.BMC) error { return nil }

// Calls returns the recorded calls of these methods, or of all methods if none is given.
func (m *Machine) Calls(ops ...Op) []Call {
	m.mu.Lock()
	defer m.mu.Unlock()

	var out []Call
	for _, c := range m.calls {
		for _, op := range ops {
			if c.Op == op {
				out = append(out, c)
			}
		}
		if len(ops) == 0 {
			out = append(out, c)
		}
	}
	return out
}

// RecordedActions returns the actions passed to Do so far.
func (m *Machine) RecordedActions() []power.Action {
	var out []power.Action
	for _, c := range m.Calls(Do) {
		out = append(out, c.Action)
	}
	return out
}

// recordCallAndRunHook records a call, and returns the result of Hook for it.
func (m *Machine) recordCallAndRunHook(ctx context.Context, c Call) (effect bool, err error) {
	if err := ctx.Err(); err != nil {
		return false, err
	}

	m.mu.Lock()
	if m.count == nil {
		m.count = make(map[Op]int)
	}
	m.count[c.Op]++
	c.N = m.count[c.Op]
	c.At = time.Now()
	m.calls = append(m.calls, c)
	m.mu.Unlock()

	if m.Hook == nil {
		return true, nil
	}
	return m.Hook(ctx, c)
}

// currentState applies the changes that are due, and returns the state.
func (m *Machine) currentState() power.State {
	if m.state == "" {
		m.state = cmp.Or(m.Initial, power.Off)
	}

	slices.SortStableFunc(m.pending, func(a, b stateChange) int { return a.at.Compare(b.at) })
	for len(m.pending) > 0 && !m.pending[0].at.After(time.Now()) {
		m.state = m.pending[0].state
		m.pending = m.pending[1:]
	}
	return m.state
}
