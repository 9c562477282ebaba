package lifecycle_test

import (
	"errors"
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
