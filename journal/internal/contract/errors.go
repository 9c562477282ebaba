package contract

import (
	"cmp"

	"github.com/ncnkit/lifecycle"
)

// LockedByOwnerError returns the error for a resource that owner has locked for run.
func LockedByOwnerError(resource, run, owner string) error {
	held := &lifecycle.LockedError{Resource: resource, Run: run, Owner: owner}
	return lifecycle.Conflict.Errorf("%w: wait for that process to end, or cancel its run", held)
}

// UnfinishedRunError returns the error for a target that has another, unfinished run, last executed
// by owner.
func UnfinishedRunError(target, run, owner string) error {
	held := &lifecycle.LockedError{Resource: target, Run: run, Owner: cmp.Or(owner, "an unknown owner")}
	return lifecycle.Conflict.Errorf("%w, which is unfinished: resume or cancel that run first", held)
}

// LeaseLostError refuses a lease that is no longer valid.
func LeaseLostError(run string, epoch int64) error {
	return lifecycle.Conflict.Errorf(
		"the lease of run %s (epoch %d) is not valid: it was released or superseded, or another journal "+
			"issued it; nothing was written: stop, and resume the run to run it again", run, epoch)
}

// TargetMismatchError refuses a second target for a run.
func TargetMismatchError(run, actual, requested string) error {
	return lifecycle.Invalid.Errorf("run %s belongs to target %s, not %s: use a new name for this run",
		run, actual, requested)
}

// RunNotFoundError is the error for a run without records.
func RunNotFoundError(run string) error {
	return lifecycle.NotFound.Errorf("there is no run %s: list the runs to see their names", run)
}

// NewerFormatError refuses data in a format that this version cannot read.
func NewerFormatError(version, known int) error {
	return lifecycle.Precondition.Errorf("written by a newer version of this library (format %d, this one reads up to "+
		"%d): nothing was changed; upgrade this program", version, known)
}
