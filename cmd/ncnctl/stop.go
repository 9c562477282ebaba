package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// watchSignals handles signals and closed pipes. The first of them pauses the command's own job,
// and then winds down the jobs of this process. SIGTERM stops them at their next safe point. A
// command without a job ends at once. A later SIGINT or SIGTERM interrupts jobs.
func (a *app) watchSignals(ctx context.Context) (context.Context, func()) {
	ctx, interrupts, done := lifecycle.StopOnInterrupt(ctx)
	stop, terminate := make(chan struct{}), make(chan struct{})
	a.stop, a.terminate = stop, terminate
	ctx, cancel := context.WithCancel(ctx)

	var wg sync.WaitGroup
	wg.Go(func() {
		select {
		case <-interrupts.WindDown:
		case <-a.pipeClosed:
		case <-ctx.Done():
			return
		}

		a.isSignaled.Store(true)
		pause := a.pauseOwnJob.Load()
		if pause != nil { // pause first, or a server could take over the job as soon as this process releases it
			_ = (*pause)() // runOwnJob reports the error
		}
		close(stop)

		if pause == nil && !a.executing.Load() {
			cancel()
			return
		}
		a.announceStop(ctx, interrupts.Stop, terminate)
	})

	return ctx, func() {
		cancel()
		done()
		wg.Wait()
	}
}

// safePointNotice says what a job still does after Ctrl-C.
const safePointNotice = "A reboot or reinstall that is already under way will complete first."

// announceStop prints how the jobs of this process stop and closes terminate after a SIGTERM.
func (a *app) announceStop(ctx context.Context, sigterm <-chan struct{}, terminate chan<- struct{}) {
	if a.executing.Load() && !isClosed(sigterm) {
		a.stderr.printParagraph("Stopping at the next safe point. %s Press Ctrl-C again to exit immediately.",
			safePointNotice)
	}
	select {
	case <-sigterm:
		close(terminate)
		if a.executing.Load() {
			a.stderr.printParagraph(
				"Stopping at the next safe point. Press Ctrl-C again to interrupt the running step.",
			)
		}
	case <-ctx.Done():
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// runOwnJob calls open, which submits or continues a job, and then run, which runs or watches the
// job until a.stop is closed. A signal at any point during the two calls pauses the job. runOwnJob
// then waits until no process runs the job.
func (a *app) runOwnJob(
	ctx context.Context, jobs *job.Service, open func() (id string, err error), run func(id string) jobEnding,
) error {
	a.pauseOwnJob.Store(new(func() error { return nil })) // a signal now waits for the job's ID
	id, err := open()
	if err != nil {
		needsPause := id != "" && a.isSignaled.Load()
		if !needsPause {
			return err
		}
	}

	pause := sync.OnceValue(func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
		defer cancel()
		return jobs.Stop(ctx, id, "ncnctl "+a.name+" was interrupted")
	})

	a.pauseOwnJob.Store(&pause)
	var end jobEnding
	if !a.isSignaled.Load() {
		end = run(id)
	}
	a.pauseOwnJob.Store(nil)
	if !a.isSignaled.Load() {
		return end()
	}

	stopErr := a.confirmStop(ctx, jobs, id, pause())
	if err := a.reportJobResult(ctx, jobs, id, stopErr); err != nil {
		return err
	}
	// Fail even though the job is done, so that a calling script does not continue with its next
	// node.
	return &commandError{
		err:    lifecycle.Canceled.Errorf("interrupted"),
		result: "Job " + id + " completed anyway.",
		code:   exitFailed,
		help:   advice.Next(a.formatNcnctlCommand("show", id)),
	}
}

// printStatesOfOpenJobs prints the state of every running node after a second signal has ended
// "ncnctl serve".
func (a *app) printStatesOfOpenJobs(ctx context.Context, jobs *job.Service) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastStopWait)
	defer cancel()
	open, err := jobs.List(ctx, job.Filter{Open: true})
	for _, j := range open {
		status, getErr := jobs.Get(ctx, j.ID, job.WithSteps)
		a.printStatesOfRunningHosts(status)
		err = cmp.Or(err, getErr)
	}
	if err != nil {
		a.stderr.printf("some jobs could not be read: %s", formatCause(err, ""))
	}
}

// printStatesOfRunningHosts prints the state in which an interrupted command leaves each node. It
// uses only the journal, because querying a node that is down would keep the operator waiting.
func (a *app) printStatesOfRunningHosts(s job.Status) {
	isNotRunning := func(h job.HostStatus) bool { return h.State != job.HostRunning }
	running := slices.DeleteFunc(slices.Clone(s.Hosts), isNotRunning)
	describe := func(h job.HostStatus) string { return describeInterruptedHost(s, h) }
	for _, group := range groupInOrder(running, describe) {
		verb := "was"
		if len(group) > 1 {
			verb = "were"
		}
		names := strings.Join(jobHostNames(job.Status{Hosts: group}), ", ")
		a.stderr.printf("%s %s %s.", names, verb, describe(group[0]))
	}
}

// describeInterruptedHost completes a sentence that starts with "worker1 was".
func describeInterruptedHost(s job.Status, h job.HostStatus) string {
	hasChanged := false
	var disruptions []string
	last := "none"
	for _, step := range h.Steps {
		if !step.Begun && step.Outcome == "" {
			continue
		}
		if step.Effect != lifecycle.Read {
			last = stepid.Name(step.ID, step.Summary) + " (" + cmp.Or(string(step.Outcome), "interrupted") + ")"
		}
		if step.Effect != lifecycle.Read && step.Outcome == lifecycle.OutcomeDone {
			hasChanged = true
		}
		if step.Disrupts {
			disruptions = append(disruptions, stepid.Name(step.ID, step.Summary))
		}
	}

	text := "left unfinished; last change: " + last
	switch spared := describeSpared(s, h); {
	case len(disruptions) > 0:
		text = "left UNFINISHED after " + strings.Join(disruptions, ", ") + "; last change: " + last
	case spared != "" && hasChanged:
		text = "not " + spared + ", but may still be out of service"
	case spared != "":
		text = "not " + spared
	}
	if mayBeArmed(h) {
		text += "; the node may be armed: see ncnctl nodes"
	}
	return text
}

// mayBeArmed reports whether a run may have left its node armed. A plain reboot never does.
func mayBeArmed(h job.HostStatus) bool {
	return slices.ContainsFunc(h.Steps, func(s journal.StepStatus) bool {
		mayHaveRun := s.Begun || s.Outcome != "" || h.Disrupted || len(h.EarlierRuns) > 0
		return stepid.MayArm(s.ID) && mayHaveRun
	})
}

// jobEnding prints how a command has left its job and returns the command's error.
type jobEnding func() error

// lastStopWait limits the wait for a job to stop after a second signal.
const lastStopWait = 2 * time.Second

// confirmStop returns the error of a command that a signal has stopped. pauseErr is the result of
// recording the pause.
func (a *app) confirmStop(ctx context.Context, jobs *job.Service, id string, pauseErr error) error {
	if pauseErr != nil { // if the job has ended, the report ignores this error
		return &unconfirmedStopError{fmt.Errorf("the pause could not be recorded: %w", pauseErr)}
	}

	if isClosed(a.terminate) { // another process may take an hour to finish its nodes
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, requestTimeout)
		defer cancel()
	}
	err := jobs.WaitStopped(ctx, id)
	if err != nil && ctx.Err() != nil { // a second signal has canceled ctx
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastStopWait)
		defer cancel()
		err = jobs.WaitStopped(ctx, id)
	}
	if err != nil {
		return &unconfirmedStopError{
			fmt.Errorf("the pause was recorded, but may not have taken effect: %w", err),
		}
	}
	return lifecycle.Canceled.Errorf("%w", errInterrupted)
}

// errInterrupted ends a command whose job is known to have stopped after a signal.
const errInterrupted = lifecycle.Sentinel("the command was interrupted")

// unconfirmedStopError is returned if a job may still be running although the user has stopped its
// command.
type unconfirmedStopError struct{ error }

func (e *unconfirmedStopError) Unwrap() error { return e.error }

// describeOpenJob describes what happens next to a job that a command left open with err.
func describeOpenJob(s job.Status, err error) string {
	switch {
	case errors.As(err, new(*unconfirmedStopError)):
		return "Job " + s.ID + " is NOT known to be stopped: another process may continue it."
	case s.Stopped && s.Canceled == "" && len(s.Hosts) > 1:
		return "Job " + s.ID + " is paused (" + formatHostStateCounts(s) + ")."
	case s.Stopped && s.Canceled == "":
		return "Job " + s.ID + " is paused."
	case s.NeedsHandover:
		return "Job " + s.ID + " has to continue on another node."
	}
	return "Job " + s.ID + " is still open and not paused, so a server may continue it."
}
