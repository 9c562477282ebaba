package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// jobFlags has the flags of every command that makes a job.
type jobFlags struct {
	confirmFlag
	DryRun   bool              `xor:"detach" help:"Show what would happen, and change nothing."`
	Duration time.Duration     `default:"1h" help:"Time that each host takes, for the schedule of --dry-run."`
	Detach   bool              `xor:"detach" help:"Print the job's ID and return. The job runs in ncnctl serve."`
	Label    map[string]string `placeholder:"KEY=VALUE" help:"Label of the job. May be repeated."`
}

// jobReview is what the user sees of a request before the request becomes a job.
type jobReview struct {
	spec     job.Spec        // to submit; may have what the user saw, such as the disks
	hosts    []string        // to confirm; none: the command asks nothing
	describe func(io.Writer) // prints the consequences
	forecast any             // the consequences as data, for --dry-run
	refusal  error           // why a host would be refused now
	recheck  func() error    // optional: called between the confirmation and the submission

	// schedule returns the schedule for a time per host, if the job's policy does not tell it.
	// describe then prints the order and the limits.
	schedule func(each time.Duration) (rollout.Schedule, error)
}

// runRequest is the way of every request: preview, confirm, submit, run. inspect is called
// once the service has accepted the spec.
func (a *app) runRequest(
	ctx context.Context, flags jobFlags, spec job.Spec, inspect func() (jobReview, error),
) error {
	jobs, err := a.openJobService()
	if err != nil {
		return err
	}
	preview, err := jobs.Preview(ctx, spec)
	if errors.As(err, new(*ncn.ConsentError)) { // the review has the same refusal, with advice
		r, _ := inspect()
		return cmp.Or(r.refusal, err)
	}
	if err != nil {
		return err
	}
	r, err := inspect()
	switch {
	case err != nil:
		return err
	case flags.DryRun:
		return a.runAndPrintDryRun(ctx, jobs, preview, r, flags.Duration)
	case r.refusal != nil:
		return r.refusal
	case len(r.hosts) > 0:
		a.printJobPreview(a.stderr, preview, r)
		if err := a.askConfirmation(ctx, flags.confirmFlag, r.hosts); err != nil {
			return err
		}
	}
	if r.recheck != nil {
		if err := r.recheck(); err != nil {
			return err
		}
	}
	submit := func() (string, error) { return jobs.Submit(ctx, r.spec, job.WithLabels(flags.Label), job.Confirmed()) }
	return a.runOwnJob(ctx, jobs, submit, func(id string) jobEnding {
		if flags.Detach {
			return func() error { return a.printDetachedJobID(id) }
		}
		err := a.driveJobWithProgress(ctx, jobs, id)
		if isDrivenElsewhere(err, id) { // a server was quicker
			return a.watchJob(ctx, jobs, id)
		}
		return func() error { return a.reportJobResult(ctx, jobs, id, err) }
	})
}

func (a *app) printJobPreview(w io.Writer, preview *rollout.Rollout, r jobReview) {
	printFieldIfSet(w, "Cluster", a.site.File.Cluster)
	if r.describe(w); r.schedule != nil {
		return
	}
	hosts := slices.DeleteFunc(slices.Clone(preview.Hosts), rollout.IsJobPhase)
	if len(hosts) > 1 {
		count := strconv.Itoa(len(r.hosts))
		isLeftOut := func(node string) bool { return !slices.Contains(hosts, node) }
		if inJob := slices.DeleteFunc(slices.Clone(r.hosts), isLeftOut); len(inJob) < len(r.hosts) {
			count = fmt.Sprintf("%d of %d", len(inJob), len(r.hosts))
		}
		noun := "nodes"
		if len(r.hosts) == 1 { // and its post-upgrade
			noun = "node"
		}
		printSanitizedLine(w, "%s %s; order: %s", count, noun, joinFirstNames(hosts))
	}
	if len(hosts) > 1 || len(preview.Policy.Windows) > 0 || !preview.Policy.NotBefore.IsZero() {
		printFieldIfSet(w, "Policy", describePolicy(preview.Policy, len(hosts)))
	}
	if spec, ok := r.spec.(ncn.Spec); ok {
		printFieldIfSet(w, "Zones or cabinets", describeZoneLimits(spec.Policy))
	}
}

// printDetachedJobID prints the ID of a job that is left to a server.
func (a *app) printDetachedJobID(id string) error {
	a.printToStderr("the job runs in ncnctl serve or in the server; to follow it: %s",
		a.formatNcnctlCommand("show", id, "--watch"))
	return a.printInOutputFormat(map[string]string{"id": id}, func() { fmt.Fprintln(a.stdout, id) })
}

// driveJobWithProgress runs a job in this process, with live progress, until the job ends or the
// user stops it.
func (a *app) driveJobWithProgress(ctx context.Context, jobs *job.Service, id string) error {
	p := a.startProgressDisplay(ctx, jobs)
	defer p.close()
	return jobs.With(lifecycle.WithObserver(p.handleEvent)).Drive(ctx, id)
}

func isDrivenElsewhere(err error, id string) bool {
	var locked *lifecycle.LockedError
	return errors.As(err, &locked) && locked.Run == id && lifecycle.StateOf(err) == ""
}

// reportJobResult prints the state in which drive left a job, and returns the command's error.
func (a *app) reportJobResult(ctx context.Context, jobs *job.Service, id string, driveErr error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout) // also after Ctrl-C
	defer cancel()
	status, err := jobs.Get(ctx, id, job.WithSteps)
	if err != nil {
		err = errors.Join(driveErr, err)
		return &commandError{what: "job " + id, err: err, result: "the state is unknown", code: exitFailed,
			next: []string{a.formatNcnctlCommand("show", id)}}
	}
	if err := a.printInOutputFormat(status, func() { a.printJob(status) }); err != nil && driveErr == nil {
		return err
	}
	if a.isSignaled.Load() {
		a.printStatesOfRunningHosts(status)
	}
	return a.jobErrorWithAdvice(ctx, status, driveErr)
}
