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

func projectorStates(t *testing.T, w *fakes.Cluster, nodes ...string) map[string]string {
	t.Helper()
	list, err := w.CPS().Projectors(t.Context(), nodes...)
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
		w := fakes.NewCluster(t, fastLayout)
		cps := w.CPS()
		require.Equal(t, map[string]string{"ncn-w001": "running"}, projectorStates(t, w))
		require.Empty(t, projectorStates(t, w, "ncn-w002"))

		require.NoError(t, cps.Project(t.Context(), "ncn-w002"))
		require.Equal(t, map[string]string{"ncn-w001": "running", "ncn-w002": "waiting"}, projectorStates(t, w))
		time.Sleep(10*time.Second - time.Millisecond)
		require.Equal(t, map[string]string{"ncn-w002": "waiting"}, projectorStates(t, w, "ncn-w002"))
		time.Sleep(time.Millisecond)
		require.Equal(t, map[string]string{"ncn-w001": "running", "ncn-w002": "running"},
			projectorStates(t, w, "ncn-w001", "ncn-w002", "ncn-m001"))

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

// TestProjectorsEnd: a projector is gone with the boot of its node, and does not come back by
// itself.
func TestProjectorsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fastLayout)
		old, err := w.CPS().Projectors(t.Context())
		require.NoError(t, err)
		sendPowerAction(t, w, "ncn-w001", power.ActionOff)
		require.Empty(t, projectorStates(t, w))
		require.NoError(t, w.CPS().Project(t.Context(), "ncn-w001"))
		time.Sleep(time.Minute)
		require.Equal(t, map[string]string{"ncn-w001": "waiting"}, projectorStates(t, w), "the node is down")
		sendPowerAction(t, w, "ncn-w001", power.ActionOn)
		time.Sleep(10*time.Second + 10*time.Second)
		require.Equal(t, map[string]string{"ncn-w001": "running"}, projectorStates(t, w), "10 s after it came up")
		found, err := w.CPS().Projectors(t.Context())
		require.NoError(t, err)
		require.NotEqual(t, old[0].Pod, found[0].Pod, "another pod, another name")

		sendPowerAction(t, w, "ncn-w001", power.ActionCycle)
		time.Sleep(time.Hour)
		require.Empty(t, projectorStates(t, w))
	})
}

func TestProjectorDoors(t *testing.T) {
	w := fakes.NewCluster(t, fastLayout)
	w.SetCPSPodState("ncn-w003", "terminated")
	w.SetCPSPodState("ncn-w001", "")
	require.Equal(t, map[string]string{"ncn-w003": "terminated"}, projectorStates(t, w))

	w.Fail(fakes.CPSRead.On(""), lifecycle.Unavailable)
	_, err := w.CPS().Projectors(t.Context())
	require.ErrorIs(t, err, lifecycle.Unavailable)
	w.LoseReply(fakes.CPSDeploy.On("ncn-w001"))
	require.ErrorIs(t, w.CPS().Project(t.Context(), "ncn-w001"), lifecycle.Unknown)
	require.Contains(t, projectorStates(t, w), "ncn-w001", "its effect happened")
	require.Len(t, w.Calls(), 1)

	fakeaccess.ClusterOf(w).RemoveCPS()
	_, err = w.CPS().Projectors(t.Context())
	require.ErrorIs(t, err, lifecycle.NotFound)
	require.ErrorIs(t, w.CPS().Project(t.Context(), "ncn-w002"), lifecycle.NotFound)
}
