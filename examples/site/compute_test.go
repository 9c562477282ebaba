package site_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
)

func TestComputeNodesWithoutCrayServices(t *testing.T) {
	load := func(text string) (*site.Site, error) {
		path := filepath.Join(t.TempDir(), "site.yaml")
		require.NoError(t, os.WriteFile(path, []byte("cluster: hpc\njournal: journal\n"+text), 0o600))
		return site.Load(path)
	}
	s, err := load("credentials: bmcs.json\nnodes: {cn1: {bmc: cn1-bmc}}\ncompute: {power: true, image: echo new-$NODE}\n")
	require.NoError(t, err)
	defer s.Close()
	require.NoError(t, s.Compute.Boot.Check(t.Context(), "new", []string{"cn1"}))
	require.ErrorIs(t, s.Compute.Boot.Check(t.Context(), "new", []string{"cn2"}), lifecycle.Invalid, "it has no BMC")
	image, err := s.Compute.Image(t.Context(), "cn1")
	require.NoError(t, err)
	require.Equal(t, "new-cn1", image)

	for text, field := range map[string]string{
		"compute: {power: true}\n":                         "compute.power",
		"compute: {reboot: x, images: {a: {kernel: k}}}\n": "compute.images",
		"slurm: head\ncompute: {reboot: x}\n":              "ssh.key",
	} {
		_, err := load(text)
		require.ErrorContains(t, err, field)
	}
}
