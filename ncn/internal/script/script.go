package script

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/process"
	"github.com/ncnkit/lifecycle/internal/userscript"
	"github.com/ncnkit/lifecycle/ncn/internal/shell"
)

// StatusNotFound is the shell's exit status for a missing program.
const StatusNotFound = 127

// readNode is prepended to every script. It reads the node's name from the first line of input.
const readNode = "IFS= read -r NODE; export NODE\n"

// Runner runs a command on one machine.
type Runner func(context.Context, lifecycle.Command) (lifecycle.Result, error)

// NewLocalRunner returns a [Runner] that runs commands on the controller, with the variables in
// env. It appends the system's directories to PATH, because a user's PATH often omits sbin.
func NewLocalRunner(env ...string) Runner {
	env = slices.Clone(env)
	for i, variable := range env {
		if strings.HasPrefix(variable, "PATH=") {
			env[i] += ":" + process.SystemPath
		}
	}

	return func(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
		input := strings.Join(cmd.Args, "\n") + "\n"
		return process.Run(ctx, cmd.Name, []string{"/bin/sh", "-c", cmd.Script}, []byte(input), env...)
	}
}

// WithVariable returns a [Runner] that exports a variable to its scripts.
func (run Runner) WithVariable(name, value string) Runner {
	return func(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
		cmd.Script = "export " + name + "=" + shell.Quote(value) + "; " + cmd.Script
		return run(ctx, cmd)
	}
}

// Script is the work of one action.
type Script struct {
	Name  string
	Run   string
	Check string   // may be empty
	Args  []string // from [FormatArgs]
}

// NewCommand returns a command that runs the script text with the given input.
func NewCommand(name, text string, args []string) lifecycle.Command {
	return lifecycle.Command{
		Name: name, Script: readNode + userscript.Read + userscript.Run, Args: insertText(args, text, ""),
	}
}

// insertText returns the arguments with the script between the node's name and the parameters.
func insertText(args []string, text, prelude string) []string {
	return slices.Concat(args[:1], []string{userscript.Encode(text, prelude)}, args[1:])
}

// FormatArgs returns the input of a script: the node's name, and key=value for each parameter,
// sorted by key.
func FormatArgs(node string, params map[string]any) ([]string, error) {
	args := []string{node}
	for _, key := range slices.Sorted(maps.Keys(params)) {
		value, isText := params[key].(string)
		if !isText {
			text, err := json.Marshal(params[key])
			if err != nil {
				return nil, lifecycle.Invalid.Errorf("the parameter %q cannot be written as JSON: %w", key, err)
			}
			value = string(text)
		}
		if strings.ContainsAny(key, "=\n\x00") || strings.ContainsAny(value, "\n\x00") {
			return nil, lifecycle.Invalid.Errorf("the parameter %q cannot be passed as a single key=value line", key)
		}
		args = append(args, key+"="+value)
	}
	return args, nil
}

// RunCheck reports whether the script's effect is in place. A missing program counts as a failed
// check rather than an error, because the script may be what installs it.
func (s Script) RunCheck(ctx context.Context, run Runner) (passed bool, why string, err error) {
	cmd := NewCommand("action."+s.Name+".check", s.Check, s.Args)
	cmd.ReadOnly = true
	out, err := run(ctx, cmd)
	if exit, ok := errors.AsType[*lifecycle.ExitError](err); ok && exit.Status <= StatusNotFound {
		output := process.Tail(append(out.Stdout, out.Stderr...))
		return false, fmt.Sprintf("the check ended with status %d: %q", exit.Status, output), nil
	}
	return err == nil, "", err
}

// DoOnController runs the script on the controller, and then its check.
func (s Script) DoOnController(ctx context.Context, run Runner) error {
	out, err := run(ctx, NewCommand("action."+s.Name, s.Run, s.Args))
	if err != nil {
		return err
	}
	lifecycle.SetStepMessage(ctx, process.Tail(out.Stdout))

	if s.Check == "" {
		return nil
	}
	passed, why, err := s.RunCheck(ctx, run)
	if err != nil {
		return err
	}
	if !passed {
		return lifecycle.Internal.Errorf("the script ended with status 0, but %s", why)
	}
	return nil
}
