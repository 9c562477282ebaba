package main

import (
	"cmp"
	"errors"
	"strings"

	"github.com/hashicorp/go-multierror"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// failure is an error with the command that failed, the commands to type next, and the exit code.
type failure struct {
	what string   // what failed: "rebuild ncn-w001"
	err  error    // why
	next []string // what to type next; none: it follows from err
	code int      // the exit code; 0: it follows from err
}

func (f *failure) Error() string { return f.what + ": " + f.err.Error() }

func (f *failure) Unwrap() error { return f.err }

// failed adds to an error what the program was doing, and the commands to type next. failed returns nil when err is nil.
func failed(what string, err error, next ...string) error {
	if err == nil {
		return nil
	}
	return &failure{what: what, err: err, next: next}
}

// report prints an error for the user, and returns the exit code.
func (a *app) report(err error) int {
	if err == nil {
		return exitOK
	}
	var f *failure
	if !errors.As(err, &f) {
		f = &failure{err: err}
	}
	if f.what != "" {
		a.say("ncnctl: %s: %s", clean(f.what), verdict(f.err))
	} else {
		a.say("ncnctl: %s", verdict(f.err))
	}
	why, pods := stuckReason(f.err)
	if host := hostOf(f.err); !strings.Contains(f.what+why, host) { // a command for many hosts
		why = host + ": " + why
	}
	a.say("reason: %s", clean(why))
	for _, pod := range pods {
		a.say("left: %s", clean(pod))
	}
	if unchanged(f.err) && f.code != exitPartly {
		a.say("nothing was changed")
	}
	next := f.next
	if inner := (*failure)(nil); len(next) == 0 && errors.As(f.err, &inner) {
		next = inner.next
	}
	if len(next) == 0 {
		next = a.nextAfter(f.err)
	}
	for _, n := range next {
		a.say("next: %s", n)
	}
	if f.code != 0 {
		return f.code
	}
	return exitCode(f.err)
}

// exitCode returns the exit code for an error of the library.
func exitCode(err error) int {
	state, kind := lifecycle.StateOf(err), lifecycle.KindOf(err)
	switch {
	case err == nil:
		return exitOK
	case state == lifecycle.Undecided, state == lifecycle.NeedsHuman:
		return exitPerson
	case errors.As(err, new(*lifecycle.LockedError)):
		return exitHeld
	case unchanged(err):
		return exitRefused
	case state == "" && kind == lifecycle.Unknown:
		return exitPerson
	}
	return exitFailed
}

// unchanged reports whether the error says that nothing was changed: the run was refused, or none was begun.
func unchanged(err error) bool {
	switch lifecycle.StateOf(err) {
	case lifecycle.Refused:
		return true
	case "":
	default:
		return false
	}
	switch lifecycle.KindOf(err) {
	case lifecycle.Invalid, lifecycle.Unauthenticated, lifecycle.Denied, lifecycle.NotFound, lifecycle.Precondition, lifecycle.Conflict:
		return true
	}
	return false
}

// verdict says in a few words how a command with this error ended.
func verdict(err error) string {
	state := lifecycle.StateOf(err)
	switch {
	case errors.As(err, new(*lifecycle.LockedError)):
		return "somebody else has the node"
	case unchanged(err):
		return "refused"
	case state == lifecycle.Open:
		return "stopped, and can be resumed"
	case state == lifecycle.CanceledBy:
		return "canceled"
	case state == "" && lifecycle.KindOf(err) == lifecycle.Canceled:
		return "stopped"
	case state == lifecycle.NeedsHuman:
		return "a person is needed"
	case state == lifecycle.Undecided, lifecycle.KindOf(err) == lifecycle.Unknown:
		return "the outcome is unknown"
	}
	return "failed"
}

// nextAfter returns the commands that the user can type after an error.
func (a *app) nextAfter(err error) []string {
	var held *lifecycle.LockedError
	var state *lifecycle.StateError
	var stuck *kube.StuckError
	var here *ncn.HereError
	switch {
	case errors.As(err, &here):
		return []string{a.elsewhere(here.Node)}
	case errors.As(err, &stuck):
		return []string{a.command("drain", stuck.Node, "--predict")}
	case errors.As(err, &held) && held.Run != "":
		return []string{a.command("explain", held.Run)}
	case errors.As(err, &state) && state.Run != "" && state.State == lifecycle.Open:
		return []string{a.command("resume", state.Run)}
	case errors.As(err, &state) && state.Run != "" && state.State != lifecycle.Refused:
		return []string{a.command("explain", state.Run)}
	}
	return []string{a.command("explain", slug(string(lifecycle.KindOf(err))))}
}

// command returns a command line of this program with these arguments, for the same site.
func (a *app) command(args ...string) string {
	list := []string{"ncnctl"}
	if a.Site != "" && a.Site != defaultSite {
		list = append(list, "--site", a.Site)
	}
	return words(append(list, args...))
}

// words joins words to one line that can be copied into a shell.
func words(list []string) string {
	var quoted []string
	for _, w := range list {
		quoted = append(quoted, quote(w))
	}
	return strings.Join(quoted, " ")
}

// quote quotes a word so that the word can be copied into a shell.
func quote(w string) string {
	if w != "" && strings.Trim(w, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:=,@+") == "" {
		return w
	}
	return "'" + strings.ReplaceAll(clean(w), "'", `'\''`) + "'"
}

func slug(s string) string { return strings.ReplaceAll(s, " ", "-") }

// hostOf returns the host that an error is about, or "".
func hostOf(err error) string {
	var e *lifecycle.Error
	for errors.As(err, &e) {
		if e.Host != "" {
			return e.Host
		}
		err = e.Err
	}
	return ""
}

// reason returns the text of an error without the names of the library's operations.
func reason(err error) string { return reasonOn("", err) }

// reasonOn is like reason, and names each host other than host.
func reasonOn(host string, err error) string {
	switch e := err.(type) { //nolint:errorlint // each layer is taken off on purpose
	case *failure:
		return reasonOn(host, e.err)
	case *lifecycle.StateError:
		return reasonOn(host, e.Err)
	case *lifecycle.Error:
		prefix := ""
		if e.Step != "" {
			prefix = "step " + e.Step + ": "
		}
		if host != "" && e.Host != "" && e.Host != host {
			prefix += e.Host + ": "
		}
		if e.Err == nil {
			return prefix + string(e.Kind)
		}
		return prefix + reasonOn(cmp.Or(e.Host, host), e.Err)
	case *multierror.Error:
		return reasonsOn(host, e.Errors)
	case interface{ Unwrap() []error }:
		var texts []string
		for _, one := range e.Unwrap() {
			texts = append(texts, one.Error())
		}
		if strings.Join(texts, "\n") == err.Error() { // of errors.Join; any other has words of its own
			return reasonsOn(host, e.Unwrap())
		}
	}
	return err.Error()
}

func reasonsOn(host string, errs []error) string {
	var all []string
	for _, one := range errs {
		all = append(all, reasonOn(host, one))
	}
	return strings.Join(all, "; and then: ")
}
