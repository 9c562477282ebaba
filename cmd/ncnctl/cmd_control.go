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
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// jobArg is the argument of every command about one job.
type jobArg struct {
	Job string `arg:"" optional:"" help:"Required. Job ID, a prefix of 8 or more characters, or a node name to select its current job."`
}

// locateJob returns the job's ID, and the host if the argument names a host or a host's run.
func (j jobArg) locateJob(ctx context.Context, a *app, jobs *job.Service) (id, host string, err error) {
	if j.Job == "" {
		return "", "", a.missingJobError(ctx, jobs)
	}

	id, host, err = jobs.Locate(ctx, j.Job)
	if err != nil {
		return "", "", errorWithAdvice(err, a.formatNcnctlCommand("jobs"))
	}
	if strings.EqualFold(host, j.Job) {
		id = cmp.Or(a.findJobWithLock(ctx, jobs, host, id), id)
	}
	return id, host, nil
}

// missingJobError suggests the same command for the only open job, or else the newest job if it has
// failed, or the list of jobs. It never selects a job itself, because that may be a colleague's.
func (a *app) missingJobError(ctx context.Context, jobs *job.Service) error {
	open, _ := jobs.List(ctx, job.Filter{Open: true}) // "jobs" reports an unreadable journal
	newest, _ := jobs.List(ctx, job.Filter{Limit: 1})

	next := a.suggestFor("to list the jobs", "jobs")
	switch {
	case len(open) == 1:
		s := open[0]
		remark := fmt.Sprintf("for the only open job (%s of %s, %s)",
			s.Operation, printable.JoinNames(jobNodeNames(s)), s.DisplayState)
		next = advice.Retry(a.formatCommandWithout(nil, s.ID), remark)
	case len(open) == 0 && len(newest) == 1 && newest[0].State == lifecycle.StateFailed:
		next = a.suggestFor("to see why the newest job has failed", "show", newest[0].ID)
	}

	err := errors.New("specify a job ID or a node name")
	return &commandError{err: err, code: exitUsage, help: advice.Text{Next: []advice.Command{next}}}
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

// spellAsInJob returns the name of the job's host that name means, in any case, or else name.
// Lowercasing would not do, because the names of Slurm's nodes may have capitals.
func spellAsInJob(s job.Status, name string) string {
	hosts := jobHostNames(s)
	i := slices.IndexFunc(hosts, func(host string) bool { return strings.EqualFold(host, name) })
	if i < 0 || slices.Contains(hosts, name) {
		return name
	}
	return hosts[i]
}

// sendRequestPerHost sends one request for each host, and continues if one is rejected.
func (a *app) sendRequestPerHost(
	ctx context.Context, jobs *job.Service, id string, lists []string, send func(host string) error,
) error {
	hosts, err := lifecycle.ExpandHosts(lists...)
	if err != nil {
		return err
	}

	status, _ := jobs.Get(ctx, id) // send reports an unreadable job
	var refusals []error
	for _, host := range hosts {
		host = spellAsInJob(status, host)
		if err := send(host); err != nil {
			refusals = append(refusals, lifecycle.Wrap(err, host))
			continue
		}
		a.stderr.printf("%s %s: requested", a.name, host)
	}
	if len(refusals) == 0 {
		return nil
	}

	failure := &commandError{err: errors.Join(refusals...), help: advice.Next(a.formatNcnctlCommand("show", id))}
	if len(refusals) < len(hosts) {
		failure.code = exitPartial
		failure.result = "The requests for the other nodes were recorded."
	}
	return failure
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
		return a.sendRequestPerHost(ctx, jobs, id, c.prependHost(host), func(h string) error {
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

	skip := func(h string) error { return jobs.Skip(ctx, id, h, c.Reason) }
	if err := a.sendRequestPerHost(ctx, jobs, id, hosts, skip); err != nil {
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
	if job.IsOwnedElsewhere(err, id) {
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
