package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/sitefile"
)

type logsCmd struct {
	jobArg
	Step   string `arg:"" optional:"" help:"Only this step."`
	Node   string `placeholder:"NODE" help:"Only this node of the job."`
	Follow bool   `short:"f" help:"Print new steps until the job ends. Ctrl-C does not pause the job."`
}

// Help shows examples.
func (*logsCmd) Help() string {
	return formatExamples("logs -f ncn-w001", "logs ncn-w001 drain", "logs ID --node ncn-w002")
}

// logEntry is one attempt at one step.
type logEntry struct {
	Host    string    `json:"host"`
	Step    string    `json:"step"`
	Summary string    `json:"summary"`
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended,omitzero"`
	Outcome string    `json:"outcome"`           // "begun" while there is no result
	Message string    `json:"message,omitempty"` // the error or a remark, then lines of kept output
}

// Run prints every attempt at the steps, node by node.
func (c *logsCmd) Run(ctx context.Context, a *app, s *sitefile.Site, jobs *job.Service) error {
	isText := a.Output == "table" || a.isWide()
	if c.Follow && !isText {
		err := lifecycle.Invalid.Errorf("--follow prints only text; leave out -o %s", a.Output)
		return &commandError{err: err, code: exitUsage, help: advice.Next("ncnctl logs --help")}
	}

	id, host, err := c.locateJob(ctx, a, jobs)
	if err != nil {
		return err
	}
	if c.Step != "" && !c.Follow && strings.EqualFold(host, c.Job) {
		id = c.findJobWithStep(ctx, s.Journal, jobs, id, host)
	}
	host = cmp.Or(c.Node, host)

	read := func() (job.Status, []logEntry, error) { return c.readEntries(ctx, s.Journal, jobs, id, host) }
	var entries []logEntry
	if c.Follow {
		entries, err = a.followLog(ctx, cmp.Or(jobs.PollInterval, rollout.DefaultPollInterval), read)
	} else {
		_, entries, err = read()
	}
	if ctx.Err() != nil {
		err := lifecycle.KindOf(ctx.Err()).Errorf("stopped reading the log; job %s is not affected", id)
		return errorWithAdvice(err, a.formatNcnctlCommand("show", id))
	}
	if err != nil {
		return err
	}

	isFiltered := c.Step != "" || c.Node != ""
	if len(entries) == 0 && isFiltered {
		err := lifecycle.NotFound.Errorf("job %s has no record of %s", id, joinNonEmpty(" on ", c.Step, host))
		return errorWithAdvice(err, a.formatNcnctlCommand("show", id))
	}
	if c.Follow {
		return nil
	}
	return a.printInOutputFormat(map[string]any{"id": id, "steps": entries}, func() { a.printStepAttempts(entries) })
}

// findJobWithStep returns id, unless only another job has run the step on host. It then returns the
// newest such job.
func (c *logsCmd) findJobWithStep(ctx context.Context, j journal.Journal, jobs *job.Service, id, host string) string {
	recent, _ := jobs.List(ctx, job.Filter{Host: host, Limit: 50}) // reading id reports the error
	for _, s := range slices.Insert(recent, 0, job.Status{ID: id}) {
		if _, entries, _ := c.readEntries(ctx, j, jobs, s.ID, host); len(entries) > 0 {
			return s.ID
		}
	}
	return id
}

// readEntries returns a job's status, and the attempts on host, or on all hosts if host is empty.
// It reads the status first, so that the entries are complete if the job has ended.
func (c *logsCmd) readEntries(
	ctx context.Context, j journal.Journal, jobs *job.Service, id, host string,
) (job.Status, []logEntry, error) {
	status, err := jobs.Get(ctx, id)
	if err != nil {
		return status, nil, err
	}

	host = spellAsInJob(status, host)
	entries := []logEntry{}
	for _, h := range status.Hosts {
		isSelected := host == "" || h.Name == host
		if !isSelected || h.Run == "" {
			continue
		}
		for _, run := range append(h.EarlierRuns, h.Run) {
			records, err := j.Records(ctx, run)
			if err != nil && !errors.Is(err, lifecycle.NotFound) { // a host that was refused has no run
				return status, nil, err
			}
			requests, err := j.Signals(ctx, run)
			if err != nil && !errors.Is(err, lifecycle.NotFound) {
				return status, nil, err
			}
			entries = append(entries, addLockOverrides(listStepAttempts(h, records), requests)...)
		}
	}
	return status, slices.DeleteFunc(entries, func(e logEntry) bool { return !c.selectsStep(e.Step) }), nil
}

// selectsStep takes the name of an action's step for its parts too, such as action-patch/install.
func (c *logsCmd) selectsStep(id string) bool {
	return c.Step == "" || id == c.Step || strings.HasPrefix(id, c.Step+"/")
}

// followLog prints new entries until the job ends, and returns all entries. A step that takes
// longer than the interval is printed twice: when it has begun, and with its result.
func (a *app) followLog(
	ctx context.Context, interval time.Duration, read func() (job.Status, []logEntry, error),
) ([]logEntry, error) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()

	printed := map[string]bool{}
	activity := "running"
	for {
		status, entries, err := read()
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			if key := fmt.Sprint(e); !printed[key] {
				printed[key] = true
				a.printStepAttempt(e)
			}
		}
		if status.Activity != activity { // explains why no more lines appear
			activity = status.Activity
			a.stderr.printf("job %s: %s", status.ID, activity)
		}
		if status.State != lifecycle.StateOpen {
			return entries, nil
		}

		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-ticker.C:
		}
	}
}

// listStepAttempts pairs a run's intent records with their results. A read-only step has no intent,
// so its start time is that of the preceding record.
func listStepAttempts(h job.HostStatus, records []journal.Record) (entries []logEntry) {
	summaries := map[string]string{}
	for _, step := range journal.StatusOf(records).Steps {
		summaries[step.ID] = step.Summary
	}

	var previous time.Time
	for _, r := range records {
		entry := logEntry{Host: h.Name, Step: r.Step, Summary: summaries[r.Step], Started: r.Time, Outcome: "begun"}
		last := len(entries) - 1
		switch r.Type {
		case journal.RecordWait:
			continue
		case journal.RecordIntent:
			entries = append(entries, entry)
		case journal.RecordWithdrawal:
			entries = entries[:max(0, last)]
		case journal.RecordResult:
			entry.Started, entry.Ended = previous, r.Time
			entry.Outcome = string(r.Outcome)
			entry.Message = r.Message
			hasIntent := last >= 0 && entries[last].Step == r.Step && entries[last].Ended.IsZero()
			if hasIntent {
				entry.Started = entries[last].Started
				entries = entries[:last]
			}
			entries = append(entries, entry)
		}
		previous = r.Time
	}
	return entries
}

func (a *app) printStepAttempts(entries []logEntry) {
	if len(entries) == 0 {
		a.stderr.printf("no step has started")
	}
	for _, e := range entries {
		a.printStepAttempt(e)
	}
}

func (a *app) printStepAttempt(e logEntry) {
	outcome := e.Outcome
	if !e.Ended.IsZero() {
		outcome += ", " + formatDuration(e.Ended.Sub(e.Started))
	}
	heading := fmt.Sprintf("%s %s %s: %s", formatTime(e.Started), e.Host, e.Step, outcome)
	width := a.stdout.width()
	if width == 0 {
		a.stdout.printf("%s: %s", heading, e.Summary)
	} else {
		a.stdout.printf("%s", heading)
		a.stdout.printParagraph("  %s", e.Summary)
	}

	const margin = "  | "
	for line := range strings.Lines(e.Message) {
		for _, part := range wrap(sanitizeLine(strings.TrimSuffix(line, "\n")), max(0, width-len(margin)), 2) {
			fmt.Fprintln(a.stdout, margin+part)
		}
	}
}

// addLockOverrides adds each command to a locked BMC to the message of the step that has sent it.
func addLockOverrides(entries []logEntry, requests []journal.Request) []logEntry {
	for _, r := range requests {
		if r.Action != sitefile.ActionLockOverride || len(entries) == 0 {
			continue
		}
		i := len(entries) - 1
		for i > 0 && entries[i].Started.After(r.Time) {
			i--
		}
		entries[i].Message = joinNonEmpty("\n", entries[i].Message, r.Reason)
	}
	return entries
}
