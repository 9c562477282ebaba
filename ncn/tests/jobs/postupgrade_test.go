package jobs_test

import (
	"context"
	"regexp"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestPostUpgrade(t *testing.T) {
	rig.Run(t, fakes.Layout{Masters: 3, Workers: 1, Storage: 2}, func(t *testing.T, f *rig.Fixture) {
		s001 := f.Machine("ncn-s001").XName()
		require.NoError(t, bss.Update(t.Context(), f.BSS(), s001, func(e *bss.Entry) error {
			return bss.SetUserData(e, "runcmd", []any{
				"/srv/cray/update_ca_certs.py", "/srv/cray/storage-ceph-cloudinit.sh", "true",
			})
		}))

		for range 2 { // a second time changes nothing more
			require.NoError(t, ncn.PostUpgrade(t.Context(), f.Site.Host("ncn-m001")))
			require.NoError(t, ncn.PostUpgrade(t.Context(), f.Site.Host("ncn-s001")))
		}

		require.Len(t, f.Machine("ncn-m001").ListPathsUnder("/var/log/csm"), 4, "one log for each release script")
		require.Equal(t, []string{"node-exporter", "alertmanager"}, fakeaccess.ClusterOf(f.Cluster).CephServices())
		commands, _ := bss.GetUserData(rig.GetBSSEntry(t, f.Cluster, s001), "runcmd")
		require.Equal(t, []any{
			"/srv/cray/update_ca_certs.py", "/srv/cray/scripts/common/pre-load-images.sh", "true",
		}, commands)
	})
}

// diskBootRunner runs commands on nodes that booted from their disks, as after a power failure of
// the site: their command lines name no image.
type diskBootRunner struct{ lifecycle.Runner }

func (r diskBootRunner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	out, err := r.Runner.Run(ctx, node, cmd)
	out.Stdout = regexp.MustCompile(`metal.server=\S+`).ReplaceAll(out.Stdout, nil)
	return out, err
}

func TestPostUpgradeRefusesUnknownImages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := rig.NewThreeMasterCluster(t).Site()
		site.Exec = diskBootRunner{site.Exec}

		err := ncn.PostUpgrade(t.Context(), site.Host("ncn-m002"))

		require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err), "%v", err)
		require.ErrorContains(t, err, "booted from its disk")
	})
}

func TestPostUpgradeRefusesDifferentImages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := rig.NewThreeMasterCluster(t)
		require.NoError(t, ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-w001"), ncn.Worker,
			ncn.Image("ncn-images/k8s", "0.1.110"), ncn.Waive("image-release", "the test needs two releases")))

		err := ncn.PostUpgrade(t.Context(), cluster.Site().Host("ncn-m002"))

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "CSM 1.0 on ncn-w001")
		require.Empty(t, cluster.Machine("ncn-m002").ListPathsUnder("/var/log/csm"))
		require.ErrorIs(t, ncn.PostUpgrade(t.Context(), cluster.Site().Host("ncn-w001")), lifecycle.Precondition)
	})
}
