package main

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// watchJob follows a job that another process runs, until the job ends or the user stops the
// command. It uses the same display as the command that runs a job.
func (a *app) watchJob(ctx context.Context, jobs *job.Service, id string) jobEnding {
	ticker := time.NewTicker(cmp.Or(jobs.PollInterval, rollout.DefaultPollInterval))
	defer ticker.Stop()
	display := a.startDisplay()
	defer display.close()
	fail := func(err error) jobEnding {
		return func() error { return errorWithAdvice(err, a.formatNcnctlCommand("show", id, "--watch")) }
	}
	report := func(err error) jobEnding {
		return func() error { return a.reportJobResult(ctx, jobs, id, err) }
	}
	const watchStopped = "stopped watching; job %s is not affected"

	var shown job.Status
	for {
		status, err := jobs.Get(ctx, id, job.WithSteps)
		switch {
		case ctx.Err() != nil: // the status may be incomplete
			return fail(lifecycle.KindOf(ctx.Err()).Errorf(watchStopped, id))
		case err != nil:
			return fail(err)
		}
		display.heading = a.formatHeading(status)
		display.readJob = func(string) job.Status { return job.Status{Kind: status.Kind, Spec: status.Spec} }
		for _, e := range listEventsBetween(shown, status) {
			display.handleEvent(e)
		}
		if status.Activity == job.ActivityInterrupted && shown.Activity != status.Activity {
			a.stderr.printParagraph("The job was interrupted. Unless a server takes it over, run:")
			a.stderr.printCommand(a.formatNcnctlCommand("continue", id))
		}
		shown = status

		if status.State != lifecycle.StateOpen {
			return report(nil)
		}
		if status.NeedsHandover && countHostsInState(status, job.HostRunning) == 0 {
			return report(lifecycle.Precondition.Errorf("%s", status.WaitReason))
		}
		select {
		case <-a.stop:
			if a.pauseOwnJob.Load() != nil {
				a.stderr.printParagraph("Waiting for the process that runs the job to reach a safe point. %s "+
					"Press Ctrl-C again to stop waiting.", a.describeSafePoint())
			}
			return fail(lifecycle.Canceled.Errorf(watchStopped, id))
		case <-ctx.Done():
		case <-ticker.C:
		}
	}
}

// listEventsBetween returns the events that lead from one status of a job to a later one. before is
// zero at first.
func listEventsBetween(before, now job.Status) (events []lifecycle.Event) {
	if before.ID == "" {
		events = append(events, lifecycle.Event{Type: lifecycle.EventJob, Time: now.Began})
	}
	earlier := map[string]job.HostStatus{}
	for _, h := range before.Hosts {
		earlier[h.Name] = h
	}
	for _, h := range now.Hosts {
		for _, e := range listHostEvents(earlier[h.Name], h, len(now.Hosts) == 1) {
			e.Node, e.Run = h.Name, cmp.Or(h.Run, h.Name)
			events = append(events, e)
		}
	}
	events = append(events, lifecycle.Event{Type: lifecycle.EventWait, Time: time.Now(), Detail: describeJobWait(now)})

	for i := range events {
		events[i].Job, events[i].Total = now.ID, len(now.Hosts)
	}
	return events
}

// describeJobWait says why an open job starts no nodes, or returns "".
func describeJobWait(s job.Status) string {
	var reasons []string
	if s.State == lifecycle.StateOpen && s.Owner == "" {
		reasons = append(reasons, joinNonEmpty("; last owner: ", "no process is running the job", s.LastOwner))
	}
	if s.WaitReason != "" {
		reasons = append(reasons, "not starting more nodes: "+withLimitFlag(s.WaitReason, s.SuggestedLimit))
	}
	return strings.Join(reasons, "; ")
}

func listHostEvents(before, now job.HostStatus, isOnlyHost bool) (events []lifecycle.Event) {
	isRunning, wasRunning := now.State == job.HostRunning, before.State == job.HostRunning
	isPending := now.State == job.HostWaiting || now.State == job.HostHeld
	isSameAttempt := before.Attempts == now.Attempts
	hasEndedBefore := !isRunning && isSameAttempt && before.State == now.State
	switch {
	case isPending && wasRunning:
		return []lifecycle.Event{
			{Type: lifecycle.EventHostEnd, Time: time.Now(), Outcome: lifecycle.OutcomeInterrupted},
		}
	case isPending, hasEndedBefore:
		return nil
	case !wasRunning || !isSameAttempt:
		events = append(events, lifecycle.Event{Type: lifecycle.EventHost, Time: now.Started})
		before = job.HostStatus{}
	}

	isHistory := before.Name == "" && now.State == job.HostDone && !isOnlyHost
	if !isHistory {
		events = append(events, listStepEvents(listBegunSteps(before), listBegunSteps(now))...)
	}
	if isRunning {
		wait := lifecycle.Event{Type: lifecycle.EventWait, Time: time.Now()}
		if now.Blocker != "" {
			wait.Detail = "waiting for " + firstLine(now.Blocker)
		}
		return append(events, wait)
	}

	end := lifecycle.Event{
		Type: lifecycle.EventHostEnd, Time: cmp.Or(now.Ended, time.Now()), Detail: now.Message,
		Outcome: lifecycle.Outcome(now.State), Duration: lifecycle.Duration(durationOfHost(now)),
	}
	if now.Idle {
		end.Outcome = lifecycle.OutcomeUnchanged
	}
	if now.State.IsFailure() {
		end.Outcome, end.State = lifecycle.OutcomeFailed, lifecycle.State(now.State)
	}
	return append(events, end)
}

func listStepEvents(before, now []stepProgress) (events []lifecycle.Event) {
	for _, step := range now {
		i := slices.IndexFunc(before, func(old stepProgress) bool { return old.id == step.id })
		if i < 0 {
			events = append(events, lifecycle.Event{
				Type: lifecycle.EventStep, Time: step.start, Step: step.id, Summary: step.summary,
			})
		}
		hadEnded := i >= 0 && before[i].outcome != ""
		if step.outcome != "" && !hadEnded {
			events = append(events, lifecycle.Event{
				Type: lifecycle.EventResult, Time: step.end, Step: step.id, Outcome: step.outcome,
				ErrorKind: step.errorKind, Detail: step.message, Warning: step.isWarning,
			})
		}
	}
	return events
}
