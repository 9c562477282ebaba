package ncn

import (
	"cmp"
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// nodeInstaller is Site.Installer for one node. It implements boot.Installer.
type nodeInstaller struct {
	site *Site
	node lifecycle.Node
}

// retryLimit is a minute by default. The limit is short, because the other checks of a step grow
// stale meanwhile. Once a run has changed its node, the engine then repeats all of these checks.
func (i nodeInstaller) retryLimit() time.Duration { return 12 * i.site.pollInterval() }

// retryRead repeats a read of the installer after temporary errors, and returns its last error.
// Every read on which a plan or a step depends goes through retryRead.
func (i nodeInstaller) retryRead(ctx context.Context, limit time.Duration, read func() error) error {
	const what = "the installer"
	defer lifecycle.NotifyWaitEnded(ctx, what)
	for began, blocker := time.Now(), ""; ; {
		err := read()
		if !lifecycle.KindOf(err).Temporary() || ctx.Err() != nil || time.Since(began) >= limit {
			return err
		}
		if interrupted := runenv.CheckInterrupt(ctx); interrupted != nil {
			return interrupted
		}
		if err.Error() != blocker {
			blocker = err.Error()
			lifecycle.NotifyWaiting(ctx, what, blocker)
		}
		if ended := clock.Sleep(ctx, i.site.pollInterval()); ended != nil {
			return lifecycle.KindOf(ended).Errorf("%w while waiting for the installer: %w", ended, err)
		}
	}
}

func (i nodeInstaller) check(ctx context.Context, order Order) error {
	return i.retryRead(ctx, i.retryLimit(), func() error { return i.site.Installer.Check(ctx, order) })
}

func (i nodeInstaller) status(ctx context.Context) (InstallStatus, error) {
	return i.statusWithin(ctx, i.retryLimit())
}

// probeStatus asks once, for a caller that can do without a response.
func (i nodeInstaller) probeStatus(ctx context.Context) (InstallStatus, error) {
	return i.statusWithin(ctx, 0)
}

func (i nodeInstaller) statusWithin(ctx context.Context, limit time.Duration) (status InstallStatus, err error) {
	err = i.retryRead(ctx, limit, func() error {
		status, err = i.site.Installer.Status(ctx, i.node)
		return err
	})
	status.Fetched = cmp.Or(status.Fetched, boot.FetchUnknown)
	return status, err
}

// LastFetch retries for longer in a run: steps read the value as a part of their change, which the
// engine does not repeat.
func (i nodeInstaller) LastFetch(ctx context.Context) (int64, error) {
	limit := i.retryLimit()
	if _, isRunning := lifecycle.ExecutionFrom(ctx); isRunning {
		limit = 5 * time.Minute
	}
	status, err := i.statusWithin(ctx, limit)
	return status.Fetched, err
}

func (i nodeInstaller) AnnouncedKeys(ctx context.Context) ([]string, error) {
	status, err := i.status(ctx)
	return status.HostKeys, err
}

// isRefused reports whether the node's newest order has that ID, and is known to be refused.
func (i nodeInstaller) isRefused(ctx context.Context, order string) bool {
	status, err := i.status(ctx)
	return err == nil && status.Order == order && status.Stage == InstallRefused
}

// checkOSDsNotArmed refuses a storage node whose next boot would erase all its disks.
func (i nodeInstaller) checkOSDsNotArmed(ctx context.Context) error {
	if i.node.Role != lifecycle.Storage {
		return nil
	}
	status, err := i.status(ctx)
	if err != nil {
		return err
	}
	if status.Next.Armed {
		return lifecycle.Precondition.Errorf(
			"its next boot would destroy its OSDs, because it is armed: disarm it (operation disarm)")
	}
	return nil
}

// checkOrderNotFailed refuses a new system whose installation has reported a failure. The system
// may boot all the same, as after a script that failed at the end.
func (i nodeInstaller) checkOrderNotFailed(ctx context.Context, order string) error {
	status, err := i.status(ctx)
	if err != nil {
		return err
	}
	if status.hasFailed(order) {
		return failedSystemError(status.describeFailure())
	}
	return nil
}

// hasFailed reports whether the status shows a failure that names the order, or none.
func (s InstallStatus) hasFailed(order string) bool {
	appliesToOrder := s.Order == order || s.Order == ""
	return s.Stage == InstallFailed && appliesToOrder
}

func (s InstallStatus) describeFailure() string {
	return cmp.Or(printable.SanitizeLine(s.Reason, 1000), "the installer gives no reason")
}

// failureWatch ends the wait for a boot early. Until the installation has begun, a failure without
// an order may be that of an earlier installation.
type failureWatch struct {
	installer      nodeInstaller
	order          string
	nextRead       time.Time
	hasSeenCleared bool
}

// checkNotFailed returns an error if the installer reports that the order has failed. An installer
// that is unreachable is ignored, because it may depend on the node that boots.
func (w *failureWatch) checkNotFailed(ctx context.Context) error {
	if time.Now().Before(w.nextRead) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, machine.ProbeTimeout)
	defer cancel()
	status, err := w.installer.probeStatus(ctx)
	w.nextRead = time.Now().Add(4 * w.installer.site.pollInterval()) // a read may start a program
	isKnown := err == nil
	if isKnown && status.Stage != InstallFailed {
		w.hasSeenCleared = true
	}
	isCurrent := status.Order != "" || w.hasSeenCleared
	if isKnown && status.hasFailed(w.order) && isCurrent {
		return installFailedError(status)
	}
	return nil
}

// installFailedError is for an unreachable node.
func installFailedError(status InstallStatus) error {
	err := lifecycle.Precondition.Errorf("%w: %s; check the node's console, then rebuild the node from its backup "+
		"(option unreachable)", errInstallFailed, status.describeFailure())
	return lifecycle.WrapOption(err, "Consent.Unreachable")
}

// failedSystemError is for a node that has booted.
func failedSystemError(reason string) error {
	return lifecycle.Precondition.Errorf("%w, although the node has booted: %s; correct the cause, then rebuild the "+
		"node in a new job, with a new ID", errInstallFailed, reason)
}
