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
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// jobArg is the argument of every command about one job.
type jobArg struct {
	Job string `arg:"" help:"Job ID, a prefix of 8 or more characters, or a node name to select its current job."`
}

// locateJob returns the job's ID, and the host if the argument names a host or a host's run.
func (j jobArg) locateJob(ctx context.Context, a *app, jobs *job.Service) (id, host string, err error) {
	id, host, err = jobs.Locate(ctx, j.Job)
	if err != nil {
		return "", "", errorWithAdvice(err, a.formatNcnctlCommand("jobs"))
	}
	if host == j.Job {
		id = cmp.Or(a.findJobWithLock(ctx, jobs, host, id), id)
	}
	return id, host, nil
}

// findJobWithLock returns the unfinished job that has the node's maintenance lock, or "" if there
// is none, if that is unknown, or if the located job is open. The journal alone does not show that
// a node is still out of service after a failed action.
func (a *app) findJobWithLock(ctx context.Context, jobs *job.Service, node, located string) string {
	if status, _ := jobs.Get(ctx, located); status.State == lifecycle.StateOpen || !a.site.NCN.HasLocks() {
		return ""
	}
	const timeout = 5 * time.Second // show and logs must work while the API server is down
	brief, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	locks, _ := a.site.NCN.MaintenanceLocks(brief)
	i := slices.IndexFunc(locks, func(l ncn.MaintenanceLock) bool { return l.Node == node })
	if i < 0 {
		return ""
	}

	holder, err := jobs.Get(ctx, locks[i].Job) // the job may be in another journal
	if err != nil {
		return ""
	}
	if holder.State == lifecycle.StateDone {
		return ""
	}
	return holder.ID
}

// hostArgs is the argument of the commands that can be limited to some hosts of a job.
type hostArgs struct {
	Hosts []string `arg:"" optional:"" name:"node" sep:"none" help:"Nodes in the job, or ranges."`
}

// prependHost returns the node arguments, preceded by host if the job was identified by a node
// name.
func (h hostArgs) prependHost(host string) []string {
	if host == "" {
		return h.Hosts
	}
	return append([]string{host}, h.Hosts...)
}

// sendRequestPerHost sends one request for each host, and continues if one is rejected.
func (a *app) sendRequestPerHost(id string, lists []string, send func(host string) error) error {
	hosts, err := lifecycle.ExpandHosts(lists...)
	if err != nil {
		return err
	}
	var refusals []error
	for _, host := range hosts {
		if err := send(host); err != nil {
			refusals = append(refusals, lifecycle.Wrap(err, host))
			continue
		}
		a.stderr.printf("%s %s: requested", a.name, host)
	}
	if len(refusals) == 0 {
		return nil
	}
	f := &commandError{err: errors.Join(refusals...), help: advice.Next(a.formatNcnctlCommand("show", id))}
	if len(refusals) < len(hosts) {
		f.code, f.result = exitPartial, "The requests for the other nodes were recorded."
	}
	return f
}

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
		err = c.prepare(ctx, a, jobs, before)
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
			return id, a.sendRequestPerHost(id, c.prependHost(host), unhold)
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
		if err := a.executeWithProgress(ctx, jobs, id); !isOwnedElsewhere(err, id) {
			return a.reportJobResult(ctx, jobs, id, err)
		}
	}
	err := lifecycle.Conflict.Errorf("job %s is still canceling; continue it once it has ended", id)
	return errorWithAdvice(err, a.formatNcnctlCommand("show", id, "--watch"))
}

// prepare returns nil once the job may be continued and changes nothing.
func (c *continueCmd) prepare(ctx context.Context, a *app, jobs *job.Service, s job.Status) error {
	if s.State == lifecycle.StateDone { // Continue returns an error for this job
		return nil
	}
	if err := jobs.CheckCanExecute(ctx, s.ID); err != nil {
		return errorWithAdvice(err, a.formatNcnctlCommand("show", s.ID))
	}
	if s.State == lifecycle.StateOpen {
		if !s.Stopped {
			return nil
		}
		return jobs.WaitStopped(ctx, s.ID) // an owner that is stopping would not continue
	}
	spec, err := job.SpecOf[ncn.Spec](s)
	erases := err == nil && spec.Op.Erases()
	if s.ID == c.Job && !erases { // a node name or a prefix may select a job that is weeks old
		return nil
	}
	a.printReopening(ctx, s, nil)
	return a.askConfirmation(ctx, c.confirmFlag, a.describeReopening(s), jobNodeNames(s))
}

// describeReopening returns a text such as "continue the rebuild of worker2 in cluster lab".
func (a *app) describeReopening(s job.Status) string {
	return fmt.Sprintf("continue the %s of %s", s.Operation, a.describeTargets(jobNodeNames(s)))
}

// printReopening says which job is reopened, and which nodes it may still erase.
func (a *app) printReopening(ctx context.Context, s job.Status, consent map[string]ncn.Consent) {
	a.stderr.printf("Job %s (%s of %s) ended at %s in state %s.", s.ID,
		s.Operation, joinFirstNames(jobNodeNames(s)), formatTime(s.Updated), s.State)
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
	if now, err := jobs.Get(ctx, id, job.WithSteps); err == nil && isRepairedAfterWindow(before, now) {
		err := a.printInOutputFormat(now, func() { a.printJobResult(now, "") })
		a.stderr.printParagraph("The remaining nodes follow in the next window.")
		return err
	}
	if !isOwnedElsewhere(runErr, id) {
		return a.reportJobResult(ctx, jobs, id, runErr)
	}
	watch := a.formatNcnctlCommand("show", id, "--watch")
	if before.State != lifecycle.StateOpen || before.Paused != "" || countHostsInState(before, job.HostHeld) > 0 {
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
func isRepairedAfterWindow(before, now job.Status) bool {
	end := now.Policy.NotAfter
	isWindowClosed := now.Labels[ncn.TimerLabel] != "" && !end.IsZero() && !time.Now().Before(end)
	if !isWindowClosed || now.State != lifecycle.StateDeferred {
		return false
	}
	unfinished := len(listFailedHosts(before)) + countHostsInState(before, job.HostRunning)
	finished := countHostsInState(now, job.HostDone) - countHostsInState(before, job.HostDone)
	return unfinished > 0 && finished >= unfinished
}

// reasonFlag is the flag with the reason of a request.
type reasonFlag struct {
	Reason string `default:"no reason given" placeholder:"TEXT" help:"Reason to record in the journal."`
}

type pauseCmd struct {
	jobArg
	hostArgs
	reasonFlag
}

// Help shows examples.
func (*pauseCmd) Help() string {
	return "The whole job pauses, even if you select it by node name. Nodes in progress run to completion. " +
		"To pause only some nodes, name them after the job.\n\n" +
		formatExamples(
			"pause ID --reason 'a storm'",
			"pause ID ncn-w004 --reason 'in use until noon'",
		)
}

// Run pauses the job, or holds hosts.
func (c *pauseCmd) Run(ctx context.Context, a *app, jobs *job.Service) error {
	id, host, err := c.locateJob(ctx, a, jobs)
	if err != nil {
		return err
	}
	if len(c.Hosts) > 0 {
		return a.sendRequestPerHost(id, c.prependHost(host), func(h string) error {
			return jobs.Hold(ctx, id, h, c.Reason)
		})
	}
	if err := jobs.Pause(ctx, id, c.Reason); err != nil {
		return errorWithAdvice(err, a.formatNcnctlCommand("show", id))
	}
	a.stderr.printParagraph("Job %s will not start more nodes; running nodes continue. To end the pause, run:", id)
	a.stderr.printCommand(a.formatNcnctlCommand("continue", id))
	return nil
}

type skipCmd struct {
	jobArg
	hostArgs
	reasonFlag
}

// Help shows examples.
func (*skipCmd) Help() string {
	return "You can skip nodes that are waiting, held (paused), deferred or failed. " +
		"Skipping a failed node does not return it to service.\n\n" +
		formatExamples("skip ncn-w003 --reason 'a DIMM is broken'", "skip ID 'ncn-w[003-004]' --reason 'in use'")
}

// Run makes the job continue without some hosts.
func (c *skipCmd) Run(ctx context.Context, a *app, jobs *job.Service) error {
	id, host, err := c.locateJob(ctx, a, jobs)
	if err != nil {
		return err
	}
	hosts := c.prependHost(host)
	if len(hosts) == 0 {
		return lifecycle.Invalid.Errorf("name the nodes of job %s to skip", id)
	}
	if err := a.sendRequestPerHost(id, hosts, func(h string) error {
		return jobs.Skip(ctx, id, h, c.Reason)
	}); err != nil {
		return err
	}
	if status, err := jobs.Get(ctx, id, job.WithSteps); err == nil && status.State != lifecycle.StateOpen {
		help := a.renderAdvice(status) // continuing may be unsafe, as after a rollback
		printAdvice(a.stderr, advice.Text{Next: help.Next, Alternatives: help.Alternatives})
	}
	return nil
}

type cancelCmd struct {
	jobArg
	reasonFlag
}

// Help says what a cancellation leaves.
func (*cancelCmd) Help() string {
	return "Cancels the whole job, even if you select it by node name. " +
		"Nodes in progress still run their cleanup steps, such as canceling a pending reinstall. " +
		"Other changes are not undone.\n\n" + formatExamples("cancel ID --reason 'wrong rack'")
}

// Run cancels the job and ends it here unless another process runs it.
func (c *cancelCmd) Run(ctx context.Context, a *app, jobs *job.Service) error {
	id, _, err := c.locateJob(ctx, a, jobs)
	if err != nil {
		return err
	}
	if err := jobs.Cancel(ctx, id, c.Reason); err != nil {
		return errorWithAdvice(err, a.formatNcnctlCommand("show", id))
	}

	err = a.executeWithProgress(ctx, jobs, id)
	if isOwnedElsewhere(err, id) {
		a.stderr.printParagraph("Another process is running job %s, and will end it at its next safe point. "+
			"To follow it, run:", id)
		a.stderr.printCommand(a.formatNcnctlCommand("show", id, "--watch"))
		return nil
	}

	status, getErr := jobs.Get(ctx, id, job.WithSteps)
	if getErr != nil {
		return a.reportJobResult(ctx, jobs, id, err)
	}
	switch {
	case status.State == lifecycle.StateDone:
		err := lifecycle.Precondition.Errorf("job %s was done before it could be canceled", id)
		return errorWithAdvice(err, a.formatNcnctlCommand("show", id))
	case status.State == lifecycle.StateOpen || status.Canceled == "" || anyHostNeedsAttention(status):
		return a.reportJobResult(ctx, jobs, id, err)
	}
	return a.printInOutputFormat(status, func() { a.printJobResult(status, "") })
}
