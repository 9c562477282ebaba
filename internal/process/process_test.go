package process_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/internal/process"
)

// A program on the controller may pass on what a node prints.
func TestOutputIsCompleteOrAnError(t *testing.T) {
	out, err := process.Run(t.Context(), "long", []string{"head", "-c", "2000000", "/dev/zero"}, nil)
	require.NoError(t, err)
	require.Equal(t, make([]byte, 2_000_000), out.Stdout)

	out, err = process.Run(t.Context(), "endless", []string{"cat", "/dev/zero"}, nil)
	require.ErrorIs(t, err, output.ErrTooLarge)
	require.Nil(t, out.Stdout)
}
