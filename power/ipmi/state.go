package ipmi

import (
	"context"

	"github.com/ncnkit/lifecycle/power"
)

// State reads the chassis status (IPMI v2.0 §28.2). Errors: Invalid for an unusable Config or
// address; Unauthenticated and Denied for the user; Unavailable when the BMC is unreachable or has
// no free session; Timeout and Canceled when ctx ends before the response.
func (c *controller) State(ctx context.Context, bmc power.BMC) (power.State, error) {
	state := power.Off
	err := c.withSession(ctx, bmc, func(sessionCtx context.Context, s *session) error {
		err := s.queryWithRetry(sessionCtx, func(ctx context.Context) error {
			status, err := s.client.GetChassisStatus(ctx)
			if err != nil {
				return err
			}
			if status.PowerIsOn {
				state = power.On
			}
			return nil
		})
		return wrapQueryError(bmc, "report its power state", ctx.Err(), err)
	})
	if err != nil {
		return "", err
	}
	return state, nil
}
