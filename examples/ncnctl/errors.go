package main

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// The exit codes; doc.go explains them.
const (
	exitOK      = 0
	exitFailed  = 1
	exitUsage   = 2
	exitRefused = 3
	exitPerson  = 4
	exitHeld    = 5
	exitPartly  = 6
)

// failure is an error with what the user needs to go on.
type failure struct {
	what   string // that failed; default: the name of the command
	err    error
	result string   // how it ended; default: from err
	hints  []string // what to check
	next   []string // commands to type; default: from err
	code   int      // default: from err
}

func (f *failure) Error() string { return f.err.Error() }

func (f *failure) Unwrap() error { return f.err }

// failed adds to an error what failed, and the commands to type next. failed returns nil for nil.
func failed(what string, err error, next ...string) error {
	if err == nil {
		return nil
	}
	return &failure{what: what, err: err, next: next}
}

// report prints an error, cause first, and returns the exit code.
func (a *app) report(err error) int {
	if err == nil {
		return exitOK
	}
	f := &failure{err: err}
	errors.As(err, &f)
	a.say("ncnctl: %s", clean(cause(f.err, "")))
	a.say("%s: %s", clean(cmp.Or(f.what, a.name)), cmp.Or(f.result, describeResult(f.err)))
	if len(f.next) == 0 {
		f.next = a.listDecisions(f.err, a.retype)
	}
	if len(f.next) == 0 {
		f.next = []string{a.nextAfter(f.err)}
	}
	a.printAdvice(f)
	return cmp.Or(f.code, exitCode(f.err))
}

func (a *app) printAdvice(f *failure) {
	for _, hint := range f.hints {
		printField(a.stderr, "hint", hint)
	}
	for _, command := range f.next {
		a.say("next: %s", command)
	}
}

// cause returns the text of an error as one line, without the state of its run. The line begins
// with the error's host, unless that is the known one.
func cause(err error, known string) string {
	text, host := lifecycle.Cause(err), hostOf(err)
	if host != "" {
		text = strings.TrimPrefix(strings.ReplaceAll(text, ": "+host+": ", ": "), host+": ")
	}
	if host != "" && host != known {
		text = host + ": " + text
	}
	return strings.ReplaceAll(strings.TrimSpace(text), "\n", "; ")
}

// hostOf returns the host that an error is about, or "".
func hostOf(err error) string {
	for e := (*lifecycle.Error)(nil); errors.As(err, &e); err = e.Err {
		if e.Host != "" {
			return e.Host
		}
	}
	return ""
}

func exitCode(err error) int {
	state := lifecycle.StateOf(err)
	switch {
	case err == nil:
		return exitOK
	case state == lifecycle.Undecided, state == lifecycle.NeedsHuman:
		return exitPerson
	case errors.As(err, new(*lifecycle.LockedError)):
		return exitHeld
	case state == lifecycle.Refused:
		return exitRefused
	case state != "":
		return exitFailed
	}
	switch lifecycle.KindOf(err) { // no run was begun
	case lifecycle.Invalid, lifecycle.Unauthenticated, lifecycle.Denied, lifecycle.NotFound,
		lifecycle.Precondition, lifecycle.Conflict:
		return exitRefused
	case lifecycle.Unknown:
		return exitPerson
	}
	return exitFailed
}

// describeResult says in a few words how a command with this error ended.
func describeResult(err error) string {
	switch code := exitCode(err); {
	case code == exitRefused, code == exitHeld:
		return "refused, nothing was changed"
	case code == exitPerson:
		return "a person must check the node"
	case lifecycle.KindOf(err) == lifecycle.Canceled:
		return "stopped"
	}
	return "failed"
}

// nextAfter returns the command that helps most after an error that brings no advice of its own.
func (a *app) nextAfter(err error) string {
	var locked *lifecycle.LockedError
	switch {
	case errors.As(err, new(*ncn.SelfTargetError)):
		return a.command("move", "NODE")
	case errors.As(err, &locked) && locked.Run != "":
		return a.command("show", locked.Run)
	case errors.Is(err, lifecycle.Precondition) && hostOf(err) != "":
		return a.command("show", hostOf(err))
	}
	switch lifecycle.KindOf(err) {
	case lifecycle.Invalid:
		return fmt.Sprintf("ncnctl %s --help", a.name)
	case lifecycle.NotFound, lifecycle.Conflict:
		return a.command("nodes")
	case lifecycle.Canceled:
		return a.retype()
	}
	return a.command("doctor")
}

// command returns a command line of this program with these arguments, for the same site.
func (a *app) command(args ...string) string {
	list := []string{"ncnctl"}
	if a.Site != "" && a.Site != defaultSite {
		list = append(list, "--site", a.Site)
	}
	return words(append(list, args...))
}

// retype returns the command line that the user typed, with further arguments.
func (a *app) retype(more ...string) string {
	return words(append(append([]string{"ncnctl"}, a.args...), more...))
}

// words joins words to one line that can be copied into a shell.
func words(list []string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:=,@+"
	var quoted []string
	for _, w := range list {
		if w == "" || strings.Trim(w, plain) != "" {
			w = "'" + strings.ReplaceAll(clean(w), "'", `'\''`) + "'"
		}
		quoted = append(quoted, w)
	}
	return strings.Join(quoted, " ")
}
