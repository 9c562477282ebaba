package redfish

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/power"
)

// poweredStates are the other values of PowerState in which a machine has power (DSP0268,
// Resource.PowerState). OpenBMC shows PoweringOff for as long as a shutdown hangs (bmcweb,
// systems.hpp), which is when the power must be cut.
var poweredStates = []string{"PoweringOn", "PoweringOff", "Paused"}

// State reads PowerState of the machine's ComputerSystem. As with IPMI, a machine that is turning
// on or off, or is paused, counts as on, although [power.TurnOn] waits until that has ended. If the
// state is unknown, the error is Unavailable.
//
// Errors: Invalid for an unusable Config or address, a BMC that does not speak Redfish, or an
// invalid response; Unauthenticated; Denied for the user's permissions, and for a certificate that
// is not trusted; NotFound when the machine's resource is gone; Unavailable when the BMC is
// unreachable or busy; Timeout and Canceled when ctx ends before the response.
func (c *Controller) State(ctx context.Context, bmc power.BMC) (power.State, error) {
	var state power.State
	awaitsOn, _ := ctx.Value(runenv.AwaitsPowerOnKey{}).(bool)
	err := c.withSession(ctx, bmc, func(ctx context.Context, s *session) error {
		system, err := s.readComputerSystem(ctx)
		if err != nil {
			return err
		}

		state = powerStateOf(system.jsonObject)
		if !awaitsOn && slices.Contains(poweredStates, system.getString("PowerState")) {
			state = power.On
		}
		if state == "" {
			return s.errorf(lifecycle.Unavailable,
				"the BMC at %s shows the PowerState %q, which is neither On nor Off: look again soon",
				s.addr, sanitizeLine(system.getString("PowerState")))
		}
		return nil
	})
	return state, err
}

// powerStateOf returns "" for a machine that is neither on nor off.
func powerStateOf(o jsonObject) power.State {
	switch o.getString("PowerState") {
	case "On":
		return power.On
	case "Off":
		return power.Off
	}
	return ""
}
