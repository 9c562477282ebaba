package main

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// printDryRun prints the consequences of a request, its schedule, and the verdict on each step.
// printDryRun returns an error if the request would be refused, or would defer a host.
func (a *app) printDryRun(r jobReview) error {
	data := struct {
		Cluster string `json:"cluster"`
		job.Preview
	}{a.site.File.Cluster, r.Preview}
	err := a.printInOutputFormat(data, func() {
		a.printJobPreview(a.stdout, r)
		if len(r.Schedule.Hosts) > 1 || len(r.Schedule.NotStarted) > 0 {
			a.printSchedule(r.Schedule)
		}
		if len(r.Schedule.NotStarted) == 0 || r.Job.Err() != nil {
			a.printDryRunVerdicts(r.Job)
		}
	})
	if err != nil {
		return err
	}
	return a.dryRunError(r.Preview)
}

func (a *app) dryRunError(p job.Preview) error {
	if spec, ok := p.Spec.(ncn.Spec); ok && spec.Op.KeepsGoing() && p.Err() != nil {
		wouldSucceed := func(h job.HostStatus) bool { return h.Err() == nil }
		if slices.ContainsFunc(p.Job.Hosts, wouldSucceed) {
			return &commandError{err: p.Err(), code: exitPartial, result: "would fail on some nodes"}
		}
	}
	deferral := advice.CheckNoneDeferred(p)
	if p.Err() != nil || deferral == nil {
		return a.refusalWithAdvice(p)
	}
	return &commandError{err: deferral, result: "would end deferred", host: advice.DeferredHosts(p.Job)[0].Name}
}

func (a *app) printSchedule(s rollout.Schedule) {
	rows := [][]string{{"NODE", "GROUP", "WAVE"}}
	for _, h := range s.Hosts {
		rows = append(rows, []string{h.Host, h.Group, strconv.Itoa(h.Wave)})
	}
	a.stdout.printBlankLine()
	a.stdout.printTable(rows)
	if len(s.NotStarted) > 0 {
		a.stdout.printf("Not started: %s: %s",
			joinFirstNames(s.NotStarted), advice.WithLimitFlag(s.Reason))
	}
}

// printDryRunVerdicts prints every step if the job has a single node. For several nodes, it prints
// only the refusals and deferrals.
func (a *app) printDryRunVerdicts(status job.Status) {
	rows := [][]string{{"NODE", "STEP", "VERDICT", "MESSAGE"}}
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
	a.stdout.printBlankLine()
	if len(rows) == 1 {
		fmt.Fprintln(a.stdout, "No step would be refused now. -o json lists all steps.")
		return
	}
	a.stdout.printTable(rows)
}

func wouldBeRefused(step journal.StepStatus) bool {
	return step.Outcome == lifecycle.OutcomeRefused
}
