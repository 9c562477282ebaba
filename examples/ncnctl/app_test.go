package main

import (
	"bytes"
	"context"
	"errors"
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
	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/fakes"
)

// syncBuffer is a stream that can be looked at while it is written to.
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
	for end := time.Now().Add(patience); !strings.Contains(b.String(), text); time.Sleep(time.Millisecond) {
		require.True(t, time.Now().Before(end), "%q was not said: %s", text, b)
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
	ncnctl := func(out, said *syncBuffer, args ...string) chan int {
		code := make(chan int, 1)
		go func() {
			code <- run(context.Background(), append([]string{"--site", l.SiteFile()}, args...), strings.NewReader(""),
				out, said, noEnv)
		}()
		return code
	}

	var out, said syncBuffer
	var isHeld atomic.Bool
	released := make(chan struct{})
	release := sync.OnceFunc(func() { close(released) })
	defer release()
	l.Cluster().OnCall(func(c fakes.Call) error { // the step power-on lasts until the signal has come
		if c.Op == fakes.PowerSet && c.Detail == "on" {
			isHeld.Store(true)
			<-released
		}
		return nil
	}, nil)
	code := ncnctl(&out, &said, "rebuild", "ncn-w001", "ncn-w002", "--confirm", "ncn-w001,ncn-w002", "--verbose")
	require.Eventually(t, isHeld.Load, patience, time.Millisecond, "the node was not turned on")
	signalSelf(t, syscall.SIGTERM)
	said.waitForText(t, "Stopping at the next safe point")
	release()
	require.Equal(t, exitFailed, <-code, said.String())
	require.Contains(t, said.String(), "power-on: done", "the step in progress is brought to its end")
	require.NotContains(t, said.String(), "ncn-w001: boot-script: ")
	require.Contains(t, said.String(), " is paused")
	require.Regexp(t, `^--site \S+ continue \S+$`, parseFailure(t, said.String()).nextText())
	require.Contains(t, said.String(), "1 unfinished, 1 waiting")

	require.NoError(t, l.InjectFault(lab.Fault{Op: "exec", Host: "ncn-w001", Name: "ncn.restore", Kind: lab.Hang}))
	var out2, said2 syncBuffer
	code = ncnctl(&out2, &said2, "continue", "ncn-w001")
	require.Eventually(t, func() bool { return len(l.Cluster().UnfiredFaults()) == 0 }, patience, time.Millisecond,
		"the restore was not started")
	sendInterrupt(t)
	said2.waitForText(t, "Ctrl-C again")
	require.NotContains(t, said2.String(), " is paused")
	for ended := false; !ended; { // a signal within the first second belongs to the first
		select {
		case got := <-code:
			require.Equal(t, exitFailed, got, said2.String())
			ended = true
		case <-time.After(100 * time.Millisecond):
			sendInterrupt(t)
		}
	}
	require.Contains(t, said2.String(),
		"ncn-w001 was left UNFINISHED after wipe, power-off, power-on; last change: restore (interrupted)")
	require.Regexp(t, `^--site \S+ continue \S+$`, parseFailure(t, said2.String()).nextText())

	var out3, said3 syncBuffer
	require.Equal(t, exitOK, <-ncnctl(&out3, &said3, "continue", "ncn-w002"), said3.String())
	require.Contains(t, out3.String(), "2 done")
	require.Empty(t, l.Violations())
}

func TestExitCodes(t *testing.T) {
	in := func(state lifecycle.State, err error) error {
		return lifecycle.Wrap(&lifecycle.StateError{Run: "r", State: state, Err: err}, "ncn-w001")
	}
	held := lifecycle.Wrap(lifecycle.Conflict.Errorf("%w: wait",
		&lifecycle.LockedError{Resource: "ncn-w001", Run: "r", Owner: "me"}), "ncn-w001")
	for name, c := range map[string]struct {
		err  error
		want int
	}{
		"none":                      {nil, exitOK},
		"failed":                    {in(lifecycle.StateFailed, lifecycle.Timeout), exitFailed},
		"canceled":                  {in(lifecycle.StateCanceled, lifecycle.Canceled), exitFailed},
		"stopped":                   {in(lifecycle.StateOpen, lifecycle.Canceled), exitFailed},
		"refused":                   {in(lifecycle.StateRefused, lifecycle.Unavailable), exitRefused},
		"invalid, no run":           {lifecycle.Invalid.Errorf("no"), exitRefused},
		"a run that has ended":      {lifecycle.Precondition.Errorf("ended"), exitRefused},
		"unavailable, no run":       {lifecycle.Unavailable.Errorf("down"), exitFailed},
		"undecided":                 {in(lifecycle.StateUnknown, lifecycle.Unknown), exitNeedsAttention},
		"needs manual intervention": {in(lifecycle.StateNeedsAttention, lifecycle.Denied), exitNeedsAttention},
		"unknown, no run":           {lifecycle.Unknown.Errorf("lost"), exitNeedsAttention},
		"held":                      {held, exitLocked},
		"held, found when planning": {in(lifecycle.StateRefused, held), exitLocked},
		"none of ours":              {errors.New("x"), exitFailed},
	} {
		t.Run(name, func(t *testing.T) { require.Equal(t, c.want, exitCodeForError(c.err)) })
	}
}

// The cause comes first, on one line, without the names of Go functions and the state of the run.
func TestReportGivesTheCauseFirst(t *testing.T) {
	step := &lifecycle.Error{Step: "wipe", Kind: lifecycle.Precondition, Err: errors.Join(
		lifecycle.Precondition.Errorf("a disk is mounted"),
		errors.New("nobody responds\x1b[2J"),
	)}
	var said syncBuffer
	a := newApp(globalFlags{}, nil, strings.NewReader(""), &bytes.Buffer{}, &said, noEnv)
	a.name = "rebuild"
	refusal := &lifecycle.StateError{Run: "r", State: lifecycle.StateRefused, Err: step}
	require.Equal(t, exitRefused, a.printFailure(t.Context(), lifecycle.Wrap(refusal, "ncn-w001")))
	require.Equal(t, "Error: ncn-w001: wipe: a disk is mounted\n  | nobody responds\uFFFD[2J\n"+
		"\nNothing was changed.\n", said.String())
}

func TestTextFormatting(t *testing.T) {
	a := &app{globalFlags: globalFlags{Site: "my site.yaml"}}
	require.Equal(t, `ncnctl --site 'my site.yaml' cancel r-1 --reason 'it'\''s late'`,
		a.formatNcnctlCommand("cancel", "r-1", "--reason", "it's late"))
	a.Site = ""
	require.Equal(t, "ncnctl jobs", a.formatNcnctlCommand("jobs"))
	require.Equal(t, "ared b", sanitizeLine("a\x1b[31mred\nb"))
}
