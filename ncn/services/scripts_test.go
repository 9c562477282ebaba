package services_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/services"
)

// The script hands the image on as one argument after the options, whatever is in it, and crictl's
// status is its own.
func TestPullScript(t *testing.T) {
	dir := t.TempDir()
	fake := "#!/bin/sh\nprintf '<%s>' \"$@\"\nexit 3\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "crictl"), []byte(fake), 0o700))
	for _, image := range []string{workerImage, "--help", "a b; $(id) '\"*"} {
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", services.PullImageScript())
		cmd.Env = []string{"PATH=" + dir + ":/usr/bin:/bin"}
		cmd.Stdin = strings.NewReader(image + "\n")
		out, err := cmd.Output()
		var exit *exec.ExitError
		require.ErrorAs(t, err, &exit)
		require.Equal(t, 3, exit.ExitCode())
		require.Equal(t, "<pull><--><"+image+">", string(out))
	}
}
