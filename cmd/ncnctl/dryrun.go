package main

import (
	"cmp"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// printDryRun prints the consequences of a request. It returns an error if the request would be
// refused, or would defer a host.
func (a *app) printDryRun(r jobReview) error {
	data := struct {
		Cluster string `json:"cluster"`
		job.Preview
	}{a.site.File.Cluster, r.Preview}
	verdict := a.dryRunError(r.Preview)
	if refusal, ok := errors.AsType[*commandError](verdict); ok {
		refusal.hasShownLosses = a.Output != "json" && a.Output != "yaml"
	}

	if err := a.printInOutputFormat(data, func() { a.printDryRunSummary(r, verdict) }); err != nil {
		return err
	}
	return verdict
}

// printDryRunSummary prints a dry run as text. verdict is the error with which the command ends.
func (a *app) printDryRunSummary(r jobReview, verdict error) {
	w := a.stdout
	details := ncn.PreviewDetailsOf(r.Preview)
	if r.skipsAllNodes() && verdict == nil {
		printPackages(w, details)
		w.printf("%s", r.explainNoWork())
		return
	}

	r.isDryRun = true
	w.printf("Dry run: %s", a.describeRequest(r))
	w.printBlankLine()
	printJobPreview(w, r, verdict)
	if a.Verbose {
		printDryRunSteps(w, r.Job)
	}

	if verdict != nil { // the error follows
		return
	}
	w.printBlankLine()
	unchanged := "Nothing was changed."
	if len(nodesWithPackages(details)) > 0 {
		unchanged = "Nothing but the package lists was changed."
	}
	if a.Verbose {
		w.printParagraph("%s No blockers were found.", unchanged)
	} else {
		w.printParagraph("%s No blockers were found. Use --verbose for details.", unchanged)
	}
}

// dryRunError returns the error with which a dry run ends, or nil if the job would succeed.
func (a *app) dryRunError(p job.Preview) error {
	if spec, ok := p.Spec.(ncn.Spec); ok && spec.Op.KeepsGoing() && p.Err() != nil {
		wouldSucceed := func(h job.HostStatus) bool { return h.Err() == nil }
		if slices.ContainsFunc(p.Job.Hosts, wouldSucceed) {
			return &commandError{err: p.Err(), code: exitPartial, result: "The job would fail on some nodes."}
		}
	}

	deferral := advice.CheckNoneDeferred(p)
	if p.Err() != nil || deferral == nil {
		return a.refusalWithAdvice(p)
	}
	return &commandError{
		err:    deferral,
		result: "The job would end deferred.",
		host:   advice.DeferredHosts(p.Job)[0].Name,
	}
}

func printDryRunSteps(w *console, status job.Status) {
	for _, h := range status.Hosts {
		if len(h.Steps) == 0 {
			continue
		}

		rows := [][]string{{"STEP", "VERDICT", "DESCRIPTION"}}
		for _, step := range h.Steps {
			description := cmp.Or(step.Message, step.Summary)
			if step.Outcome == lifecycle.OutcomeRefused {
				description = step.Summary // causes are listed with the blockers
			}
			rows = append(rows, []string{step.ID, string(step.Outcome), description})
		}

		w.printBlankLine()
		w.printf("Steps for %s:", h.Name)
		w.printTable(rows)
	}
}
