package sitefile

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// remindAfter is one week, minus a margin because calls scheduled for the same hour start at
// slightly different times.
const remindAfter = 7*24*time.Hour - 30*time.Minute

// Timer returns a timer whose jobs send no notifications. Pass each result to [Site.ReportTimer].
func (s *Site) Timer(name string, spec ncn.Spec) ncn.Timer {
	muted := *s.NCN
	muted.Notifier = nil
	return ncn.Timer{Site: &muted, Name: name, Spec: spec, Retention: cmp.Or(time.Duration(s.File.Keep), defaultKeep)}
}

// TimerCall is one call of [ncn.Timer.Run], or the failure to make that call.
type TimerCall struct {
	Name, Operation string
	Result          ncn.TimerResult
	Err             error
}

// ReportTimer writes the timer's metrics and sends a notification if something has changed or a
// weekly reminder is due. It ignores a call that ran no job because it was outside the window,
// concurrent with another call, or the last of its pod.
func (s *Site) ReportTimer(ctx context.Context, c TimerCall) {
	isOutsideWindow := c.Result.WindowClosed && c.Err == nil
	wasSkipped := isOutsideWindow || c.Result.PodIsEnding || errors.As(c.Err, new(*lifecycle.LockedError))
	if wasSkipped && len(c.Result.Jobs) == 0 {
		return
	}

	if path := s.File.TimerMetricsPath(c.Name); path != "" {
		if err := replaceFile(path, c.formatMetrics(s.File.Cluster), 0o644); err != nil {
			s.warn(fmt.Errorf("the metrics were not written; check metricsDir: %w", err))
		}
	}
	if s.File.Notify != nil {
		s.notifyOfChanges(ctx, c, s.File.nameFilesOfTimer(c.Name)+".json")
	}
}

// TimerMetricsPath returns the file in which [Site.ReportTimer] keeps a timer's metrics, or "" if
// MetricsDir is not set.
func (f *File) TimerMetricsPath(timer string) string {
	if f.MetricsDir == "" {
		return ""
	}
	return filepath.Join(f.MetricsDir, f.nameFilesOfTimer(timer)+".prom")
}

func (f *File) nameFilesOfTimer(timer string) string {
	return "ncnctl-" + url.QueryEscape(f.Cluster) + "@" + url.QueryEscape(timer)
}

// hasFailed is false for a call that has only deferred nodes.
func (c TimerCall) hasFailed() bool {
	return c.Err != nil && lifecycle.KindOf(c.Err) != lifecycle.Deferred
}

// formatMetrics follows https://prometheus.io/docs/instrumenting/exposition_formats/.
func (c TimerCall) formatMetrics(cluster string) (text []byte) {
	escape := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`).Replace
	labels := `cluster="` + escape(cluster) + `",timer="` + escape(c.Name) + `"`
	describe := func(name, help string) {
		text = fmt.Appendf(text, "# HELP %s %s\n# TYPE %s gauge\n", name, help, name)
	}
	add := func(name, help string, value int64) {
		describe(name, help)
		text = fmt.Appendf(text, "%s{%s} %d\n", name, labels, value)
	}

	oneIf := map[bool]int64{true: 1, false: 0}
	isBlocked := errors.As(c.Err, new(*ncn.TimerBlockedError))
	add("lifecycle_timer_last_call_time_seconds", "End of the last call.", time.Now().Unix())
	add("lifecycle_timer_last_call_failed", "1 after an error other than deferred nodes.", oneIf[c.hasFailed()])
	add("lifecycle_timer_blocked", "1 while the timer is blocked.", oneIf[isBlocked])

	const wait = "lifecycle_timer_wait_start_time_seconds"
	describe(wait, "Since when a node has been waiting for the work of a timer.")
	for _, w := range c.Result.Waiting {
		text = fmt.Appendf(text, "%s{%s,node=\"%s\"} %d\n", wait, labels, escape(w.Node), w.Since.Unix())
	}
	return text
}

// notificationState records what operators have been told about a timer.
type notificationState struct {
	Sent     time.Time `json:"sent,omitzero"`
	Problems []string  `json:"troubles,omitempty"` // in the last notification
	Done     []string  `json:"done,omitempty"`     // finished nodes that have not been reported yet
}

// readNotificationState returns an empty state if the file is missing or damaged.
func readNotificationState(path string) notificationState {
	text, err := os.ReadFile(path)
	if err != nil {
		return notificationState{}
	}
	var state notificationState
	if err := json.Unmarshal(text, &state); err != nil {
		return notificationState{}
	}
	return state
}

// notifyOfChanges sends a notification if one is due. A state file that cannot be written must not
// suppress it, so that error is only reported at the end.
func (s *Site) notifyOfChanges(ctx context.Context, c TimerCall, file string) {
	path, stateErr := s.File.prepareStatePath(file)
	state := readNotificationState(path)
	state.Done = slices.Compact(slices.Sorted(slices.Values(append(state.Done, c.listDoneNodes()...))))
	if stateErr == nil {
		stateErr = state.save(path) // a state that cannot be replaced may be stale
	}

	problems := c.listProblems()
	age := time.Since(state.Sent)
	hasChanged := len(state.Done) > 0 || !slices.Equal(problems, state.Problems)
	mayBeStale := stateErr != nil || age < 0 || age >= remindAfter
	isReminderDue := len(problems) > 0 && mayBeStale
	if !hasChanged && !isReminderDue {
		return
	}

	isSent := s.notify(ctx, c.newNotification(state.Done))
	if isSent && stateErr == nil {
		stateErr = notificationState{Sent: time.Now(), Problems: problems}.save(path)
	}
	if stateErr != nil {
		s.warn(fmt.Errorf("the notification could not be recorded, and will be repeated: %w", stateErr))
	}
}

// prepareStatePath returns the path of the state file and creates its directory. The file is local
// even if the journal is in etcd, because etcd may be down.
func (f *File) prepareStatePath(file string) (string, error) {
	dir := f.Journal
	if dir == "" {
		cache, err := os.UserCacheDir()
		if err != nil {
			return "", err
		}
		dir = filepath.Join(cache, "ncnctl")
	}

	path := filepath.Join(dir, file)
	if _, err := journal.NewDir(dir).FileMode(); err != nil {
		return path, err
	}
	return path, os.MkdirAll(dir, 0o700)
}

func (n notificationState) save(path string) error {
	text, err := json.Marshal(n)
	if err != nil {
		return err
	}
	mode, err := journal.NewDir(filepath.Dir(path)).FileMode()
	if err != nil {
		return err
	}
	return replaceFile(path, text, mode)
}

// replaceFile replaces a file atomically, so that a reader never sees partial content.
func replaceFile(path string, text []byte, perm fs.FileMode) error {
	f, err := os.CreateTemp(filepath.Dir(path), ".ncnctl-")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.Name()) }()
	_, err = f.Write(text)
	if err := cmp.Or(err, f.Chmod(perm), f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

func (c TimerCall) lastJob() job.Status {
	if len(c.Result.Jobs) == 0 {
		return job.Status{}
	}
	return c.Result.Jobs[len(c.Result.Jobs)-1]
}

func (c TimerCall) listDoneNodes() (nodes []string) {
	for _, s := range c.Result.Jobs {
		for _, h := range s.Hosts {
			if h.State == job.HostDone && !h.Idle && !rollout.IsJobPhase(h.Name) {
				nodes = append(nodes, h.Name)
			}
		}
	}
	return nodes
}

// listProblems returns a stable key for each problem. The messages cannot be compared between
// calls, because they contain times and new job IDs.
func (c TimerCall) listProblems() (problems []string) {
	if blocked, ok := errors.AsType[*ncn.TimerBlockedError](c.Err); ok {
		return []string{"blocked " + blocked.Job + " " + blocked.Node}
	}
	if c.hasFailed() {
		problems = append(problems, string(lifecycle.KindOf(c.Err))+" "+identifyCauses(journal.CausesOf(c.Err)))
	}

	causes := map[string]string{}
	if last := c.lastJob(); last.Halted == "" { // a halted job may reach different nodes on each call
		for _, h := range last.Hosts {
			causes[h.Name] = identifyCauses(h.Causes)
		}
	}
	for _, w := range c.Result.Waiting {
		problems = append(problems, w.Node+" "+causes[w.Node])
	}
	slices.Sort(problems)
	return problems
}

func identifyCauses(causes []journal.Cause) string {
	var names []string
	for _, c := range causes {
		switch c.Type {
		case lifecycle.Sentinel("").ErrorType(), lifecycle.Kind("").ErrorType(), new(ncn.CheckError).ErrorType():
			names = append(names, string(c.Fields))
		default:
			names = append(names, c.Type)
		}
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), " ")
}

func (c TimerCall) newNotification(done []string) notification {
	n := notification{
		Job:            c.lastJob().ID,
		Operation:      c.Operation,
		State:          lifecycle.StateDone,
		NeedsAttention: c.Err != nil,
	}
	if blocked, ok := errors.AsType[*ncn.TimerBlockedError](c.Err); ok {
		n.Job = blocked.Job
	}

	switch {
	case c.Err == nil:
	case !c.hasFailed():
		n.State = lifecycle.StateDeferred
	case len(c.Result.Jobs) > 0, len(done) > 0:
		n.State = cmp.Or(lifecycle.StateOf(c.Err), lifecycle.StateFailed)
	default:
		n.State = cmp.Or(lifecycle.StateOf(c.Err), lifecycle.StateRefused)
	}
	n.Message = c.formatMessage(done)
	return n
}
