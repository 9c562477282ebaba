package standalone_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestOneLostLoginDoesNotRefuseAJob(t *testing.T) {
	rig.Subtest(t, "behind a canary", sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		var wasLost atomic.Bool
		loseOne := func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
			if node.Name == "host3" && !wasLost.Swap(true) {
				return lifecycle.Result{}, lifecycle.Unavailable.Errorf("connection reset by peer")
			}
			return f.Exec().Run(ctx, node, cmd)
		}
		f.Site.Exec = rig.ExecFunc(loseOne)
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: listHosts(3), Policy: rollout.Policy{Canary: 1}}

		require.NoError(t, f.Jobs().Run(t.Context(), spec))

		require.Len(t, listRebooted(f), 3)
	})
}
