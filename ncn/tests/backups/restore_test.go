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

// A restore that broke off can leave files with all of their content that are not as they were: tar
// sets the modes of directories last, and has empty files in place of links until then. The next
// restore does not take that for done.
func TestRestoreRepairsAllFiles(t *testing.T) {
	const osd = "/var/lib/ceph/osd"
	for name, tt := range map[string]struct {
		path   string
		change func(f *fakes.File)
	}{
		"content":                 {osd + "/keyring", func(f *fakes.File) { f.Data = []byte("other") }},
		"mode":                    {osd + "/keyring", func(f *fakes.File) { f.Mode = 0o644 }},
		"owner":                   {osd + "/keyring", func(f *fakes.File) { f.UID = 0 }},
		"group":                   {osd + "/keyring", func(f *fakes.File) { f.GID = 0 }},
		"where a link leads":      {osd + "/block", func(f *fakes.File) { f.Link = "/dev/sda" }},
		"a file for a link":       {osd + "/block", func(f *fakes.File) { *f = fakes.File{} }},
		"the mode of a directory": {osd, func(f *fakes.File) { f.Mode = fs.ModeDir | 0o700 }},
		"a directory's owner":     {osd, func(f *fakes.File) { f.UID = 0 }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Storage: 1})
				host, m := cluster.Site().Host("ncn-s001"), cluster.Machine("ncn-s001")
				writeNodeFiles(t, m, fileContents{
					"etc/ceph/ceph.conf": "[global]\n", osd[1:] + "/keyring": "k",
					osd[1:] + "/block": "-> /dev/ceph/osd",
				})
				require.NoError(t, m.PutFile(osd,
					fakes.File{Mode: fs.ModeDir | 0o750, UID: 167, GID: 167, ModTime: time.Now()}))
				require.NoError(t, ncn.Backup(t.Context(), host))
				m.SetServiceEnabled("ceph.target", false)
				was, err := fakeaccess.MachineOf(m).Lstat(tt.path)
				require.NoError(t, err)

				changed := was
				tt.change(&changed)
				require.NoError(t, m.PutFile(tt.path, changed))
				require.NoError(t, ncn.Restore(t.Context(), host))
				is, err := fakeaccess.MachineOf(m).Lstat(tt.path)
				require.NoError(t, err)
				require.Empty(t, cmp.Diff(was, is, cmpopts.IgnoreFields(fakes.File{}, "ModTime")))
			})
		})
	}
}

// An event reports the changes of a restore. Without changes, there is no event.
func TestRestoreReportsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		site, m := cluster.Site(), cluster.Machine("ncn-w001")
		var told []string
		site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait {
				told = append(told, e.Detail)
			}
		}
		writeNodeFiles(t, m, fileContents{
			"root/.ssh/a": "a", "root/.ssh/b": "b", "root/.ssh/c": "c", "root/.ssh/d": "-> a",
		})
		require.NoError(t, ncn.Backup(t.Context(), site.Host("ncn-w001")))
		require.NoError(t, ncn.Restore(t.Context(), site.Host("ncn-w001")))
		require.Empty(t, told)
		require.NoError(t, m.Remove("/root/.ssh/a"))
		require.NoError(t, m.WriteFile("/root/.ssh/b", fakes.File{Data: []byte("other"), Mode: 0o600}))
		require.NoError(t, ncn.Restore(t.Context(), site.Host("ncn-w001")))
		require.Equal(t, []string{"the files of ncn-w001: added: 1, replaced: 1, the same: 1"}, told)
	})
}

// A directory where the backup has a file or a link is found before any file is replaced.
func TestRestoreKeepsDirectories(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		host, m := cluster.Site().Host("ncn-w001"), cluster.Machine("ncn-w001")
		writeNodeFiles(t, m, fileContents{"root/.ssh/a": "a", "root/.ssh/config": "old", "root/.ssh/link": "-> a"})
		require.NoError(t, ncn.Backup(t.Context(), host))
		require.NoError(t, m.WriteFile("/root/.ssh/a", fakes.File{Data: []byte("other"), Mode: 0o600}))
		for _, name := range []string{"/root/.ssh/config", "/root/.ssh/link"} {
			require.NoError(t, m.Remove(name))
			require.NoError(t, fakeaccess.MachineOf(m).Mkdir(name, 0o700))
			require.NoError(t, m.WriteFile(name+"/new", fakes.File{Mode: 0o600}))
			was := m.ListPathsUnder("/root")
			err := ncn.Restore(t.Context(), host)
			require.ErrorIs(t, err, lifecycle.Incomplete)
			require.ErrorContains(t, err, "nothing was changed: "+name+" is a directory, but the backup has a ")
			require.Equal(t, was, m.ListPathsUnder("/root"))
			require.Equal(t, "other", rig.ReadFile(t, cluster, "/root/.ssh/a"))
			require.NoError(t, m.Remove(name+"/new"))
			require.NoError(t, m.Remove(name))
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
			require.ErrorContains(t, err, prefix+" is not a complete backup of ncn-w001")
			require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
		}
		require.Contains(t, rig.ReadFile(t, cluster, "/root/.ssh/id_rsa"), "ncn-w001")
		require.NoError(t, ncn.Restore(t.Context(), site.Host("ncn-w002"), ncn.FromBackup(theirs.Prefix)))
	})
}
