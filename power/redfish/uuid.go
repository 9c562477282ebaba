package redfish

import (
	"context"

	"github.com/ncnkit/lifecycle/power"
)

// SystemUUID reads UUID of the machine's ComputerSystem (DMTF DSP0268). The result is "" if the BMC
// omits this optional property. Errors are those of [Controller.State].
func (c *Controller) SystemUUID(ctx context.Context, bmc power.BMC) (string, error) {
	var id string
	err := c.withSession(ctx, bmc, func(ctx context.Context, s *session) error {
		system, err := s.readComputerSystem(ctx)
		if err == nil {
			id = sanitizeLine(system.getString("UUID"))
		}
		return err
	})
	return id, err
}
