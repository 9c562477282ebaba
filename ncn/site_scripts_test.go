package ncn_test

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn"
)

// The scripts are POSIX shell, as the shell of this machine reads it.
func TestScriptsParse(t *testing.T) {
	for name, script := range ncn.Scripts() {
		t.Run(name, func(t *testing.T) {
			require.NotEmpty(t, script)
			out, err := exec.CommandContext(t.Context(), "/bin/sh", "-n", "-c", script).CombinedOutput()
			require.NoError(t, err, "%s", out)
		})
	}
}
