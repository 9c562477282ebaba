package ncn

import (
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// UnreachableError refuses the rebuild of a node that does not answer. Name the node in
// [Spec.Unreachable] to give up its changes since its last backup.
type UnreachableError struct {
	Node string `json:"node"`
	// Alive reports that the node's SSH server has refused the login or shown an unknown key, or
	// that the node may be in service. The fault may then be this program's: repair the access
	// instead.
	Alive bool `json:"alive"`
	// Expired reports that the job names the node, but the node may have been installed, or has
	// answered, since that consent.
	Expired bool `json:"expired"`
	// MayBeInstalled reports that a run has booted the node for an installation that nobody has
	// seen yet. Once that system is up, it is recognized without consent.
	MayBeInstalled bool  `json:"mayBeInstalled"`
	Err            error `json:"-"` // error of the attempt to inspect the node
}

// NeedsAccessRepair reports that an SSH server has refused the login or shown an unknown key, and
// no installation explains that. A rebuild is then no remedy, and should not be suggested.
func (e *UnreachableError) NeedsAccessRepair() bool {
	return isAccessRefused(e.Err) && !e.MayBeInstalled
}

func isAccessRefused(err error) bool {
	return errors.Is(err, lifecycle.Denied) || errors.Is(err, lifecycle.Unauthenticated)
}

// ErrorType implements [lifecycle.DurableError].
func (*UnreachableError) ErrorType() string { return "ncn.UnreachableError" }

func (e *UnreachableError) Error() string {
	advice := "repair the node"
	switch {
	case e.NeedsAccessRepair():
		return fmt.Sprintf("the node seems to be alive, so repair the access to it: %v", e.Err)
	case e.MayBeInstalled:
		advice = "the node may have a new installation: wait until it is up"
	case e.Alive:
		advice = "the node seems to be alive: repair the access to it"
	}
	if e.Expired {
		advice = "the job's consent was for an earlier state of the node, and a retry does not renew it; " + advice
	}
	return fmt.Sprintf("%v; %s, or rebuild it from its last backup (option unreachable), which loses later changes",
		e.Err, advice)
}

// Unwrap returns Err.
func (e *UnreachableError) Unwrap() error { return e.Err }

// OSDRiskError refuses any boot of a storage node whose disks cannot be listed. Firmware that finds
// no system tries the network. Some images, such as those before CSM 1.5, then partition the two
// smallest disks, even if those are OSDs: see [ImageTraits]. If the node has both system disks,
// call [PowerOn] with [Force]. To give up its OSDs, rebuild it with [DestroyOSDs]. The kind is
// Precondition.
type OSDRiskError struct {
	Node string `json:"node"`
	// IsRestart reports that the refused operation is a reboot or a power operation, which takes no
	// [DestroyOSDs].
	IsRestart bool `json:"isRestart"`
	// Destroyed reports instead that an unfinished rebuild has destroyed the OSDs. Only a rebuild
	// with that option removes them from Ceph.
	Destroyed bool `json:"destroyed"`
}

// ErrorType implements [lifecycle.DurableError].
func (*OSDRiskError) ErrorType() string { return "ncn.OSDRiskError" }

func (e *OSDRiskError) Error() string {
	if e.Destroyed {
		return "an unfinished rebuild has destroyed the node's OSDs; give them up again (option destroyOSDs)"
	}
	text := "the node's disks cannot be listed, and its image may install onto OSDs if a system disk is missing; " +
		"check both system disks on its console, turn it off, and run the operation power-on (option force)"
	if e.IsRestart {
		return text
	}
	return text + ", or give up its OSDs (option destroyOSDs)"
}

// Unwrap returns the kind.
func (e *OSDRiskError) Unwrap() error { return lifecycle.Precondition }

// DiskChoiceError refuses a rebuild because a person must name the disks to erase: see
// [EraseDisks]. Its kind is Precondition.
type DiskChoiceError struct {
	Node   string `json:"node"`
	Reason string `json:"reason"` // why a person must choose
	// Candidates are the IDs of the disks in question. For a node that does not answer, they are
	// those of its last rebuild, if there was one.
	Candidates []string `json:"candidates"`
}

// ErrorType implements [lifecycle.DurableError].
func (*DiskChoiceError) ErrorType() string { return "ncn.DiskChoiceError" }

func (e *DiskChoiceError) Error() string {
	text := e.Reason + "; name the disks to erase (option disks)"
	if len(e.Candidates) == 0 {
		return text + ", as wwn-WWN or serial-SERIAL"
	}
	return text + ", if they may lose all data: " + strings.Join(e.Candidates, ", ")
}

// Unwrap returns the kind.
func (e *DiskChoiceError) Unwrap() error { return lifecycle.Precondition }

// ErrDisksNotEnforced is in the refusal of a node with data that an installer might erase, because
// the installer is no asking installer. The waiver kept-disks accepts that risk.
var ErrDisksNotEnforced error = lifecycle.Sentinel("the installer does not enforce disks")

// BackupChoiceError refuses a plan because it is unclear which files the node must get. Its kind is
// Precondition. Give one of the candidates to [FromBackup].
type BackupChoiceError struct {
	Node   string `json:"node"`
	Reason string `json:"reason"` // why a person must choose
	// Candidates are [CurrentFiles] if the node answers, the prefixes of its backups, the likeliest
	// first, and [NoFiles].
	Candidates []string `json:"candidates"`
}

// ErrorType implements [lifecycle.DurableError].
func (*BackupChoiceError) ErrorType() string { return "ncn.BackupChoiceError" }

func (e *BackupChoiceError) Error() string {
	shown := e.Candidates
	if len(shown) > 6 {
		shown = append(shown[:5:5], "…")
	}
	if len(shown) == 0 {
		return e.Reason + ", and a storage node needs one; put a copy into the backup store"
	}
	return e.Reason + "; choose the files for the node (backup): " + strings.Join(shown, ", ")
}

// Unwrap returns the kind.
func (e *BackupChoiceError) Unwrap() error { return lifecycle.Precondition }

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
// at a site that is not known to have another store. See [backup.InitStore].
var ErrNewBackupStore = permit.ErrNewStore

func errNoEarlierImage() error {
	return lifecycle.Precondition.Errorf("no earlier image is recorded; rebuild with the image that you want")
}

// ErrPodsCannotMove is in the refusal of a drain that could never finish: the node is the only one,
// and a disruption budget needs its pods. See [NoDrain].
var ErrPodsCannotMove error = lifecycle.Sentinel("no pod can move, because the cluster has no other node")
