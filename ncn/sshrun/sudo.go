package sshrun

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
)

// Neither marker appears in the command line, which a login with "set -x" would print.
const (
	sudoPrompt = "[lifecycle%password]"
	sudoReady  = "[lifecycle%root]"

	sudoWithoutPassword = "sudo -n -H "
	sudoWithPassword    = "sudo -S -p '[lifecycle%%password]' -H "
	// announceRoot says when sudo has finished reading. Only then may the script's input follow.
	announceRoot = `sh -c 'printf "[lifecycle%%root]" >&2; exec "$@"' sh `
)

// statusNotFound is the exit status of a POSIX shell that cannot find a command.
const statusNotFound = 127

// describeSudo runs without privileges. The limit on the uptime is for a boot that never finishes.
const describeSudo = `case $(sudo --version 2>&1) in *sudo-rs*) echo sudo-rs ;; esac
if [ "$(cut -d. -f1 /proc/uptime)" -lt 120 ]; then systemctl is-system-running; fi 2>/dev/null
exit 0`

// sudoFacts is a node's answer to describeSudo.
type sudoFacts struct {
	// sudo-rs passes sudo -n to PAM, which counts a failure if a password is needed. That was its
	// only behavior before 0.2.9, and is the setting noninteractive_auth since (CHANGELOG.md).
	isSudoRS  bool
	isBooting bool // the node may be unable to verify a password yet, for example without sssd
}

// openSudoSession is like openSession, but also prepares the use of sudo.
func (r *Runner) openSudoSession(ctx context.Context, p peer, override keyOverride, name string) (*session, error) {
	s, err := r.openSession(ctx, p, override)
	if err != nil || !r.cfg.Sudo || s.conn.client.User() == "root" {
		return s, err
	}

	facts := s.conn.sudoFacts.Load()
	if facts == nil {
		if facts, err = s.readSudoFacts(ctx, name); err != nil {
			return nil, err
		}
		if s, err = r.openSession(ctx, p, override); err != nil {
			return nil, err
		}
	}
	if err := s.prepareSudo(ctx, *facts, !override.acceptUnknown); err != nil {
		s.closeUnused()
		return nil, err
	}
	return s, nil
}

// readSudoFacts uses up the session. Its errors are those of the command that was to run.
func (s *session) readSudoFacts(ctx context.Context, name string) (*sudoFacts, error) {
	out, err := s.runCommand(ctx, lifecycle.Command{Name: name, Script: describeSudo})
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, s.peer.contextError(ctx, "waiting for the login shell")
	case errors.Is(err, lifecycle.Unknown), errors.As(err, new(*lifecycle.ExitError)):
		cause := strings.TrimSuffix(lifecycle.CauseText(err), "; "+adviceIfSent)
		return nil, s.peer.errorf(lifecycle.Unavailable, "asking for the version of sudo: %s; nothing was run", cause)
	case err != nil:
		return nil, err
	}

	words := strings.Fields(string(out.Stdout))
	facts := &sudoFacts{
		isSudoRS:  slices.Contains(words, "sudo-rs"),
		isBooting: slices.Contains(words, "initializing") || slices.Contains(words, "starting"),
	}
	if !facts.isBooting {
		s.conn.sudoFacts.Store(facts)
	}
	return facts, nil
}

// prepareSudo makes the session use sudo. If that may count as a failed authentication, it waits
// for the node's turn. It does so before sudo starts, because a prompt that is left unanswered,
// as when this process is killed, counts too.
func (s *session) prepareSudo(ctx context.Context, facts sudoFacts, isHostTrusted bool) error {
	// A password that cannot be looked up matters only if sudo turns out to need one.
	known, lookupErr := s.runner.lookUpSudoPassword(ctx, s.peer.name)
	s.usesSudo, s.sudoLookupErr = true, lookupErr
	if isHostTrusted {
		s.password = known
	}
	switch {
	case s.password.IsZero() && !facts.isSudoRS:
		return nil
	case s.password.IsZero() && jobscope.IsForView(ctx): // each new process would fail once more
		s.usesSudo = false
		return nil
	case facts.isBooting: // pam_nologin refuses the earliest logins with the same kind of error
		return s.peer.errorf(lifecycle.Unauthenticated, "sudo is not tried while the node is booting; nothing was run")
	}

	s.dialog = &sudoDialog{session: s, guard: s.runner.sudo, known: known, done: make(chan struct{})}
	if s.runner.sudo.wasLetIn(s.peer.name) {
		return nil
	}
	return s.dialog.awaitTurn(ctx)
}

func (r *Runner) lookUpSudoPassword(ctx context.Context, node string) (lifecycle.Secret, error) {
	if r.cfg.SudoPassword == nil {
		return lifecycle.Secret{}, nil
	}
	password, err := r.cfg.SudoPassword(ctx, node)
	switch {
	case err != nil:
		return lifecycle.Secret{}, err
	case strings.ContainsAny(password.Reveal(), "\r\n\x00"): // each line would be another attempt
		return lifecycle.Secret{}, errors.New("it has a line break")
	}
	return password, nil
}

// sudoPrefix returns what precedes the command line.
func (s *session) sudoPrefix() string {
	switch {
	case !s.usesSudo:
		return ""
	case s.dialog == nil:
		return sudoWithoutPassword
	case s.password.IsZero():
		return sudoWithoutPassword + announceRoot
	}
	return sudoWithPassword + announceRoot
}

// describeSudoRefusal says why sudo has not started the command.
func (s *session) describeSudoRefusal(login loginOutput) error {
	what := "did not run the command"
	switch {
	case s.dialog != nil && s.dialog.hasSent:
		what = "has not accepted the password"
	case s.sudoLookupErr != nil:
		what += ", and its password is unusable: " + lifecycle.CauseText(s.sudoLookupErr)
	case s.password.IsZero():
		what += " without a password"
	}
	refusal := fmt.Errorf("sudo on %s %s (%s)", s.peer.name, what, login.describeGreeting())
	return lifecycle.WrapOption(refusal, "Config.SudoPassword")
}

// sudoDialog follows one run of sudo until its verdict, even if the command's context ends.
type sudoDialog struct {
	*session
	guard *sudoGuard
	known lifecycle.Secret // the node's password, even if it may not be sent
	done  chan struct{}    // closed once sudo has started the command or ended

	turn    *turn
	hasSent bool
	isRoot  bool
	stopErr error // why the command was not run
}

// awaitTurn returns nil once the node may authenticate.
func (d *sudoDialog) awaitTurn(ctx context.Context) error {
	if d.turn.renew() {
		return nil
	}
	if d.turn = d.guard.takeTurn(ctx); d.turn == nil {
		err := d.peer.contextError(ctx, "waiting for sudo on another node")
		return fmt.Errorf("%w%.0w", err, lifecycle.ErrRelayFailed) // this node is not down
	}

	failure := d.guard.findFailure(ctx)
	if failure == nil {
		return nil
	}
	current, err := d.runner.lookUpSudoPassword(ctx, failure.node)
	if isReplaced := err == nil && current.Reveal() != failure.password.Reveal(); isReplaced {
		return nil
	}
	d.turn.end()
	return d.errorFor(failure)
}

func (d *sudoDialog) errorFor(f *sudoFailure) error {
	return d.peer.errorf(lifecycle.Unauthenticated,
		"%w; it is not tried again, because that could lock the account%.0w", f.cause, lifecycle.ErrSudoRefused)
}

// answer copies sudo's messages to the login's output, and sends the password at the first prompt.
// It reports whether sudo has started the command. If not, and stopErr is set, sudo is at a prompt.
func (d *sudoDialog) answer(ctx context.Context, login loginOutput) bool {
	var tail string
	for b := make([]byte, 1); ; {
		if _, err := io.ReadFull(d.ch.Stderr(), b); err != nil {
			return false
		}
		if _, err := login.stderr.Write(b); err != nil {
			return false
		}

		tail = tail[max(0, len(tail)-len(sudoPrompt)):] + string(b)
		switch {
		case strings.HasSuffix(tail, sudoReady):
			d.guard.setLetIn(d.peer.name, !d.hasSent)
			d.guard.recordSuccess(d.peer.name)
			d.turn.end()
			d.isRoot = true
			close(d.done)
			return true
		case !strings.HasSuffix(tail, sudoPrompt) || d.password.IsZero():
		case d.hasSent:
			d.recordFailure(ctx, login)
			return false
		default:
			d.guard.setLetIn(d.peer.name, false)
			if d.stopErr = d.awaitTurn(ctx); d.stopErr != nil {
				return false
			}
			d.hasSent = true
			_, _ = io.WriteString(d.ch, d.password.Reveal()+"\n") // without it, the reading ends too
		}
	}
}

// finish is called when the login has ended. sudo exits with status 1 if it refuses. Any other end,
// as in a shutdown, says nothing about the password.
func (d *sudoDialog) finish(ctx context.Context, login loginOutput, status uint32) {
	if d.isRoot {
		return
	}
	defer close(d.done)

	hasTried := d.hasSent || d.password.IsZero()
	if hasTried && status == 1 && d.stopErr == nil {
		d.recordFailure(ctx, login)
	}
	d.turn.end()
}

func (d *sudoDialog) recordFailure(ctx context.Context, login loginOutput) {
	f := &sudoFailure{node: d.peer.name, password: d.known, cause: d.describeSudoRefusal(login), at: time.Now()}
	d.guard.recordFailure(ctx, f)
	d.stopErr = d.errorFor(f)
	d.turn.end()
}
