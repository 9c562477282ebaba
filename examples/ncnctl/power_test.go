package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/examples/lab"
)

// A second storage node is not turned off: Ceph would lose its quorum.
func TestPowerOffKeepsCeph(t *testing.T) {
	l := startLab(t, lab.Config{Masters: 1, Workers: 1, Storage: 3})
	code, _, said := runOn(l, "power", "off", "ncn-s001", "--confirm", "ncn-s001")
	require.Equal(t, exitOK, code, said)
	code, _, said = runOn(l, "power", "off", "ncn-s002", "--confirm", "ncn-s002")
	require.Equal(t, exitRefused, code, said)
	require.Contains(t, said, "Ceph cannot lose")
	require.True(t, l.Cluster().Machine("ncn-s002").IsUp())

	_, out, _ := runOn(l, "doctor")
	require.Regexp(t, `ncn-s002 +no +yes +yes +no`, out, "may go down, can return, prerequisites, healthy")
	require.Regexp(t, `ncn-w001 +\w+ +no +yes +yes`, out, "its first boot needs ncn-s001")
}
