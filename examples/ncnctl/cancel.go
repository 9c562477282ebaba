package main

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

type cancelCmd struct {
	ID      string `arg:"" name:"run" help:"ID of the run."`
	Because string `help:"Reason for the records." required:"" placeholder:"TEXT"`
}

// Run asks the process that drives the run to end the run. If no process drives the run, Run ends the run here.
func (c *cancelCmd) Run(ctx context.Context, a *app) error {
	what := "cancel " + c.ID
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	before, err := lifecycle.StatusOf(ctx, s.Journal, c.ID)
	if err != nil {
		return failed(what, err, a.command("status"))
	}
	if lifecycle.IsJob(before.Kind) {
		return failed(what, refuse("", "the run is a rollout"), a.command("jobs", "cancel", c.ID, "--because", c.Because))
	}
	show := a.progress(before.Target)
	err = lifecycle.Cancel(ctx, c.ID, ncn.Planner(s.NCN), c.Because, a.drive(s, show)...)
	show.close()
	if err != nil {
		return failed(what, err, a.inRollout(ctx, s, before, err)...)
	}
	one := outcome{Node: before.Target}
	one.journaled(ctx, s, c.ID, nil)
	if one.Result == string(lifecycle.Open) {
		one.Result = "cancel requested"
		a.say("another process drives the run, and ends it at its next safe point")
	}
	all := outcomes{list: []outcome{one}}
	if err := all.write(a, s); err != nil {
		return err
	}
	a.say("next: %s", a.command("explain", c.ID))
	return nil
}
