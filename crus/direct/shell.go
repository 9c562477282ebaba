package direct

import (
	"bytes"
	"context"
	"errors"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
)

// Runner runs commands. Every [lifecycle.Runner] is one, and its errors are the same.
type Runner interface {
	Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error)
}

// Shell runs a site's shell scripts, for [Config] and as the functions of crus.Session. The
// scripts run on one machine, such as the head node, and find the node's name in $NODE. A script
// fails with an exit status other than 0, and should say why on standard error. For Image and
// Health, the error also has the end of standard output, and the status 255 of ssh is Unavailable.
//
// The Runner of [Config].Shell must run [MaxCommands] commands at once, because a command that
// waits for a session counts as begun. Over SSH, give that Shell a runner of its own, with that
// number as MaxSessions.
type Shell struct {
	Runner Runner
	Host   lifecycle.Node // where Runner runs the scripts
}

// rebootFunc returns a function for Config.Command. The script finds the template's name in $IMAGE.
func (s Shell) rebootFunc(script string) func(ctx context.Context, node, image string) error {
	return func(ctx context.Context, node, image string) error {
		_, err := s.runScript(ctx, "direct.command", script, node, image)
		return err
	}
}

// RunningImageFunc returns a function for Session.Image. The script prints the name of the running
// image.
func (s Shell) RunningImageFunc(script string) func(ctx context.Context, node string) (string, error) {
	return func(ctx context.Context, node string) (string, error) {
		return s.runCheckScript(ctx, "direct.image", script, node)
	}
}

// HealthCheckFunc returns a function for Session.Health.
func (s Shell) HealthCheckFunc(script string) func(ctx context.Context, node string) error {
	return func(ctx context.Context, node string) error {
		_, err := s.runCheckScript(ctx, "direct.health", script, node)
		return err
	}
}

// sshFailed is the exit status of an ssh that has not reached the node.
const sshFailed = 255

// runCheckScript runs a script that may be repeated: a node can register before its sshd listens.
func (s Shell) runCheckScript(ctx context.Context, name, script, node string) (string, error) {
	out, err := s.runScript(ctx, name, script, node, "")
	exit, ok := errors.AsType[*lifecycle.ExitError](err)
	if !ok {
		return out, err
	}
	said := *exit
	said.Stderr = lastBytes(strings.TrimSpace(out + "\n" + exit.Stderr)) // NHC writes to standard output
	if exit.Status == sshFailed {
		return out, lifecycle.Unavailable.Errorf("%w", &said)
	}
	return out, lifecycle.Precondition.Errorf("%w", &said)
}

// maxCheckOutput limits the output of a check in an error, in bytes.
const maxCheckOutput = 1000

// lastBytes returns the end of a check's output, on one line.
func lastBytes(text string) string {
	text = text[max(0, len(text)-64*maxCheckOutput):] // Fields needs 16 bytes for each word
	text = strings.Join(strings.Fields(text), " ")
	if len(text) <= maxCheckOutput {
		return text
	}
	return "..." + strings.ToValidUTF8(text[len(text)-maxCheckOutput:], "")
}

func (s Shell) runScript(ctx context.Context, name, script, node, image string) (string, error) {
	const preamble = "IFS= read -r NODE\nIFS= read -r IMAGE\nexport NODE IMAGE\nset -e\n"
	run := func(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
		return s.Runner.Run(ctx, s.Host, cmd)
	}
	out, err := output.Collect(ctx, run, lifecycle.Command{
		Name: name, Script: preamble + script, Args: []string{node, image}, Fenced: true,
	})
	return string(bytes.TrimSpace(out.Stdout)), err
}
