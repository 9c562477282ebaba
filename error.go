package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/internal/printable"
)

// Kind is the class of an error. Programs should decide by an error's Kind, not by its message:
//
//	if errors.Is(err, lifecycle.NotFound) { … }
//
// A Kind is itself an error, and every [Error] unwraps to its Kind as well as to its cause.
type Kind string

// The error kinds, from mistakes of the caller to failures of the cluster.
const (
	Invalid         Kind = "invalid"         // a bad argument or body, an empty selection, or a nil transport
	Unauthenticated Kind = "unauthenticated" // the remote side did not accept the caller's identity
	Denied          Kind = "denied"          // the remote side does not permit the call
	NotFound        Kind = "not found"       // the host, run or object does not exist
	Precondition    Kind = "precondition"    // a required condition does not hold; nothing was changed
	Incomplete      Kind = "incomplete"      // something was changed, and the rest needs manual intervention
	Deferred        Kind = "deferred"        // a job left some hosts unchanged; continue it later
	Conflict        Kind = "conflict"        // another party has locked the target, or changed it first
	Unknown         Kind = "outcome unknown" // the effect may or may not have happened
	Unavailable     Kind = "unavailable"     // a service or device is unreachable, or cannot respond now
	Timeout         Kind = "timeout"         // a wait timed out, or the context's deadline passed
	Canceled        Kind = "canceled"        // the operation was canceled or stopped
	Internal        Kind = "internal"        // any other failure
)

// ErrorType implements [DurableError].
func (Kind) ErrorType() string { return "lifecycle.Kind" }

// Error makes a Kind usable as the target of [errors.Is].
func (k Kind) Error() string { return string(k) }

// Errorf returns an [Error] of this kind. The format supports %w. Use [Wrap] to add the host.
func (k Kind) Errorf(format string, args ...any) error {
	return &Error{Kind: k, Err: fmt.Errorf(format, args...)}
}

// Temporary reports whether the same call is safe to repeat, and may succeed later. Call it on the
// result of [KindOf], because an [Incomplete] error may wrap a temporary cause.
func (k Kind) Temporary() bool { return k == Unavailable || k == Timeout }

// HTTPStatus returns the default status code of a REST service for the kind.
func (k Kind) HTTPStatus() int {
	switch k {
	case Invalid:
		return http.StatusBadRequest
	case Unauthenticated:
		return http.StatusUnauthorized
	case Denied:
		return http.StatusForbidden
	case NotFound:
		return http.StatusNotFound
	case Precondition:
		return http.StatusUnprocessableEntity
	case Conflict, Deferred:
		return http.StatusConflict
	case Unavailable:
		return http.StatusServiceUnavailable
	case Timeout:
		return http.StatusGatewayTimeout
	default:
		return http.StatusInternalServerError
	}
}

// Error is the error type of this module's public functions.
type Error struct {
	Host string // the node's name in the inventory; empty if the error concerns no node
	Step string // the ID of the failed step; empty unless this process has run the step
	Kind Kind
	Err  error // the cause; its message says what to do next
}

// Error formats the error as one line: host, step, cause. The host appears once, even if the cause
// repeats it. The cause may quote a node, so characters that could control a terminal are replaced.
func (e *Error) Error() string {
	text := withoutHost(e.describeCause(), e.Host)
	if e.Host != "" && !strings.HasPrefix(text, e.Host+" ") {
		text = e.Host + ": " + text
	}
	return printable.ReplaceControls(text)
}

// describeCause returns the step and the cause.
func (e *Error) describeCause() string {
	cause := cmp.Or[error](e.Err, e.Kind).Error()
	if step := e.ownStep(); step != "" {
		return step + ": " + cause
	}
	return cause
}

// withoutHost removes the label that each inner [Error] about host has added to text. It has to
// edit the text, because fmt.Errorf formats a wrapped error immediately.
func withoutHost(text, host string) string {
	if host == "" {
		return text
	}
	return strings.ReplaceAll(strings.TrimPrefix(text, host+": "), ": "+host+": ", ": ")
}

// Unwrap returns the cause and the kind, so that [errors.Is] and [errors.As] find both.
func (e *Error) Unwrap() []error {
	if e.Err == nil {
		return []error{e.Kind}
	}
	return []error{e.Err, e.Kind}
}

// Wrap returns err as an [Error] about host, with the same kind. It returns nil if err is nil. Pass
// "" as the host if the error is not about a node.
func Wrap(err error, host string) error {
	if err == nil {
		return nil
	}
	return &Error{Host: host, Step: stepOf(err), Kind: KindOf(err), Err: err}
}

// ownStep returns e.Step, or "" if the cause already names that step.
func (e *Error) ownStep() string {
	if e.Step == stepOf(e.Err) {
		return ""
	}
	return e.Step
}

// stepOf returns the outermost step that err names, or "".
func stepOf(err error) string {
	var e *Error
	for errors.As(err, &e) {
		if e.Step != "" {
			return e.Step
		}
		err = e.Err
	}
	return ""
}

// KindOf returns the kind of the outermost [Error] or [Kind] in err's tree. KindOf returns
// [Canceled] or [Timeout] for a context's errors, [Internal] for any other error, and "" for nil.
func KindOf(err error) Kind {
	if err == nil {
		return ""
	}

	if e, ok := errors.AsType[*Error](err); ok && e.Kind != "" {
		return e.Kind
	}
	if k, ok := errors.AsType[Kind](err); ok {
		return k
	}

	switch {
	case errors.Is(err, context.Canceled):
		return Canceled
	case errors.Is(err, context.DeadlineExceeded):
		return Timeout
	}
	return Internal
}

// ErrNeedsAttention marks a step error that requires manual intervention. Repeating the request
// does not continue such a job; only job.Service.Continue does. A run adds ErrNeedsAttention when
// the outcome of a [OneShot] step is unknown.
const ErrNeedsAttention = Sentinel("only an operator can continue the job")

// LockedError is the cause of a [Conflict] when another run has locked a resource, such as a node.
type LockedError struct {
	Resource string `json:"resource"` // the name of the locked resource
	Run      string `json:"run"`      // the ID of the run that holds the lock
	Owner    string `json:"owner"`    // the user, host and process that hold the lock
}

// ErrorType implements [DurableError].
func (*LockedError) ErrorType() string { return "lifecycle.LockedError" }

// Error names the resource, the owner and the run.
func (e *LockedError) Error() string {
	if e.Owner == "" {
		return fmt.Sprintf("%s is held for run %s", e.Resource, e.Run)
	}
	return fmt.Sprintf("%s is held by %s for run %s", e.Resource, e.Owner, e.Run)
}

// DurableError is an error that the journal stores with its type and fields, so that [errors.As]
// and [errors.Is] find it in a job's result even if another process ran the job. For any other
// error, the journal stores only the text and the kind.
//
// The fields must survive a round trip through JSON. Every reader of the job sees them, so they
// must contain no secrets. Keep a wrapped error in a field Err with the tag `json:"-"`: that field
// is restored with its text, its kinds and its own durable errors.
type DurableError interface {
	error
	// ErrorType returns a unique name that never changes, such as "ncn.ConsentError". ErrorType
	// must work on the zero value.
	ErrorType() string
}

// Sentinel is a [DurableError] without fields. Use it in place of [errors.New] for an error that
// callers find with [errors.Is]. Its text identifies it in the journal, so keep the text short and
// never change it; put explanations into the error that wraps it.
type Sentinel string

func (s Sentinel) Error() string { return string(s) }

// ErrorType implements [DurableError].
func (Sentinel) ErrorType() string { return "lifecycle.Sentinel" }

// OptionError is an error that can be resolved by changing a setting. It lists the settings, so
// that a program can translate them to its own names, such as flags, without parsing the message.
type OptionError struct {
	// Options are Go names, such as "Site.NetworkFirst", "OpUnlock" or, with the key of a map,
	// "Spec.Waive[postgres]".
	Options []string `json:"options"`
	Err     error    `json:"-"` // nil means that the operation needs the options, and they are not set
}

// WrapOption returns err as an [OptionError], with the same message and kind. The options that err
// already names come first. If err reports missing options, it is returned unchanged, because only
// setting those resolves it.
func WrapOption(err error, option string) error {
	inner, ok := errors.AsType[*OptionError](err)
	switch {
	case !ok:
		return &OptionError{Options: []string{option}, Err: err}
	case inner.Err == nil, slices.Contains(inner.Options, option):
		return err
	}
	return &OptionError{Options: slices.Concat(inner.Options, []string{option}), Err: err}
}

// ErrorType implements [DurableError].
func (*OptionError) ErrorType() string { return "lifecycle.OptionError" }

// Error returns the message of Err, or else names the missing options.
func (e *OptionError) Error() string {
	switch last := len(e.Options) - 1; {
	case e.Err != nil:
		return e.Err.Error()
	case last > 0:
		return strings.Join(e.Options[:last], ", ") + " and " + e.Options[last] + " are nil; set them"
	}
	return strings.Join(e.Options, "") + " is nil; set it"
}

// Unwrap returns Err, or else [Invalid].
func (e *OptionError) Unwrap() error {
	if e.Err == nil {
		return Invalid
	}
	return e.Err
}
