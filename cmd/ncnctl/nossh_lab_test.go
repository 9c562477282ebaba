package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
)

// The lab already has the DaemonSet, so the guide's "kubectl apply" is left out.
func TestFirstRebootInALabWithoutSSH(t *testing.T) {
	l := startLab(t, lab.Config{Kubeadm: true, NoSSH: true, Masters: 1, Workers: 3})
	t.Setenv("KUBECONFIG", loadSite(t, l).File.Kubeconfig)
	require.NoError(t, os.Remove(l.SiteFile()))

	requireExit(t, l, exitOK, "init", "kubernetes", "--no-ssh", "--cluster", "lab")
	text, err := os.ReadFile(l.SiteFile())
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(l.SiteFile(), append(text, "settle: 10ms\npoll: 20ms\n"...), 0o600))
	requireExit(t, l, exitOK, "doctor")
	requireExit(t, l, exitOK, "reboot", "worker1", "--confirm", "worker1")

	require.Equal(t, 2, l.Cluster().Machine("worker1").BootCount())
	require.Empty(t, l.Violations())
	l.Cluster().AssertInService(t)
}
