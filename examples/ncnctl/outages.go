package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

type releaseCmd struct {
	nodeJob
	Force string `placeholder:"REASON" help:"Check nothing, and drop all that the nodes owe. They stay cordoned."`
}

// Help shows examples.
func (*releaseCmd) Help() string {
	return "A node that a job has left out keeps other nodes waiting. ncnctl nodes shows what it owes. " +
		"The command repeats those checks, and returns the node to service.\n\n" + formatExamples(
		"release ncn-w001",
		"release ncn-w001 --force 'waits for a new mainboard'",
	)
}

// Run releases the nodes.
func (c *releaseCmd) Run(ctx context.Context, a *app) error {
	return c.submitSpec(ctx, a, ncn.Spec{Op: ncn.OpRelease, Force: c.Force})
}

func dropsDebts(spec ncn.Spec) bool { return spec.Op == ncn.OpRelease && spec.Force != "" }

// withDroppedDebts adds to the review of a forced release what the nodes owe. The confirmation is
// only for those debts.
func withDroppedDebts(ctx context.Context, s *ncn.Site, r jobReview) (jobReview, error) {
	listDebts := func() (lines []string, err error) {
		entries, err := s.Outages(ctx)
		for _, node := range r.hosts {
			if e := findHolder(entries, node); e != nil {
				lines = append(lines, node+": "+describeOutage(*e))
			} else {
				lines = append(lines, node+" is not in the record of outages.")
			}
		}
		return lines, err
	}
	shown, err := listDebts()
	r.describe = func(w io.Writer) {
		for _, line := range shown {
			printSanitizedLine(w, "%s", line)
		}
		printSanitizedLine(w, "WARNING: --force drops all that a node owes, unchecked. Other nodes may then go down.")
		printSanitizedLine(w, "A cordoned node stays so until you uncordon it.")
	}
	r.recheck = func() error {
		now, err := listDebts()
		if err == nil && !slices.Equal(now, shown) {
			return lifecycle.Conflict.Errorf("the record of outages has changed since the question; look at it again")
		}
		return err
	}
	return r, err
}

// findHolder returns the entry of the job that holds a node, or nil.
func findHolder(entries []ncn.OutageEntry, node string) *ncn.OutageEntry {
	for _, e := range entries {
		if e.Node == node && e.State != ncn.OutageWaiting {
			return &e
		}
	}
	return nil
}

func describeOutage(e ncn.OutageEntry) string {
	text := fmt.Sprintf("%s; job %s (%s) since %s",
		e.State, e.Job, joinNonEmpty(" for ", string(e.Op), e.Actor), formatTime(e.Since))
	return joinNonEmpty("; owes ", text, describeDebts(e))
}

func describeDebts(e ncn.OutageEntry) string {
	list := func(noun string, names []string) string {
		if len(names) == 0 {
			return ""
		}
		return noun + ": " + strings.Join(names, ", ")
	}
	return joinNonEmpty("; ", list("actions", e.Actions), list("checks", e.Checks))
}

// printOutages prints nothing for an empty record.
func (a *app) printOutages(entries []ncn.OutageEntry) {
	if len(entries) == 0 {
		return
	}
	rows := [][]string{{"OUTAGE", "STATE", "JOB", "OPERATION", "FOR", "SINCE", "HEARTBEAT", "OWES"}}
	for _, e := range entries {
		heartbeat := ""
		if !e.Heartbeat.IsZero() {
			heartbeat = formatTime(e.Heartbeat)
		}
		rows = append(rows, []string{
			e.Node, string(e.State), e.Job, string(e.Op), e.Actor, formatTime(e.Since), heartbeat, describeDebts(e),
		})
	}
	fmt.Fprintln(a.stdout)
	a.printTable(withoutEmptyColumns(rows, "FOR", "HEARTBEAT"))
}

// awaitFullForecast repeats a forecast while another job's outage keeps a node from being planned.
// The question needs the disks of all nodes.
func (a *app) awaitFullForecast(
	ctx context.Context, p job.Preview, preview func() (job.Preview, error),
) (_ job.Preview, err error) {
	s, shown := a.site.NCN, ""
	deadline := time.Now().Add(cmp.Or(s.Limits.OutageDeadline, rollout.DefaultOutageDeadline))
	for err == nil && time.Now().Before(deadline) {
		f := ncn.ForecastOf(p)
		at := slices.IndexFunc(f.Nodes, ncn.NodeForecast.MayEndWithTurn)
		if at < 0 {
			break
		}
		if !hasLiveDriver(ctx, s) {
			return preview() // the outage may just have ended
		}
		if n := f.Nodes[at]; n.WaitsFor != shown {
			shown = n.WaitsFor
			printSanitizedLine(a.stderr, "%s cannot be planned yet, and waits: %s", n.Node, shown)
		}
		select {
		case <-ctx.Done():
			return p, ctx.Err()
		case <-time.After(6 * cmp.Or(s.PollInterval, 5*time.Second)):
			p, err = preview()
		}
	}
	return p, err
}

func hasLiveDriver(ctx context.Context, s *ncn.Site) bool {
	entries, _ := s.Outages(ctx) // the forecast reports the error
	return slices.ContainsFunc(entries, func(e ncn.OutageEntry) bool {
		return e.State == ncn.OutageRunning && time.Since(e.Heartbeat) < 2*time.Minute
	})
}
