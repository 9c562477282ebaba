package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
)

// A second storage node is not turned off: Ceph would lose its quorum.
func TestPowerOffKeepsCeph(t *testing.T) {
	l := startLab(t, lab.Config{Masters: 1, Workers: 1, Storage: 3})
	code, _, stderr := runInLab(l, "power", "off", "ncn-s001", "--confirm", "ncn-s001")
	require.Equal(t, exitOK, code, stderr)

	code, _, stderr = runInLab(l, "power", "off", "ncn-s002", "--confirm", "ncn-s002")

	require.Equal(t, exitRefused, code, stderr)
	require.Contains(t, stderr, "Ceph cannot lose")
	require.True(t, l.Cluster().Machine("ncn-s002").IsUp())

	_, stdout, _ := runInLab(l, "doctor")
	require.Regexp(t, `ncn-s002 +no +yes +yes +no`, stdout, "may go down, can return, prerequisites, healthy")
	require.Regexp(t, `ncn-w001 +\w+ +no +yes +yes`, stdout, "its first boot needs ncn-s001")
}
