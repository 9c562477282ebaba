package backups_test

import (
	"context"
	"io/fs"
	"path"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// fileContents maps the paths of files on a node to their content, or to the target of a symbolic
// link.
type fileContents map[string]string

// writeNodeFiles writes files on a node, and removes all other files that a backup of any role
// would include.
func writeNodeFiles(t *testing.T, m *fakes.Machine, all fileContents) {
	t.Helper()
	for _, dir := range []string{
		"/root/.ssh", "/root/.config", "/var/log/cray", "/etc/sysconfig", "/etc/ceph", "/var/lib/ceph",
	} {
		for _, name := range slices.Backward(m.ListPathsUnder(dir)) {
			require.NoError(t, m.Remove(name))
		}
	}
	for name, data := range all {
		f := fakes.File{Mode: 0o600, Data: []byte(data), UID: 167, GID: 167, ModTime: time.Now()}
		if link, ok := parseSymlink(data); ok {
			f = fakes.File{Mode: fs.ModeSymlink | 0o777, Link: link, ModTime: time.Now()}
		}
		require.NoError(t, m.PutFile("/"+name, f))
	}
}

func parseSymlink(data string) (string, bool) {
	if len(data) > 3 && data[:3] == "-> " {
		return data[3:], true
	}
	return "", false
}

// readNodeFiles reads the given paths from a node.
func readNodeFiles(t *testing.T, m *fakes.Machine, all fileContents) fileContents {
	t.Helper()
	got := fileContents{}
	for name := range all {
		f, err := fakeaccess.MachineOf(m).Lstat("/" + name)
		require.NoError(t, err, name)
		if f.Mode&fs.ModeSymlink != 0 {
			got[name] = "-> " + f.Link
			continue
		}
		require.Equal(t, fs.FileMode(0o600), f.Mode.Perm(), name)
		require.Equal(t, 167, f.UID, name)
		got[name] = string(f.Data)
	}
	return got
}

// The files of a node of each role are restored unchanged; missing optional files are listed;
// missing required files refuse the backup by its name.
func TestBackupContents(t *testing.T) {
	sat := fileContents{
		"root/.config/sat/sat.toml": "[general]\n", "root/.config/sat/tokens/api.json": "{}",
		"root/.config/sat/s3_access_key": "a",
		"root/.config/sat/s3_secret_key": "s", "var/log/cray/sat/sat.log": "sat bootsys\n",
		"etc/cray/kubernetes/encryption/default.yaml": "identity",
	}
	satPaths := []string{
		"etc/cray/kubernetes/encryption",
		"root/.config/sat/s3_access_key", "root/.config/sat/s3_secret_key", "root/.config/sat/sat.toml",
		"root/.config/sat/tokens",
		"var/log/cray/sat/sat.log",
	}
	lan := fileContents{"etc/sysconfig/network/ifcfg-lan0": "BOOTPROTO='static'\n"}
	ceph := fileContents{
		"etc/ceph/ceph.conf": "[global]\n", "etc/ceph/ceph.client.admin.keyring": "[client.admin]\n",
		"var/lib/ceph/fsid/osd.0/keyring": "[osd.0]\n",
		"var/lib/ceph/fsid/osd.0/block":   "-> /dev/ceph-block-0/osd-block-0",
		"var/lib/ceph/fsid/config":        "-> /etc/ceph/ceph.conf", "var/lib/ceph/fsid/home": "-> ../fsid/osd.0",
	}
	for name, c := range map[string]struct {
		node   string
		files  fileContents
		other  fileContents // is on the node, and is nothing that is kept
		absent []string
		says   string // why there is no backup
	}{
		"master": {node: "ncn-m002", files: sat, other: lan},
		"master, before the first sat": {
			node: "ncn-m002", absent: satPaths, other: fileContents{"root/.ssh/id_rsa": "k"},
		},
		"master, some of it": {
			node: "ncn-m002", files: fileContents{"root/.config/sat/sat.toml": "t"}, absent: slices.DeleteFunc(
				slices.Clone(satPaths), func(p string) bool { return path.Base(p) == "sat.toml" }),
		},
		"ncn-m001":                {node: "ncn-m001", files: mergeFiles(sat, lan)},
		"ncn-m001, only its link": {node: "ncn-m001", files: lan, absent: satPaths},
		"ncn-m001, without its link": {
			node: "ncn-m001", files: sat,
			says: `the required path "etc/sysconfig/network/ifcfg-lan0" does not exist on the node`,
		},
		"worker": {
			node: "ncn-w001", files: fileContents{"root/.ssh/id_ed25519": "k", "root/.ssh/authorized_keys": "ops"},
			other: sat,
		},
		"worker, without keys": {
			node: "ncn-w001", other: sat, says: `the required path "root/.ssh" does not exist on the node`,
		},
		"storage": {node: "ncn-s001", files: ceph, other: sat},
		"storage, without its state": {
			node: "ncn-s001", files: fileContents{"etc/ceph/ceph.conf": "c"},
			says: `the required path "var/lib/ceph" does not exist on the node`,
		},
		"storage, without its keys": {
			node: "ncn-s001", files: fileContents{"var/lib/ceph/x": "x"},
			says: `the required path "etc/ceph" does not exist on the node`,
		},
		"storage, with a link out of it": {
			node: "ncn-s001", files: mergeFiles(ceph, fileContents{"var/lib/ceph/x": "-> /root/.ssh/id_rsa"}),
			says: "backup.AllowLinksTo",
		},
		"worker, with a link like storage": {
			node: "ncn-w001", files: fileContents{"root/.ssh/config": "-> /etc/ceph/ceph.conf"},
			says: "backup.AllowLinksTo",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Masters: 2, Workers: 1, Storage: 1})
				site, m := cluster.Site(), cluster.Machine(c.node)
				writeNodeFiles(t, m, mergeFiles(c.files, c.other))
				err := ncn.Backup(t.Context(), site.Host(c.node))
				if c.says != "" {
					require.ErrorIs(t, err, lifecycle.Incomplete)
					require.ErrorContains(t, err, c.says)
					return
				}
				require.NoError(t, err)
				node, err := cluster.Node(t.Context(), c.node)
				require.NoError(t, err)
				latest, err := backup.Latest(t.Context(), site.Backups, c.node)
				require.NoError(t, err)
				kept, err := backup.Verify(t.Context(), site.Backups, latest.Prefix, site.BackupOptionsOf(node)...)
				require.NoError(t, err)
				if c.node == "ncn-m002" { // only ncn-m001 has the package docs-csm
					c.absent = slices.Sorted(slices.Values(append(c.absent, simenv.DocsRPM[1:])))
				}
				if node.Role == lifecycle.Master {
					c.absent = slices.Sorted(slices.Values(append(c.absent, "root/.bashrc", "root/.screenrc",
						"root/.config/cray", "root/.ssh/authorized_keys", "root/.ssh/config", "var/spool/cron/tabs")))
				}
				slices.Sort(kept.Absent)
				require.Equal(t, c.absent, kept.Absent)
				for _, e := range kept.Entries {
					require.NotContains(t, c.other, e.Path)
				}

				writeNodeFiles(t, m, nil)
				m.SetServiceEnabled("ceph.target", false)
				require.NoError(t, ncn.Restore(t.Context(), site.Host(c.node)))
				require.Empty(t, cmp.Diff(mergeFiles(c.files), readNodeFiles(t, m, c.files)))
			})
		})
	}
}

func mergeFiles(all ...fileContents) fileContents {
	sum := fileContents{}
	for _, one := range all {
		for name, data := range one {
			sum[name] = data
		}
	}
	return sum
}

// The caller's own paths are backed up too, in any spelling; an invalid path, or the whole node, is
// refused before anything is done.
func TestBackupPaths(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Workers: 1})
		site := cluster.Site()
		host, m := site.Host("ncn-w001"), cluster.Machine("ncn-w001")
		writeNodeFiles(t, m, fileContents{"root/.ssh/id_rsa": "k", "opt/site/a": "a", "srv/b": "b"})
		for _, bad := range []string{"", "/", "//", ".", "../etc", "opt/../.."} {
			err := ncn.Backup(t.Context(), host, ncn.Spec{Paths: []string{bad}})
			require.ErrorIs(t, err, lifecycle.Invalid, "%q", bad)
			require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
		}
		require.NoError(t, ncn.Backup(t.Context(), host,
			ncn.Spec{Paths: []string{"/opt/site/", "/root/.ssh", "srv/b", "nothing"}}))
		latest, err := backup.Latest(t.Context(), site.Backups, "ncn-w001")
		require.NoError(t, err)
		kept, err := backup.Verify(t.Context(), site.Backups, latest.Prefix)
		require.NoError(t, err)
		require.Equal(t, []string{"nothing"}, kept.Absent)
		var paths []string
		for _, e := range kept.Entries {
			paths = append(paths, e.Path)
		}
		require.Subset(t, paths, []string{"root/.ssh/id_rsa", "opt/site/a", "srv/b"})

		site.BackupOptions = []backup.Option{backup.RequirePaths("/nothing")}
		err = ncn.Backup(t.Context(), host, ncn.Spec{Paths: []string{"nothing"}})
		require.ErrorContains(t, err, `the required path "nothing" does not exist on the node`)
		require.NoError(t, ncn.Backup(t.Context(), host, ncn.Spec{Paths: []string{"srv/b"}}),
			"it is required where it is asked for")
	})
}

// BackupOptions apply when a backup is made, verified before the wipe, and restored: or else a
// rebuild would come to the end of the wipe and then not put the files back.
func TestSiteBackupOptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Workers: 1})
		site, m := cluster.Site(), cluster.Machine("ncn-w001")
		tool := fakes.File{Mode: 0o755 | fs.ModeSetuid, Data: []byte("#!/bin/sh\n"), ModTime: time.Now()}
		link := fakes.File{Mode: fs.ModeSymlink | 0o777, Link: "/srv/shared", ModTime: time.Now()}
		require.NoError(t, m.PutFile("/opt/site/tool", tool))
		require.NoError(t, m.PutFile("/opt/site/shared", link))
		all := func(opts ...backup.Option) error {
			site.BackupOptions = opts
			p, err := rig.PlanHost(t.Context(), site.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker,
				ncn.Spec{Paths: []string{"opt/site"}})
			if err != nil {
				return err
			}
			return engine.Run(t.Context(), p, engine.WithJournal(cluster.Journal()))
		}
		require.ErrorContains(t, all(), "backup.AllowLinksTo")
		require.Equal(t, 1, m.Generation())
		require.NoError(t, all(backup.AllowLinksTo("/srv")))
		require.Equal(t, 2, m.Generation())
		f, err := fakeaccess.MachineOf(m).Lstat("/opt/site/tool")
		require.NoError(t, err)
		require.Equal(t, tool.Mode, f.Mode)
		f, err = fakeaccess.MachineOf(m).Lstat("/opt/site/shared")
		require.NoError(t, err)
		require.Equal(t, "/srv/shared", f.Link)
	})
}

// Encrypted backups: with the private key a rebuild is as any other. Without it nothing is erased,
// unless the site accepts that; and then a restore refuses, and never takes the files that it
// cannot see for files that are in place.
func TestSealedBackups(t *testing.T) {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	sealing := agecrypt.Config{Recipients: []string{key.Recipient().String()}}
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Workers: 1})
		cluster.RegisterSecret(key.String())
		site, m := cluster.Site(), cluster.Machine("ncn-w001")
		host := site.Host("ncn-w001")
		keys := rig.ReadFile(t, cluster, "/root/.ssh/authorized_keys")
		site.Backups = agecrypt.New(cluster.Backups(), sealing)
		err := rig.PlanAndRunRebuild(t.Context(), cluster, site, nil)
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "backup.AcceptSealed")
		require.Equal(t, 1, m.Generation())

		site.BackupOptions = []backup.Option{backup.AcceptSealed()}
		exec := site.Exec
		site.Exec = rig.ACLRunner{Runner: exec, File: "/root/.ssh"}
		require.ErrorContains(t, rig.PlanAndRunRebuild(t.Context(), cluster, site, nil), "has an ACL")
		site.Exec = exec
		require.NoError(t, ncn.Backup(t.Context(), host))
		require.NoError(t, m.Remove("/root/.ssh/authorized_keys"))
		err = ncn.Restore(t.Context(), host)
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "cannot be decrypted")

		sealing.Identities = lifecycle.StaticCredentials{"age": {Password: lifecycle.NewSecret(key.String())}}
		site.Backups, site.BackupOptions = agecrypt.New(cluster.Backups(), sealing), nil
		require.NoError(t, ncn.Restore(t.Context(), host))
		require.Equal(t, keys, rig.ReadFile(t, cluster, "/root/.ssh/authorized_keys"))
		require.NoError(t, rig.PlanAndRunRebuild(t.Context(), cluster, site, nil))
		require.Equal(t, 2, m.Generation())
		require.Equal(t, keys, rig.ReadFile(t, cluster, "/root/.ssh/authorized_keys"))
	})
}

// A path beneath another one that is kept is kept once.
func TestPathsOverlap(t *testing.T) {
	for _, p := range []string{"root/.ssh/authorized_keys", "root"} {
		t.Run(p, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Workers: 1})
				require.NoError(
					t,
					ncn.Backup(t.Context(), cluster.Site().Host("ncn-w001"), ncn.Spec{Paths: []string{p}}),
				)
			})
		})
	}
}

// failingTarRunner is a Runner whose tar fails with a given message of GNU tar.
type failingTarRunner struct {
	lifecycle.Runner
	words string
}

func (r failingTarRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if cmd.Name != "ncn.backup" {
		return r.Runner.Run(ctx, node, cmd)
	}
	return lifecycle.Result{Stderr: []byte(r.words)}, lifecycle.Wrap(lifecycle.Internal.Errorf("%w",
		&lifecycle.ExitError{Command: cmd.Name, Status: 1, Stderr: r.words}), node.Name)
}

// When files change during a backup, the error names what to stop.
func TestBackupOfFilesInUse(t *testing.T) {
	for _, words := range []string{
		"tar: root/.ssh/x: file changed as we read it\n", "tar: root/.ssh/x: File removed before we read it\n",
		"tar: root/.ssh/x: File shrank by 4081 bytes; padding with zeros\n",
	} {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Workers: 1})
			site := cluster.Site()
			site.Exec = failingTarRunner{site.Exec, words}
			err := ncn.Backup(t.Context(), site.Host("ncn-w001"))
			require.ErrorIs(t, err, lifecycle.Incomplete)
			require.ErrorContains(t, err, "stop what writes them first")
		})
	}
}
