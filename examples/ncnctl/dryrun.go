package main

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// runAndPrintDryRun prints the consequences of a request, its schedule, and the verdict on each
// step. runAndPrintDryRun returns an error if a host or a step would be refused.
func (a *app) runAndPrintDryRun(
	ctx context.Context, jobs *job.Service, p *rollout.Rollout, r jobReview, each time.Duration,
) error {
	makeSchedule := r.schedule
	if makeSchedule == nil {
		makeSchedule = func(each time.Duration) (rollout.Schedule, error) { return job.EstimateSchedule(ctx, p, each) }
	}
	schedule, err := makeSchedule(each)
	if err != nil {
		return err
	}
	status, err := jobs.DryRun(ctx, r.spec)
	if err != nil {
		return cmp.Or(r.refusal, err)
	}
	data := map[string]any{"cluster": a.site.File.Cluster, "forecast": r.forecast, "schedule": schedule, "job": status}
	err = a.printInOutputFormat(data, func() {
		a.printJobPreview(a.stdout, p, r)
		if len(schedule.Hosts) > 1 || len(schedule.NotStarted) > 0 {
			a.printSchedule(schedule)
		}
		if len(schedule.NotStarted) == 0 || status.Err() != nil {
			a.printDryRunVerdicts(status)
		}
	})
	f, _ := r.forecast.(*ncn.Forecast)
	return cmp.Or(err, r.refusal, dryRunRefusalError(status, f), a.blockedScheduleError(schedule), advice.Blocker(f))
}

// blockedScheduleError refuses a job that would wait for nodes that are out of service.
func (a *app) blockedScheduleError(s rollout.Schedule) error {
	if len(s.NotStarted) == 0 {
		return nil
	}
	err := lifecycle.Precondition.Errorf("the job would not start %s: %s", joinFirstNames(s.NotStarted), s.Reason)
	if a.name == "crus" {
		return err
	}
	return &commandError{err: err, next: []string{a.formatNcnctlCommand("nodes")}, hints: []string{
		"return the nodes that are out of service; or leave them out of the job, and count them in --max-unavailable",
	}}
}

func (a *app) printSchedule(s rollout.Schedule) {
	rows := [][]string{{"HOST", "GROUP", "WAVE", "BEGINS", "ENDS"}}
	for _, h := range s.Hosts {
		rows = append(rows, []string{h.Host, h.Group, strconv.Itoa(h.Wave), formatTime(h.Start), formatTime(h.End)})
	}
	fmt.Fprintln(a.stdout)
	a.printTable(withoutEmptyColumns(rows, "GROUP"))
	if len(s.NotStarted) > 0 {
		printSanitizedLine(a.stdout, "Not started: %s: %s", joinFirstNames(s.NotStarted), s.Reason)
		return
	}
	printSanitizedLine(a.stdout, "Takes %v; at most %d unavailable, first at %s",
		s.End.Sub(s.Start).Round(time.Second), len(s.Peak.Hosts), formatTime(s.Peak.Time))
}

// printDryRunVerdicts prints all steps of a single host. Of several hosts, it prints only the
// refusals.
func (a *app) printDryRunVerdicts(status job.Status) {
	rows := [][]string{{"HOST", "STEP", "VERDICT", "WHAT"}}
	for _, h := range status.Hosts {
		if len(h.Steps) == 0 && h.Message != "" {
			rows = append(rows, []string{h.Name, "", string(h.State), h.Message})
		}
		for _, step := range h.Steps {
			if len(status.Hosts) == 1 || wouldBeRefused(step) {
				rows = append(rows, []string{h.Name, step.ID, string(step.Outcome), cmp.Or(step.Message, step.Summary)})
			}
		}
	}
	fmt.Fprintln(a.stdout)
	if len(rows) == 1 {
		fmt.Fprintln(a.stdout, "No step would be refused now. --json lists all steps.")
		return
	}
	a.printTable(rows)
}

func wouldBeRefused(step journal.StepStatus) bool {
	return step.Outcome == lifecycle.OutcomeRefused
}

// dryRunRefusalError gives all refusals one kind, and so one exit code.
func dryRunRefusalError(status job.Status, f *ncn.Forecast) error {
	if err := advice.DryRunError(status, f); err != nil {
		return lifecycle.Precondition.Errorf("%s", err.Error())
	}
	return nil
}
