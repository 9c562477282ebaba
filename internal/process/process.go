// Package process runs the programs of actions and checks on the controller.
package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
)

// SystemPath is a program's PATH, unless the caller sets another.
const SystemPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// Run runs a program to completion, with no environment but PATH and env. name names the program in
// errors. The program is killed when ctx ends, when this process dies, and when the run of ctx
// loses its lease, because another controller may then run the program again.
//
// Errors: Internal with a [lifecycle.ExitError], Unknown (the program was killed or has printed too
// much, and may have had its effect), Invalid (it cannot be run).
func Run(ctx context.Context, name string, command []string, input []byte, env ...string) (lifecycle.Result, error) {
	ctx, stop := cancelOnLeaseLoss(ctx)
	defer stop()

	// A child that was just forked keeps a newly unpacked program open until its own exec, which
	// makes starting that program fail with ETXTBSY.
	const maxRetries = 100
	for retries := 0; ; retries++ {
		out, err := runOnce(ctx, name, command, input, env)
		if !errors.Is(err, syscall.ETXTBSY) || retries == maxRetries {
			return out, err
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func runOnce(ctx context.Context, name string, command []string, input []byte, env []string) (lifecycle.Result, error) {
	stdout, stderr := output.NewBuffer(output.MaxResult), new(output.Tail)
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Env = append([]string{"PATH=" + SystemPath}, env...)
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stdout, cmd.Stderr = stdout, stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // the program's children end with it
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 5 * time.Second

	err := runKillingOnParentDeath(ctx, cmd)
	out := lifecycle.Result{Stdout: stdout.Bytes(), Stderr: stderr.Bytes()}

	exit, hasExited := errors.AsType[*exec.ExitError](err)
	switch {
	case stdout.Err() != nil:
		return out, output.NewTooLargeError(name, stdout)
	case err == nil, errors.Is(err, exec.ErrWaitDelay): // status 0, and a child still has the output open
		return out, nil
	case ctx.Err() != nil:
		return out, lifecycle.Unknown.Errorf("%s was killed before it ended: %w", name, context.Cause(ctx))
	case hasExited:
		return out, lifecycle.Internal.Errorf("%w",
			&lifecycle.ExitError{Command: name, Status: exitStatus(exit), Stderr: Tail(out.Stderr)})
	}
	return out, lifecycle.Invalid.Errorf("%s cannot be run: %w", name, err)
}

// exitStatus returns the status as a shell reports it.
func exitStatus(exit *exec.ExitError) int {
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return exit.ExitCode()
}

// Tail returns the last 500 bytes of a program's output, for a message.
func Tail(text []byte) string { return LastBytes(text, 500) }

// LastBytes returns at most limit bytes from the end of a program's output, after a notice if there
// was more.
func LastBytes(text []byte, limit int) string {
	end := string(bytes.TrimSpace(bytes.ToValidUTF8(text[max(0, len(text)-limit):], []byte("?"))))
	if len(text) > limit {
		return "[earlier output truncated] " + end
	}
	return end
}

// cancelOnLeaseLoss returns a context that ends when a check of the run's lease fails. The lease is
// checked once a second, until stop is called.
func cancelOnLeaseLoss(parent context.Context) (ctx context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(parent)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Second):
			}
			if err := lifecycle.CheckLease(ctx); err != nil {
				cancel(err)
			}
		}
	})

	return ctx, func() {
		cancel(nil)
		watcher.Wait()
	}
}

// killGroupScript reads the ID of a process group, and kills the group if its input ends without a
// second line.
const killGroupScript = `read -r group && { read -r ended || kill -9 "-$group"; }`

// runKillingOnParentDeath runs a program that has a process group of its own. If this process dies,
// a shell kills the group. Otherwise, the next controller could start the program again while the
// first copy is still running.
func runKillingOnParentDeath(ctx context.Context, cmd *exec.Cmd) error {
	watcher := exec.CommandContext(context.WithoutCancel(ctx), "/bin/sh", "-c", killGroupScript)
	watcher.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C must not end it
	lines, err := watcher.StdinPipe()
	if err != nil {
		return err
	}
	if err := watcher.Start(); err != nil {
		return err
	}
	defer func() {
		_ = lines.Close()
		_ = watcher.Wait()
	}()

	if err := cmd.Start(); err != nil {
		return err
	}
	_, _ = fmt.Fprintln(lines, cmd.Process.Pid)
	err = cmd.Wait()
	_, _ = fmt.Fprintln(lines, "ended")
	return err
}
