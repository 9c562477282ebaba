package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
)

// Kind is the class of an error. Programs should decide by an error's Kind, not by its message:
//
//	if errors.Is(err, lifecycle.NotFound) { … }
//
// A Kind is itself an error, and every [Error] unwraps to its Kind as well as to its cause.
type Kind string

// The kinds, from mistakes of the caller to failures of the cluster.
const (
	Invalid         Kind = "invalid"         // a bad argument or body, an empty selection, a nil transport
	Unauthenticated Kind = "unauthenticated" // the far side does not know who we are
	Denied          Kind = "denied"          // the far side knows us, and does not permit the call
	NotFound        Kind = "not found"       // no such host, run, object
	Precondition    Kind = "precondition"    // a condition that must hold does not; nothing was changed
	Conflict        Kind = "conflict"        // somebody else holds the target, or changed it first
	Unknown         Kind = "outcome unknown" // the effect may or may not have happened
	Unavailable     Kind = "unavailable"     // a service or device cannot be reached, or cannot answer now
	Timeout         Kind = "timeout"         // a named wait ran out of time
	Canceled        Kind = "canceled"        // somebody asked to stop
	Internal        Kind = "internal"        // anything else
)

// Error makes a Kind usable as the target of [errors.Is].
func (k Kind) Error() string { return string(k) }

// Errorf returns an [Error] of this kind. The format takes %w. [Wrap] adds operation and host.
func (k Kind) Errorf(format string, args ...any) error {
	return &Error{Kind: k, Err: fmt.Errorf(format, args...)}
}

// Temporary reports whether the same call may succeed later.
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
	case Conflict:
		return http.StatusConflict
	case Unavailable:
		return http.StatusServiceUnavailable
	case Timeout:
		return http.StatusGatewayTimeout
	default:
		return http.StatusInternalServerError
	}
}

// Error is what the public functions of this module return when they fail.
type Error struct {
	Op   string // the function that failed, for programs and logs: "ncn.Wipe", "bss.Update"
	Host string // the node, as the inventory names it; empty when the error is about no node
	Step string // the step of a run, when there is one
	Kind Kind
	Err  error // the cause; its message says what to do next
}

// Error formats the error as one line for people: host, step, cause. The host is named once,
// although the cause may name it again. The line leaves Op out.
func (e *Error) Error() string {
	var b strings.Builder
	for _, part := range []string{e.Host, e.Step} {
		if part != "" {
			b.WriteString(part)
			b.WriteString(": ")
		}
	}
	if e.Err != nil {
		cause := e.Err.Error()
		if e.Host != "" {
			cause = strings.ReplaceAll(strings.TrimPrefix(cause, e.Host+": "), ": "+e.Host+": ", ": ")
		}
		b.WriteString(cause)
	} else {
		b.WriteString(string(e.Kind))
	}
	return b.String()
}

// Unwrap returns the cause and the kind, so that [errors.Is] and [errors.As] find both.
func (e *Error) Unwrap() []error {
	if e.Err == nil {
		return []error{e.Kind}
	}
	return []error{e.Err, e.Kind}
}

// Errorf returns an [Error] of the given kind for op and host. The format takes %w.
func Errorf(kind Kind, op, host, format string, args ...any) error {
	return &Error{Op: op, Host: host, Kind: kind, Err: fmt.Errorf(format, args...)}
}

// Wrap returns err as an [Error] of op on host that keeps err's kind, and nil for nil.
func Wrap(err error, op, host string) error {
	if err == nil {
		return nil
	}
	return &Error{Op: op, Host: host, Kind: KindOf(err), Err: err}
}

// KindOf returns the kind of the outermost [Error] or [Kind] in err's tree; [Canceled] or [Timeout] for the context's errors;
// [Internal] for anything else, and "" for nil.
func KindOf(err error) Kind {
	if err == nil {
		return ""
	}
	var e *Error
	if errors.As(err, &e) && e.Kind != "" {
		return e.Kind
	}
	var k Kind
	if errors.As(err, &k) {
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

// LockedError is the cause of a [Conflict] when another driver holds the resource, such as a node.
type LockedError struct {
	Resource string // what is held, as the holder named it
	Run      string // the run for which it is held
	Owner    string // the holder: user, host and process
}

// Error names the holder.
func (h *LockedError) Error() string {
	if h.Owner == "" {
		return fmt.Sprintf("%s is held for run %s", h.Resource, h.Run)
	}
	return fmt.Sprintf("%s is held by %s for run %s", h.Resource, h.Owner, h.Run)
}
