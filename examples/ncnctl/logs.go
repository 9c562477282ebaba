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
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

type logsCmd struct {
	jobArg
	Step string `arg:"" optional:"" help:"Only this step."`
	Node string `placeholder:"NODE" help:"Only this node of the job."`
}

// Help shows examples.
func (*logsCmd) Help() string {
	return formatExamples("logs ncn-w001", "logs ncn-w001 drain", "logs ID --node ncn-w002")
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
func (c *logsCmd) Run(ctx context.Context, a *app, s *site.Site, jobs *job.Service) error {
	id, host, err := c.locateJob(ctx, a, jobs)
	if err != nil {
		return err
	}
	status, err := jobs.Get(ctx, id)
	if err != nil {
		return err
	}

	entries := []logEntry{}
	host = cmp.Or(c.Node, host)
	for _, h := range status.Hosts {
		isSelected := host == "" || h.Name == host
		if !isSelected || h.Run == "" {
			continue
		}
		for _, run := range append(h.EarlierRuns, h.Run) {
			records, err := s.Journal.Records(ctx, run)
			if err != nil && !errors.Is(err, lifecycle.NotFound) { // a host that was refused has no run
				return err
			}
			entries = append(entries, listStepAttempts(h, records)...)
		}
	}
	entries = slices.DeleteFunc(entries, func(e logEntry) bool { return c.Step != "" && e.Step != c.Step })

	isFiltered := c.Step != "" || c.Node != ""
	if len(entries) == 0 && isFiltered {
		err := lifecycle.NotFound.Errorf("job %s has no record of %s", id, joinNonEmpty(" on ", c.Step, host))
		return errorWithAdvice(err, a.formatNcnctlCommand("show", id))
	}
	return a.printInOutputFormat(map[string]any{"id": id, "steps": entries}, func() { a.printStepAttempts(entries) })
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
		switch last := len(entries) - 1; r.Type {
		case journal.RecordWait:
			continue
		case journal.RecordIntent:
			entries = append(entries, entry)
		case journal.RecordWithdrawal:
			entries = entries[:max(0, last)]
		case journal.RecordResult:
			entry.Started, entry.Ended, entry.Outcome, entry.Message = previous, r.Time, string(r.Outcome), r.Message
			if last >= 0 && entries[last].Step == r.Step && entries[last].Ended.IsZero() {
				entry.Started, entries = entries[last].Started, entries[:last]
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
		outcome := e.Outcome
		if !e.Ended.IsZero() {
			outcome += ", " + formatDuration(e.Ended.Sub(e.Started))
		}
		a.stdout.printf("%s %s %s: %s: %s", formatTime(e.Started), e.Host, e.Step, outcome, e.Summary)
		for line := range strings.Lines(e.Message) {
			fmt.Fprintln(a.stdout, "  | "+sanitizeLine(strings.TrimSuffix(line, "\n")))
		}
	}
}
