package ipmi

import (
	"context"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// SystemUUID sends Get System GUID (IPMI v2.0 §22.14). The result is "" if the BMC does not support
// this optional command. The bytes are read in the order of SMBIOS, which most BMCs use in spite of
// the standard (ipmitool, ipmi_mc.h): compare with [power.SameUUID]. Errors are those of State.
func (c *controller) SystemUUID(ctx context.Context, bmc power.BMC) (string, error) {
	var id string
	err := c.withSession(ctx, bmc, func(sessionCtx context.Context, s *session) error {
		err := s.queryWithRetry(sessionCtx, func(ctx context.Context) error {
			response, err := s.client.GetSystemGUID(ctx)
			if err == nil {
				id = formatGUID(response.GUID)
			}
			return err
		})
		if code, ok := completionCodeOf(err); ok && code.queryErrorKind() == lifecycle.Invalid {
			return nil
		}
		return wrapQueryError(bmc, "report its machine's UUID", ctx.Err(), err)
	})
	if err != nil {
		return "", err
	}
	return id, nil
}

// formatGUID returns the text of a GUID whose first three fields are little-endian (DSP0134
// §7.2.1).
func formatGUID(b [16]byte) string {
	slices.Reverse(b[:4])
	slices.Reverse(b[4:6])
	slices.Reverse(b[6:8])
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
