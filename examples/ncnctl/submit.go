package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// jobFlags has the flags of every command that makes a job.
type jobFlags struct {
	confirmFlag
	DryRun bool              `xor:"detach" help:"Show what would happen, and change nothing."`
	Detach bool              `xor:"detach" help:"Print the job's ID and return. The job runs in ncnctl serve."`
	Label  map[string]string `placeholder:"KEY=VALUE" help:"Label of the job. May be repeated."`
}

// previewOptions returns the options for the preview. Only a dry run evaluates the steps and the
// schedule; a real run leaves them to the job.
func (f jobFlags) previewOptions() []job.PreviewOption {
	if f.DryRun {
		return nil
	}
	return []job.PreviewOption{job.SkipSteps(), job.SkipSchedule()}
}

// jobReview is what the user sees of a request before the request becomes a job.
type jobReview struct {
	job.Preview
	hosts    []string       // the nodes to confirm; if empty, there is no prompt
	describe func(*console) // prints the consequences
}

// runRequest takes a request through preview, confirmation, submission and execution.
func (a *app) runRequest(ctx context.Context, flags jobFlags, review func(*job.Service) (jobReview, error)) error {
	jobs, err := a.openJobService()
	if err != nil {
		return err
	}
	r, err := review(jobs)
	switch {
	case err != nil:
		return err
	case flags.DryRun:
		return a.printDryRun(r)
	case r.Err() != nil:
		return a.refusalWithAdvice(r.Preview)
	case len(r.hosts) > 0:
		printJobPreview(a.stderr, r, nil)
		if err := a.askConfirmation(ctx, flags.confirmFlag, a.describeRequest(r), r.hosts); err != nil {
			return err
		}
	}

	submit := func() (string, error) {
		options := []job.Option{job.WithLabels(flags.Label), job.Confirmed()}
		id, err := jobs.Submit(ctx, r.Spec, options...)
		if a.finishInterruptedBackup(ctx, jobs, err) {
			return jobs.Submit(ctx, r.Spec, options...)
		}
		return id, err
	}
	return a.runOwnJob(ctx, jobs, submit, func(id string) jobEnding {
		if flags.Detach {
			return func() error { return a.printDetachedJobID(id) }
		}
		err := a.executeWithProgress(ctx, jobs, id)
		if isOwnedElsewhere(err, id) { // a server picked up the job first
			return a.watchJob(ctx, jobs, id)
		}
		return func() error { return a.reportJobResult(ctx, jobs, id, err) }
	})
}

// finishInterruptedBackup runs the job that has caused a refusal, if it is an interrupted backup,
// and reports whether it did. Otherwise, one crash would stop all scheduled backups.
func (a *app) finishInterruptedBackup(ctx context.Context, jobs *job.Service, refusal error) bool {
	locked, isLocked := errors.AsType[*lifecycle.LockedError](refusal)
	if !isLocked {
		return false
	}
	old, err := jobs.Get(ctx, locked.Run)
	if err != nil {
		return false // the caller reports the refusal
	}
	isInterruptedBackup := old.Operation == string(ncn.OpBackup) && old.Activity == job.ActivityInterrupted
	if !isInterruptedBackup {
		return false
	}

	a.stderr.printParagraph("Finishing the interrupted backup job %s first.", old.ID)
	_ = jobs.Execute(ctx, old.ID) // the new job backs up the same nodes, and reports its own result
	return true
}

// printDetachedJobID prints the ID of a job that is left to a server.
func (a *app) printDetachedJobID(id string) error {
	a.stderr.printParagraph("The job is queued for ncnctl serve or the REST server. To follow it, run:")
	a.stderr.printCommand(a.formatNcnctlCommand("show", id, "--watch"))
	return a.printInOutputFormat(map[string]string{"id": id}, func() { fmt.Fprintln(a.stdout, id) })
}

// executeWithProgress runs a job in this process, with live progress, until the job ends or the
// user stops it.
func (a *app) executeWithProgress(ctx context.Context, jobs *job.Service, id string) error {
	p := a.startProgressDisplay(ctx, jobs)
	defer p.close()
	if status, err := jobs.Get(ctx, id); err == nil { // Execute reports the error
		p.heading = a.formatHeading(status)
	}
	return jobs.With(lifecycle.WithObserver(p.handleEvent)).Execute(ctx, id)
}

func isOwnedElsewhere(err error, id string) bool {
	var locked *lifecycle.LockedError
	return errors.As(err, &locked) && locked.Run == id && lifecycle.StateOf(err) == ""
}

// reportJobResult prints the job's state after a run and returns the command's error.
func (a *app) reportJobResult(ctx context.Context, jobs *job.Service, id string, runErr error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout) // also after Ctrl-C
	defer cancel()
	status, err := jobs.Get(ctx, id, job.WithSteps)
	if err != nil {
		err = errors.Join(runErr, err)
		return &commandError{err: err, result: "The state of job " + id + " is unknown.", code: exitFailed,
			help: advice.Next(a.formatNcnctlCommand("show", id))}
	}

	failure := a.jobErrorWithAdvice(status, runErr)
	printErr := a.printInOutputFormat(status, func() { a.printJobResult(status, reportedHostOf(failure)) })
	if printErr != nil && runErr == nil {
		return printErr
	}
	if a.isSignaled.Load() {
		a.printStatesOfRunningHosts(status)
	}
	if failure == nil { // a successful drain, for example, still leaves the node out of service
		printAdvice(a.stderr, a.renderAdvice(status))
	}
	return failure
}
