package disruptions_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// Simulated time stands still while a goroutine waits for a mutex, so the blocked nodes must wait
// for the shared check in another way.
func TestPreviewChecksAFailedNodeOnceForAllBlockedNodes(t *testing.T) {
	rig.Run(t, withWorkers(4), func(t *testing.T, f *rig.Fixture) {
		var calls atomic.Int64
		slowCheck := func(_ context.Context, task ncn.Task) error {
			if task.Node.Name != "worker1" {
				return nil
			}
			calls.Add(1)
			time.Sleep(time.Second) // long enough for the other nodes to ask for the result
			return ncn.Permanent(errors.New("the fan is broken"))
		}
		f.Site.Checks = append(f.Site.Checks, ncn.Check{Name: "sensor", Before: ncn.Return, Run: slowCheck})
		rig.RequireFailedCheck(t, f.Reboot("worker1"), "sensor")
		calls.Store(0)
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker2", "worker3", "worker4"}}

		preview, _ := f.Jobs().Preview(t.Context(), spec)

		nodes := ncn.PreviewDetailsOf(preview).Nodes
		require.Len(t, nodes, 3)
		for _, n := range nodes {
			require.NotNil(t, n.Blocked, n.Node)
			require.Contains(t, n.Blocked.Reason, "the fan is broken")
		}
		require.EqualValues(t, 1, calls.Load())
	})
}
