package process

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Runner replaces the controller's processes: see ncn.Site.ControllerExec.
type Runner func(context.Context, lifecycle.Command) (lifecycle.Result, error)

// Run runs a command. It first checks the run's lease, unless the command is read-only.
func (r Runner) Run(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
	if !cmd.ReadOnly {
		cmd.Fenced = true
		if err := lifecycle.CheckLease(ctx); err != nil {
			return lifecycle.Result{}, err
		}
	}
	return r(ctx, cmd)
}

type runnerKey struct{}

// WithRunner passes a site's runner, which may be nil, to an installer. An installer's methods get
// no site, and a user's type may wrap them.
func WithRunner(ctx context.Context, r Runner) context.Context {
	return context.WithValue(ctx, runnerKey{}, r)
}

// RunnerFrom returns the runner of [WithRunner], or nil.
func RunnerFrom(ctx context.Context) Runner {
	r, _ := ctx.Value(runnerKey{}).(Runner)
	return r
}

// NewCommand returns a command that makes a [Runner] execute a program. Its arguments are the
// node's name, and then the variables, in which backslashes and newlines are escaped.
func NewCommand(name, node string, program []string, env ...string) lifecycle.Command {
	args := []string{node}
	for _, variable := range env {
		args = append(args, strings.NewReplacer(`\`, `\\`, "\n", `\n`).Replace(variable))
	}

	words := []string{"exec"}
	for _, word := range program {
		words = append(words, "'"+strings.ReplaceAll(word, "'", `'\''`)+"'")
	}

	const readVariable = `IFS= read -r line; export "$(printf %b "$line")"; `
	script := "read -r node; " + strings.Repeat(readVariable, len(env)) + strings.Join(words, " ")
	return lifecycle.Command{Name: name, Script: script, Args: args}
}
