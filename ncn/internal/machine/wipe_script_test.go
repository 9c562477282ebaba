package machine

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// This runs only the loop that erases the disks, on a regular file. Package itest runs the whole
// script on loop devices.
func TestWipeZeroesTheStartOfADisk(t *testing.T) {
	const standIns = `dd=dd; each() { echo disk; }; fail() { exit 1; }
		lsblk() { :; }; wipefs() { :; }; sgdisk() { :; }; readable() { :; }; say() { :; }
	`
	loop := regexp.MustCompile(`(?ms)^for disk in \$\(each disk\); do\n  for dev .*?^done$`)
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(dir+"/disk", []byte("remains of a LUKS header"), 0o600))
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", standIns+loop.FindString(Scripts()["ncn.wipe-start"]))
	cmd.Dir = dir

	out, err := cmd.CombinedOutput()

	require.NoError(t, err, "%s", out)
	content, err := os.ReadFile(dir + "/disk")
	require.NoError(t, err)
	require.Equal(t, 1<<20, strings.Count(string(content), "\x00"))
}
