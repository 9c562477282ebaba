package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

type continueCmd struct {
	jobArg
	hostArgs
	confirmFlag
	Detach bool `help:"Print the job's ID and return. The job runs in ncnctl serve."`

	Recovery recoveryFlags `embed:""`
	Waive    reasonsFlag   `placeholder:"[NODE:]CHECK=REASON" help:"Skip a check on failed nodes."`
}

// Help says what the command does in each state.
func (*continueCmd) Help() string {
	return "This also works for interrupted, deferred and canceled jobs. " +
		"To resume only some paused nodes, name them after the job. Failed and deferred nodes are planned again; " +
		"a node that has already been repaired is only checked. " +
		"The job runs in this process unless another one is already running it. " +
		"The site file must still define the job's actions and checks.\n\n" +
		"The recovery and safety flags apply only to a job that has ended. If you use any of them, " +
		"repeat any earlier --unreachable or --from NODE=current that you still need. " +
		"You are asked to confirm when you use these flags, retry a job that erases nodes, " +
		"or retry a job without giving its full ID.\n\n--waive CHECK=REASON applies to the failed nodes. " +
		"If none failed, it applies to the nodes that the job tried to start but deferred. For other nodes, " +
		"use --waive NODE:CHECK=REASON. --accept-shown applies to nodes that were refused or have not started.\n\n" +
		formatExamples(
			"continue ncn-w001", "continue ID --detach", "continue ID --unreachable ncn-w001",
			"continue ID --accept 'n1:volume:pv-7=a replica'",
			"continue ID --waive 'n[1-4]:fabric=the switch is being replaced'",
		) + stopHelp
}

// Run continues the job.
func (c *continueCmd) Run(ctx context.Context, a *app, jobs *job.Service) error {
	id, host, err := c.locateJob(ctx, a, jobs)
	if err != nil {
		return err
	}
	before, err := jobs.Get(ctx, id, job.WithOverview)
	if err != nil {
		return err
	}
	if before.Activity == "canceling" {
		return c.finishCanceling(ctx, a, jobs, id)
	}
	if len(before.Advice) > 0 && before.Advice[0].Remedy == job.RemedyCancel {
		a.stderr.printf("WARNING: cancel this job instead, %s.", before.Advice[0].Reason)
	}

	var updated job.Spec
	if c.Recovery.isEmpty() && len(c.Waive) == 0 {
		err = c.waitOrConfirm(ctx, a, jobs, before, host)
	} else {
		updated, err = c.confirmDecisions(ctx, a, jobs, before)
	}
	if err != nil {
		return err
	}

	unblock := func() (string, error) {
		if updated != nil {
			return id, a.adviseOnRefusedContinue(jobs.ContinueWith(ctx, id, updated), id)
		}
		if len(c.Hosts) > 0 {
			unhold := func(h string) error { return jobs.Unhold(ctx, id, h) }
			return id, a.sendRequestPerHost(ctx, jobs, id, c.prependHost(host), unhold)
		}

		if err := jobs.Continue(ctx, id); err != nil {
			return id, a.adviseOnRefusedContinue(err, id)
		}
		if before.Paused != "" {
			a.stderr.printf("Ended the pause that was requested %s", before.Paused)
		}
		return id, nil
	}

	return a.runOwnJob(ctx, jobs, unblock, func(string) jobEnding {
		if c.Detach {
			return func() error { return a.reportDetachedJob(ctx, jobs, id) }
		}
		err := a.executeWithProgress(ctx, jobs, id)
		return func() error { return a.reportContinuedJob(ctx, jobs, before, err) }
	})
}

// adviseOnRefusedContinue points to the job, unless another job is in the way. printFailure has the
// advice for that.
func (a *app) adviseOnRefusedContinue(err error, id string) error {
	if errors.As(err, new(*lifecycle.LockedError)) {
		return err
	}
	return errorWithAdvice(err, a.formatNcnctlCommand("show", id))
}

// finishCanceling completes the cancellation of a job that has lost its owner. It does not reopen
// the job, because that may need a confirmation.
func (c *continueCmd) finishCanceling(ctx context.Context, a *app, jobs *job.Service, id string) error {
	if !c.Detach {
		if err := a.executeWithProgress(ctx, jobs, id); !job.IsOwnedElsewhere(err, id) {
			return a.reportJobResult(ctx, jobs, id, err)
		}
	}
	err := lifecycle.Conflict.Errorf("job %s is still canceling; continue it once it has ended", id)
	return errorWithAdvice(err, a.formatNcnctlCommand("show", id, "--watch"))
}

// waitOrConfirm returns nil once the job may be continued. It waits for an open job that is
// stopping, and may prompt for a job that has ended. It changes nothing.
func (c *continueCmd) waitOrConfirm(ctx context.Context, a *app, jobs *job.Service, s job.Status, host string) error {
	if s.State == lifecycle.StateDone { // Continue returns an error for this job
		return nil
	}
	if err := jobs.CheckCanExecute(ctx, s.ID); err != nil {
		return errorWithAdvice(err, a.formatNcnctlCommand("show", s.ID))
	}

	spec, err := job.SpecOf[ncn.Spec](s)
	erases := err == nil && spec.Op.Erases()
	hasFullID := s.ID == c.Job // a node name or a prefix may select a job that is weeks old
	mayBeAMistake := erases || !hasFullID
	if s.State != lifecycle.StateOpen && mayBeAMistake {
		a.printReopening(ctx, s, nil)
		return a.askConfirmation(ctx, c.confirmFlag, a.describeReopening(s), jobNodeNames(s))
	}

	// There is no prompt, but a --confirm must name the job's nodes, or those in the arguments.
	named, _ := lifecycle.ExpandHosts(c.prependHost(host)...)
	confirmsArguments := len(named) > 0 && a.isConfirmation(c.Confirm, named)
	if len(c.Confirm) > 0 && !confirmsArguments {
		if err := a.askConfirmation(ctx, c.confirmFlag, "", jobNodeNames(s)); err != nil {
			return err
		}
	}
	if s.State == lifecycle.StateOpen && s.Stopped {
		return jobs.WaitStopped(ctx, s.ID) // an owner that is stopping would not continue
	}
	return nil
}

// describeReopening returns a text such as "continue the rebuild of worker2 in cluster lab".
func (a *app) describeReopening(s job.Status) string {
	return fmt.Sprintf("continue the %s of %s", s.Operation, a.describeTargets(jobNodeNames(s)))
}

// printReopening says which job is reopened, and which nodes it may still erase.
func (a *app) printReopening(ctx context.Context, s job.Status, consent map[string]ncn.Consent) {
	a.stderr.printf("Job %s (%s of %s) ended at %s in state %s.", s.ID,
		s.Operation, printable.JoinNames(jobNodeNames(s)), formatTime(s.Updated), s.State)
	spec, err := job.SpecOf[ncn.Spec](s)
	if err != nil {
		return
	}
	if !spec.Op.Erases() {
		return
	}

	nodes := a.site.NCN.NodesToErase(ctx, s, consent)
	if len(nodes) == 0 {
		a.stderr.printf("Continuing runs only the remaining steps, and erases no nodes.")
		return
	}
	a.stderr.printField("Unfinished nodes that may be erased", strings.Join(nodes, ", "))
	a.stderr.printField("Image", s.Image)
	if in := a.site.File.Installer; in != nil && in.Commands != nil {
		a.stderr.printf("WARNING: disks are not enforced. The site's installer may erase any disk.")
	}
}

// reportContinuedJob is like reportJobResult, but also handles a job that another process is
// running.
func (a *app) reportContinuedJob(ctx context.Context, jobs *job.Service, before job.Status, runErr error) error {
	id := before.ID
	if after, err := jobs.Get(ctx, id, job.WithSteps); err == nil && isRepairedAfterWindow(before, after) {
		err := a.printInOutputFormat(after, func() { a.printJobResult(after, "") })
		a.stderr.printParagraph("The remaining nodes follow in the next window.")
		return err
	}

	if !job.IsOwnedElsewhere(runErr, id) {
		return a.reportJobResult(ctx, jobs, id, runErr)
	}

	watch := a.formatNcnctlCommand("show", id, "--watch")
	wasPaused := before.Paused != "" || countHostsInState(before, job.HostHeld) > 0
	if before.State != lifecycle.StateOpen || wasPaused {
		a.stderr.printParagraph("Another process is running the job, and will continue it. To follow it, run:")
		a.stderr.printCommand(watch)
		return nil
	}

	locked, _ := errors.AsType[*lifecycle.LockedError](runErr)
	err := lifecycle.Conflict.Errorf("job %s is already being run by %s", id, cmp.Or(locked.Owner, "another process"))
	return &commandError{err: err, code: exitLocked, help: advice.Next(watch)}
}

// isRepairedAfterWindow reports whether continuing a timer's job has finished all nodes that had
// failed or were interrupted, and has left the others to the timer because the window has closed.
func isRepairedAfterWindow(before, after job.Status) bool {
	end := after.Policy.NotAfter
	isWindowClosed := after.Labels[ncn.TimerLabel] != "" && !end.IsZero() && !time.Now().Before(end)
	if !isWindowClosed || after.State != lifecycle.StateDeferred {
		return false
	}
	unfinished := len(listFailedHosts(before)) + countHostsInState(before, job.HostRunning)
	finished := countHostsInState(after, job.HostDone) - countHostsInState(before, job.HostDone)
	return unfinished > 0 && finished >= unfinished
}
