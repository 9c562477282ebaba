package slurm

import (
	"context"
	"errors"
	"os/exec"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
)

// Local is a [Runner] that runs every command on this machine, regardless of the node. It requires
// Command.Stdout and ignores Command.Stdin. Commands run without a terminal.
type Local struct{}

// Run implements [Runner].
func (Local) Run(ctx context.Context, _ lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if err := cmd.Check(); err != nil {
		return lifecycle.Result{}, err
	}

	var stderr output.Tail
	sh := exec.CommandContext(ctx, "sh", "-c", cmd.Script)
	// The script reads its arguments from standard input, so that the shell never interprets them.
	sh.Stdin = strings.NewReader(strings.Join(cmd.Args, "\n") + "\n")
	sh.Stdout = cmd.Stdout
	sh.Stderr = &stderr
	sh.WaitDelay = 5 * time.Second // scontrol may hang, and keep the output open when the shell is killed
	isolateProcessGroup(sh)

	err := sh.Run()
	var exit *exec.ExitError
	switch {
	case err == nil:
		return lifecycle.Result{Stderr: stderr.Bytes()}, nil
	case errors.As(err, &exit) && exit.Exited():
		cause := &lifecycle.ExitError{Command: cmd.Name, Status: exit.ExitCode(), Stderr: string(stderr.Bytes())}
		return lifecycle.Result{Stderr: stderr.Bytes()}, &lifecycle.Error{Kind: lifecycle.Internal, Err: cause}
	}
	return lifecycle.Result{}, lifecycle.Unknown.Errorf("%s was interrupted: %w", cmd.Name, err)
}
