package main

import (
	"context"
	"errors"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// because has the flag with the reason of a request, for the records.
type because struct {
	Because string `help:"Reason for the records." required:"" placeholder:"TEXT"`
}

// control returns the control that sends requests to a rollout. Any process may drive the rollout.
func (a *app) control(s *site.Site, id string) rollout.Control {
	return rollout.Control{Rollout: id, Journal: s.Journal, Actor: a.Actor}
}

// asking sends a request to a rollout with ask, and tells the user what follows from the request.
func (a *app) asking(id, what, follows string, ask func(c rollout.Control) error, next ...string) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	err = ask(a.control(s, id))
	switch {
	case errors.As(err, new(*failure)):
		return err
	case err != nil:
		return failed(what+" "+id, err, a.command("status"))
	}
	a.say("requested: %s", follows)
	if len(next) > 0 {
		a.say("next: %s", a.command(next...))
	}
	return nil
}

type jobsPauseCmd struct {
	jobID
	because
}

// Run pauses the rollout.
func (c *jobsPauseCmd) Run(ctx context.Context, a *app) error {
	return a.asking(c.ID, "pause", "no new host starts; running hosts continue", func(ask rollout.Control) error {
		return ask.Pause(ctx, c.Because)
	}, "jobs", "unpause", c.ID)
}

type jobsUnpauseCmd struct {
	jobID
	unpausing
}

// unpausing has the flag of the commands that end a pause.
type unpausing struct {
	Because string `help:"Reason for the records." default:"the pause is over" placeholder:"TEXT"`
}

// Run ends the pause of the rollout. Run does not drive the rollout.
func (c *jobsUnpauseCmd) Run(ctx context.Context, a *app) error {
	return a.asking(c.ID, "unpause", "hosts start again, if a process runs the rollout", func(ask rollout.Control) error {
		return ask.Resume(ctx, c.Because)
	}, "jobs", "watch", c.ID)
}

// jobHosts has the arguments and the flag of the commands about hosts of a rollout.
type jobHosts struct {
	jobID
	Hosts []string `arg:"" name:"host" help:"Names of the rollout's nodes."`
	because
}

// each sends one request for each host. If a request is refused, each still sends the others.
func (c *jobHosts) each(a *app, what, follows string, ask func(c rollout.Control, host string) error) error {
	return a.asking(c.ID, what, follows, func(ctl rollout.Control) error {
		var first error
		asked := 0
		for _, host := range c.Hosts {
			err := ask(ctl, host)
			switch {
			case err == nil:
				asked++
				a.say("%s %s: requested", what, clean(host))
				continue
			case first == nil:
				first = err
			}
			a.say("%s %s: %s", what, clean(host), clean(reason(err)))
		}
		if first != nil && asked > 0 {
			return &failure{what: what + " " + c.ID, err: first, next: []string{a.command("jobs", "show", c.ID)}, code: exitPartly}
		}
		return first
	})
}

type jobsHoldCmd struct{ jobHosts }

// Run holds hosts, so that the rollout does not begin them.
func (c *jobsHoldCmd) Run(ctx context.Context, a *app) error {
	return c.each(a, "hold", strings.Join(c.Hosts, ", ")+" is not started until it is unheld or skipped", func(ask rollout.Control, host string) error {
		return ask.Hold(ctx, host, c.Because)
	})
}

type jobsUnholdCmd struct{ jobHosts }

// Run ends the hold of hosts.
func (c *jobsUnholdCmd) Run(ctx context.Context, a *app) error {
	return c.each(a, "unhold", strings.Join(c.Hosts, ", ")+" can start again", func(ask rollout.Control, host string) error {
		return ask.Unhold(ctx, host, c.Because)
	})
}

type jobsSkipCmd struct{ jobHosts }

// Run makes the rollout go on without these hosts.
func (c *jobsSkipCmd) Run(ctx context.Context, a *app) error {
	return c.each(a, "skip", "the rollout goes on without "+strings.Join(c.Hosts, ", "), func(ask rollout.Control, host string) error {
		return ask.Skip(ctx, host, c.Because)
	})
}

type jobsCancelCmd struct {
	jobID
	because
}

// Run asks the process that drives the rollout to end the rollout. If no process drives the rollout, Run ends the rollout here.
func (c *jobsCancelCmd) Run(ctx context.Context, a *app) error {
	what := "cancel " + c.ID
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	if err := a.control(s, c.ID).Cancel(ctx, c.Because); err != nil {
		return failed(what, err, a.command("status"))
	}
	return a.endCanceled(ctx, s, c.ID, what)
}

// endCanceled ends a canceled rollout here, unless another process drives the rollout.
func (a *app) endCanceled(ctx context.Context, s *site.Site, id, what string) error {
	err := a.driveRollout(ctx, s, id)
	switch {
	case a.endedElsewhere(err):
		a.say("next: %s", a.command("jobs", "watch", id))
		return nil
	case lifecycle.StateOf(err) == lifecycle.CanceledBy:
		err = nil
	case err == nil:
		err = refuse("", "rollout %s was done before it could be canceled", id)
	}
	v, lookErr := viewRollout(context.WithoutCancel(ctx), s, id, nil)
	if lookErr != nil {
		return failed(what, errors.Join(err, lookErr))
	}
	if showErr := v.show(a); showErr != nil || err == nil {
		return showErr
	}
	return v.failure(a, what, err)
}

// endedElsewhere reports whether another process must end a canceled rollout, and tells the user so.
func (a *app) endedElsewhere(err error) bool {
	switch {
	case isHeld(err):
		a.say("requested: another process runs the rollout: no new host starts, and running hosts end at their next safe point")
	case errors.Is(err, lifecycle.NotFound) && lifecycle.StateOf(err) == "":
		a.say("requested: only a program that knows this job can end it: %s", clean(reason(err)))
	default:
		return false
	}
	return true
}
