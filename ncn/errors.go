package ncn

import (
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// wrapRefusal marks an error as a refusal: it occurred before any change.
func wrapRefusal(err error, host string) error {
	if err == nil {
		return nil
	}
	cause := &lifecycle.StateError{State: lifecycle.StateRefused, Err: err}
	return &lifecycle.Error{Host: host, Kind: lifecycle.KindOf(err), Err: cause}
}

// SelfTargetError is the refusal to turn off or erase the node that this program runs on.
type SelfTargetError struct {
	Node string `json:"node"`
}

// ErrorType implements [lifecycle.DurableError].
func (*SelfTargetError) ErrorType() string { return "ncn.SelfTargetError" }

// Error names the node.
func (e *SelfTargetError) Error() string {
	return "this program runs on " + e.Node + " itself: run it on another node"
}

// erasedMeanwhileError refuses a node that a later job has erased. Continuing cannot help.
type erasedMeanwhileError struct{ job string }

func (e *erasedMeanwhileError) Error() string {
	return "job " + e.job + " has erased the node meanwhile"
}

var errInstalledByThisJob = errors.New("this job has installed the node, but cannot finish the new system as it is")

const errInstallFailed = lifecycle.Sentinel("the installation has failed")

// ErrNewBackupStore is in the chain of the Precondition error for a backup store that has no ID,
// at a site that is not known to have another store. See [Site.InitBackupStore].
var ErrNewBackupStore = permit.ErrNewStore

func errNoEarlierImage() error {
	return lifecycle.Precondition.Errorf("no earlier image is recorded; rebuild with the image that you want")
}

// ErrPodsCannotMove is in the refusal of a drain that could never finish: the node is the only one,
// and a disruption budget needs its pods. See [NoDrain].
var ErrPodsCannotMove error = lifecycle.Sentinel("no pod can move, because the cluster has no other node")

// ErrLossChanged refuses a request whose losses have grown since its preview: see
// [Spec.ExpectedLosses]. The kind is Conflict.
const ErrLossChanged = lifecycle.Sentinel("the loss has changed since it was shown; preview the original request again")

// ErrNodeDown means that [CheckLogin] has failed because of the node's state, and not because of
// the site's settings. The kind is Unavailable.
const ErrNodeDown = lifecycle.Sentinel("the node is down")
