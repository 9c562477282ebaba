package lifecycle_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestWrapKeepsStepAndCause(t *testing.T) {
	step := &lifecycle.Error{Step: "wipe", Kind: lifecycle.Precondition, Err: errors.New("a disk is mounted")}
	refusal := &lifecycle.StateError{Run: "r", State: lifecycle.StateRefused, Err: step}

	var wrapped *lifecycle.Error
	require.ErrorAs(t, lifecycle.Wrap(refusal, "ncn-w001"), &wrapped)

	require.Equal(t, step.Step, wrapped.Step)
	require.Equal(t, "ncn-w001: "+refusal.Error(), wrapped.Error())
	require.Equal(t, step.Error(), lifecycle.CauseText(wrapped))
}

func TestExitErrorWithoutOutputEndsWithTheStatus(t *testing.T) {
	require.EqualError(t, &lifecycle.ExitError{Command: "check", Status: 1, Stderr: "\n"}, "check: exit status 1")
	require.EqualError(t, &lifecycle.ExitError{Command: "check", Status: 1, Stderr: "no\n"}, "check: exit status 1: no")
}

func TestErrorUnwrapsToCauseAndKind(t *testing.T) {
	err := fmt.Errorf("outer: %w", lifecycle.Wrap(lifecycle.NotFound.Errorf("missing: %w", io.EOF), "ncn-w001"))

	require.ErrorIs(t, err, lifecycle.NotFound)
	require.ErrorIs(t, err, io.EOF)
	var e *lifecycle.Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, "ncn-w001: missing: EOF", e.Error())

	require.NoError(t, lifecycle.Wrap(nil, ""))
}

func TestKindOf(t *testing.T) {
	tests := map[string]struct {
		err  error
		want lifecycle.Kind
	}{
		"no error":           {nil, ""},
		"a kind":             {lifecycle.Invalid, lifecycle.Invalid},
		"a canceled context": {context.Canceled, lifecycle.Canceled},
		"a wrapped deadline": {fmt.Errorf("x: %w", context.DeadlineExceeded), lifecycle.Timeout},
		"a foreign error":    {io.EOF, lifecycle.Internal},
		"a node's error":     {lifecycle.Wrap(lifecycle.Precondition.Errorf("b"), "d"), lifecycle.Precondition},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { require.Equal(t, tt.want, lifecycle.KindOf(tt.err)) })
	}
}

// The text names the node once, however many layers name it.
func TestErrorNamesTheNodeOnce(t *testing.T) {
	err := lifecycle.Wrap(lifecycle.Timeout.Errorf("one pod is left"), "ncn-w001")
	err = lifecycle.Wrap(&lifecycle.StateError{Run: "r1", State: lifecycle.StateFailed, Err: err}, "ncn-w001")
	err = lifecycle.Wrap(err, "ncn-w001")
	require.EqualError(t, err, "ncn-w001: job r1 failed: one pod is left")

	err = lifecycle.Wrap(lifecycle.Wrap(lifecycle.Timeout.Errorf("b"), "ncn-w002"), "ncn-w001")
	require.EqualError(t, err, "ncn-w001: ncn-w002: b", "another node is still named")
}

func TestHTTPStatus(t *testing.T) {
	tests := map[lifecycle.Kind]int{
		lifecycle.Invalid:         400,
		lifecycle.Unauthenticated: 401,
		lifecycle.Denied:          403,
		lifecycle.NotFound:        404,
		lifecycle.Conflict:        409,
		lifecycle.Precondition:    422,
		lifecycle.Unknown:         500,
		lifecycle.Canceled:        500,
		lifecycle.Internal:        500,
		lifecycle.Unavailable:     503,
		lifecycle.Timeout:         504,
	}

	for kind, want := range tests {
		t.Run(string(kind), func(t *testing.T) { require.Equal(t, want, kind.HTTPStatus()) })
	}
}

func TestLockedErrorWithoutOwner(t *testing.T) {
	require.Equal(t, "ncn-w001 is held for run r", (&lifecycle.LockedError{Resource: "ncn-w001", Run: "r"}).Error())
}
