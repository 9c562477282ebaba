package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/user"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/term"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// app has what all commands need: the flags, the three streams, and the channel that tells runs to stop.
type app struct {
	globals
	args   []string // as they were typed
	stdin  io.Reader
	stdout io.Writer
	stderr *console
	lines  *bufio.Reader // of stdin
	color  bool          // on stdout
	screen bool          // stderr can be drawn on
	env    func(string) string

	unread  chan struct{}   // receives when nobody reads stdout or stderr any more
	stop    <-chan struct{} // closed by the first signal, or by unread
	driving atomic.Int32    // how many runs are under way, which can stop between two steps
}

func newApp(g globals, args []string, stdin io.Reader, stdout, stderr io.Writer, env func(string) string) *app {
	g.Actor = cmp.Or(g.Actor, osUser(), "unknown user")
	unread := make(chan struct{}, 1)
	return &app{
		globals: g,
		args:    args,
		stdin:   stdin,
		stdout:  output{stdout, unread},
		stderr:  &console{w: output{stderr, unread}},
		unread:  unread,
		lines:   bufio.NewReader(stdin),
		color:   isTerminal(stdout) && colored(g.NoColor, env),
		screen:  isTerminal(stderr) && env("TERM") != "dumb",
		env:     env,
	}
}

// colored reports whether the flags and the environment allow colours (https://no-color.org).
func colored(noColor bool, env func(string) string) bool {
	return !noColor && env("NO_COLOR") == "" && env("TERM") != "dumb"
}

func osUser() string {
	u, err := user.Current()
	if err != nil {
		return ""
	}
	return u.Username
}

// isTerminal reports whether a stream is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// output is stdout or stderr. After the reader has closed the pipe, Write sends to unread.
type output struct {
	io.Writer
	unread chan<- struct{}
}

func (o output) Write(p []byte) (int, error) {
	n, err := o.Writer.Write(p)
	if errors.Is(err, syscall.EPIPE) {
		select {
		case o.unread <- struct{}{}:
		default:
		}
	}
	return n, err
}

// watchSignals handles signals and closed pipes. The first SIGINT, SIGTERM, SIGHUP or closed pipe stops the runs at their next
// safe point, or ends the command at once when no run is under way. A later SIGINT or SIGTERM interrupts the runs.
func (a *app) watchSignals(ctx context.Context) (context.Context, func()) {
	ctx, option, done := lifecycle.StopOnInterrupt(ctx)
	signaled, stop := lifecycle.NewConfig(option).Stop, make(chan struct{})
	a.stop = stop
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		select {
		case <-signaled:
		case <-a.unread:
		case <-ctx.Done():
			return
		}
		close(stop)
		if a.driving.Load() > 0 {
			a.say("stopping at the next safe point; Ctrl-C again interrupts the running step")
			return
		}
		cancel()
	})
	return ctx, func() {
		cancel()
		done()
		wg.Wait()
	}
}

// stopped reports whether the user asked to stop.
func (a *app) stopped() bool {
	select {
	case <-a.stop:
		return true
	default:
		return false
	}
}

// say writes a line for the user to standard error.
func (a *app) say(format string, args ...any) {
	fmt.Fprintf(a.stderr, format+"\n", args...)
}

// open loads the site file.
func (a *app) open() (*site.Site, error) {
	s, err := site.Load(a.Site)
	if err != nil {
		return nil, failed("read the site file", err, "ncnctl --site FILE …; for a cluster to try things on, see examples/lab/cmd/lab")
	}
	s.NCN.Actor = a.Actor
	s.OnOverride = func(o power.Override) {
		a.say("%s: %s is sent in spite of this: %s; the reason in the site file: %s", o.BMC, o.Write, o.Against, o.Because)
	}
	return s, nil
}

// drive returns the options with which this program runs and resumes plans: the journal records the run, show displays the run,
// and Ctrl-C stops the run.
func (a *app) drive(s *site.Site, show *progress) []lifecycle.Option {
	show.ended = func(id string) (n int) {
		_, state, _ := rollout.Load(context.Background(), s.Journal, id) // where it cannot be read, the count begins at 0
		for _, h := range state.Hosts {
			if h.Outcome != "" {
				n++
			}
		}
		return n
	}
	return []lifecycle.Option{
		lifecycle.WithJournal(s.Journal), lifecycle.WithObserver(show.observe), lifecycle.WithActor(a.Actor), lifecycle.WithStop(a.stop),
	}
}

// hosts returns the hosts with these names. hosts returns an error when there is no such host, or when another run or rollout
// has one of them.
func hosts(ctx context.Context, s *site.Site, names []string) ([]ncn.Host, error) {
	list, err := s.NCN.Hosts(ctx, names...)
	if err != nil {
		return nil, err
	}
	var free []string
	for _, h := range list {
		free = append(free, h.Name)
	}
	return list, site.Free(ctx, s.Journal, free...)
}
