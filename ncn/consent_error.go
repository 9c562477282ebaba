package ncn

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// ConsentError refuses a node until an operator has decided about it. Each field asks for a field
// of [Consent]. The kind is Precondition, or that of Err if that is not temporary, such as Denied.
//
// Find the error with [errors.As]. A failed health check names its waiver instead: see [Waive].
type ConsentError struct {
	Node string `json:"node"`
	// Losses are all that the node would lose, including those that are accepted. The responses to
	// Backup and Disks can change the list.
	Losses []Loss `json:"losses,omitempty"`
	// Unreachable is set if the node is unreachable, and would lose its changes since its last
	// backup.
	Unreachable *UnreachableNode `json:"unreachable,omitempty"`
	// Backup is set if it is unclear which files the node must get. The candidates are
	// [CurrentFiles] if the node responds, the prefixes of its backups, the likeliest first, and
	// [NoFiles].
	Backup *Choice `json:"backup,omitempty"`
	// Disks is set if it is unclear which disks may be erased. The candidates are their IDs; for an
	// unreachable node, those of its last rebuild.
	Disks *Choice `json:"disks,omitempty"`
	// Expired lists the job's consent that was for an earlier state of the node: "unreachable", or
	// IDs of Losses.
	Expired []string `json:"expired,omitempty"`
	Err     error    `json:"-"` // with Unreachable: the error of the attempt to inspect the node
}

const expiredUnreachable = "unreachable"

// UnreachableNode tells what is known of an unreachable node.
type UnreachableNode struct {
	// Alive reports that the node's SSH server has refused the login or shown an unknown key, or
	// that the node may be in service. The fault may then be this program's: repair the access
	// instead.
	Alive bool `json:"alive"`
	// MayBeInstalled reports that a run has booted the node for an installation that nobody has
	// seen yet. Once that system is up, it is recognized without consent.
	MayBeInstalled bool `json:"mayBeInstalled"`
}

// Choice is a decision between candidates that only an operator can make.
type Choice struct {
	Reason     string   `json:"reason"`
	Candidates []string `json:"candidates"`
}

// ErrorType implements [lifecycle.DurableError].
func (*ConsentError) ErrorType() string { return "ncn.ConsentError" }

// Unwrap returns Err, or else the kind.
func (e *ConsentError) Unwrap() error { return cmp.Or[error](e.Err, lifecycle.Precondition) }

// withKind returns the refusal as the planner and the steps return it. No retry gives consent, so
// the kind is never temporary.
func (e *ConsentError) withKind() error {
	kind := lifecycle.KindOf(e.Unwrap())
	if kind.Temporary() {
		kind = lifecycle.Precondition
	}
	return kind.Errorf("%w", e)
}

// needsUnreachableConsent reports whether err asks for consent to rebuild an unreachable node.
func needsUnreachableConsent(err error) bool {
	refusal, ok := errors.AsType[*ConsentError](err)
	return ok && refusal.Unreachable != nil
}

// NeedsAccessRepair reports that an SSH server has refused the login or shown an unknown key, and
// no installation explains that. A rebuild is then no remedy, and should not be suggested.
func (e *ConsentError) NeedsAccessRepair() bool {
	return e.Unreachable != nil && isAccessRefused(e.Err) && !e.Unreachable.MayBeInstalled
}

func isAccessRefused(err error) bool {
	return errors.Is(err, lifecycle.Denied) || errors.Is(err, lifecycle.Unauthenticated)
}

// hasQuestion reports whether more than the acceptance of losses is missing.
func (e *ConsentError) hasQuestion() bool {
	return e.Unreachable != nil || e.Backup != nil || e.Disks != nil
}

func (e *ConsentError) hasUnacceptedLoss() bool {
	return slices.ContainsFunc(e.Losses, func(l Loss) bool { return l.Accepted == "" })
}

func (e *ConsentError) Error() string {
	if e.NeedsAccessRepair() {
		return fmt.Sprintf("the node seems to be alive, so repair the access to it: %v", e.Err)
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
		parts = append(parts, e.describeLosses())
	}
	return strings.Join(parts, ". Also, ") // ncnctl splits the text here
}

func (e *ConsentError) describeUnreachable() string {
	advice := "repair the node"
	switch {
	case e.Unreachable.MayBeInstalled:
		advice = "the node may have a new installation: wait until it is up"
	case e.Unreachable.Alive:
		advice = "the node seems to be alive: repair the access to it"
	}
	if slices.Contains(e.Expired, expiredUnreachable) {
		advice = "the job's consent was for an earlier state of the node, and a retry does not renew it; " + advice
	}
	return fmt.Sprintf("%v; %s, or rebuild it from its last backup (option unreachable), which loses later changes",
		e.Err, advice)
}

func (e *ConsentError) describeDisks() string {
	text := e.Disks.Reason + "; name the disks to erase (option disks)"
	if len(e.Disks.Candidates) == 0 {
		return text + ", as wwn-WWN or serial-SERIAL"
	}
	return text + ", if they may lose all data: " + strings.Join(e.Disks.Candidates, ", ")
}

func (e *ConsentError) describeBackups() string {
	shown := e.Backup.Candidates
	if len(shown) > 6 {
		shown = append(shown[:5:5], "…")
	}
	if len(shown) == 0 {
		return e.Backup.Reason + ", and a storage node needs one; put a copy into the backup store"
	}
	return e.Backup.Reason + "; choose the files for the node (backup): " + strings.Join(shown, ", ")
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
	return "the node has losses; avoid each, or accept it by its ID (option accept): " + strings.Join(all, "; ")
}

// ErrBootRisksOSDs is in the refusal to boot a storage node whose disks cannot be listed. Firmware
// that finds no system tries the network. Some images, such as those before CSM 1.5, then partition
// the two smallest disks, even if those are OSDs: see [ImageTraits]. If the node has both system
// disks, call [PowerOn] with [Force]. A rebuild lists [LossOSDs] instead. The kind is Precondition.
var ErrBootRisksOSDs error = lifecycle.Sentinel(
	"the node's disks cannot be listed, and its image may install onto OSDs if a system disk is missing")

const osdRiskRemedy = "check both system disks on its console, turn it off, and run the operation power-on " +
	"(option force)"

func errBootRisksOSDs() error {
	return lifecycle.Precondition.Errorf("%w; %s", ErrBootRisksOSDs, osdRiskRemedy)
}

func riskToOSDs() Loss {
	return Loss{ID: LossOSDs, Description: ErrBootRisksOSDs.Error(), Remedy: osdRiskRemedy}
}
