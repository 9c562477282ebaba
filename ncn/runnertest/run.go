package runnertest

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/conformance"
)

// Harness is the subject of [Run]. Runner, Node, Unreachable and Disconnect are required.
type Harness struct {
	Runner      lifecycle.Runner
	Node        lifecycle.Node // a node on which Runner can run commands
	Unreachable lifecycle.Node // a node that refuses connections
	// Disconnect drops the open connections to Node, as a reboot would. New connections must work.
	Disconnect func(context.Context) error

	// SetLoginScript makes later logins to Node run a shell script before their command, for
	// example by writing ~/.bashrc. The suite passes an empty script to remove it. Nil skips the
	// checks that need it.
	SetLoginScript func(ctx context.Context, script string) error
	// WrongLogin is a runner whose credentials Node rejects. Nil skips that check.
	WrongLogin lifecycle.Runner

	Timeout time.Duration // time limit for each command; default: 1 min
}

// Run tests h.Runner against the contract of [lifecycle.Runner].
func Run(tb lifecycle.TB, h Harness) {
	tb.Helper()
	if h.Runner == nil || h.Node.Name == "" || h.Unreachable.Name == "" || h.Disconnect == nil {
		tb.Fatalf("the harness is incomplete: set Runner, Node, Unreachable and Disconnect")
	}

	for _, c := range listChecks() {
		c.runOn(tb, h)
	}
}

type check struct {
	name string
	run  func(suite)
}

func listChecks() []check {
	return []check{
		{"output", suite.testOutput},
		{"input", suite.testInput},
		{"failed input", suite.testFailedInput},
		{"concurrent commands", suite.testConcurrentCommands},

		{"exit status", suite.testExitStatus},
		{"invalid command", suite.testInvalidCommand},
		{"unreachable node", suite.testUnreachableNode},
		{"wrong host key", suite.testWrongHostKey},
		{"wrong login", suite.testWrongLogin},
		{"dropped connection", suite.testDroppedConnection},

		{"canceled before the command", suite.testCanceledBefore},
		{"canceled during the command", suite.testCanceledDuring},

		{"largest output", suite.testLargestOutput},
		{"too many bytes", suite.testTooManyBytes},
		{"too many lines", suite.testTooManyLines},
		{"long standard error", suite.testLongStderr},
		{"long stream", suite.testLongStream},
		{"failed stream", suite.testFailedStream},

		{"login noise", suite.testLoginNoise},
		{"login without the command", suite.testLoginWithoutCommand},
	}
}

func (c check) runOn(tb lifecycle.TB, h Harness) {
	tb.Helper()
	h.Timeout = cmp.Or(h.Timeout, time.Minute)
	c.run(suite{TB: conformance.WithPrefix(tb, c.name), Harness: h})
}

type suite struct {
	lifecycle.TB
	Harness
}

// outcome is what a call of Runner.Run has returned.
type outcome struct {
	lifecycle.Result
	err error
}

// errNoReturn has no kind, so that it satisfies no check.
const errNoReturn = lifecycle.Sentinel("Run did not return within Harness.Timeout")

func newCommand(script string, args ...string) lifecycle.Command {
	return lifecycle.Command{Name: "runnertest", Script: script, Args: args}
}

// start runs a command in the background, and returns a function that waits for its outcome. The
// timeout is not a deadline of ctx, because the runner could then pass a check by reporting it.
func (s suite) start(ctx context.Context, cmd lifecycle.Command) (wait func() outcome) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan outcome, 1)
	go func() {
		result, err := s.Runner.Run(ctx, s.Node, cmd)
		done <- outcome{result, err}
	}()

	return func() outcome {
		defer cancel()
		select {
		case o := <-done:
			return o
		case <-time.After(s.Timeout):
			return outcome{err: errNoReturn}
		}
	}
}

func (s suite) run(cmd lifecycle.Command) outcome { return s.start(s.Context(), cmd)() }

func (s suite) expectSuccess(o outcome) {
	s.Helper()
	if o.err != nil {
		s.Errorf("Run failed: %.500v", o.err)
	}
}

// expectKind expects an error that does not claim an exit status.
func (s suite) expectKind(o outcome, want lifecycle.Kind) {
	s.Helper()
	if got := lifecycle.KindOf(o.err); got != want {
		s.Errorf("the error has the kind %q, want %q: %.500v", got, want, o.err)
	} else if exitErrorOf(o) != nil {
		s.Errorf("the error has an ExitError, although the script has not exited: %.500v", o.err)
	}
}

func (s suite) expectText(what string, got []byte, want string) {
	s.Helper()
	if string(got) != want {
		s.Errorf("%s is %s, want %s", what, abbreviate(string(got)), abbreviate(want))
	}
}

func abbreviate(text string) string {
	const keep = 40
	if len(text) <= 2*keep {
		return fmt.Sprintf("%q", text)
	}
	return fmt.Sprintf("%q…%q (%d bytes)", text[:keep], text[len(text)-keep:], len(text))
}

// Scripts that leave a trace, which is a line in the file that their first argument names.
const (
	traceScript = `IFS= read -r trace; echo run >>"$trace"; `
	// blockingScript prints one line, and waits until its trace is removed. It gives up after ten
	// minutes, in case a broken runner cannot remove it.
	blockingScript = traceScript + `echo started; i=0
while [ -e "$trace" ] && [ $((i += 1)) -lt 6000 ]; do sleep 0.1; done`
)

func newTracePath() string { return "/tmp/runnertest-" + rand.Text() }

// expectRuns checks how many scripts have left a trace, and removes it.
func (s suite) expectRuns(trace string, want int) {
	s.Helper()
	o := s.run(newCommand(`IFS= read -r trace; cat "$trace" 2>/dev/null; rm -f "$trace"`, trace))
	if o.err != nil {
		s.Errorf("the next command failed: %.500v", o.err)
	} else if got := strings.Count(string(o.Stdout), "run\n"); got != want {
		s.Errorf("the script has run %d times, want %d", got, want)
	}
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
