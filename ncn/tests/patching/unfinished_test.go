package patching_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
)

// rpm records a package before it runs %posttrans, in which a kernel builds its initramfs.
func TestNewJobWaitsForAnInstallationThatLeavesNothingPending(t *testing.T) {
	withBuiltIn(t, "after a timeout", twoHosts, []string{"host1"}, func(t *testing.T, p *patchRun) {
		p.Site.Actions = nil
		ends := time.Now().Add(48 * time.Hour)
		isRunning := func() bool { return len(p.Machine("host1").Updates().Pending) == 0 && time.Now().Before(ends) }
		hang := func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
			if cmd.Name == "action-status" && isRunning() {
				return lifecycle.Result{Stdout: []byte("true 1 -1 false\n")}, nil
			}
			return p.Exec().Run(ctx, node, cmd)
		}
		p.Site.Exec = rig.ExecFunc(hang)
		require.ErrorContains(t, p.run(), "the script is still running")
		require.True(t, isRunning())
		p.requestReboot("host1")
		ends = time.Now().Add(20 * time.Minute)

		require.NoError(t, p.Jobs().Run(t.Context(), p.spec))

		require.False(t, isRunning(), "the host was rebooted and returned during the installation")
		require.Equal(t, 2, p.Machine("host1").BootCount())
	})
}
