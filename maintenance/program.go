package maintenance

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/process"
	"github.com/ncnkit/lifecycle/ncn"
)

// Program returns action work that runs a program on the controller with the given arguments. The
// program times out after an hour. It receives a JSON object on standard input:
//
//	{"do": "run", "key": "…", "session_id": "…", "host": "ncn-w001", "directory": "/var/lib/sessions/…",
//	 "action": {"plugin": "…", "type": "host", "metadata": {…}}, "metadata": {…}}
//
// For "run", the program does its work and exits with status 0, or fails with an explanation on
// standard error. For "check", it must change nothing. If the work is already done, it prints
// {"done": true} and is not run. A program that cannot determine this should always print {"done":
// false}, and will be run again after an interruption. The key is the same for every attempt.
// Outside a session, session_id is the job ID.
//
// The program is killed when this process dies, loses the run's lease, or cannot confirm the lease
// for 10 seconds, because another controller may then run the program again.
//
// The program's environment contains only PATH. See testdata/firmware.py for an example in Python.
func Program(path string, args ...string) ncn.Work {
	return program{command: append([]string{path}, args...)}
}

const programTimeout = time.Hour

type program struct {
	command []string
	plugin  string // the name used in the session, if it differs from the action's
}

// Plan runs the program's check to find out whether the action is needed. It skips the check if the
// node will change before the action runs, because the result could be stale by then.
func (p program) Plan(ctx context.Context, t ncn.Task) (json.RawMessage, error) {
	if t.ChangesFirst {
		return nil, nil
	}
	isDone, err := p.isDone(ctx, t)
	if isDone {
		return nil, ncn.NotNeeded
	}
	return nil, err
}

// Steps returns a single one-shot step.
func (p program) Steps(t ncn.Task, _ json.RawMessage) (steps, final []lifecycle.Step) {
	return []lifecycle.Step{{
		Effect: lifecycle.OneShot, Timeout: programTimeout,
		Done: func(ctx context.Context) (bool, error) { return p.isDone(ctx, t) },
		Do: func(ctx context.Context) error {
			_, err := p.invoke(ctx, t, "run")
			return err
		},
	}}, nil
}

func (p program) isDone(ctx context.Context, t ncn.Task) (bool, error) {
	out, err := p.invoke(ctx, t, "check")
	if err != nil {
		return false, err
	}

	var response struct{ Done *bool }
	isValid := json.Unmarshal(out, &response) == nil && response.Done != nil
	if !isValid {
		return false, lifecycle.Internal.Errorf(
			`the check of %s printed %q: it must print {"done": true} or {"done": false}`,
			p.command[0], process.Tail(out))
	}
	return *response.Done, nil
}

// programInput is the JSON that a [Program] reads on standard input.
type programInput struct {
	Do       string         `json:"do"` // "run" or "check"
	Key      string         `json:"key"`
	Session  string         `json:"session_id"`
	Host     string         `json:"host,omitempty"`
	Action   Action         `json:"action"`
	Metadata map[string]any `json:"metadata"`
	Dir      string         `json:"directory,omitempty"`
}

// invoke runs the program with the request "run" or "check", and returns its standard output.
func (p program) invoke(ctx context.Context, t ncn.Task, do string) ([]byte, error) {
	action := Action{Plugin: t.Name, Type: typeOfPhase(t.Phase), Metadata: t.Params}
	if p.plugin != "" {
		action.Plugin = p.plugin
	}
	input, err := json.Marshal(programInput{
		Do:       do,
		Key:      strings.Join([]string{t.Job, action.Type, t.Node.Name, action.Plugin}, "/"),
		Session:  t.Job,
		Host:     t.Node.Name,
		Action:   action,
		Metadata: t.Metadata,
		Dir:      t.Dir,
	})
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("the metadata cannot be written as JSON: %w", err)
	}

	if site := t.Site(); site != nil && site.ControllerExec != nil {
		cmd := process.NewCommand("action."+t.Name, t.Node.Name, p.command)
		cmd.Stdin = bytes.NewReader(input)
		if do == "check" {
			cmd.Name += ".check"
			cmd.ReadOnly = true
		}
		out, err := process.Runner(site.ControllerExec).Run(ctx, cmd)
		return out.Stdout, err
	}

	out, err := process.Run(ctx, p.command[0], p.command, input)
	return out.Stdout, err
}
