package recovery_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// The rollback uses another journal, so it cannot pause the job.
func TestCanaryThatIsRolledBackFailsItsSoak(t *testing.T) {
	const soak = 3 * time.Hour
	delays := map[string]time.Duration{
		"the rollback ends during the soak":  0,
		"the rollback has not yet erased it": soak + 10*time.Minute,
	}

	for name, delay := range delays {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				require.NoError(t, installVersion(n, "0.1.110", n.Name))
				other := n.WithOtherJournal()
				other.Site.Checks = []ncn.Check{{
					Name: "slow", Before: ncn.Shutdown, Timeout: 2 * soak,
					Run: func(ctx context.Context, _ ncn.Task) error { return clock.Sleep(ctx, delay) },
				}}

				spec := rig.RebuildSpec(n.Name, "ncn-w003")
				spec.Image = &ncn.ImageRef{Path: "ncn-images/k8s", Version: "0.1.113"}
				spec.Policy = rollout.Policy{Canary: 1, Waves: rollout.Waves{Soak: lifecycle.Duration(soak)}}
				spec.Policy.MaxUnavailable.Count = 2
				result := make(chan error, 1)
				go func() { result <- n.Jobs().Run(t.Context(), spec) }()
				time.Sleep(time.Hour) // until the canary is soaking

				rollback := ncn.Spec{Op: ncn.OpRollback, Hosts: []string{n.Name}, Role: ncn.Worker}
				require.NoError(t, other.Jobs().Run(t.Context(), rollback))

				require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(<-result))
				require.Equal(t, rig.NeverReinstalled, n.Cluster.Machine("ncn-w003").Generation())
			})
		})
	}
}
