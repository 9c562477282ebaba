package fakebmc

import (
	"cmp"
	"context"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/bougou/go-ipmi/pkg/types"

	"github.com/ncnkit/lifecycle/power"
)

// handleSystemGUID responds to Get System GUID (IPMI v2.0 §22.14) in the byte order of SMBIOS, like
// AMI MegaRAC and most other BMCs (ipmitool, ipmi_mc.h). If the backend has no UUID, the BMC does
// not support the command.
func (s *Server) handleSystemGUID(ctx context.Context, e *Event, _ []byte) ([]byte, error) {
	e.Type = GUIDRead
	id, err := power.SystemUUID(ctx, s.cfg.Backend, withDefaultHost(s.cfg.BMC))
	if err != nil {
		return nil, err
	}
	if id == "" {
		return nil, types.CodeInvalidCommand
	}

	guid, err := hex.DecodeString(strings.ReplaceAll(id, "-", ""))
	if err != nil {
		return nil, err
	}
	slices.Reverse(guid[:4])
	slices.Reverse(guid[4:6])
	slices.Reverse(guid[6:8])
	return guid, nil
}

// withDefaultHost fills in the Host, which package power requires and a server's configuration may
// leave out.
func withDefaultHost(b power.BMC) power.BMC {
	b.Host = cmp.Or(b.Host, b.Name, "localhost")
	return b
}
