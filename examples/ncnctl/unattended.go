package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// unattendedLabel marks the jobs of the command unattended. Its value is that of --name.
const unattendedLabel = "unattended"

type unattendedCmd struct {
	Op string `arg:"" enum:"reboot,maintain" help:"reboot or maintain."`
	hostSelector
	actionFlag
	checkFlags
	restartFlags
	Name   string      `default:"nightly" help:"Name by which the command finds its own jobs."`
	DryRun bool        `help:"Show what would happen, and change nothing."`
	Drain  drainFlags  `embed:"" group:"Draining:" prefix:"drain-"`
	Policy policyFlags `embed:"" group:"Policy:"`
}

// Help says what each call does.
func (*unattendedCmd) Help() string {
	return "For a timer. The command asks for no confirmation, and never erases. A reboot always has a condition; " +
		"default: reboot-required. Nodes that are cordoned, or that a job holds, are left out.\n\n" +
		"Each call resumes the last job of this --name if it was interrupted, or else starts a job for the nodes " +
		"that need one. Outside --window it does nothing, and when the window closes it ends after the running " +
		"nodes. After a pause, a failure or a cancellation it does nothing, and fails, until you continue the " +
		"job. A signal stops the command, and does not pause the job.\n\n" + formatExamples(
		"unattended reboot --all --window '02:00-05:00 Europe/Zurich'",
		"unattended maintain -l pool=gpu --action patch --name gpu",
	)
}

// Run makes one call of a timer.
func (c *unattendedCmd) Run(ctx context.Context, a *app, s *site.Site) error {
	call := unattendedCall{unattendedCmd: c, app: a}
	err := call.run(ctx)
	if err != nil && !c.DryRun && !call.isReported && !a.isSignaled.Load() {
		s.Notify(ctx, site.Notice{
			Job: call.jobID, Operation: c.Op, State: lifecycle.StateRefused, Message: formatCause(err, ""),
			NeedsPerson: true,
		})
	}
	return err
}

// unattendedCall is the state of one call.
type unattendedCall struct {
	*unattendedCmd
	app  *app
	jobs *job.Service
	spec ncn.Spec

	jobID      string
	isReported bool // the site's command has been told of the result, or need not be
}

func (c *unattendedCall) run(ctx context.Context) (err error) {
	if c.spec, err = c.buildSpec(); err != nil {
		return err
	}
	if c.jobs, err = c.app.openJobService(); err != nil {
		return err
	}
	own, err := c.jobs.List(ctx, job.Filter{Labels: map[string]string{unattendedLabel: c.Name}, Limit: 1})
	if err != nil { // an unreadable job may be the one that has failed
		return err
	}
	if len(own) > 0 && own[0].State != lifecycle.StateDone {
		c.jobID = own[0].ID
		return c.resume(ctx, own[0])
	}
	return c.start(ctx)
}

func (c *unattendedCall) buildSpec() (ncn.Spec, error) {
	spec := ncn.Spec{Op: ncn.Op(c.Op), Actions: usesOf(c.Action), Policy: c.Policy.toPolicy()}
	var err error
	if spec.Drain, err = c.Drain.toDrainArgs(); err != nil {
		return spec, err
	}
	if err := cmp.Or(c.checkFlags.addToSpec(&spec), c.restartFlags.addToSpec(&spec), spec.Policy.Check()); err != nil {
		return spec, err
	}
	if len(spec.Waive) < len(c.Waive) {
		return spec, lifecycle.Invalid.Errorf("a timer takes no decision about single nodes; give --waive CHECK=REASON")
	}
	if spec.Op == ncn.OpReboot {
		spec.If = cmp.Or(spec.If, ncn.RebootRequired)
	}
	if len(spec.Actions) == 0 && spec.If == "" {
		return spec, lifecycle.Invalid.Errorf("the command would drain every node at every call; give --action or --if")
	}
	return spec, nil
}

// resume drives the last job, unless that job needs a person.
func (c *unattendedCall) resume(ctx context.Context, last job.Status) error {
	spec, err := job.SpecOf[ncn.Spec](last)
	neverErases := spec.Op == ncn.OpMaintain || spec.Op == ncn.OpReboot && spec.If != ""
	if err != nil || !neverErases {
		return c.needsPerson(
			"has the label %s=%s, and is no unattended job; use another --name",
			unattendedLabel,
			c.Name,
		)
	}
	if err := c.checkNotHalted(last); err != nil {
		return err
	}
	switch isOpen := c.mayStartNow(last.Policy); {
	case !isOpen && countHostsInState(last, job.HostRunning) > 0:
		return c.needsPerson("has an unfinished node, and the window is closed; continue the job, or wait")
	case !isOpen:
		c.app.printToStderr("the window is closed; job %s goes on in the next one", last.ID)
		return nil
	case c.DryRun:
		c.app.printToStderr("would resume job %s", last.ID)
		return nil
	}
	c.app.printToStderr("resuming job %s, with the nodes and the flags that it began with", last.ID)
	return c.drive(ctx, last)
}

// checkNotHalted refuses a job that has failed, or that a person has stopped.
func (c *unattendedCall) checkNotHalted(s job.Status) error {
	switch {
	case s.State != lifecycle.StateOpen:
		return c.needsPerson("has ended %s, and nothing is done until you continue it: %s", s.State, s.Message)
	case s.Canceled != "": // driving ends it
		return nil
	case s.Paused != "":
		return c.needsPerson("is paused %s, and nothing is done until you continue it", s.Paused)
	case countHostsInState(s, job.HostHeld) > 0:
		return c.needsPerson("has held nodes, and nothing is done until you continue it, or skip them")
	}
	return nil
}

func (c *unattendedCall) needsPerson(format string, args ...any) error {
	return &commandError{
		err:    lifecycle.Precondition.Errorf("job %s %s", c.jobID, fmt.Sprintf(format, args...)),
		result: "a person is needed", code: exitNeedsHuman,
		next: []string{c.app.formatNcnctlCommand("show", c.jobID)},
	}
}

// mayStartNow applies both the flags of this call and the policy of its job.
func (c *unattendedCall) mayStartNow(ofJob rollout.Policy) bool {
	now := time.Now()
	return c.spec.Policy.MayStartAt(now) && ofJob.MayStartAt(now)
}

// start submits a job for the nodes that need one, and drives it.
func (c *unattendedCall) start(ctx context.Context) error {
	if !c.DryRun && !c.mayStartNow(c.spec.Policy) {
		c.app.printToStderr("the window is closed; nothing was done")
		return nil
	}
	forecast, leftOut, err := c.narrowToNeedyNodes(ctx)
	if err != nil {
		return err
	}
	if len(forecast.Nodes) == 0 {
		if leftOut == nil {
			c.app.printToStderr("nothing to do")
		}
		return leftOut
	}
	preview, err := c.jobs.Preview(ctx, c.spec)
	if err != nil {
		return err
	}
	review := reviewForecast(ctx, c.app.site.NCN, c.spec, forecast, c.DryRun)
	if c.DryRun {
		return cmp.Or(c.app.runAndPrintDryRun(ctx, c.jobs, preview, review, time.Hour), leftOut)
	}
	schedule, err := job.EstimateSchedule(ctx, preview, time.Minute)
	if err := cmp.Or(review.refusal, err, c.app.blockedScheduleError(schedule), advice.Blocker(forecast)); err != nil {
		return err
	}
	c.app.printJobPreview(c.app.stderr, preview, review)
	c.jobID, err = c.jobs.Submit(ctx, c.spec, job.WithLabels(map[string]string{unattendedLabel: c.Name}))
	if err != nil {
		return err
	}
	submitted, err := c.jobs.Get(ctx, c.jobID)
	if err != nil {
		return err
	}
	if submitted.Labels[unattendedLabel] != c.Name {
		return c.needsPerson("has the same request, and is not of this command; finish it, or cancel it")
	}
	if err := c.drive(ctx, submitted); err != nil || leftOut == nil {
		return err
	}
	c.isReported = false
	return leftOut
}

// narrowToNeedyNodes sets the hosts of the spec, and returns their forecast. leftOut is set if the
// node of this program needs the work too.
func (c *unattendedCall) narrowToNeedyNodes(ctx context.Context) (f *ncn.Forecast, leftOut, err error) {
	s := c.app.site
	hosts, err := c.resolveHosts(ctx, s)
	if err != nil {
		return nil, nil, err
	}
	if c.spec.Hosts, err = c.withoutHeldNodes(ctx, hosts); err != nil || len(c.spec.Hosts) == 0 {
		return &ncn.Forecast{}, nil, err
	}
	c.spec.Role = lifecycle.Role(c.Role)
	if f, err = s.NCN.Preflight(ctx, c.spec); err != nil {
		return nil, nil, err
	}
	c.spec.Hosts = nil
	f.Nodes = slices.DeleteFunc(f.Nodes, func(n ncn.NodeForecast) bool {
		if n.Idle && n.Err == nil {
			return true
		}
		if err := s.NCN.CheckNotLocal(c.spec.Op, n.Node); err != nil {
			leftOut = errorWithAdvice("", err, c.app.formatOriginalCommand()+"   # on another machine")
			return true
		}
		c.spec.Hosts = append(c.spec.Hosts, n.Node)
		return false
	})
	if !slices.ContainsFunc(f.Nodes, func(n ncn.NodeForecast) bool { return n.Role == lifecycle.Worker }) {
		c.narrowPolicyToOneNode()
	}
	return f, leftOut, nil
}

// narrowPolicyToOneNode fits the policy to a night on which no worker needs anything.
func (c *unattendedCall) narrowPolicyToOneNode() {
	p := &c.spec.Policy
	if p.MaxConcurrent > 1 {
		p.MaxUnavailable = cmp.Or(p.MaxUnavailable, rollout.IntOrPercent{Count: p.MaxConcurrent})
		p.MaxConcurrent = 1
	}
}

// withoutHeldNodes leaves out the nodes that a person or a job has cordoned, or that a job holds. A
// node that a job has failed on, or has skipped, waits for a person.
func (c *unattendedCall) withoutHeldNodes(ctx context.Context, hosts []string) ([]string, error) {
	s := c.app.site
	named, err := s.NCN.Hosts(ctx, hosts...)
	if err != nil {
		return nil, err
	}
	outages, err := s.NCN.UnavailableNodes(ctx)
	if err != nil {
		return nil, err
	}
	entries, err := s.NCN.Outages(ctx)
	if err != nil {
		return nil, err
	}
	var rest []string
	for _, h := range named {
		at := slices.IndexFunc(outages, func(o lifecycle.Outage) bool { return o.Host == h.Name && o.By != "" })
		if at >= 0 {
			printSanitizedLine(c.app.stderr, "left out: %s", outages[at])
			continue
		}
		if e := findHolder(entries, h.Name); e != nil {
			printSanitizedLine(c.app.stderr, "left out: %s: %s", h.Name, describeOutage(*e))
			continue
		}
		rest = append(rest, h.Name)
	}
	return rest, nil
}

// drive runs the job until it ends, or until no node runs and none may start before the next call.
func (c *unattendedCall) drive(ctx context.Context, before job.Status) error {
	stop := make(chan struct{})
	stopOnce := sync.OnceFunc(func() { close(stop) })
	defer stopOnce()
	go func() {
		select {
		case <-c.app.terminate:
			stopOnce()
		case <-stop:
		}
	}()
	stopIfResting := func(e lifecycle.Event) {
		isBetweenNodes := e.Type == lifecycle.EventHostEnd || e.Type == lifecycle.EventWait && e.Node == ""
		if isBetweenNodes && c.isResting(ctx) {
			stopOnce()
		}
	}
	jobs := c.jobs.With(lifecycle.WithStop(stop), lifecycle.WithObserver(stopIfResting))
	err := c.app.driveJobWithProgress(ctx, jobs, c.jobID)
	c.isReported = lifecycle.StateOf(err) != "" || err == nil
	if isDrivenElsewhere(err, c.jobID) {
		c.isReported = true
		return err
	}
	isStopped := lifecycle.StateOf(err) == lifecycle.StateOpen && errors.Is(err, lifecycle.Canceled)
	if !isStopped || c.app.isSignaled.Load() || ctx.Err() != nil {
		return c.app.reportJobResult(ctx, c.jobs, c.jobID, err)
	}
	c.isReported = false
	return c.reportRest(ctx, before)
}

// isResting reports whether the job has only nodes that wait for a window or for a person.
func (c *unattendedCall) isResting(ctx context.Context) bool {
	s, err := c.jobs.Get(ctx, c.jobID)
	if err != nil || s.Canceled != "" || s.Halted != "" || countHostsInState(s, job.HostRunning) > 0 {
		return false
	}
	waiting, held := countHostsInState(s, job.HostWaiting), countHostsInState(s, job.HostHeld)
	return held > 0 || waiting > 0 && (s.Paused != "" || !c.mayStartNow(s.Policy))
}

// reportRest ends a call that has left its job open. A window without progress is an error.
func (c *unattendedCall) reportRest(ctx context.Context, before job.Status) error {
	now, err := c.jobs.Get(ctx, c.jobID, job.WithOverview)
	if err != nil {
		return err
	}
	if err := c.checkNotHalted(now); err != nil {
		return err
	}
	if len(listFailedHosts(now)) > 0 {
		return c.needsPerson("has a failed node: %s", formatCause(now.Err(), ""))
	}
	if countHostsInState(now, job.HostDone) == countHostsInState(before, job.HostDone) {
		return c.needsPerson("could start no node in this window: %s", now.WaitReason)
	}
	c.app.printToStderr("the window has closed; job %s goes on in the next one", c.jobID)
	return c.app.printInOutputFormat(now, func() { c.app.printJob(now) })
}
