package ncn

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// ConsentError means that a node needs an operator's decision. Its fields correspond to those of
// [Consent]. The kind is Precondition, unless Err has a permanent kind such as Denied.
type ConsentError struct {
	Node string `json:"node"`
	// Losses lists everything that the node would lose, including accepted losses.
	Losses []Loss `json:"losses,omitempty"`
	// Unreachable is set if the node is unreachable and would lose all changes since its last
	// backup.
	Unreachable *UnreachableNode `json:"unreachable,omitempty"`
	// Backup is set if it is unclear which files to restore. The candidates are values for
	// [FromBackup].
	Backup *Choice `json:"backup,omitempty"`
	// Disks is set if it is unclear which disks may be erased. The candidates are disk IDs.
	Disks *Choice `json:"disks,omitempty"`
	// Expired lists consent that no longer applies: "unreachable", or loss IDs.
	Expired []string `json:"expired,omitempty"`
	Err     error    `json:"-"` // why the node is unreachable
}

const expiredUnreachable = "unreachable"

// UnreachableNode describes what is known about an unreachable node.
type UnreachableNode struct {
	// Alive is true if the node's SSH server responded or the node may be in service. Repair
	// access to it instead of rebuilding it.
	Alive bool `json:"alive"`
	// MayBeInstalled is true if an installation was started but has not come up yet. Once it
	// does, no consent is needed.
	MayBeInstalled bool `json:"mayBeInstalled"`
	// ReportedOff is true if the node's BMC reports it as off, although the cluster does not
	// confirm that, as in the first minute after a crash. Alive is then true as well.
	ReportedOff bool `json:"reportedOff,omitempty"`
}

// seemsInService reports whether the node's old system seems to be running.
func (u UnreachableNode) seemsInService() bool { return u.Alive && !u.MayBeInstalled }

// Choice is a decision between candidates that only an operator can make.
type Choice struct {
	Reason     string   `json:"reason"`
	Candidates []string `json:"candidates"`
}

// ErrorType implements [lifecycle.DurableError].
func (*ConsentError) ErrorType() string { return "ncn.ConsentError" }

// Unwrap returns Err, or else the kind.
func (e *ConsentError) Unwrap() error { return cmp.Or[error](e.Err, lifecycle.Precondition) }

// withKind wraps the error with the kind that the planner and steps return. The kind is never
// temporary, because retrying cannot supply consent.
func (e *ConsentError) withKind() error {
	kind := lifecycle.KindOf(e.Unwrap())
	if kind.Temporary() {
		kind = lifecycle.Precondition
	}
	err := kind.Errorf("%w", e)
	if e.needsUnreachableHint() {
		return lifecycle.WrapOption(err, "Consent.Unreachable")
	}
	return err
}

// needsUnreachableHint reports whether only the message offers a rebuild. For all other
// decisions, the advice has a complete request.
func (e *ConsentError) needsUnreachableHint() bool {
	return e.Unreachable != nil && e.Unreachable.seemsInService() && !e.NeedsAccessRepair()
}

// needsUnreachableConsent reports whether err asks for consent to rebuild an unreachable node.
func needsUnreachableConsent(err error) bool {
	refusal, ok := errors.AsType[*ConsentError](err)
	return ok && refusal.Unreachable != nil
}

// NeedsAccessRepair reports whether the login or the host key was rejected and no installation
// explains it. Do not suggest a rebuild in that case.
func (e *ConsentError) NeedsAccessRepair() bool {
	return e.Unreachable != nil && isAccessRefused(e.Err) && !e.Unreachable.MayBeInstalled
}

func isAccessRefused(err error) bool {
	return errors.Is(err, lifecycle.Denied) || errors.Is(err, lifecycle.Unauthenticated)
}

// hasQuestion reports whether the node needs a decision other than accepting losses.
func (e *ConsentError) hasQuestion() bool {
	return e.Unreachable != nil || e.Backup != nil || e.Disks != nil
}

func (e *ConsentError) hasUnacceptedLoss() bool {
	return slices.ContainsFunc(e.Losses, func(l Loss) bool { return l.Accepted == "" })
}

// Error returns the Reasons, followed by the losses if any of them needs consent.
func (e *ConsentError) Error() string {
	text := strings.Join(e.Reasons(), ". Also, ")
	if e.hasUnacceptedLoss() && !e.NeedsAccessRepair() {
		text += ": " + e.describeLosses()
	}
	return text
}

// Reasons returns a sentence for each decision that the node needs, for display above a list of
// Losses. The sentences do not name the losses.
func (e *ConsentError) Reasons() []string {
	if e.NeedsAccessRepair() {
		return []string{fmt.Sprintf("the node seems to be alive, so repair the access to it: %v", e.Err)}
	}

	var parts []string
	if e.Unreachable != nil {
		parts = append(parts, e.describeUnreachable())
	}
	if e.Disks != nil {
		parts = append(parts, e.describeDisks())
	}
	if e.Backup != nil {
		parts = append(parts, e.describeBackups())
	}
	if e.hasUnacceptedLoss() {
		parts = append(parts, "data or redundancy would be lost; avoid each loss, or accept it by its ID")
	}
	return parts
}

func (e *ConsentError) describeUnreachable() string {
	advice := "repair the node"
	switch {
	case e.Unreachable.MayBeInstalled:
		advice = "the node may have a new installation: wait until it is up"
	case e.Unreachable.ReportedOff:
		advice = "its BMC reports it as off, but the cluster does not confirm that yet: power it on"
	case e.Unreachable.Alive:
		advice = "the node seems to be alive: repair the access to it"
	}
	if slices.Contains(e.Expired, expiredUnreachable) {
		advice = "the job's consent was for an earlier state of the node, and a retry does not renew it; " + advice
	}
	return fmt.Sprintf("%v; %s, or rebuild it from its last backup, which loses later changes",
		e.Err, advice)
}

func (e *ConsentError) describeDisks() string {
	text := e.Disks.Reason + "; name the disks to erase"
	if len(e.Disks.Candidates) == 0 {
		return text + ", as wwn-WWN or serial-SERIAL"
	}
	return text + ", if they may lose all data: " + strings.Join(e.Disks.Candidates, ", ")
}

func (e *ConsentError) describeBackups() string {
	const maxShown = 6 // including the ellipsis
	shown := e.Backup.Candidates
	if len(shown) > maxShown {
		shown = append(slices.Clone(shown[:maxShown-1]), "…")
	}
	if len(shown) == 0 {
		return e.Backup.Reason + ", and a storage node needs one; put a copy into the backup store"
	}
	if slices.Equal(shown, []string{NoFiles}) {
		return fmt.Sprintf("%s; to continue without its files, choose the backup %q", e.Backup.Reason, NoFiles)
	}
	return e.Backup.Reason + "; choose the files to restore: " + strings.Join(shown, ", ")
}

func (e *ConsentError) describeLosses() string {
	var all []string
	for _, loss := range e.Losses {
		text := loss.String()
		if slices.Contains(e.Expired, loss.ID) {
			text += ", which was accepted for an earlier state of the node, and needs a new reason"
		}
		all = append(all, text)
	}
	return strings.Join(all, "; ")
}

// ErrBootRisksOSDs means that a storage node's disks cannot be listed and booting it could destroy
// its OSDs. If a system disk is missing, some images, including those before CSM 1.5, partition the
// two smallest disks. Confirm that both system disks are present, then call [PowerOn] with [Force].
// The kind is Precondition.
var ErrBootRisksOSDs error = lifecycle.Sentinel(
	"the node's disks cannot be listed, and its image may install onto OSDs if a system disk is missing")

const osdRiskRemedy = "check both system disks on its console, turn it off, and power it on by force"

func errBootRisksOSDs() error {
	return lifecycle.WrapOption(lifecycle.Precondition.Errorf("%w; %s", ErrBootRisksOSDs, osdRiskRemedy), "Spec.Force")
}

func riskToOSDs() Loss {
	return Loss{ID: LossOSDs, Description: ErrBootRisksOSDs.Error(), Remedy: osdRiskRemedy}
}
