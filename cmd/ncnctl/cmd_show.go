package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

type showCmd struct {
	jobArg
	Watch bool `short:"w" help:"Follow the job until it ends, and exit with its exit code."`
}

// Help shows examples.
func (*showCmd) Help() string {
	return "If you name a node, shows its current state and its job. --verbose lists every step.\n\n" +
		formatExamples("show ncn-w001", "show ID --watch")
}

// showView is the output of the show command.
type showView struct {
	*job.Status
	Node *ncn.NodeState `json:"node,omitempty"`
	advice.Text
}

// Run shows a job, or a node and its job.
func (c *showCmd) Run(ctx context.Context, a *app, jobs *job.Service) error {
	id, host, locateErr := c.locateJob(ctx, a, jobs)
	if c.Watch {
		if locateErr != nil {
			return locateErr
		}
		report := a.watchJob(ctx, jobs, id)
		return report()
	}

	var view showView
	if errors.Is(locateErr, lifecycle.NotFound) { // a node may have had no job yet
		host = c.Job
	}
	if host != "" {
		if node, ok := a.readNodeState(ctx, host); ok {
			if len(node.Problems) > 0 {
				id = cmp.Or(node.Problems[0].Soak, id)
			}
			view.Node = &node
		}
	}
	if locateErr != nil && view.Node == nil {
		return locateErr
	}

	var status job.Status
	if id != "" {
		var err error
		if status, err = jobs.Get(ctx, id, job.WithSteps); err != nil {
			return err
		}
		view.Status = &status
	}
	if view.Node != nil && status.State != lifecycle.StateOpen && !hasStarted(findHost(status, host)) {
		status, view.Status = job.Status{}, nil // the job has nothing to do with the node's state
	}

	view.Text = a.adviseOnView(ctx, status, view.Node)
	return a.printInOutputFormat(view, func() {
		if view.Node != nil {
			a.printNode(ctx, *view.Node)
		}
		if view.Status != nil {
			a.printJob(*view.Status, host)
		}
		if view.Status != nil && !view.IsEmpty() {
			a.stdout.printBlankLine()
		}
		printAdvice(a.stdout, view.Text)
	})
}

// adviseOnView returns the advice for a job and a node, without the hints that the view already
// shows. status may be zero, and node may be nil.
func (a *app) adviseOnView(ctx context.Context, status job.Status, node *ncn.NodeState) advice.Text {
	help := a.renderAdvice(withoutAdviceInWaitReason(status))
	if node != nil {
		help = withoutProblemsOf(*node, a.adviseOnNode(ctx, *node, status, help))
		if mayNeedManualPowerOn(*node) && status.Owner == "" {
			help.Hints = append(help.Hints, "Check the node's console. If it is off, turn it on by hand.")
		}
	}
	if status.Owner != "" && status.Paused == "" {
		at := 0
		awaitsOperator := func(h job.HostStatus) bool { return h.FailedSoak != "" || h.State == job.HostHeld }
		awaitsOtherJob := slices.ContainsFunc(status.Advice, func(a job.Advice) bool { return a.Job != "" })
		if awaitsOtherJob || slices.ContainsFunc(status.Hosts, awaitsOperator) { // watching alone would not end
			at = len(help.Next)
		}
		help.Next = slices.Insert(help.Next, at, a.suggest("show", status.ID, "--watch"))
	}

	help = help.WithNext(advice.Command{})
	help.Next = append([]advice.Command{}, help.Next...) // encode as [] rather than null
	return help
}

// withoutAdviceInWaitReason drops the advice to use another program if the job is waiting for that
// program, because its wait reason then has the same cause.
func withoutAdviceInWaitReason(s job.Status) job.Status {
	if s.NotableWait() != "" && s.Owner == "" {
		isOtherProgram := func(a job.Advice) bool { return a.Remedy == job.RemedyOtherProgram }
		s.Advice = slices.DeleteFunc(slices.Clone(s.Advice), isOtherProgram)
	}
	return s
}

// adviseOnNode returns the advice for a node's page. It includes jobHelp, the advice for the job s,
// only if that job has unfinished work on the node.
func (a *app) adviseOnNode(ctx context.Context, n ncn.NodeState, s job.Status, jobHelp advice.Text) advice.Text {
	h := findHost(s, n.Node)
	isOpen := s.State == lifecycle.StateOpen
	isUnfinished := hasStarted(h) && h.State != job.HostDone && h.State != job.HostSkipped
	isTakenCareOf := isUnfinished && (isOpen || hasRemedy(s, job.RemedyOtherProgram))
	if isTakenCareOf || slices.ContainsFunc(s.Advice, func(a job.Advice) bool { return a.Host == n.Node }) {
		return jobHelp // any other command would conflict with the job, or repeat its advice
	}

	help := a.renderAdvice(job.Status{Advice: a.site.NCN.AdviseRepairs(ctx, n)})
	if isUnfinished { // repair the node, and then continue the job
		jobHelp.Hints = append(jobHelp.Hints, help.Hints...)
		jobHelp.Next = append(help.Next, jobHelp.Next...)
		jobHelp.Alternatives = append(jobHelp.Alternatives, help.Alternatives...)
		return jobHelp
	}

	// The job has no work to finish here, so its advice would be about other nodes.
	isReserved := isOpen && h.State == job.HostWaiting
	if isReserved && len(help.Next) > 0 {
		help.Next = slices.Insert(help.Next, 0, a.suggestFor("to make the job release the node", "pause", s.ID, n.Node))
	}
	if n.Power == power.Off || mayNeedManualPowerOn(n) {
		help.Next = append(help.Next, a.suggestFor("once the node has booted", "doctor"))
	}
	if s.ID != "" && s.State != lifecycle.StateDone && s.Owner == "" { // the job is waiting for an operator
		help.Details = append(help.Details, a.suggest("show", s.ID))
	}
	return help
}

// mayNeedManualPowerOn reports whether to advise turning a node on by hand: it does not respond,
// its power state is unknown, and booting it cannot erase anything.
func mayNeedManualPowerOn(n ncn.NodeState) bool {
	isUnreachable := n.Reachability == ncn.NodeUnreachable || n.Reachability == ncn.NodeAlive
	needsRepair := func(p ncn.Problem) bool { return p.Repair != ncn.OpUnlock && p.Repair != ncn.OpUncordon }
	mayErase := n.Role == lifecycle.Storage || n.Errors["installer"] != ""
	return isUnreachable && n.Power == "" && !mayErase && !slices.ContainsFunc(n.Problems, needsRepair)
}

// findHost returns a host of a job. One that the job does not include counts as skipped.
func findHost(s job.Status, name string) job.HostStatus {
	if i := slices.IndexFunc(s.Hosts, func(h job.HostStatus) bool { return h.Name == name }); i >= 0 {
		return s.Hosts[i]
	}
	return job.HostStatus{State: job.HostSkipped}
}

// hasStarted reports whether a job has attempted, refused or deferred the host.
func hasStarted(h job.HostStatus) bool {
	return h.Attempts > 0 || h.State.IsFailure() || h.State == job.HostDeferred
}

// printJob prints a job's status for "show", with the progress of the named node, or of the job's
// only node.
func (a *app) printJob(s job.Status, host string) {
	out := a.stdout
	out.printf("%s", formatJobSummary(s))
	out.printf("%s", a.formatClusterAndImage(s))
	out.printf("Started %s by %s; updated %s", formatTime(s.Began), cmp.Or(s.Actor, "-"), formatTime(s.Updated))
	out.printField("Owner", describeOwner(s))
	printRebootedNodes(out, s)
	printWhyJobStopped(out, s)
	if s.TakingTurns {
		out.printField("Taking turns", s.WaitReason)
	}
	if s.TimeLeft > 0 {
		out.printField("Time left", "about "+formatDuration(time.Duration(s.TimeLeft)))
	}
	if s.Overdue {
		out.printf("Taking longer than usual")
	}

	if len(s.Hosts) == 1 {
		host = s.Hosts[0].Name
	} else {
		out.printBlankLine()
		printHostTable(out, s.Hosts, host)
	}
	for _, h := range s.Hosts {
		if h.Name == host {
			out.printBlankLine()
			a.printHostProgress(s, h)
		}
		if h.Blocker != "" {
			out.printf("%s is waiting for %s", h.Name, firstLine(h.Blocker))
		}
		if host == "" || h.Name == host {
			out.printField("Rescue copy of "+h.Name, strings.Join(h.RescueCopies, ", "))
		}
		printLosses(out, "", h.Name, advice.Losses(h))
	}
}

// printHostProgress prints a node's state, its phases or with --verbose its steps, and its message.
func (a *app) printHostProgress(s job.Status, h job.HostStatus) {
	out := a.stdout
	out.printf("%s: %s", h.Name, h.DisplayState)
	if a.Verbose {
		printSteps(out, h)
	} else {
		printPhases(out, s, h)
		h.Message = advice.WithStepNames(h.Message, h.Steps)
	}

	message := firstLine(h.Message)
	switch stuck := describeStuckDrain(h.Err()); {
	case stuck != nil:
		printCause(out, stuck)
	case h.State.IsFailure() || h.FailedStep != "":
		printCause(out, splitCause(trimWaiverNotes(h.Message, h.Err())))
	case h.Idle:
		out.printParagraph("  %s", describeHostProgress(h))
	case message != "":
		out.printParagraph("  %s", message)
	}
}

func printPhases(out *console, s job.Status, h job.HostStatus) {
	checklist := checklistView{out: out}
	isRunning := h.State == job.HostRunning && s.Owner != ""
	for _, p := range groupIntoPhases(listBegunSteps(h), stepid.NewPhaser(s.Spec)) {
		last := p.steps[len(p.steps)-1]
		switch {
		case isRunning && last.outcome == "":
			out.printLines(checklist.formatRow("", p.title, formatDuration(p.duration(time.Now()))))
			out.printLines(checklist.formatDetail(p.describeStep()))
		case p.isWorthShowing():
			out.printLines(checklist.formatRow(p.outcome(), p.title, p.describeEnd()))
		}
		for _, step := range p.steps {
			checklist.printWarning(h.Name, step, h.FailedStep != "")
		}
	}
}

func printSteps(out *console, h job.HostStatus) {
	if len(h.Steps) == 0 {
		return
	}

	rows := [][]string{{"#", "STEP", "STATE", "MESSAGE"}}
	for i, step := range h.Steps {
		label := step.Label()
		if step.Running {
			label = h.DisplayState
		}
		message := firstLine(cmp.Or(step.Message, step.Summary))
		if step.ID == h.FailedStep { // the cause follows the table
			message = step.Summary
		}
		rows = append(rows, []string{strconv.Itoa(i + 1), step.ID, label, message})
	}
	out.printTable(rows)
}

// describeOwner returns "" for a job that has ended.
func describeOwner(s job.Status) string {
	if s.State != lifecycle.StateOpen || s.Owner != "" {
		return s.Owner
	}
	return joinNonEmpty("; last owner: ", "none", s.LastOwner)
}

func (a *app) formatClusterAndImage(s job.Status) string {
	if s.Image == "" {
		return "Cluster: " + a.site.File.Cluster
	}
	return "Cluster: " + a.site.File.Cluster + "; image: " + s.Image
}
