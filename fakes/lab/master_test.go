package lab_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
)

// A program that knows only the site file rebuilds the first master over the wire, etcd included.
func TestRebuildMasterOverTheWire(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	l, s := startLab(t, lab.Config{Masters: 3, Workers: 1})
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()

	require.NoError(t, ncn.Rebuild(ctx, s.NCN.Host("ncn-m001"), ncn.Master))

	require.Equal(t, 2, l.Cluster().Machine("ncn-m001").Generation())
	require.Empty(t, l.Violations())
	members, err := s.NCN.Etcd.Members(ctx)
	require.NoError(t, err)
	require.Len(t, members, 3)
}
