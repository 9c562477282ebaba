package backups_test

import (
	"io/fs"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// An interrupted restore can leave files with the right contents but the wrong metadata: tar sets
// directory modes last, and uses empty files as placeholders for links. The next restore must not
// consider such files restored.
func TestRestoreRepairsAllFiles(t *testing.T) {
	const osd = "/var/lib/ceph/osd"
	tests := map[string]struct {
		path   string
		change func(f *fakes.File)
	}{
		"content":                 {path: osd + "/keyring", change: func(f *fakes.File) { f.Data = []byte("other") }},
		"mode":                    {path: osd + "/keyring", change: func(f *fakes.File) { f.Mode = 0o644 }},
		"owner":                   {path: osd + "/keyring", change: func(f *fakes.File) { f.UID = 0 }},
		"group":                   {path: osd + "/keyring", change: func(f *fakes.File) { f.GID = 0 }},
		"where a link leads":      {path: osd + "/block", change: func(f *fakes.File) { f.Link = "/dev/sda" }},
		"a file for a link":       {path: osd + "/block", change: func(f *fakes.File) { *f = fakes.File{} }},
		"the mode of a directory": {path: osd, change: func(f *fakes.File) { f.Mode = fs.ModeDir | 0o700 }},
		"a directory's owner":     {path: osd, change: func(f *fakes.File) { f.UID = 0 }},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Storage: 1})
				host := cluster.Site().Host("ncn-s001")
				machine := cluster.Machine("ncn-s001")
				writeNodeFiles(t, machine, fileContents{
					"etc/ceph/ceph.conf": "[global]\n", osd[1:] + "/keyring": "k",
					osd[1:] + "/block": "-> /dev/ceph/osd",
				})
				require.NoError(t, machine.PutFile(osd,
					fakes.File{Mode: fs.ModeDir | 0o750, UID: cephUID, GID: cephUID, ModTime: time.Now()}))
				require.NoError(t, ncn.Backup(t.Context(), host))
				machine.SetServiceEnabled("ceph.target", false)
				before, err := fakeaccess.MachineOf(machine).Lstat(tt.path)
				require.NoError(t, err)

				changed := before
				tt.change(&changed)
				require.NoError(t, machine.PutFile(tt.path, changed))

				require.NoError(t, ncn.Restore(t.Context(), host))

				after, err := fakeaccess.MachineOf(machine).Lstat(tt.path)
				require.NoError(t, err)
				require.Empty(t, cmp.Diff(before, after, cmpopts.IgnoreFields(fakes.File{}, "ModTime")))
			})
		})
	}
}

// An event reports the changes of a restore. Without changes, there is no event.
func TestRestoreReportsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		site := cluster.Site()
		machine := cluster.Machine("ncn-w001")
		var messages []string
		site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait {
				messages = append(messages, e.Detail)
			}
		}
		writeNodeFiles(t, machine, fileContents{
			"root/.ssh/a": "a", "root/.ssh/b": "b", "root/.ssh/c": "c", "root/.ssh/d": "-> a",
		})
		require.NoError(t, ncn.Backup(t.Context(), site.Host("ncn-w001")))

		require.NoError(t, ncn.Restore(t.Context(), site.Host("ncn-w001")))
		require.Empty(t, messages)

		require.NoError(t, machine.Remove("/root/.ssh/a"))
		require.NoError(t, machine.WriteFile("/root/.ssh/b", fakes.File{Data: []byte("other"), Mode: 0o600}))
		require.NoError(t, ncn.Restore(t.Context(), site.Host("ncn-w001")))
		require.Equal(t, []string{"the files of ncn-w001: added: 1, replaced: 1, the same: 1"}, messages)
	})
}

// A directory where the backup has a file or a link is found before any file is replaced.
func TestRestoreKeepsDirectories(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		host := cluster.Site().Host("ncn-w001")
		machine := cluster.Machine("ncn-w001")
		writeNodeFiles(t, machine, fileContents{
			"root/.ssh/a": "a", "root/.ssh/config": "old", "root/.ssh/link": "-> a",
		})
		require.NoError(t, ncn.Backup(t.Context(), host))
		require.NoError(t, machine.WriteFile("/root/.ssh/a", fakes.File{Data: []byte("other"), Mode: 0o600}))

		for _, name := range []string{"/root/.ssh/config", "/root/.ssh/link"} {
			require.NoError(t, machine.Remove(name))
			require.NoError(t, fakeaccess.MachineOf(machine).Mkdir(name, 0o700))
			require.NoError(t, machine.WriteFile(name+"/new", fakes.File{Mode: 0o600}))
			before := machine.ListPathsUnder("/root")

			err := ncn.Restore(t.Context(), host)

			require.ErrorIs(t, err, lifecycle.Incomplete)
			require.ErrorContains(t, err, "nothing was changed: "+name+" is a directory, but the backup has a ")
			require.Equal(t, before, machine.ListPathsUnder("/root"))
			require.Equal(t, "other", rig.ReadFile(t, cluster, "ncn-w001", "/root/.ssh/a"))

			require.NoError(t, machine.Remove(name+"/new"))
			require.NoError(t, machine.Remove(name))
		}

		require.NoError(t, ncn.Restore(t.Context(), host))
	})
}

// A prefix that was copied from another node's listing puts no foreign keys on a node.
func TestRestoreTakesTheNodesOwnBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		site := cluster.Site()
		require.NoError(t, ncn.Backup(t.Context(), site.Host("ncn-w001")))
		require.NoError(t, ncn.Backup(t.Context(), site.Host("ncn-w002")))
		theirs, err := backup.Latest(t.Context(), site.Backups, "ncn-w002")
		require.NoError(t, err)

		for _, prefix := range []string{theirs.Prefix, strings.Replace(theirs.Prefix, "w002", "w001", 1), "x"} {
			err = ncn.Restore(t.Context(), site.Host("ncn-w001"), ncn.FromBackup(prefix))
			require.ErrorIs(t, err, lifecycle.NotFound)
			require.ErrorContains(t, err, prefix+" is not the full name of a complete backup of ncn-w001")
			require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
		}
		require.Contains(t, rig.ReadFile(t, cluster, "ncn-w001", "/root/.ssh/id_rsa"), "ncn-w001")

		require.NoError(t, ncn.Restore(t.Context(), site.Host("ncn-w002"), ncn.FromBackup(theirs.Prefix)))
	})
}
