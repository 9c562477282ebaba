package gate_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

func TestNodeBehindABrokenRelayIsNeitherUpNorDown(t *testing.T) {
	broken := perNode(func(c *stubCluster, node string) {
		c.probeErr[node] = lifecycle.Unavailable.Errorf("%w", lifecycle.ErrRelayFailed)
	})
	tests := map[string]struct {
		check checkFunc
		node  string
		given change
	}{
		"its health":     {gate.Cluster.CheckHealthy, "w1", broken("w1")},
		"its own loss":   {gate.Cluster.CanTolerateLoss, "w1", all(notReady("w1"), broken("w1"))},
		"as a spare":     {gate.Cluster.CanTolerateLoss, "w1", broken("w2", "w3")},
		"as a master":    {gate.Cluster.CanTolerateLoss, "m1", broken("m2")},
		"as a member":    {gate.Cluster.CanTolerateLoss, "m1", all(noEtcdClient, broken("m2"))},
		"as a Ceph host": {gate.Cluster.CanTolerateLoss, "s1", broken("s2")},
		"its etcd.service": {
			gate.Cluster.CanTolerateLoss, "m1",
			all(noEtcdClient, externalEtcd, notReady("m1"), etcdUnitRuns("m1"), afterProbes("m1", 1, broken("m1"))),
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newStubCluster(tt.given)

				err := tt.check(c.gates, c.context(t), nodeNamed(tt.node))

				require.Error(t, err)
				require.NotErrorIs(t, err, gate.ErrUnreachable)
				require.NotContains(t, err.Error(), "no response")
			})
		})
	}
}
