package itest_test

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/direct"
)

// startCaseWithPowerSaving starts a Slurm whose ResumeProgram only leaves the file "woken".
func startCaseWithPowerSaving(t *testing.T, conf ...string) *slurmCase {
	c := startCase(t, append(conf,
		"SuspendProgram=/bin/true", "ResumeProgram=@/resume", "SuspendTime=3600", "SuspendTimeout=2")...)
	c.session.DrainTimeout = time.Minute
	c.session.ReadyTimeout = 2 * time.Minute
	return c
}

// suspendNodeA turns the node off as Slurm's power saving does.
func (c *slurmCase) suspendNodeA() {
	c.updateNode("State=POWER_DOWN")
	_ = c.slurmds[nodeA].cmd.Process.Kill()
	c.waitForNodeText(nodeA, "POWERED_DOWN")
}

// useRecipe boots the nodes as docs/guides/slurm.md says.
func (c *slurmCase) useRecipe() {
	c.session.Boot = direct.New(direct.Config{
		WLM:    c.session.WLM,
		Script: `scontrol reboot "$NODE"`,
		Shell:  direct.Shell{Runner: c},
	})
}

// A boot service that can turn the node on upgrades it. Slurm drops the reason of the drain then.
func TestPoweredDown(t *testing.T) {
	t.Parallel()
	for _, value := range []string{"0", "2"} {
		t.Run("ReturnToService"+value, func(t *testing.T) {
			c := startCaseWithPowerSaving(t, "ReturnToService="+value)
			c.suspendNodeA()

			c.runUpgrade()

			c.waitForNodeText(nodeA, "State=IDLE ")
			require.Equal(t, 2, c.countBoots())
		})
	}
}

// Slurm skips the reboot of a node that its power saving has turned off, and scontrol exits with 0.
// Nothing is wrong with that node.
func TestRecipeOnSleepingNode(t *testing.T) {
	c := startCaseWithPowerSaving(t)
	c.useRecipe()
	c.suspendNodeA()

	require.ErrorIs(t, crus.Run(t.Context(), c.session), lifecycle.Deferred)

	c.requireInService()
	require.Contains(t, c.showNode(nodeA), "POWERED_DOWN")
	require.Equal(t, 1, c.countBoots())
}

// Slurm's power saving is unaware of a boot that it did not start, and suspends the booting node.
func TestSuspendedDuringBoot(t *testing.T) {
	c := startCaseWithPowerSaving(t, "ResumeTimeout=300")
	c.whileOff = onlyOnNodeA(func() {
		c.updateNode("State=POWER_DOWN")
		c.waitUntil("the ResumeProgram", func() bool { _, err := os.Stat(c.filePath("woken")); return err == nil })
	})

	c.runUpgrade()

	c.waitForNodeText(nodeA, "State=IDLE ")
}
