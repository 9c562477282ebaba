package direct

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/journal"
)

// connectFailure is how Slurm's commands report that slurmctld has not received their request.
// scontrol 22.05 prints it after 9 seconds, and exits with status 1 as for any other error.
const connectFailure = "Unable to contact slurm controller (connect failure)"

// bootTimeJitter is how much two reports of one boot may differ: see [crus.Node].Booted.
const bootTimeJitter = 3 * time.Second

// outageError ends a reboot whose command could not start or finish because slurmctld was down. The
// session then waits, as for any outage, and keeps the node drained. Its next call to Start retries
// the run, even after a crash, because the journal stores this error.
type outageError struct {
	Before *stateBeforeCommand `json:"before,omitempty"` // nil if the command has not run
	Err    error               `json:"-"`
}

func (e *outageError) Error() string { return e.Err.Error() }
func (e *outageError) Unwrap() error { return e.Err }

// ErrorType implements [lifecycle.DurableError].
func (*outageError) ErrorType() string { return "direct.outageError" }

// newOutageError returns an error whose kind is not temporary, because the run would otherwise
// record that the command's outcome is unknown.
func newOutageError(before *stateBeforeCommand, err error) error {
	return lifecycle.Precondition.Errorf("%w", &outageError{Before: before, Err: err})
}

func isOutage(err error) bool { return errors.As(err, new(*outageError)) }

// isConnectFailure reports whether a command has failed because slurmctld was down. A command whose
// outcome is unknown does not count, because it may still be running.
func isConnectFailure(err error) bool {
	return err != nil && lifecycle.KindOf(err) != lifecycle.Unknown && strings.Contains(err.Error(), connectFailure)
}

// stateBeforeCommand shows whether a failed command has rebooted the node after all. That happens
// if slurmctld stops between two commands of a script.
type stateBeforeCommand struct {
	Booted     time.Time `json:"booted,omitzero"`
	Responding bool      `json:"responding,omitempty"`
}

func (b stateBeforeCommand) hasRebooted(current crus.Node) bool {
	return current.Booted.After(b.Booted.Add(bootTimeJitter))
}

// isUnchanged reports whether the node is known to have no new or pending reboot. A node that has
// stopped responding may be booting.
func (b stateBeforeCommand) isUnchanged(current crus.Node) bool {
	hasRegistered := current.Responding && !current.Booted.IsZero()
	if b.Responding && !hasRegistered {
		return false
	}
	return !current.Rebooting && !b.hasRebooted(current)
}

func hasEndedInOutage(records []journal.Record) bool {
	if len(records) == 0 {
		return false
	}
	last := records[len(records)-1]
	return last.Type == journal.RecordEnd && isOutage(last.Err())
}

// findFailedCommand returns the node's state before the last command that failed in an outage, or
// nil if there is none.
func findFailedCommand(records []journal.Record) *stateBeforeCommand {
	for _, r := range slices.Backward(records) {
		if outage, ok := errors.AsType[*outageError](r.Err()); ok && outage.Before != nil {
			return outage.Before
		}
	}
	return nil
}

// readStatusAfterOutage returns the status of a reboot that ended with an [outageError].
func (b *booter) readStatusAfterOutage(
	ctx context.Context, node string, records []journal.Record,
) (crus.BootStatus, error) {
	mayRepeat := crus.BootStatus{Message: "the reboot was not requested, because slurmctld was unreachable"}
	before := findFailedCommand(records)
	if before == nil {
		return mayRepeat, nil
	}

	nodes, err := b.readWLMState(ctx, node)
	if err != nil {
		return crus.BootStatus{}, err
	}

	isKnown := len(nodes) == 1
	switch {
	case isKnown && before.isUnchanged(nodes[0]):
		return mayRepeat, nil
	case !isKnown || !before.hasRebooted(nodes[0]):
		const message = "slurmctld was unreachable; waiting to see whether the node is rebooting"
		return crus.BootStatus{State: crus.BootRunning, Message: message}, nil
	case b.cfg.Power != nil: // the command only selects the image, and it has not finished
		return crus.BootStatus{State: crus.BootFailed, Message: "someone else has rebooted the node"}, nil
	}
	return crus.BootStatus{State: crus.BootDone}, nil
}

// readWLMStateOrEndRun is like readWLMState, but an outage ends the run. Waiting in the command's
// step would time out sooner than the session does, and a crash there would fail the node.
func (b *booter) readWLMStateOrEndRun(ctx context.Context, node string) ([]crus.Node, error) {
	nodes, err := b.readWLMState(ctx, node)
	if lifecycle.KindOf(err) == lifecycle.Unavailable {
		return nil, newOutageError(nil, err)
	}
	return nodes, err
}
