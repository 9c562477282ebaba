package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/script"
)

// Controller is the value of [Script.On] and [Check.On] for the machine that runs the job.
const Controller = "controller"

// Script is [Work] that runs a script: with `sh -e`, or as its "#!" line says. The
// variable NODE has the name of the run's node. Standard input has one line key=value for each of
// [Task.Params], sorted by key; values that are no strings are written as JSON. The journal does
// not keep the script, but keeps the end of its output: a script must print no secrets.
//
// On a node, the script continues when the connection or the controller is lost. The node records
// each attempt in /var/lib/lifecycle/actions, which must survive a restart. A resumed run reads
// that record, and only a continued job runs a failed script again. The outcomes:
//
//   - Status 0 is a success. A shell script that calls reboot, `shutdown ... now` or
//     `systemctl reboot` by these names has that status even if the restart ends the script.
//   - Another status, or a failed Check, is [lifecycle.Internal].
//   - Without a status, as after a crash or any other restart, Check decides. Without Check, the
//     error is [lifecycle.Unknown].
//
// On the controller, the script has no other environment but PATH, and is killed when the owner
// dies or loses its lease. The script then has no status.
//
// For package fakes, the commands are named "action.NAME" and "action.NAME.check". Their first
// argument is the name of the run's node.
type Script struct {
	Run string
	// Check is an optional script with the same input. Check changes nothing, and ends with status
	// 0 if the effect of Run is in place. Run is then skipped, and a maintenance with nothing else
	// to do leaves the node alone. After Run, Check must pass; after a restart, within 5 minutes.
	// If Run restarts the node, Check must fail until the restart has happened.
	Check string
	// On is the node that runs the script, or [Controller]. Default: the run's
	// node. If that node is [Task.Broken] and is unreachable, a script of the phase
	// BeforeDisruption is not needed.
	On string
	// Timeout limits the wait for the script, and does not kill a script on a node. Default: 1
	// hour.
	Timeout time.Duration
}

func (s Script) validate(phase Phase) error {
	hasNoRunningNode := phase == Off || phase.isOfJob()
	switch {
	case strings.TrimSpace(s.Run) == "":
		return lifecycle.Invalid.Errorf("the script is empty; give one")
	case s.Timeout < 0:
		return lifecycle.Invalid.Errorf("the timeout is %v; give a positive one", s.Timeout)
	case s.On == "" && hasNoRunningNode:
		return lifecycle.Invalid.Errorf(
			"the phase %s has no running node; run the script on another node, or on the %s", phase, Controller)
	}
	return nil
}

// Plan refuses a script whose machine is unreachable, and asks Check whether the script is needed.
func (s Script) Plan(ctx context.Context, t Task) (json.RawMessage, error) {
	work, err := s.bindToTask(t)
	if err := cmp.Or(s.validate(t.Phase), err); err != nil {
		return nil, err
	}
	runsLater := t.Broken && t.ChangesFirst
	if s.On != Controller && !runsLater {
		if err := work.CheckReachable(ctx); err != nil {
			if t.hostOn(s.On).Name == t.Node.Name && t.Broken && t.Phase == BeforeDisruption && ctx.Err() == nil {
				return nil, NotNeeded
			}
			return nil, err
		}
	}
	if s.Check == "" || t.ChangesFirst {
		return nil, nil
	}
	passed, _, err := work.RunCheck(ctx, work.Exec)
	if passed {
		return nil, NotNeeded
	}
	return nil, err
}

// Steps returns one step, which is one-shot except in the phase BeforeDisruption.
func (s Script) Steps(t Task, _ json.RawMessage) (steps, final []lifecycle.Step) {
	work, _ := s.bindToTask(t) // Plan has checked the parameters
	run := lifecycle.Step{Effect: lifecycle.OneShot, Timeout: work.Timeout, Done: work.IsDone, Do: work.Do}
	if t.Phase == BeforeDisruption {
		run.Effect = lifecycle.Idempotent
	}
	if s.On != Controller {
		return []lifecycle.Step{run}, nil
	}
	run.Done = nil
	run.Do = work.DoLocally
	if s.Check != "" {
		run.Done = func(ctx context.Context) (bool, error) {
			passed, _, err := work.RunCheck(ctx, work.Exec)
			return passed, err
		}
	}
	return []lifecycle.Step{run}, nil
}

func (s Script) bindToTask(t Task) (script.OnNode, error) {
	args, err := script.FormatArgs(t.Node.Name, t.Params)
	return script.OnNode{
		Script:      script.Script{Name: t.Name, Run: s.Run, Check: s.Check, Args: args},
		Exec:        t.runnerOn(s.On),
		WaitUntilUp: t.hostOn(s.On).WaitUntilUp,
		Timeout:     cmp.Or(s.Timeout, defaultActionTimeout),
		Key: func(ctx context.Context) string {
			if e, ok := lifecycle.ExecutionFrom(ctx); ok && t.Phase == BeforeDisruption { // each disruption has a run
				return e.Run
			}
			followsBoot := t.Phase == Restored || t.Phase == Booted
			if followsBoot && t.laterBoots > 0 { // earlier boots do not count
				return fmt.Sprintf("%s-%s-boot%d", t.Job, t.Node.Name, t.laterBoots+1)
			}
			return t.Job + "-" + t.Node.Name
		},
	}, err
}
