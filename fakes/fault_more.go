package fakes

import (
	"context"

	"github.com/ncnkit/lifecycle/power"
)

// Context returns the context of the call, or nil if the call has none. A hook can use the context to identify the caller, and
// to notice the end of the caller's wait.
func (c Call) Context() context.Context { return c.ctx }

// MisreportPower makes matching reads of the power state return the opposite state. m.Op must be [PowerState].
func (c *Cluster) Lie(m Match) { c.addFault(&fault{Match: m, lie: true}) }

// falsePowerState returns the wrong power state. If a run waits for this state, the checks accept the answer as an observation, because
// the run cannot detect the lie.
func (m *Machine) falsePowerState() power.State {
	told := power.On
	if m.power == power.On {
		told = power.Off
	}
	if m.pendingPower == told {
		m.pendingPower = ""
	}
	return told
}
