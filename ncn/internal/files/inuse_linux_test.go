package files

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// busyDir has a name that tar would quote by default.
const busyDir = `db: "café\1"`

// midCopyRunner calls change when tar has sent its first bytes. Tar is then still reading the first
// large file, because that does not fit into the pipe.
type midCopyRunner struct {
	lifecycle.Runner
	change func()
}

type writerFunc func([]byte) (int, error)

func (w writerFunc) Write(p []byte) (int, error) { return w(p) }

func (r midCopyRunner) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name == "ncn.file-users" { // searching this machine's processes is slow
		return lifecycle.Result{}, nil
	}
	if c.Name == "ncn.backup" {
		stdout, change := c.Stdout, sync.OnceFunc(r.change)
		c.Stdout = writerFunc(func(p []byte) (int, error) {
			change()
			return stdout.Write(p)
		})
	}
	return r.Runner.Run(ctx, node, c)
}

// newScheduledBackup returns a backup of busyDir and of its neighbor, with the real scripts. The
// node calls change during the copy.
func newScheduledBackup(t *testing.T, change func(tree) error) (tree, Backup) {
	t.Helper()
	tr := tree{t.TempDir()}
	for _, dir := range []string{busyDir, busyDir + "2"} {
		require.NoError(t, os.MkdirAll(tr.pathOf(dir+"/sub"), 0o700))
		require.NoError(t, os.WriteFile(tr.pathOf(dir+"/large"), []byte(strings.Repeat("x", 4<<20)), 0o600))
		require.NoError(t, os.WriteFile(tr.pathOf(dir+"/small"), []byte("x"), 0o600))
	}

	prefix := backup.Prefix("n1", time.Now(), "run-1")
	runner := midCopyRunner{shellRunner{shell: []string{"/bin/sh"}}, func() {
		if err := change(tr); err != nil {
			t.Error(err)
		}
	}}
	return tr, Backup{
		Machine: machine.Machine{Node: lifecycle.Node{Name: "n1"}, BootID: "b1", Exec: runner},
		Store:   dirstore.New(dirstore.Config{Dir: t.TempDir()}),
		Prefix:  prefix, Info: backup.Info{Host: "n1", Run: "run-1"},
		Record:      Record{Source: prefix, Paths: []string{tr.dir, tr.dir + "-absent"}},
		Disposable:  []string{"/"}, // the scan would read this machine's disk
		IsScheduled: true,
	}
}

func podsUse(dirs ...string) func(context.Context) ([]string, error) {
	return func(context.Context) ([]string, error) { return dirs, nil }
}

func requireNoBackup(t *testing.T, b Backup) {
	t.Helper()
	_, err := backup.LoadManifest(t.Context(), b.Store, b.Prefix)
	require.ErrorIs(t, err, lifecycle.NotFound)
}

func TestOnlyAScheduledBackupToleratesChangesAndOnlyOutsideTheDefaultPaths(t *testing.T) {
	tests := map[string]func(tree) error{
		"file grows":         func(tr tree) error { return os.Truncate(tr.pathOf(busyDir+"/large"), 5<<20) },
		"file shrinks":       func(tr tree) error { return os.Truncate(tr.pathOf(busyDir+"/large"), 1) },
		"file appears":       func(tr tree) error { return os.WriteFile(tr.pathOf(busyDir+"/new"), nil, 0o600) },
		"file vanishes":      func(tr tree) error { return os.Remove(tr.pathOf(busyDir + "/small")) },
		"directory vanishes": func(tr tree) error { return os.Remove(tr.pathOf(busyDir + "/sub")) },
	}

	for name, change := range tests {
		// Tar notices that a directory has changed by its time stamp, which is coarse.
		changeVisibly := func(tr tree) error {
			if err := change(tr); err != nil {
				return err
			}
			return os.Chtimes(tr.pathOf(busyDir), time.Now(), time.Now().Add(time.Hour))
		}

		t.Run(name+" in use", func(t *testing.T) {
			tr, b := newScheduledBackup(t, changeVisibly)
			b.ReadPodDirs = podsUse(tr.pathOf(busyDir), "/not/saved")

			require.NoError(t, b.createAndVerify(t.Context(), b.backupPaths()))

			m, err := backup.Verify(t.Context(), b.Store, b.Prefix)
			require.NoError(t, err)
			require.Equal(t, []string{tr.pathOf(busyDir)}, m.InUse)
			require.Len(t, m.Absent, 1)
			require.Contains(t, manifestPaths(m), tr.pathOf(busyDir + "2/small")[1:])
		})
		t.Run(name+" without a known writer", func(t *testing.T) {
			tr, b := newScheduledBackup(t, changeVisibly)
			b.ReadPodDirs = podsUse()

			require.NoError(t, b.createAndVerify(t.Context(), b.backupPaths()))

			m, err := backup.Verify(t.Context(), b.Store, b.Prefix)
			require.NoError(t, err)
			require.Equal(t, []string{tr.pathOf(busyDir)}, m.InUse)
		})
		t.Run(name+" in a default path inside a site path", func(t *testing.T) {
			tr, b := newScheduledBackup(t, changeVisibly)
			b.Paths, b.ReadPodDirs = []string{tr.pathOf(busyDir)[1:]}, podsUse(tr.dir)

			require.ErrorIs(t, b.createAndVerify(t.Context(), b.backupPaths()), lifecycle.Precondition)
			requireNoBackup(t, b)
		})
		t.Run(name+" before erasing", func(t *testing.T) {
			tr, b := newScheduledBackup(t, changeVisibly)
			b.IsScheduled, b.ReadPodDirs = false, podsUse(tr.pathOf(busyDir))

			require.ErrorIs(t, b.createAndVerify(t.Context(), b.backupPaths()), lifecycle.Precondition)
			requireNoBackup(t, b)
		})
	}
}

func TestChangedFileMarksNoMoreThanItsSavedDirectory(t *testing.T) {
	const large = busyDir + "/large"
	tests := map[string]struct{ sitePath, want string }{
		"directory that contains a default path": {sitePath: busyDir, want: busyDir},
		"single file":                            {sitePath: large, want: large},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			tr, b := newScheduledBackup(t, func(tr tree) error { return os.Truncate(tr.pathOf(large), 5<<20) })
			b.Record.Paths = []string{tr.pathOf(tt.sitePath), tr.pathOf(busyDir + "/small")}
			b.Paths, b.ReadPodDirs = []string{tr.pathOf(busyDir + "/sub")[1:]}, podsUse()

			require.NoError(t, b.createAndVerify(t.Context(), b.backupPaths()))

			m, err := backup.Verify(t.Context(), b.Store, b.Prefix)
			require.NoError(t, err)
			require.Equal(t, []string{tr.pathOf(tt.want)}, m.InUse)
		})
	}
}

func TestScheduledBackupFailsIfADefaultPathVanishesWithItsParent(t *testing.T) {
	tr, b := newScheduledBackup(t, func(tr tree) error { return os.RemoveAll(tr.pathOf(busyDir + "2")) })
	b.Paths, b.ReadPodDirs = []string{tr.pathOf(busyDir + "2/small")[1:]}, podsUse()

	err := b.createAndVerify(t.Context(), b.backupPaths())

	require.ErrorIs(t, err, lifecycle.Precondition)
	requireNoBackup(t, b)
}

func TestBackupFailsIfTarMayHaveHadAnotherProblem(t *testing.T) {
	const changed = "tar: srv/db/f: file changed as we read it\n"
	tests := map[string]lifecycle.ExitError{
		"fatal status":    {Status: 2, Stderr: changed},
		"read error":      {Status: 1, Stderr: changed + "tar: srv/db/g: Read error at byte 0\n"},
		"dropped message": {Status: 1, Stderr: strings.Repeat(changed, 2000)},
	}

	for name, exit := range tests {
		t.Run(name, func(t *testing.T) {
			require.Empty(t, parseChangedFiles(fmt.Errorf("%w", &exit)))
		})
	}
}
