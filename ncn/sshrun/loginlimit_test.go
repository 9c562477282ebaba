package sshrun_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestEndlessLoginOutputIsAnError(t *testing.T) {
	tests := map[string]string{
		"before the command": "cat /dev/zero",
		"on standard error":  "cat /dev/zero >&2",
		"after the command":  "LOGIN; cat /dev/zero",
	}

	for name, profile := range tests {
		t.Run(name, func(t *testing.T) {
			s := serveProfile(t, profile)

			_, err := s.newRunner(t).Run(contextWithDeadline(t), s.asNode(), newCommand("true"))

			require.ErrorIs(t, err, lifecycle.Unknown)
			require.ErrorContains(t, err, "the login printed more than 4 MiB")
		})
	}
}

func TestLoginLimitDoesNotCountTheScriptsOutput(t *testing.T) {
	s := serveProfile(t, "LOGIN")

	out, err := s.newRunner(t).Run(contextWithDeadline(t), s.asNode(), newCommand("head -c 5000000 /dev/zero"))

	require.NoError(t, err)
	require.Len(t, out.Stdout, 5_000_000)
}
