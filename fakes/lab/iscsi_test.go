package lab_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestSecuredLabRenewsISCSISessions(t *testing.T) {
	level.SkipIfQuick(t, "waits for a node in real time")

	l, s := startLab(t, lab.Config{Secured: true, Release: fakes.CSM17, Masters: 3, Workers: 3, Storage: 1})
	nodes := l.Cluster().Compute().Nodes()
	l.Cluster().Compute().PowerOff(nodes[0])

	require.NoError(t, ncn.Rebuild(t.Context(), s.NCN.Host("ncn-w002"), ncn.Worker))

	for _, xname := range append(nodes[1:], simenv.ApplicationNode) {
		client := fakeaccess.ClusterOf(l.Cluster()).ISCSIClient(xname)
		require.Equal(t, []string{"ncn-w001", "ncn-w002", "ncn-w003"}, client.Targets(), xname)
	}
	require.Empty(t, l.Violations())
}
