package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

type showCmd struct {
	jobArg
	Watch bool `short:"w" help:"Follow the job until it ends, and exit with its exit code."`
}

// Help shows examples.
func (*showCmd) Help() string {
	return "For a node, its current state is shown too.\n\n" + formatExamples("show ncn-w001", "show ID --watch")
}

// Run shows a job, or a node and its job.
func (c *showCmd) Run(ctx context.Context, a *app, s *site.Site, jobs *job.Service) error {
	id, host, err := c.locateJob(ctx, a, jobs)
	if err == nil && c.Watch {
		return a.watchJob(ctx, jobs, id)()
	}

	var view struct {
		*job.Status
		Node *ncn.NodeState `json:"node,omitempty"`
		advice.Text
	}
	if errors.Is(err, lifecycle.NotFound) && !c.Watch { // a node may have had no job yet
		host = c.Job
	}
	if host != "" { // a job's host is not always a node
		if states, _ := s.NCN.NodeStates(ctx, host); len(states) == 1 {
			view.Node = &states[0]
		}
	}
	if err != nil && view.Node == nil {
		return err
	}

	var status job.Status
	if id != "" {
		if status, err = jobs.Get(ctx, id, job.WithSteps); err != nil {
			return err
		}
		view.Status = &status
	}

	view.Text = a.adviseOnView(ctx, status, view.Node)
	return a.printInOutputFormat(view, func() {
		if view.Node != nil {
			a.printNode(*view.Node)
		}
		if view.Status != nil {
			a.printJob(*view.Status)
			a.printSteps(*view.Status, host)
		}
		printAdvice(a.stdout, view.Text)
	})
}

// adviseOnView returns the advice for a job and a node, without the hints that the view already
// shows. status may be zero, and node may be nil.
func (a *app) adviseOnView(ctx context.Context, status job.Status, node *ncn.NodeState) advice.Text {
	help := a.renderAdvice(status)
	if status.Owner != "" && status.Paused == "" {
		help.Next = slices.Insert(help.Next, 0, a.suggest("show", status.ID, "--watch"))
	}
	if node != nil && !isInChargeOfHost(status, node.Node) {
		repairs := a.renderAdvice(job.Status{Advice: a.site.NCN.AdviseRepairs(ctx, *node)})
		help.Hints = append(help.Hints, repairs.Hints...)
		help.Next = slices.Concat(repairs.Next, help.Next)
		help.Alternatives = append(help.Alternatives, repairs.Alternatives...)
	}
	if node != nil {
		help = withoutProblemsOf(*node, help)
	}
	help.Hints = slices.DeleteFunc(help.Hints, func(h string) bool { return strings.Contains(status.WaitReason, h) })
	if len(help.Details)+len(help.Alternatives) > 0 {
		help = help.WithNext(a.suggest("nodes"))
	}
	help.Next = append([]advice.Command{}, help.Next...) // encode as [] rather than null
	return help
}

// isInChargeOfHost reports whether the job or its advice takes care of the host's problems.
func isInChargeOfHost(s job.Status, host string) bool {
	return s.State == lifecycle.StateOpen || hasRemedy(s, job.RemedyOtherProgram) ||
		slices.ContainsFunc(s.Advice, func(a job.Advice) bool { return a.Host == host })
}

// watchJob follows a job that another process runs, until the job ends or the user stops the
// command.
func (a *app) watchJob(ctx context.Context, jobs *job.Service, id string) jobEnding {
	ticker := time.NewTicker(cmp.Or(jobs.PollInterval, rollout.DefaultPollInterval))
	defer ticker.Stop()
	fail := func(err error) jobEnding {
		return func() error { return errorWithAdvice(err, a.formatNcnctlCommand("show", id, "--watch")) }
	}
	report := func(err error) jobEnding {
		return func() error { return a.reportJobResult(ctx, jobs, id, err) }
	}
	const watchStopped = "only the watch was stopped, not job %s"

	shown := map[string]string{}
	for {
		status, err := jobs.Get(ctx, id, job.WithSteps)
		switch {
		case ctx.Err() != nil: // the status may be incomplete
			return fail(lifecycle.KindOf(ctx.Err()).Errorf(watchStopped, id))
		case err != nil:
			return fail(err)
		}
		a.printJobStatusChanges(shown, status)
		if status.State != lifecycle.StateOpen {
			return report(nil)
		}
		if status.NeedsHandover && countHostsInState(status, job.HostRunning) == 0 {
			return report(lifecycle.Precondition.Errorf("%s", status.WaitReason))
		}
		select {
		case <-a.stop:
			if a.pauseOwnJob.Load() != nil {
				a.stderr.printf("waiting until the process that runs the job is at a safe point, and has " +
					"finished the nodes that are erased, off or outside etcd; Ctrl-C again ends only this wait")
			}
			return fail(lifecycle.Canceled.Errorf(watchStopped, id))
		case <-ctx.Done():
		case <-ticker.C:
		}
	}
}

// printJobStatusChanges prints the lines of a status that differ from those shown before, and
// records them.
func (a *app) printJobStatusChanges(shown map[string]string, status job.Status) {
	update := func(name, text string) {
		if text != shown[name] && text != "" && !a.Quiet {
			a.stderr.printf("%s %s %s", time.Now().Format(time.TimeOnly), name, text)
		}
		shown[name] = text
	}
	for _, h := range status.Hosts {
		update(h.Name, joinNonEmpty(": ", joinNonEmpty(" ", labelHostState(status, h.State), formatStepProgress(h)),
			describeHostProgress(h)))
		update(h.Name+" waiting for", firstLine(h.Blocker))
	}
	update("owner:", describeOwner(status))
	update("not starting more nodes:", advice.WithLimitFlag(status.WaitReason))
}

// printJob prints a job with one row for each host.
func (a *app) printJob(s job.Status) {
	a.stdout.printf("Job %s: %s, %s; %s", s.ID, s.Operation, s.Activity, formatHostStateCounts(s))
	a.stdout.printf("%s", a.formatClusterAndImage(s))
	a.stdout.printf("Started %s by %s, last record %s",
		formatTime(s.Began), cmp.Or(s.Actor, "-"), formatTime(s.Updated))
	a.stdout.printField("Owner", describeOwner(s))
	a.stdout.printField("Paused", s.Paused)
	a.stdout.printField("Canceled", s.Canceled)
	if countHostsInState(s, job.HostWaiting) > 0 {
		a.stdout.printField("Halted", s.Halted)
	}
	a.stdout.printField("Not starting more nodes", advice.WithLimitFlag(s.WaitReason))
	a.stdout.printBlankLine()
	rows := [][]string{{"NODE", "STATE", "TRIES", "STEPS", "TIME", "MESSAGE"}}
	for _, h := range s.Hosts {
		elapsed := ""
		if !h.Started.IsZero() && !h.Ended.IsZero() {
			elapsed = formatDuration(h.Ended.Sub(h.Started))
		}
		rows = append(rows, []string{
			h.Name, labelHostState(s, h.State), strconv.Itoa(h.Attempts), formatStepProgress(h), elapsed,
			describeHostProgress(h),
		})
	}
	a.stdout.printTable(rows)
	for _, h := range s.Hosts {
		if h.Blocker != "" {
			a.stdout.printf("%s is waiting for %s", h.Name, firstLine(h.Blocker))
		}
		printLosses(a.stdout, "", h.Name, advice.Losses(h))
	}
}

// labelHostState returns the label for a node's state. A running node in an interrupted job is
// shown as interrupted.
func labelHostState(s job.Status, state job.HostState) string {
	if state == job.HostRunning && s.Activity == job.ActivityInterrupted {
		return s.Activity
	}
	return string(state)
}

// describeOwner returns "" for a job that has ended.
func describeOwner(s job.Status) string {
	if s.State != lifecycle.StateOpen || s.Owner != "" {
		return s.Owner
	}
	return joinNonEmpty("; the last was ", "none", s.LastOwner)
}

// printSteps prints the steps of the named node, or of the job's only node.
func (a *app) printSteps(s job.Status, host string) {
	for _, h := range s.Hosts {
		isSelected := h.Name == host || len(s.Hosts) == 1
		if len(h.Steps) == 0 || !isSelected {
			continue
		}
		rows := [][]string{{"#", "STEP", "STATE", "MESSAGE"}}
		for i, step := range h.Steps {
			what := firstLine(cmp.Or(step.Message, step.Summary))
			label := step.Label()
			if step.Running {
				label = labelHostState(s, job.HostRunning)
			}
			rows = append(rows, []string{strconv.Itoa(i + 1), step.ID, label, what})
		}
		a.stdout.printBlankLine()
		a.stdout.printTable(rows)
	}
}

func (a *app) formatClusterAndImage(s job.Status) string {
	if s.Image == "" {
		return "Cluster: " + a.site.File.Cluster
	}
	return "Cluster: " + a.site.File.Cluster + "; image: " + s.Image
}

func jobHostNames(s job.Status) (names []string) {
	for _, h := range s.Hosts {
		names = append(names, h.Name)
	}
	return names
}

// jobNodeNames is like jobHostNames, but omits post-upgrades and the phases that run once per job.
func jobNodeNames(s job.Status) []string {
	return slices.DeleteFunc(jobHostNames(s), func(host string) bool {
		return rollout.IsJobPhase(host) || host == ncn.PostStorage || host == ncn.PostKubernetes
	})
}

func countHostsInState(s job.Status, state job.HostState) (n int) {
	for _, h := range s.Hosts {
		if h.State == state {
			n++
		}
	}
	return n
}

// formatHostStateCounts returns a text such as "2 done, 1 waiting".
func formatHostStateCounts(s job.Status) string {
	var states []job.HostState
	var parts []string
	for _, h := range s.Hosts {
		if !slices.Contains(states, h.State) {
			states = append(states, h.State)
			parts = append(parts, fmt.Sprint(countHostsInState(s, h.State), " ", labelHostState(s, h.State)))
		}
	}
	return strings.Join(parts, ", ")
}

// formatStepProgress returns a text such as "7/32", or "" for a host without a run.
func formatStepProgress(h job.HostStatus) string {
	if len(h.Steps) == 0 {
		return ""
	}
	return fmt.Sprintf("%d/%d", h.Step, len(h.Steps))
}

// describeHostProgress returns a running node's current step, or else the node's message. A failure
// is shown immediately, even while the cleanup steps are still running.
func describeHostProgress(h job.HostStatus) string {
	if h.State == job.HostRunning {
		if h.FailedStep != "" {
			return "FAILED, cleaning up: " + firstLine(h.Message)
		}
		for _, step := range h.Steps {
			if step.Running {
				return step.ID + ": " + step.Summary
			}
		}
	}
	return strings.Replace(firstLine(h.Message), h.Name+": ", "", 1)
}
