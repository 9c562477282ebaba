package main

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
)

func TestReboot(t *testing.T) {
	l, err := lab.Start(t.Context(), lab.Config{Dir: t.TempDir(), Workers: 10, Speed: 1000})
	require.NoError(t, err)
	defer l.Close()
	var workers []string
	boots := map[string]string{}
	for i := range 10 {
		name := fmt.Sprintf("ncn-w%03d", i+1)
		workers = append(workers, name)
		boots[name] = l.Cluster().Machine(name).BootID()
	}

	require.NoError(t, runOrResumeRebootJob(t.Context(), l.SiteFile(), workers))

	for name, boot := range boots {
		require.NotEqual(t, boot, l.Cluster().Machine(name).BootID(), name)
	}
	require.Empty(t, l.Violations())
	require.NoError(t, runOrResumeRebootJob(t.Context(), l.SiteFile(), nil), "nothing is left to be continued")
}

func TestRebootOfStandaloneHosts(t *testing.T) {
	l, err := lab.Start(t.Context(), lab.Config{Dir: t.TempDir(), Standalone: 2, Redfish: true, Speed: 1000})
	require.NoError(t, err)
	defer l.Close()
	before := l.Nodes()

	err = runOrResumeRebootJob(t.Context(), l.SiteFile(), []string{"host1", "host2"})

	require.NoError(t, err)
	for i, n := range l.Nodes() {
		require.NotEqual(t, before[i].BootID, n.BootID, n.Name)
	}
	require.Empty(t, l.Violations())
}
