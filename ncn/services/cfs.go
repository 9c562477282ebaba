package services

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
)

// stablePolls is the number of polling intervals for which a node must stay configured after a
// boot. Default: a minute.
const stablePolls = 12

// WaitUntilCFSIdle waits until CFS is not configuring the node, so that the node may be rebuilt:
// see [CheckCFSIdle]. The deadline is 15 minutes, or [WithTimeout]. Errors: Invalid (nil cfs, no
// xname), Precondition (the configuration failed), Timeout, and the errors of cfs.
func WaitUntilCFSIdle(ctx context.Context, cfs Configuration, xname string, opts ...Option) error {
	const op = "services.WaitUntilCFSIdle"
	if err := checkCFSArgs(op, cfs, xname); err != nil {
		return err
	}
	return lifecycle.Wrap(waitUntilCFSIdle(ctx, cfs, xname, newOptions(opts)), op, xname)
}

func waitUntilCFSIdle(ctx context.Context, cfs Configuration, xname string, o options) error {
	return waitUntil(ctx, o, "the configuration of "+xname, cfsTroubleshootingHint(xname),
		func(ctx context.Context) (bool, string, error) {
			ok, why, err := checkCFSIdle(ctx, cfs, xname)
			if err == nil && !ok {
				err = lifecycle.SafePoint(ctx) // the wait may take hours
			}
			return ok, why, err
		})
}

// CheckCFSIdle reports whether the configuration service (CFS) is idle for a node, and why not. CFS
// configures a node that has a desired configuration, is enabled, and has the status pending. A
// failed configuration is a Precondition error, because waiting does not repair it.
//
// Errors: Invalid (nil cfs, no xname), Precondition, and the errors of cfs.
func CheckCFSIdle(ctx context.Context, cfs Configuration, xname string) (ok bool, why string, err error) {
	const op = "services.CheckCFSIdle"
	if err := checkCFSArgs(op, cfs, xname); err != nil {
		return false, "", err
	}
	ok, why, err = checkCFSIdle(ctx, cfs, xname)
	return ok, why, lifecycle.Wrap(err, op, xname)
}

func checkCFSIdle(ctx context.Context, cfs Configuration, xname string) (ok bool, why string, err error) {
	c, err := findCFSComponent(ctx, cfs, xname)
	switch {
	case err != nil:
		return false, "", err
	case c == nil || c.Desired == "":
		return true, "", nil
	case c.Status == FailedConfig:
		return false, "", newConfigFailedError(xname, *c)
	case c.Enabled && c.Status == Configuring:
		return false, "its configuration " + c.Desired + " is pending", nil
	}
	return true, "", nil
}

// WaitUntilReconfigured waits until CFS has configured a node after its boot. Nodes that CFS does
// not know pass at once, and so do enabled nodes without a desired configuration.
//
// Right after a boot, CFS may still show the status from before the boot, until the node's reporter
// clears it. Therefore the node must stay configured for 12 polling intervals (by default, a
// minute). The deadline is 15 minutes, or [WithTimeout], and must be longer than these 12
// intervals. Errors: Invalid (nil cfs, no xname), Precondition (the configuration failed), Timeout,
// and the errors of cfs.
func WaitUntilReconfigured(ctx context.Context, cfs Configuration, xname string, opts ...Option) error {
	const op = "services.WaitUntilReconfigured"
	if err := checkCFSArgs(op, cfs, xname); err != nil {
		return err
	}
	return lifecycle.Wrap(waitUntilConfiguredAfterBoot(ctx, cfs, xname, newOptions(opts)), op, xname)
}

func waitUntilConfiguredAfterBoot(ctx context.Context, cfs Configuration, xname string, o options) error {
	var since time.Time // when the polls began to find the node configured
	quiet := stablePolls * cmp.Or(o.poll, checkPoll)
	return waitUntil(ctx, o, "the configuration of "+xname+" after its boot", cfsTroubleshootingHint(xname),
		func(ctx context.Context) (bool, string, error) {
			settled, why, err := checkConfiguredAfterBoot(ctx, cfs, xname)
			switch {
			case err != nil:
				return false, "", err
			case !settled:
				since = time.Time{}
				return false, why, lifecycle.SafePoint(ctx)
			case why == nothingToConfigure:
				return true, "", nil
			case since.IsZero():
				since = time.Now()
			}
			return time.Since(since) >= quiet, fmt.Sprintf("it is configured, and must stay so for %v", quiet), nil
		})
}

const nothingToConfigure = "there is nothing to configure"

func checkConfiguredAfterBoot(ctx context.Context, cfs Configuration, xname string) (ok bool, why string, err error) {
	c, err := findCFSComponent(ctx, cfs, xname)
	switch {
	case err != nil:
		return false, "", err
	case c == nil:
		return true, nothingToConfigure, nil
	case !c.Enabled:
		return false, "the configuration service has not enabled it yet", nil
	case c.Desired == "":
		return true, nothingToConfigure, nil
	case c.Status == FailedConfig:
		return false, "", newConfigFailedError(xname, *c)
	case c.Status != FullyConfigured:
		return false, "its configuration " + c.Desired + " is " + string(c.Status), nil
	}
	return true, "", nil
}

// findCFSComponent returns nil for a node that the service does not know.
func findCFSComponent(ctx context.Context, cfs Configuration, xname string) (*Component, error) {
	c, err := cfs.Component(ctx, xname)
	if errors.Is(err, lifecycle.NotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &c, nil
}

func newConfigFailedError(xname string, c Component) error {
	return lifecycle.Precondition.Errorf("configuration %s failed after %d attempts; %s", c.Desired, c.Errors,
		cfsTroubleshootingHint(xname))
}

func cfsTroubleshootingHint(xname string) string {
	return "see cray cfs components describe " + xname + " and the log of its last session"
}

func checkCFSArgs(op string, cfs Configuration, xname string) error {
	if cfs == nil {
		return lifecycle.Errorf(lifecycle.Invalid, op, xname, "the configuration service is nil; give one")
	}
	if xname == "" {
		return lifecycle.OpErrorf(lifecycle.Invalid, op, "the xname is empty; give the node's xname")
	}
	return nil
}
