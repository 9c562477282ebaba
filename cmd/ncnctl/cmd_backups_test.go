package main

import (
	"context"
	"io/fs"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// unavailableInventory is an inventory that is unreachable.
type unavailableInventory struct{ lifecycle.Inventory }

func (unavailableInventory) Node(context.Context, string) (lifecycle.Node, error) {
	return lifecycle.Node{}, lifecycle.Unavailable.Errorf("away")
}

// A backup can be verified while the inventory is unreachable.
func TestVerifyWithoutInventory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Storage: 1})
		online := cluster.Site()
		require.NoError(t, cluster.Machine("ncn-s001").PutFile("/etc/ceph/ceph.conf",
			fakes.File{Mode: 0o644, Data: []byte("[global]\n")}))
		require.NoError(t, cluster.Machine("ncn-s001").PutFile("/var/lib/ceph/osd/block",
			fakes.File{Mode: fs.ModeSymlink | 0o777, Link: "/dev/ceph/osd-block"}))
		require.NoError(t, ncn.Backup(t.Context(), online.Host("ncn-s001")))
		latest, err := backup.Latest(t.Context(), online.Backups, "ncn-s001")
		require.NoError(t, err)

		offline := &sitefile.Site{NCN: &ncn.Site{Inventory: unavailableInventory{}, Backups: online.Backups}}
		opts := nodeBackupOptions(t.Context(), offline, "ncn-s001")
		_, err = backup.Verify(t.Context(), online.Backups, latest.Prefix, opts...)

		require.NoError(t, err, "a good backup is shown as damaged")
	})
}
