package crus

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// The reasons that the workload manager shows; the ID of the session follows. The original CRUS has
// the same words.
const (
	reasonDrain  = "rolling-upgrade "
	reasonFailed = "upgrading-boot-session-failed "
	reasonLate   = "upgrading-time-out-wlm-waiting "
)

// A reason with any additional words was set by an administrator.
var (
	sessionDrainPattern = regexp.MustCompile(`^` + reasonDrain + `[0-9a-fA-F-]{36}$`)
	failureMarkPattern  = regexp.MustCompile(`^(` + reasonFailed + `|` + reasonLate + `)[\w.-]+( \(check: [^()]*\))?$`)
)

// slurmNotes are the texts with which Slurm records a boot. Slurm appends them to a reason, after
// " : ", or replaces the reason (node_mgr.c, ping_nodes.c and power_save.c in src/slurmctld).
var slurmNotes = []string{
	"reboot requested", "reboot issued", "reboot complete", "reboot timed out",
	"Not responding", "Node unexpectedly rebooted", "ResumeTimeout reached",
}

// GivenReason returns Reason without the workload manager's own notes about boots. The result is
// empty if the workload manager has dropped the reason, as Slurm does when a node wakes.
func (n Node) GivenReason() string {
	parts := strings.Split(n.Reason, " : ")
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return slices.Contains(slurmNotes, s) }), " : ")
}

// IsDrainedBySession reports whether the reason of a drain is that of an upgrade session.
func (n Node) IsDrainedBySession() bool {
	return n.Drained && sessionDrainPattern.MatchString(n.GivenReason())
}

// hasFailureMark reports whether an upgrade has failed on the node, and left it out of service.
func (n Node) hasFailureMark() bool { return n.isOut() && isFailureMark(n.GivenReason()) }

func isFailureMark(reason string) bool { return failureMarkPattern.MatchString(reason) }

// The output of a failed check follows the ID in a reason.
const (
	checkPrefix  = " (check: "
	maxCheckText = 160 // characters
)

// formatCheckForReason returns the end of a check's error as one line that scontrol can carry.
func formatCheckForReason(message string) string {
	isSeparator := func(r rune) bool { return !unicode.IsGraphic(r) || strings.ContainsRune(` ()[]"`, r) }
	line := strings.Join(strings.FieldsFunc(message, isSeparator), " ")
	text := []rune(strings.ReplaceAll(line, " :", ":"))
	if len(text) > maxCheckText {
		text = append([]rune("..."), text[len(text)-maxCheckText:]...)
	}
	return checkPrefix + string(text) + ")"
}

// ourReason names the session by a UUID, because any other word may be an administrator's. Another
// kind of ID is hashed.
func (d *sessionExecutor) ourReason() string {
	if reason := reasonDrain + d.ID; sessionDrainPattern.MatchString(reason) {
		return reason
	}
	b := sha256.Sum256([]byte(d.ID))
	return fmt.Sprintf("%s%x-%x-%x-%x-%x", reasonDrain, b[:4], b[4:6], b[6:8], b[8:10], b[10:16])
}

// recordedReason returns why somebody else keeps the node out of service, by the latest result of
// the run, or "".
func (n *nodeRun) recordedReason(ctx context.Context) string {
	if turn := loadStepResult[turn](ctx, stepDrain); turn.Request != "" {
		return cmp.Or(loadStepResult[verifiedBoot](ctx, stepBoot).DroppedReason, turn.Reason)
	}
	return loadStepResult[firstState](ctx, stepRecord).Reason
}

// reasonToKeep returns the reason for a drain that the run sets again.
func (n *nodeRun) reasonToKeep(ctx context.Context) string {
	return cmp.Or(n.recordedReason(ctx), n.ourReason())
}

// reasonOfDrain returns why a node is out of service. The workload manager's text counts only when
// somebody has given it, because only that shows an administrator's new drain. Otherwise the run's
// own knowledge decides.
func (n *nodeRun) reasonOfDrain(ctx context.Context, state Node) string {
	return cmp.Or(state.GivenReason(), n.lastReason, n.reasonToKeep(ctx))
}

// hasOurDrain reports whether the node has the drain of this session.
func (n *nodeRun) hasOurDrain(ctx context.Context, state Node) bool {
	return state.Drained && n.reasonOfDrain(ctx, state) == n.ourReason()
}

// hasLostReason reports whether the workload manager has dropped somebody else's reason.
func (n *nodeRun) hasLostReason(ctx context.Context, state Node) bool {
	isDropped := state.Drained && state.GivenReason() == ""
	return isDropped && !n.hasOurDrain(ctx, state) && !strings.HasPrefix(state.Reason, n.reasonOfDrain(ctx, state))
}
