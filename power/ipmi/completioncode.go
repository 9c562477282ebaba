package ipmi

import (
	"errors"
	"fmt"

	"github.com/bougou/go-ipmi/pkg/types"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// completionCode is the code with which a BMC responded (IPMI v2.0, table 5-2).
type completionCode byte

// String names the code.
func (c completionCode) String() string {
	return fmt.Sprintf("completion code %#02x: %s", byte(c), types.CompletionCode(c))
}

// completionCodeOf returns the completion code in err, if the BMC has responded.
func completionCodeOf(err error) (completionCode, bool) {
	var r *types.ResponseError
	if errors.As(err, &r) && r.CompletionCode() != types.CodeOK {
		return completionCode(r.CompletionCode()), true
	}
	return 0, false
}

// commandErrorKind returns the error kind of a code in response to a command. Some codes leave open
// whether the command was executed.
func (c completionCode) commandErrorKind() lifecycle.Kind {
	switch types.CompletionCode(c) {
	case types.CodeNotSupported: // 0xd5: not supported in present state
		return lifecycle.Precondition
	case types.CodeInsufficientPrivilege:
		return lifecycle.Denied
	case types.CodeNodeBusy, types.CodeOutOfSpace, types.CodeCannotProvideResponseSDRRInUpdate,
		types.CodeCannotProvideResponseFirmwareUpdate, types.CodeCannotProvideResponseBMCInitialize,
		types.CodeDestinationUnavailable:
		return lifecycle.Unavailable
	case types.CodeParameterNotSupported, types.CodeParamConfigSetReadOnly, types.CodeInvalidCommand,
		types.CodeInvalidCommandForLUN,
		types.CodeRequestDataTruncated, types.CodeRequestDataLengthInvalid, types.CodeRequestDataLengthLimitExceeded,
		types.CodeParameterOutOfRange, types.CodeRequestedDataNotPresent, types.CodeRequestDataFieldInvalid,
		types.CodeIllegalCommand,
		types.CodeSubFnDisabled:
		return lifecycle.Invalid
	}
	return lifecycle.Unknown // a timeout, a duplicate, an unspecified error, a vendor's own code, …
}

// queryErrorKind returns the error kind of a code in response to a query, which is safe to repeat.
func (c completionCode) queryErrorKind() lifecycle.Kind {
	if kind := c.commandErrorKind(); kind != lifecycle.Unknown {
		return kind
	}
	return lifecycle.Unavailable
}

// wrapQueryError returns the error for a failed query.
func wrapQueryError(bmc power.BMC, what string, ctxErr, err error) error {
	code, ok := completionCodeOf(err)
	switch {
	case err == nil:
		return nil
	case ok:
		return lifecycle.Wrap(code.queryErrorKind().Errorf("the BMC refused to %s: %s", what, code), bmc.String())
	case ctxErr != nil:
		return lifecycle.Wrap(
			lifecycle.KindOf(ctxErr).Errorf("stopped before the BMC responded: %w", ctxErr),
			bmc.String(),
		)
	}
	return lifecycle.Wrap(lifecycle.Unavailable.Errorf(
		"the BMC opened a session, and did not respond when asked to %s: %w", what, err), bmc.String())
}

// wrapCommandError returns the error for a failed command.
func wrapCommandError(bmc power.BMC, what string, sent bool, err error) error {
	code, ok := completionCodeOf(err)
	switch {
	case err == nil:
		return nil
	case ok && code.commandErrorKind() == lifecycle.Unknown:
		return lifecycle.Wrap(lifecycle.Unknown.Errorf(
			"the BMC did not confirm %s: %s; check the machine before retrying", what, code), bmc.String())
	case ok:
		return lifecycle.Wrap(code.commandErrorKind().Errorf("the BMC rejected %s: %s", what, code), bmc.String())
	case sent:
		return lifecycle.Wrap(lifecycle.Unknown.Errorf(
			"%s was sent and got no response; check the machine before retrying: %w", what, err), bmc.String())
	}
	return lifecycle.Wrap(lifecycle.Unavailable.Errorf("%s was not sent: %w", what, err), bmc.String())
}
