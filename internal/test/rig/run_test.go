package rig_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/power"
)

func turnOffTwoMasters(t *testing.T, cluster *fakes.Cluster) {
	for _, master := range []string{"ncn-m002", "ncn-m003"} {
		require.NoError(t, power.TurnOff(t.Context(), cluster.Power(), rig.BMCOfNode(cluster, master)))
	}
}

// The scenario runs in a child process, because it is expected to fail.
func TestNodeScenarioFailsIfItBreaksTheQuorum(t *testing.T) {
	if os.Getenv("BREAK_QUORUM") != "" {
		rig.RunOnNode(t, fakes.CSM16, "ncn-m002", func(t *testing.T, n *rig.NodeFixture) {
			turnOffTwoMasters(t, n.Cluster)
		})
		return
	}

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	child := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), "BREAK_QUORUM=1")

	output, err := child.CombinedOutput()

	require.Error(t, err, "a scenario that turns off two of three masters has passed")
	require.Regexp(t, `\bI1\b`, string(output))
}

// failureRecorder collects failures instead of failing the test.
type failureRecorder struct {
	testing.TB
	failures []string
}

func (r *failureRecorder) Errorf(format string, args ...any) {
	r.failures = append(r.failures, fmt.Sprintf(format, args...))
}

func TestScenarioPassesOnlyWithExactlyTheExpectedViolations(t *testing.T) {
	tests := map[string]struct {
		expected []string
		failures int
	}{
		"the expected violation": {expected: []string{"I1 broken"}, failures: 0},
		"an unexpected one":      {failures: 1},
		"a missing one":          {expected: []string{"I1 broken", "I7 broken"}, failures: 1},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var recorder failureRecorder

			synctest.Test(t, func(t *testing.T) {
				recorder.TB = t
				cluster := rig.NewClusterWithViolations(&recorder, fakes.Layout{Masters: 3}, "a test", tt.expected...)
				turnOffTwoMasters(t, cluster)
			})

			require.Len(t, recorder.failures, tt.failures)
		})
	}
}
