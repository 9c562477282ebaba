package ipmi

import (
	"errors"
	"fmt"
	"strings"

	"github.com/bougou/go-ipmi/pkg/client"
	"github.com/bougou/go-ipmi/pkg/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

const enableSuite = "enable suite 17 or 3 on it, and in Config.CipherSuites"

// suiteRefusedError marks an error after which another cipher suite may work.
type suiteRefusedError struct{ error }

func (e suiteRefusedError) Unwrap() error { return e.error }

// sessionSetupError returns the error for a session that could not be opened. The reason comes from
// the packets, because go-ipmi drops the status code when a BMC sends nothing else.
func (c *sessionConn) sessionSetupError(bmc power.BMC, addr, user string, suite int, err error) error {
	fail := func(kind lifecycle.Kind, format string, args ...any) error {
		return lifecycle.Wrap(kind.Errorf("the BMC at "+strings.ReplaceAll(addr, "%", "%%")+" "+format,
			args...), bmc.String())
	}

	status, proved := c.handshakeRefusalStatus()
	if proved && staleSessionStatuses[status] {
		return fail(lifecycle.Unavailable,
			"accepted the password, but dropped the session during setup (%s), which happens when the network "+
				"duplicates datagrams: try again, and if the error persists, check that user %q may log in "+
				"over LAN: %w",
			describeRMCPStatus(status), user, errStaleSession)
	}

	switch status {
	case types.RmcpStatusCodeNoErrors:
		if c.wasSuiteRefused() {
			return fail(lifecycle.Invalid, "refuses cipher suite %d (%v): %s", suite, errOtherAlgorithms, enableSuite)
		}
		return c.setupErrorWithoutStatus(fail, bmc, user, err)
	case types.RmcpStatusCodeInvalidAuthAlg, types.RmcpStatusCodeInvalidIntegrityAlg,
		types.RmcpStatusCodeInvalidConfidentAlg,
		types.RmcpStatusCodeNoMatchingAuthPayload, types.RmcpStatusCodeNoMatchingIntegrityPayload,
		types.RmcpStatusCodeNoCipherSuiteMatch:
		return fail(lifecycle.Invalid, "refuses cipher suite %d (%s): %s", suite, describeRMCPStatus(status),
			enableSuite)
	case types.RmcpStatusCodeUnauthorizedName, types.RmcpStatusCodeInvalidNameLength,
		types.RmcpStatusCodeInvalidIntegrityCheckValue, types.RmcpStatusCodeUnauthorizedGUID:
		return fail(lifecycle.Unauthenticated, "rejects user %q (%s): check the credential bmc/%s", user,
			describeRMCPStatus(status), bmc)
	case types.RmcpStatusCodeUnauthorizedRoleOfPriLevel, types.RmcpStatusCodeInvalidRole:
		return fail(lifecycle.Denied,
			"does not give user %q this privilege level (%s): choose a lower Config.Privilege",
			user, describeRMCPStatus(status))
	case types.RmcpStatusCodeNoResToCreateSess, types.RmcpStatusCodeNoResToCreateSessAtRole,
		types.RmcpStatusCodeInvalidSessionID, types.RmcpStatusCodeInactiveSessionID:
		return fail(lifecycle.Unavailable,
			"has no free session (%s): another session holds it; close that, or wait 60 s for it to expire",
			describeRMCPStatus(status))
	default:
		return fail(lifecycle.Unavailable, "does not open a session (%s): restart the BMC, or upgrade its firmware",
			describeRMCPStatus(status))
	}
}

// staleSessionStatuses lists the statuses with which BMCs refuse RAKP message 3 after the network
// has duplicated message 1: the BMC then checks message 3 with another random number.
var staleSessionStatuses = map[types.RmcpStatusCode]bool{
	types.RmcpStatusCodeInvalidSessionID:           true,
	types.RmcpStatusCodeInactiveSessionID:          true,
	types.RmcpStatusCodeUnauthorizedName:           true,
	types.RmcpStatusCodeInvalidIntegrityCheckValue: true,
}

// describeRMCPStatus describes a status of session setup (IPMI v2.0, table 13-15).
func describeRMCPStatus(status types.RmcpStatusCode) string {
	return fmt.Sprintf("%s, RMCP+ status %#02x", strings.ToLower(status.String()), uint8(status))
}

// setupErrorWithoutStatus returns the error for session setup that failed without a status from the
// BMC.
func (c *sessionConn) setupErrorWithoutStatus(
	fail func(lifecycle.Kind, string, ...any) error, bmc power.BMC, user string, err error,
) error {
	// go-ipmi prints this error into its own instead of wrapping it.
	if errors.Is(err, client.ErrRAKPAuthentication) ||
		strings.Contains(err.Error(), client.ErrRAKPAuthentication.Error()) {
		return fail(lifecycle.Unauthenticated,
			"does not know user %q, or not with this password: check the credential bmc/%s", user, bmc)
	}

	code, responded := completionCodeOf(err)
	isLevelCode := code >= 0x80 && code <= 0x82 // of Set Session Privilege Level, §22.18
	isLevelRefused := isLevelCode || code.queryErrorKind() == lifecycle.Denied
	switch {
	case responded && isLevelRefused && c.isSessionOpen():
		return fail(lifecycle.Denied,
			"does not give user %q this privilege level (%s): choose a lower Config.Privilege", user, code)
	case responded:
		return fail(lifecycle.Unavailable, "does not open a session (%s): try again later, or restart the BMC", code)
	}
	return fail(lifecycle.Unavailable,
		"did not open a session: check its address, its network, and whether IPMI over LAN is enabled: %w (%w)",
		errNoResponse, err)
}
