package rig

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/power"
)

// TurnOff cuts a node's power through its BMC. The call is exempt from the invariant checks.
func TurnOff(t *testing.T, cluster *fakes.Cluster, node string) {
	require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), cluster.Power(), BMCOfNode(cluster, node)))
}

// TurnOn turns a node on, and waits until it is up.
func TurnOn(t *testing.T, cluster *fakes.Cluster, node string) {
	require.NoError(t, power.TurnOn(t.Context(), cluster.Power(), BMCOfNode(cluster, node)))
	time.Sleep(time.Hour)
}

// CutPower is like [TurnOff], but ignores errors, so it is safe in hooks and timers.
func CutPower(cluster *fakes.Cluster, node string) {
	_ = power.TurnOff(fakes.AllowUnsafe(context.Background()), cluster.Power(), BMCOfNode(cluster, node))
}

func BMCOfNode(cluster *fakes.Cluster, node string) power.BMC {
	return power.BMC{Host: cluster.Machine(node).BMC()}
}

// OverrideWritesBeforeErase is the number of writes to the boot override before a rebuild erases
// the node.
const OverrideWritesBeforeErase = 4
