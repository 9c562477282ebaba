package process_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/process"
)

func TestCommandPassesWordsVariablesAndInputToItsProgram(t *testing.T) {
	program := []string{"sh", "-c", `printf '%s|' "$0" "$DISKS"; cat`, "it's"}
	cmd := process.NewCommand("own", "worker1", program, "DISKS=a\\n\nb")
	input := strings.Join(cmd.Args, "\n") + "\ninput"

	out, err := process.Run(t.Context(), cmd.Name, []string{"/bin/sh", "-c", cmd.Script}, []byte(input))

	require.NoError(t, err)
	require.Equal(t, "it's|a\\n\nb|input", string(out.Stdout))
}
