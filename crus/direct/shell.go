package direct

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/internal/userscript"
)

// Runner runs commands. Every [lifecycle.Runner] implements it, and the same error kinds apply.
type Runner interface {
	Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error)
}

// Shell runs a site's shell scripts, both for [Config] and as the Image and Health functions of a
// crus.Session. The scripts run on one machine, such as the head node, with the node's name in
// $NODE. A script fails by exiting with a non-zero status, and should explain why on standard
// error. For Image and Health, the error also includes the end of standard output, and ssh's exit
// status 255 is reported as Unavailable. A script runs like an ncn.Script, except that a shell
// in its "#!" line also stops at the first error.
//
// The Runner in [Config].Shell must be able to run [MaxCommands] commands at once, because a
// command that is waiting for an SSH session already counts as started. Over SSH, give that Shell
// its own runner, with MaxSessions set to that number.
type Shell struct {
	Runner Runner
	Host   lifecycle.Node // where Runner runs the scripts
}

// rebootFunc returns a function for Config.Command. The script gets the template's name in $IMAGE.
func (s Shell) rebootFunc(script string) func(ctx context.Context, node, image string) error {
	return func(ctx context.Context, node, image string) error {
		out, err := s.runScript(ctx, "direct.command", script, node, image)
		// With 2>&1, the message is on stdout. Copy only the message, as the rest may have secrets.
		if err != nil && strings.Contains(out, connectFailure) {
			return fmt.Errorf("%w: %s", err, connectFailure)
		}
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

// sshFailed is ssh's exit status when it cannot reach the node.
const sshFailed = 255

// runCheckScript runs a check script and classifies its failure. An ssh failure is Unavailable, so
// that it is retried, because a node can register before its sshd is listening.
func (s Shell) runCheckScript(ctx context.Context, name, script, node string) (string, error) {
	out, err := s.runScript(ctx, name, script, node, "")
	exit, ok := errors.AsType[*lifecycle.ExitError](err)
	if !ok {
		return out, err
	}

	withOutput := *exit
	withOutput.Stderr = lastBytes(strings.TrimSpace(out + "\n" + exit.Stderr)) // NHC writes to standard output
	if exit.Status == sshFailed {
		return out, lifecycle.Unavailable.Errorf("%w", &withOutput)
	}
	return out, lifecycle.Precondition.Errorf("%w", &withOutput)
}

// maxCheckOutput is how many bytes of a check's output are included in an error.
const maxCheckOutput = 1000

// lastBytes returns the end of a check's output, on one line.
func lastBytes(text string) string {
	text = text[max(0, len(text)-64*maxCheckOutput):] // cut first: Fields allocates 16 bytes per word
	text = strings.Join(strings.Fields(text), " ")
	if len(text) <= maxCheckOutput {
		return text
	}
	return "..." + strings.ToValidUTF8(text[len(text)-maxCheckOutput:], "")
}

func (s Shell) runScript(ctx context.Context, name, script, node, image string) (string, error) {
	if err := userscript.Check(script); err != nil {
		return "", err
	}

	const readVariables = "IFS= read -r NODE\nIFS= read -r IMAGE; export NODE IMAGE\n"
	run := func(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
		return s.Runner.Run(ctx, s.Host, cmd)
	}
	out, err := output.Collect(ctx, run, lifecycle.Command{
		Name: name, Script: readVariables + userscript.Read + userscript.Run, Fenced: true,
		Args: []string{node, image, userscript.Encode(script, userscript.StopOnError)},
	})
	return string(bytes.TrimSpace(out.Stdout)), err
}
