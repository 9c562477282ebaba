package main

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

type resumeCmd struct {
	ID string `arg:"" name:"run" optional:"" help:"ID of the run. Default: all unfinished runs, oldest first."`
}

// Help says what stops the run.
func (*resumeCmd) Help() string { return stopHelp("resume") }

// Run continues runs where they stopped. Run asks for no confirmation, because the user confirmed each run when the run began.
// Each run is for another node, so Run continues the others when one fails.
func (c *resumeCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	if c.ID != "" {
		status, err := lifecycle.StatusOf(ctx, s.Journal, c.ID)
		if err != nil {
			return failed("resume "+c.ID, err, a.command("status"))
		}
		if lifecycle.IsJob(status.Kind) {
			return failed("resume "+c.ID, refuse("", "the run is a rollout"), a.command("rollout", "resume", c.ID))
		}
		return c.resume(ctx, a, s, []lifecycle.Status{status})
	}
	open, err := site.OpenRuns(ctx, s.Journal, func(id string, err error) {
		a.say("skipped: run %s cannot be read: %s", clean(id), clean(reason(err)))
	})
	if err != nil {
		return failed("resume", err)
	}
	if len(open) == 0 {
		a.say("no run is unfinished")
		if a.Output == "table" {
			return nil
		}
	}
	return c.resume(ctx, a, s, open)
}

// rolloutsOf splits open runs into rollouts and others. rolloutsOf leaves out the runs that belong to a rollout, because only
// the rollout can continue them under its policy.
func rolloutsOf(open []lifecycle.Status) (rollouts, others []lifecycle.Status) {
	for _, status := range open {
		hasIt := func(r lifecycle.Status) bool {
			return lifecycle.IsJob(r.Kind) && status.Run == rollout.RunID(r.Run, status.Target)
		}
		switch {
		case lifecycle.IsJob(status.Kind):
			rollouts = append(rollouts, status)
		case !slices.ContainsFunc(open, hasIt):
			others = append(others, status)
		}
	}
	return rollouts, others
}

// inRollout returns the command that continues a run which is part of an open rollout, after an error of resuming or canceling the run
// alone: only the rollout may know its steps. inRollout returns nothing if another process has the run.
func (a *app) inRollout(ctx context.Context, s *site.Site, run lifecycle.Status, err error) []string {
	in := rolloutOf(ctx, s, run)
	if err == nil || isHeld(err) || in.State != lifecycle.Open {
		return nil
	}
	return []string{a.command("rollout", "resume", in.Run)}
}

func (c *resumeCmd) resume(ctx context.Context, a *app, s *site.Site, open []lifecycle.Status) error {
	var names []string
	var rollouts []lifecycle.Status
	if c.ID == "" {
		rollouts, open = rolloutsOf(open)
	}
	for _, status := range open {
		names = append(names, status.Target)
	}
	show := a.progress(names...)
	var all outcomes
	for _, status := range open {
		one := outcome{Node: status.Target, Run: status.Run, Result: notBegun}
		if a.stopped() || ctx.Err() != nil {
			one.Done, one.Total = count(status)
			all.add(one, nil)
			continue
		}
		err := lifecycle.Resume(ctx, status.Run, ncn.Planner(s.NCN), a.drive(s, show)...)
		one.Result = verdict(err)
		if err != nil {
			one.Error = reason(err)
		}
		one.journaled(ctx, s, status.Run, err)
		if err != nil && all.err != nil { // the first is told at the end
			a.say("ncnctl: resume %s: %s: %s", clean(status.Run), verdict(err), clean(reason(err)))
		}
		all.add(one, failed("resume "+status.Run, err, a.inRollout(ctx, s, status, err)...))
	}
	for _, r := range rollouts { // each is a decision of its own
		a.say("rollout %s is unfinished; to continue it: %s", r.Run, a.command("rollout", "resume", r.Run))
		all.add(outcome{Node: "-", Run: r.Run, Result: leftOpen},
			failed("resume", refuse("", "rollout %s is unfinished, and has a resume command of its own", r.Run), a.command("rollout", "resume", r.Run)))
	}
	show.close()
	return all.show(a, s, func([]string) string { return a.command("resume") })
}
