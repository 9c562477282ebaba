package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
)

// syncBuffer is a bytes.Buffer that is safe for concurrent use.
type syncBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.String()
}

func (b *syncBuffer) waitForText(t *testing.T, text string) {
	t.Helper()
	for end := time.Now().Add(waitTimeout); !strings.Contains(b.String(), text); time.Sleep(time.Millisecond) {
		require.True(t, time.Now().Before(end), "%q was not printed: %s", text, b)
	}
}

func noEnv(string) string { return "" }

func sendInterrupt(t *testing.T) { signalSelf(t, syscall.SIGINT) }

// signalSelf returns when the signal has arrived. The process survives it, even if the command has
// just ended.
func signalSelf(t *testing.T, s syscall.Signal) {
	arrived := make(chan os.Signal, 1)
	signal.Notify(arrived, s)
	defer signal.Stop(arrived)
	require.NoError(t, syscall.Kill(syscall.Getpid(), s))
	<-arrived
}

// SIGTERM stops the run between two steps, a second Ctrl-C in the middle of a step. Both leave
// the run to be resumed.
func TestInterrupt(t *testing.T) {
	l := startLab(t, lab.Config{Workers: 2, Speed: 300})
	start := func(stdout, stderr io.Writer, args ...string) chan int {
		code := make(chan int, 1)
		go func() {
			args := append([]string{"--site", l.SiteFile()}, args...)
			code <- run(context.Background(), args, strings.NewReader(""), stdout, stderr, noEnv)
		}()
		return code
	}

	// Send SIGTERM during the power-on step.
	var stderr syncBuffer
	var isHeld atomic.Bool
	released := make(chan struct{})
	release := sync.OnceFunc(func() { close(released) })
	defer release()
	l.Cluster().OnCall(func(c fakes.Call) error {
		if c.Op == fakes.PowerSet && c.Detail == "on" {
			isHeld.Store(true)
			<-released
		}
		return nil
	}, nil)
	code := start(io.Discard, &stderr, "rebuild", "ncn-w001", "ncn-w002", "--confirm", "ncn-w001,ncn-w002", "--verbose")
	require.Eventually(t, isHeld.Load, waitTimeout, time.Millisecond, "the node was not turned on")
	signalSelf(t, syscall.SIGTERM)
	stderr.waitForText(t, "Stopping at the next safe point")
	release()

	require.Equal(t, exitFailed, <-code, stderr.String())
	require.Contains(t, stderr.String(), "power-on: done", "the step in progress is brought to its end")
	require.NotContains(t, stderr.String(), "ncn-w001: boot-script: ")
	require.Contains(t, stderr.String(), " is paused")
	require.Regexp(t, `^--site \S+ continue \S+$`, parseFailure(t, stderr.String()).nextText())
	require.Contains(t, stderr.String(), "1 unfinished, 1 waiting")

	// Continue, and press Ctrl-C twice while the restore step hangs.
	l.Cluster().Hang(fakes.Match{Op: fakes.Exec, Host: "ncn-w001", Name: "ncn.restore"})
	var secondStderr syncBuffer
	code = start(io.Discard, &secondStderr, "continue", "ncn-w001")
	require.Eventually(t, func() bool { return len(l.Cluster().UnfiredFaults()) == 0 }, waitTimeout, time.Millisecond,
		"the restore was not started")
	sendInterrupt(t)
	secondStderr.waitForText(t, "Ctrl-C again")
	require.NotContains(t, secondStderr.String(), " is paused")

	for ended := false; !ended; { // repeated signals within one second count as one
		select {
		case got := <-code:
			require.Equal(t, exitFailed, got, secondStderr.String())
			ended = true
		case <-time.After(100 * time.Millisecond):
			sendInterrupt(t)
		}
	}

	require.Contains(t, secondStderr.String(),
		"ncn-w001 was left UNFINISHED after wipe, power-off, power-on; last change: restore (interrupted)")
	require.Regexp(t, `^--site \S+ continue \S+$`, parseFailure(t, secondStderr.String()).nextText())

	// The job can still be finished.
	var stdout, thirdStderr syncBuffer
	require.Equal(t, exitOK, <-start(&stdout, &thirdStderr, "continue", "ncn-w002"), thirdStderr.String())
	require.Contains(t, stdout.String(), "2 done")
	require.Empty(t, l.Violations())
}

func TestExitCodes(t *testing.T) {
	inState := func(state lifecycle.State, err error) error {
		return lifecycle.Wrap(&lifecycle.StateError{Run: "r", State: state, Err: err}, "ncn-w001")
	}
	locked := lifecycle.Wrap(lifecycle.Conflict.Errorf("%w: wait",
		&lifecycle.LockedError{Resource: "ncn-w001", Run: "r", Owner: "me"}), "ncn-w001")

	tests := map[string]struct {
		err  error
		want int
	}{
		"none":                      {nil, exitOK},
		"failed":                    {inState(lifecycle.StateFailed, lifecycle.Timeout), exitFailed},
		"canceled":                  {inState(lifecycle.StateCanceled, lifecycle.Canceled), exitFailed},
		"stopped":                   {inState(lifecycle.StateOpen, lifecycle.Canceled), exitFailed},
		"refused":                   {inState(lifecycle.StateRefused, lifecycle.Unavailable), exitRefused},
		"invalid, no run":           {lifecycle.Invalid.Errorf("no"), exitRefused},
		"a run that has ended":      {lifecycle.Precondition.Errorf("ended"), exitRefused},
		"unavailable, no run":       {lifecycle.Unavailable.Errorf("down"), exitFailed},
		"undecided":                 {inState(lifecycle.StateUnknown, lifecycle.Unknown), exitNeedsAttention},
		"needs manual intervention": {inState(lifecycle.StateNeedsAttention, lifecycle.Denied), exitNeedsAttention},
		"unknown, no run":           {lifecycle.Unknown.Errorf("lost"), exitNeedsAttention},
		"held":                      {locked, exitLocked},
		"held, found when planning": {inState(lifecycle.StateRefused, locked), exitLocked},
		"none of ours":              {errors.New("x"), exitFailed},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { require.Equal(t, tt.want, exitCodeForError(tt.err)) })
	}
}

// The cause comes first, on one line, without the names of Go functions and the state of the run.
func TestReportGivesTheCauseFirst(t *testing.T) {
	step := &lifecycle.Error{Step: "wipe", Kind: lifecycle.Precondition, Err: errors.Join(
		lifecycle.Precondition.Errorf("a disk is mounted"),
		errors.New("nobody responds\x1b[2J"),
	)}
	var stderr syncBuffer
	a := newApp(globalFlags{}, nil, strings.NewReader(""), &bytes.Buffer{}, &stderr, noEnv)
	a.name = "rebuild"
	refusal := &lifecycle.StateError{Run: "r", State: lifecycle.StateRefused, Err: step}

	code := a.printFailure(t.Context(), lifecycle.Wrap(refusal, "ncn-w001"))

	require.Equal(t, exitRefused, code)
	require.Equal(t, "Error: ncn-w001: wipe: a disk is mounted\n  | nobody responds\uFFFD[2J\n"+
		"\nNothing was changed.\n", stderr.String())
}

func TestTextFormatting(t *testing.T) {
	a := &app{globalFlags: globalFlags{Site: "my site.yaml"}}
	require.Equal(t, `ncnctl --site 'my site.yaml' cancel r-1 --reason 'it'\''s late'`,
		a.formatNcnctlCommand("cancel", "r-1", "--reason", "it's late"))

	a.Site = ""
	require.Equal(t, "ncnctl jobs", a.formatNcnctlCommand("jobs"))

	require.Equal(t, "ared b", sanitizeLine("a\x1b[31mred\nb"))
}
