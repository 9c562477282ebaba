package lab_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

func TestStandaloneLabNeedsOnlySSH(t *testing.T) {
	dir := t.TempDir()
	l, err := lab.Start(t.Context(), lab.Config{Dir: dir, Standalone: 1, Speed: 1000})
	require.NoError(t, err)
	defer l.Close()
	s, err := sitefile.Load(filepath.Join(dir, "plain", "site.yaml"))
	require.NoError(t, err)
	defer s.Close()
	boot := l.Nodes()[0].BootID

	err = ncn.Reboot(t.Context(), s.NCN.Host("host1"))

	require.NoError(t, err)
	require.NotEqual(t, boot, l.Nodes()[0].BootID)
	require.NoFileExists(t, filepath.Join(dir, "kubeconfig"))

	boot = l.Nodes()[0].BootID
	waiver := ncn.Spec{Waive: map[string]string{"inhibitors": "this changes the reboot command"}}
	require.NoError(t, ncn.Reboot(t.Context(), s.NCN.Host("host1"), waiver))
	require.NotEqual(t, boot, l.Nodes()[0].BootID)
	require.Empty(t, l.Violations())
}

func TestStandaloneLabRefusesTheOptionsOfClusters(t *testing.T) {
	tests := map[string]lab.Config{
		"kubeadm":  {Standalone: 1, Kubeadm: true},
		"workers":  {Standalone: 1, Workers: 1},
		"secured":  {Standalone: 1, Secured: true},
		"negative": {Standalone: -1},
	}
	for name, cfg := range tests {
		t.Run(name, func(t *testing.T) {
			cfg.Dir = t.TempDir()

			_, err := lab.Start(t.Context(), cfg)

			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}
}
