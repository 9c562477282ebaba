package fakes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/power"
)

func projectorStates(t *testing.T, cluster *fakes.Cluster, nodes ...string) map[string]string {
	t.Helper()
	list, err := cluster.CPS().Projectors(t.Context(), nodes...)
	require.NoError(t, err)
	states := map[string]string{}
	for _, p := range list {
		require.Regexp(t, `^cray-cps-cm-pm-[a-z0-9]{5}$`, p.Pod)
		states[p.Node] = p.State
	}
	return states
}

func TestProjectors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fastLayout)
		cps := cluster.CPS()
		require.Equal(t, map[string]string{"ncn-w001": "running"}, projectorStates(t, cluster))
		require.Empty(t, projectorStates(t, cluster, "ncn-w002"))

		require.NoError(t, cps.Project(t.Context(), "ncn-w002"))
		require.Equal(t, map[string]string{"ncn-w001": "running", "ncn-w002": "waiting"}, projectorStates(t, cluster))
		time.Sleep(10*time.Second - time.Millisecond)
		require.Equal(t, map[string]string{"ncn-w002": "waiting"}, projectorStates(t, cluster, "ncn-w002"))
		time.Sleep(time.Millisecond)
		require.Equal(t, map[string]string{"ncn-w001": "running", "ncn-w002": "running"},
			projectorStates(t, cluster, "ncn-w001", "ncn-w002", "ncn-m001"))

		before, err := cps.Projectors(t.Context())
		require.NoError(t, err)
		require.NoError(t, cps.Project(t.Context(), "ncn-w001"))
		after, err := cps.Projectors(t.Context())
		require.NoError(t, err)
		require.Empty(t, cmp.Diff(before, after), "a node that has one keeps it")

		for _, node := range []string{"ncn-m001", "ncn-w009"} {
			require.ErrorIs(t, cps.Project(t.Context(), node), lifecycle.NotFound, node)
		}
	})
}

// A projector stops when its node goes down, and is not restarted automatically.
func TestProjectorsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fastLayout)
		old, err := cluster.CPS().Projectors(t.Context())
		require.NoError(t, err)

		setPowerAndWait(t, cluster, "ncn-w001", power.ActionOff)
		require.Empty(t, projectorStates(t, cluster))

		require.NoError(t, cluster.CPS().Project(t.Context(), "ncn-w001"))
		time.Sleep(time.Minute) // longer than a projector needs to start
		require.Equal(t, map[string]string{"ncn-w001": "waiting"}, projectorStates(t, cluster), "the node is down")

		setPowerAndWait(t, cluster, "ncn-w001", power.ActionOn)
		time.Sleep(fastLayout.POST + 10*time.Second)
		require.Equal(t, map[string]string{"ncn-w001": "running"}, projectorStates(t, cluster), "10 s after it came up")
		found, err := cluster.CPS().Projectors(t.Context())
		require.NoError(t, err)
		require.NotEqual(t, old[0].Pod, found[0].Pod, "another pod, another name")

		setPowerAndWait(t, cluster, "ncn-w001", power.ActionCycle)
		time.Sleep(time.Hour) // the projector does not return after the boot
		require.Empty(t, projectorStates(t, cluster))
	})
}

// A test can set the state of projectors, inject faults, and remove the service.
func TestProjectorFaults(t *testing.T) {
	cluster := fakes.NewCluster(t, fastLayout)
	cluster.SetCPSPodState("ncn-w003", "terminated")
	cluster.SetCPSPodState("ncn-w001", "")
	require.Equal(t, map[string]string{"ncn-w003": "terminated"}, projectorStates(t, cluster))

	cluster.Fail(fakes.CPSRead.On(""), lifecycle.Unavailable)
	_, err := cluster.CPS().Projectors(t.Context())
	require.ErrorIs(t, err, lifecycle.Unavailable)

	cluster.LoseReply(fakes.CPSDeploy.On("ncn-w001"))
	require.ErrorIs(t, cluster.CPS().Project(t.Context(), "ncn-w001"), lifecycle.Unknown)
	require.Contains(t, projectorStates(t, cluster), "ncn-w001", "its effect happened")
	require.Len(t, cluster.Calls(), 1)

	fakeaccess.ClusterOf(cluster).RemoveCPS()
	_, err = cluster.CPS().Projectors(t.Context())
	require.ErrorIs(t, err, lifecycle.NotFound)
	require.ErrorIs(t, cluster.CPS().Project(t.Context(), "ncn-w002"), lifecycle.NotFound)
}
