package itest_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/crus/direct"
)

// slurmctld dies right before the first "scontrol reboot", and returns after that has failed. The
// script waits for slurmctld to exit: a connection that breaks halfway may have delivered the
// request, so it is deliberately not retried.
func TestSlurmctldDiesDuringTheRebootScript(t *testing.T) {
	c := startCase(t)
	c.session.SettleTime = 0 // the default outlasts the delay with which slurmctld saves a drain
	c.session.Boot = direct.New(direct.Config{
		WLM: c.session.WLM, Shell: direct.Shell{Runner: c},
		Script: fmt.Sprintf(`[ -e failed ] || { kill -9 %[1]d; while kill -0 %[1]d 2>/dev/null; do sleep 0.1; done; }
			scontrol reboot "$NODE" || { touch failed; exit 1; }`, c.ctld.cmd.Process.Pid),
	})
	c.running.Go(func() {
		c.waitUntil("the script to fail", func() bool { _, err := os.Stat(c.filePath("failed")); return err == nil })
		c.restartController()
	})

	c.runUpgrade()

	c.requireInService()
	require.Equal(t, 2, c.countBoots(), "one for each node")
}
