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

// The reasons that a session sets in the workload manager, each followed by the session ID. The
// original CRUS uses the same text.
const (
	reasonDrain  = "rolling-upgrade "
	reasonFailed = "upgrading-boot-session-failed "
	reasonLate   = "upgrading-time-out-wlm-waiting "
)

// These patterns match the whole reason, because any extra text means that an administrator set it.
var (
	sessionDrainPattern = regexp.MustCompile(`^` + reasonDrain + `[0-9a-fA-F-]{36}$`)
	failureMarkPattern  = regexp.MustCompile(`^(` + reasonFailed + `|` + reasonLate + `)[\w.-]+( \(check: [^()]*\))?$`)
)

// slurmNotes are the notes that Slurm itself adds about a boot. Slurm either appends them to the
// reason after " : " or replaces the reason (node_mgr.c, ping_nodes.c and power_save.c in
// src/slurmctld).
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

// IsDrainedBySession reports whether the node was drained by an upgrade session, judging by its
// reason.
func (n Node) IsDrainedBySession() bool {
	return n.Drained && sessionDrainPattern.MatchString(n.GivenReason())
}

// hasFailureMark reports whether a failed upgrade has left the node out of service.
func (n Node) hasFailureMark() bool { return n.isOutOfService() && isFailureMark(n.GivenReason()) }

func isFailureMark(reason string) bool { return failureMarkPattern.MatchString(reason) }

// The output of a failed check is appended to the reason, after the session ID.
const (
	checkPrefix  = " (check: "
	maxCheckText = 160 // characters
)

// formatCheckForReason returns the end of a check's error as a single line that is safe to pass to
// scontrol.
func formatCheckForReason(message string) string {
	isSeparator := func(r rune) bool { return !unicode.IsGraphic(r) || strings.ContainsRune(` ()[]"`, r) }
	line := strings.Join(strings.FieldsFunc(message, isSeparator), " ")
	text := []rune(strings.ReplaceAll(line, " :", ":"))
	if len(text) > maxCheckText {
		text = append([]rune("..."), text[len(text)-maxCheckText:]...)
	}
	return checkPrefix + string(text) + ")"
}

// ourReason returns the reason for this session's drains. It always identifies the session by a
// UUID, because any other word could have come from an administrator. An ID that is not a UUID is
// hashed into one.
func (e *sessionExecutor) ourReason() string {
	if reason := reasonDrain + e.ID; sessionDrainPattern.MatchString(reason) {
		return reason
	}
	b := sha256.Sum256([]byte(e.ID))
	return fmt.Sprintf("%s%x-%x-%x-%x-%x", reasonDrain, b[:4], b[4:6], b[6:8], b[8:10], b[10:16])
}

// recordedReason returns why someone else is keeping the node out of service, according to the
// run's latest step result, or "".
func (n *nodeRun) recordedReason(ctx context.Context) string {
	if turn := loadStepResult[turn](ctx, stepDrain); turn.Request != "" {
		return cmp.Or(loadStepResult[verifiedBoot](ctx, stepBoot).DroppedReason, turn.Reason)
	}
	return loadStepResult[firstState](ctx, stepRecord).Reason
}

// reasonToKeep returns the reason to use when the run has to drain the node again.
func (n *nodeRun) reasonToKeep(ctx context.Context) string {
	return cmp.Or(n.recordedReason(ctx), n.ourReason())
}

// reasonOfDrain returns why a node is out of service. The workload manager's text is used only if a
// user set it, because only then can it indicate a new drain by an administrator. Otherwise the run
// relies on what it observed or recorded earlier.
func (n *nodeRun) reasonOfDrain(ctx context.Context, state Node) string {
	return cmp.Or(state.GivenReason(), n.lastReason, n.reasonToKeep(ctx))
}

// hasOurDrain reports whether the node is drained by this session.
func (n *nodeRun) hasOurDrain(ctx context.Context, state Node) bool {
	return state.Drained && n.reasonOfDrain(ctx, state) == n.ourReason()
}

// hasLostReason reports whether the workload manager has dropped the reason for someone else's
// drain.
func (n *nodeRun) hasLostReason(ctx context.Context, state Node) bool {
	isDropped := state.Drained && state.GivenReason() == ""
	return isDropped && !n.hasOurDrain(ctx, state) && !strings.HasPrefix(state.Reason, n.reasonOfDrain(ctx, state))
}
