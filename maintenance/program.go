package maintenance

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Program returns a plug-in that runs a program here, on the controller, with these arguments. The
// program reads a JSON object on standard input:
//
//	{"do": "run", "key": "…", "session_id": "…", "host": "ncn-w001", "folder": "/var/lib/sessions/…",
//	 "action": {"plugin": "…", "type": "host", "metadata": {…}}, "metadata": {…}}
//
// Asked to "run", the program does its work, and ends with status 0 or an explanation on standard
// error. Asked to "check", it changes nothing and prints {"done": true} when the work is done
// already: then the program is not run (again). A program that cannot tell always prints {"done":
// false}, and is run again after an interruption. The key is the same for each attempt.
//
// The program is killed when this process dies, loses the run's lease, or cannot confirm the lease
// for 10 seconds, because another controller may then run the program again.
//
// The program gets no environment but PATH. testdata/firmware.py is an example in Python.
func Program(path string, args ...string) Plugin {
	return Plugin{Steps: func(t Task) ([]lifecycle.Step, error) {
		run, err := t.encodeProgramInput("run")
		if err != nil {
			return nil, err
		}
		check, err := t.encodeProgramInput("check")
		if err != nil {
			return nil, err
		}
		step := t.newActionStep(func(ctx context.Context) error {
			ctx, stop := cancelOnLeaseLoss(ctx)
			defer stop()
			_, err := runProgram(ctx, run, path, args)
			return err
		})
		step.Effect = lifecycle.OneShot
		step.Done = func(ctx context.Context) (bool, error) {
			out, err := runProgram(ctx, check, path, args)
			if err != nil {
				return false, err
			}
			var answer struct{ Done *bool }
			if err := json.Unmarshal(out, &answer); err != nil || answer.Done == nil {
				return false, lifecycle.OpErrorf(lifecycle.Internal, "maintenance.Program",
					`%s was asked to check, and printed %s: want {"done": true} or `+
						`{"done": false}`, path, quoteOutputTail(out))
			}
			return *answer.Done, nil
		}
		return []lifecycle.Step{step}, nil
	}}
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
	return ctx, func() { cancel(nil); watcher.Wait() }
}

// runProgram runs a program to completion. An interrupted program is killed, and may have had its
// effect.
func runProgram(ctx context.Context, input []byte, path string, args []string) ([]byte, error) {
	for busy := 0; ; busy++ {
		out, err := runProgramOnce(ctx, input, path, args)
		if !errors.Is(err, syscall.ETXTBSY) || busy == 100 {
			return out, err
		}
		// a child that was just forked still has the unpacked file open, until its own exec
		time.Sleep(20 * time.Millisecond)
	}
}

func runProgramOnce(ctx context.Context, input []byte, path string, args []string) ([]byte, error) {
	var stdout, stderr limitedBuffer
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(input), &stdout, &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // the program's children end with it
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 5 * time.Second
	err := runKillingOnParentDeath(ctx, cmd)
	exit := (*exec.ExitError)(nil)
	switch {
	case err == nil:
		return stdout.kept, nil
	case ctx.Err() != nil:
		return nil, lifecycle.OpErrorf(lifecycle.Unknown, "maintenance.Program", "%s was killed before it ended: %w",
			path, context.Cause(ctx))
	case errors.As(err, &exit):
		return nil, lifecycle.OpErrorf(lifecycle.Internal, "maintenance.Program", "%s ended with %s: %s", path, exit,
			quoteOutputTail(stderr.kept))
	}
	return nil, lifecycle.OpErrorf(lifecycle.Invalid, "maintenance.Program", "%s cannot be run: %w", path, err)
}

// killGroupScript reads the ID of a process group, and kills the group if its input ends without a
// second line.
const killGroupScript = `read -r group && { read -r ended || kill -9 "-$group"; }`

// runKillingOnParentDeath runs a program that has a process group of its own. If this process dies,
// a shell kills the group: otherwise, the next process could run the program a second time beside
// the first.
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
	defer func() { _, _ = lines.Close(), watcher.Wait() }()
	if err := cmd.Start(); err != nil {
		return err
	}
	_, _ = fmt.Fprintln(lines, cmd.Process.Pid)
	err = cmd.Wait()
	_, _ = fmt.Fprintln(lines, "ended")
	return err
}

// limitedBuffer keeps the first MiB that is written to it.
type limitedBuffer struct{ kept []byte }

func (l *limitedBuffer) Write(p []byte) (int, error) {
	l.kept = append(l.kept, p[:min(1<<20-len(l.kept), len(p))]...)
	return len(p), nil
}
