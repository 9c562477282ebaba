package ipmi

import (
	"context"

	"github.com/bougou/go-ipmi/pkg/command/chassis"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

var chassisControls = map[power.Action]chassis.ChassisControl{
	power.ActionOn:      chassis.ChassisControlPowerUp,
	power.ActionOff:     chassis.ChassisControlPowerDown,
	power.ActionSoftOff: chassis.ChassisControlSoftShutdown,
	power.ActionCycle:   chassis.ChassisControlPowerCycle,
	power.ActionReset:   chassis.ChassisControlHardReset,
}

// Do sends Chassis Control (IPMI v2.0 §28.3), once. Errors are those of State, plus: Precondition
// when the machine's present state does not allow the action, Invalid for an action that the BMC
// does not support, Unavailable when the command was not sent, Unknown when the command was sent
// and no response came.
func (c *controller) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	control, ok := chassisControls[a]
	if !ok {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("unknown action %q", string(a)), bmc.String())
	}

	return c.withSession(ctx, bmc, func(ctx context.Context, s *session) error {
		if err := lifecycle.CheckLease(ctx); err != nil { // the login may have taken long
			return err
		}

		sent, err := s.sendCommandOnce(ctx, func(ctx context.Context) error {
			_, err := s.client.ChassisControl(ctx, control)
			return err
		})
		return wrapCommandError(bmc, "the command "+string(a), sent, err)
	})
}
