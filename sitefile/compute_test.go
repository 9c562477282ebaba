package sitefile_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/sitefile"
)

func loadCompute(t *testing.T, text string) (*sitefile.Site, error) {
	return loadText(t, filepath.Join(t.TempDir(), "site.yaml"), "cluster: hpc\njournal: journal\n"+text)
}

func TestComputeNodesWithoutCrayServices(t *testing.T) {
	s, err := loadCompute(t, "credentials: bmcs.json\nnodes: {cn1: {bmc: a}, GPU_1: {bmc: b}}\n"+
		"compute: {power: true, image: echo new-$NODE}\n")
	require.NoError(t, err)

	require.NoError(t, s.Compute.Boot.CheckCanBoot(t.Context(), "new", []string{"cn1", "GPU_1"}))
	require.ErrorIs(t, s.Compute.Boot.CheckCanBoot(t.Context(), "new", []string{"cn2"}), lifecycle.Invalid,
		"it has no BMC")
	image, err := s.Compute.Image(t.Context(), "cn1")
	require.NoError(t, err)
	require.Equal(t, "new-cn1", image)

	mistakes := map[string]struct{ text, wantErr string }{
		"boot device without BMCs": {"compute: {reboot: x, bootDevice: pxe}\n", "compute.bootDevice needs"},
		"unknown boot device":      {"compute: {reboot: x, bootDevice: usb}\n", "compute.bootDevice must"},
		"unknown firmware":         {"compute: {reboot: x}\nbmcs: {firmware: bios}\n", "bmcs.firmware"},
		"power without BMCs":       {"compute: {power: true}\n", "compute.power"},
		"images without BSS":       {"compute: {reboot: x, images: {a: {kernel: k}}}\n", "compute.images"},
		"misplaced key":            {"compute: {reboot: x}\nhealth: nhc\n", `"compute.health"?`},
		"site checks":              {"compute: {reboot: x}\nchecks: [{name: a, run: b}]\n", "use the keys of compute"},
		"Slurm node without SSH":   {"slurm: head\ncompute: {reboot: x}\n", "ssh.key"},
	}
	for name, tt := range mistakes {
		t.Run(name, func(t *testing.T) {
			_, err := loadCompute(t, tt.text)

			require.ErrorContains(t, err, tt.wantErr)
		})
	}
}

func TestRebootScriptReachesTheBoot(t *testing.T) {
	s, err := loadCompute(t, `compute: {reboot: scontrol reboot $NODE}`)

	require.NoError(t, err)
	require.True(t, s.Compute.Boot.Traits().UsesWLM)
	require.True(t, s.Compute.Boot.Traits().IgnoresTemplate)
}

func TestBootSettingsReachTheSite(t *testing.T) {
	s, err := loadCompute(t, "credentials: bmcs.json\nnodes: {cn1: {bmc: a}}\n"+
		"bmcs: {firmware: legacy, networkFirst: true}\ncompute: {power: true, bootDevice: disk}\n")

	require.NoError(t, err)
	require.True(t, s.NCN.LegacyBoot)
	require.True(t, s.NCN.NetworkFirst)
}
