package sim_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/sim"
	"github.com/ncnkit/lifecycle/ncn"
)

// TestSpeed prints how many rebuilds of one node are simulated per second on one processor. It sets
// no limit.
func TestSpeed(t *testing.T) {
	level.SkipIfQuick(t, "only measures speed")

	n := level.Size(20, 20, 200)
	if isFlagSet("sim.seeds") {
		n = *seeds
	}

	start := time.Now()
	calls := 0
	for i := range n {
		r := sim.Run(t, sim.Config{
			Seed: uint64(i), Layout: fakes.Layout{Release: fakes.CSM12, Workers: 1},
			Work: sim.Rebuilds(1, ncn.Spec{Image: &ncn.ImageRef{Path: "ncn-images/k8s", Version: "0.1.110"}}),
		})
		require.Empty(t, r.Violations)
		require.Len(t, r.Runs, 2, "the job's run and the node's")
		for _, run := range r.Runs {
			require.Equal(t, lifecycle.StateDone, run.State)
		}
		calls += r.Steps
	}

	took := time.Since(start)
	t.Logf("%d rebuilds, %d calls in %v: %.0f rebuilds a second", n, calls, took.Round(time.Millisecond),
		float64(n)/took.Seconds())
}
