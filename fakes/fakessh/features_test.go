package fakessh_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// The scripts for the optional parts of CSM behave like their simulations.
func TestFeatureScriptsAgree(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Masters: 1, Workers: 2, Storage: 2})
	fakeaccess.ClusterOf(f.cluster).EnableDVSProjection("ncn-w001")
	f.cluster.EnableISCSIProjection("ncn-w001", "ncn-w002")
	f.cluster.Machine("ncn-w002").SetServiceEnabled("sbps-marshal.service", false)
	fakeaccess.ClusterOf(f.cluster).ReportCephCrash()
	files := []struct{ node, name, text string }{
		{"ncn-w001", "/opt/cray/shasta/cne/bin/prechecks_for_worker_reboots", "exit 1\n"},
		{"ncn-w001", "/opt/cray/shasta/cos/bin/prechecks_for_worker_reboots", "exit 0\n"},
		{"ncn-m001", "/etc/cray/upgrade/csm/csm-1.6.0/prereqs.done", ""},
		{
			"ncn-m001", "/etc/cray/upgrade/csm/csm-1.6.0/ncn-m001/state.bak",
			"[2024-10-24 10:00:00] CSM_SERVICE_UPGRADE\n",
		},
	}
	for _, file := range files {
		content := fakes.File{Data: []byte(file.text), Mode: 0o755}
		require.NoError(t, f.cluster.Machine(file.node).PutFile(file.name, content))
	}

	tests := []struct {
		node, script string
		args         []string
		prints       string
		status       int
	}{
		{node: "ncn-w001", script: "csm.features", prints: "dvs prechecks iscsi-target"},
		{node: "ncn-w002", script: "csm.features"},
		{node: "ncn-m001", script: "csm.features", prints: "spire-script docs docs-rpm prepared-1.6.0 services-1.6.0"},
		{node: "ncn-s001", script: "csm.features", prints: "image-cleanup"},
		{node: "ncn-w001", script: "csm.worker-prechecks", status: 1},
		{node: "ncn-w002", script: "csm.worker-prechecks"},
		{node: "ncn-m001", script: "csm.docs-fetch"},
		{node: "ncn-s001", script: "csm.image-cleanup"},
		{node: "ncn-s001", script: "ncn.ceph-images"},
		{node: "ncn-s001", script: "csm.ceph-images"},
		{node: "ncn-s001", script: "ncn.ceph-pull", args: withCountPrefix("registry.local/ceph:v1")},
		{node: "ncn-s001", script: "ncn.ceph-pull", args: withCountPrefix("no image"), status: 125},
		{node: "ncn-s001", script: "ncn.ceph-status", args: []string{"ncn-s002"}},
		{node: "ncn-s001", script: "ncn.ceph-starts", args: []string{"ncn-s002"}, prints: "osds up_from"},
		{node: "ncn-s001", script: "ncn.ceph-starts", args: []string{"ncn-s009"}, prints: "osds up_from"},
		{node: "ncn-s001", script: "ncn.ceph-archive"},
	}
	for _, tt := range tests {
		t.Run(tt.script+" on "+tt.node, func(t *testing.T) {
			overSSH := runNamedCommand(t, f.exec, f.node(tt.node), tt.script, "", tt.args...)
			inMemory := runNamedCommand(t, f.cluster.Exec(), f.node(tt.node), tt.script, "", tt.args...)

			require.Equal(t, tt.status, overSSH.Status, overSSH.Stderr)
			require.Equal(t, tt.status, inMemory.Status, inMemory.Stderr)
			require.ElementsMatch(t, strings.Fields(inMemory.Stdout), strings.Fields(overSSH.Stdout))
			require.Subset(t, strings.Fields(overSSH.Stdout), strings.Fields(tt.prints))
		})
	}
}
