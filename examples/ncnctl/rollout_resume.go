package main

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

type rolloutResumeCmd struct {
	ID         string `arg:"" name:"rollout" help:"ID of the rollout."`
	Because    string `help:"Reason for the records." default:"resumed" placeholder:"TEXT"`
	KeepPaused bool   `help:"Finish the hosts that have started, and leave the rollout paused."`
	OutFile    string `help:"New file of hosts that are out, instead of the one that the rollout started with." type:"path" placeholder:"FILE"`
}

// Help says what stops the run.
func (*rolloutResumeCmd) Help() string { return stopHelp("rollout resume") }

// Run ends the pause of the rollout, if there is one, and drives the rollout unless another process does. Run asks for no
// confirmation, because the user confirmed the rollout when the rollout began.
func (c *rolloutResumeCmd) Run(ctx context.Context, a *app) error {
	what := "resume " + c.ID
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	v, err := viewRollout(ctx, s, c.ID, nil)
	if err != nil {
		return failed(what, err, a.command("status"))
	}
	if c.OutFile != "" {
		err := a.jobs(s, nil).Update(ctx, c.ID, func(job *rollout.Job) error { setOutFile(job, c.OutFile); return nil })
		if err != nil {
			return failed(what, err)
		}
	}
	ended := v.Paused != "" && !c.KeepPaused
	if ended {
		if err := a.control(s, c.ID).Resume(ctx, c.Because); err != nil {
			return failed(what, err)
		}
		a.say("the pause has ended: it was requested %s", clean(v.Paused))
	}
	err = a.driveRollout(ctx, s, c.ID)
	switch state := lifecycle.StateOf(err); {
	case isHeld(err) && ended:
		a.say("another process runs the rollout, and continues it")
		a.say("next: %s", a.command("jobs", "watch", c.ID))
		return nil
	case err != nil && state == "": // it was not taken up
		return failed(what, err)
	}
	return a.endRollout(ctx, s, c.ID, what, err)
}
