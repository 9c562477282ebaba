package files

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/tarfile"
	"github.com/ncnkit/lifecycle/ncn/internal/hostservice"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

var systemShell = toolbox{name: "sh", shell: []string{"/bin/sh"}}

func TestAttributeCountsAsSavedOnlyIfTheBackupHasIt(t *testing.T) {
	listed := backup.Manifest{Version: 2, Entries: []backup.Entry{{Path: "f", Attributes: "user.k=abc"}}}
	sealed := func(version int) backup.Manifest {
		return backup.Manifest{Version: version, Sealed: &backup.Sealing{}, Bytes: 2048}
	}
	empty := backup.Manifest{Version: 2, Sealed: &backup.Sealing{}, Bytes: 1024} // only the end marker
	tests := map[string]struct {
		manifest  backup.Manifest
		attribute attribute
		isSaved   bool
	}{
		"listed":                        {listed, attribute{"f", "user.k", 3}, true},
		"its value has grown":           {listed, attribute{"f", "user.k", 4}, false},
		"volatile file":                 {listed, attribute{"busy/f", "user.k", 3}, true},
		"volatile file, unsupported":    {listed, attribute{"busy/f", "trusted.k", 3}, false},
		"encrypted":                     {sealed(2), attribute{"f", "user.k", 3}, true},
		"encrypted, unsupported":        {sealed(2), attribute{"f", "trusted.k", 3}, false},
		"encrypted and empty":           {empty, attribute{"f", "user.k", 3}, false},
		"encrypted in the first format": {sealed(1), attribute{"f", "user.k", 3}, false},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			isSaved := Backup{Volatile: []string{"/busy"}}.newSavedTest(tt.manifest)

			require.Equal(t, tt.isSaved, isSaved(tt.attribute))
		})
	}
}

func TestHardLinksDoNotMultiplyAttributesWithoutLimit(t *testing.T) {
	const perFile, links = 2048, 2100
	listing := `-rw-------* 0/0 0 2026-01-02 03:04 "f"` + "\n" + strings.Repeat("  x: 1 user.k\n", perFile) +
		strings.Repeat(`hrw------- 0/0 0 2026-01-02 03:04 "g" link to "f"`+"\n", links)

	count := len(parseAttributes(listing))

	require.Equal(t, maxAttributes, count)
}

func TestUnsupportedSparseFileOfTheNodeIsARefusal(t *testing.T) {
	write := func(io.Writer) (tarReport, error) { return tarReport{}, nil }

	_, err := pipeTar(t.Context(), write, func(io.Reader) error { return tarfile.ErrSparse })

	require.ErrorIs(t, err, lifecycle.Precondition)
}

// One mv for all files of a large directory would fail with "Argument list too long".
func TestFilesOfOneDirectoryAreMovedInBatches(t *testing.T) {
	var m backup.Manifest
	for i := range 401 {
		m.Entries = append(m.Entries, backup.Entry{Path: fmt.Sprint("file", i), Type: backup.File})
	}
	plan := newUnpackPlan(m, nil, nil)

	require.NoError(t, plan.placeEntries(m, nil))

	require.Equal(t, 3, strings.Count(strings.Join(plan.steps, "\n"), "move "))
}

// disconnectingRunner loses the connection before the script of a restore starts.
type disconnectingRunner struct{ lifecycle.Runner }

func (r disconnectingRunner) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name != "ncn.restore" {
		return r.Runner.Run(ctx, n, c)
	}
	_, _ = io.Copy(io.Discard, c.Stdin)
	return lifecycle.Result{}, lifecycle.Unknown.Errorf("connection lost")
}

func TestEqualFilesDoNotProveThatAttributesWereRestored(t *testing.T) {
	tr, b := backUpWithAttribute(t, systemShell, "data/file", "user.k", "saved")
	require.NoError(t, syscall.Setxattr(tr.pathOf("data/file"), "user.k", []byte("other"), 0))
	r := restoreFixture{backup: b}

	err := r.runRestore(t.Context(), disconnectingRunner{b.Machine.Exec})

	require.ErrorIs(t, err, lifecycle.Unknown)
}

// silentRunner loses the result of a restore's script, after changing the script.
type silentRunner struct {
	lifecycle.Runner
	from, to string
}

func (r silentRunner) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name != "ncn.restore" {
		return r.Runner.Run(ctx, n, c)
	}
	c.Script = strings.Replace(c.Script, r.from, r.to, 1)
	_, _ = r.Runner.Run(ctx, n, c)
	return lifecycle.Result{}, lifecycle.Unknown.Errorf("connection lost")
}

func TestRestoreThatIsKilledAfterItsLastRenameIsNotDone(t *testing.T) {
	r := newRestoreFixture(t, systemShell)
	exec := r.backup.Machine.Exec
	const afterRenames = "if command -v restorecon"

	err := r.runRestore(t.Context(), silentRunner{exec, afterRenames, "kill -9 $$\n" + afterRenames})
	require.ErrorIs(t, err, lifecycle.Unknown)

	require.NoError(t, r.runRestore(t.Context(), silentRunner{Runner: exec}), "only the result is lost")
	_, stagingDirs := r.snapshotTree(t)
	require.Zero(t, stagingDirs)
}

func TestAccountsAreReadFromTheNode(t *testing.T) {
	b := Backup{Machine: machine.Machine{Exec: shellRunner{shell: systemShell.shell}}}

	all, err := b.readAccounts(t.Context())

	require.NoError(t, err)
	require.Equal(t, "root", all["user 0"])
	require.Equal(t, "root", all["group 0"])
}

func TestOwnersThatADatabaseCorrectsAreNotReported(t *testing.T) {
	b := Backup{
		Machine:   machine.Machine{Exec: shellRunner{shell: systemShell.shell}},
		Databases: []hostservice.Database{{Dir: "/srv/db"}},
	}
	m := backup.Manifest{
		Meta: []byte(`{"paths": ["/srv", "/etc/db"], "accounts": {"user 0": "db", "group 0": "root"}}`),
		Entries: []backup.Entry{
			{Path: "etc/db/key"}, {Path: "root/.ssh"}, {Path: "srv/db", Type: backup.Dir}, {Path: "srv/dump"},
		},
	}

	warnings, err := b.describeChangedOwners(t.Context(), m)

	require.NoError(t, err)
	require.Equal(t, []string{"user 0 was db and is now root, and owns 1 of the restored files: /srv/dump"}, warnings)
}

func TestFileThatAppearsJustBeforeARestoreIsSavedFirst(t *testing.T) {
	tr, b := backUpWithAttribute(t, systemShell, "data/file", "user.k", "v")
	m, err := b.ReadBack(t.Context(), b.Source)
	require.NoError(t, err)
	installed := time.Now().Add(-time.Hour)
	require.NoError(t, os.Chtimes(tr.dir, installed, installed))
	tr.putEntry(t, "data/file", "written since the restore looked", 0o600, 0)

	_, err = b.backUpFilesToOverwrite(t.Context(), m, map[string]fileStat{})

	require.NoError(t, err)
	all, err := backup.List(t.Context(), b.Store, "n1")
	require.NoError(t, err)
	require.Len(t, all, 2)
	require.Equal(t, "run-1.replaced", all[0].Run)
}

// If a directory has replaced a sparse file, tar sends all that is in it.
func TestOnlyRequestedSparseFilesAreKeptInMemory(t *testing.T) {
	r := backUpDataOfAUser(t, systemShell)

	stats, err := r.backup.statSparseFiles(t.Context(), backup.Manifest{}, []string{r.pathOf("home/data")[1:]})

	require.NoError(t, err)
	require.Len(t, stats, 1)
}

func TestArchiveIsVerifiedAgainAfterAnInstallation(t *testing.T) {
	ctx := jobscope.WithRun(t.Context(), new(jobscope.Cache))
	b := backUpDataOfAUser(t, systemShell).backup
	b.Source, b.Installs = b.Prefix, true
	b.Store = &changingStore{Store: b.Store, other: []byte("damaged since the wipe")}
	_, err := b.ReadBack(ctx, b.Source)
	require.NoError(t, err)
	hasBegun := false

	_, err = b.download(ctx, func(context.Context, io.Reader, backup.Manifest) error {
		hasBegun = true
		return nil
	})

	require.ErrorIs(t, err, lifecycle.Precondition)
	require.False(t, hasBegun)
}

type listOnlyStore struct{ backup.Store }

func (listOnlyStore) Get(context.Context, string) (io.ReadCloser, error) {
	return nil, lifecycle.Denied.Errorf("access denied")
}

func TestRepeatedReadBackNoticesThatTheStoreDeniesReads(t *testing.T) {
	ctx := jobscope.WithRun(t.Context(), new(jobscope.Cache))
	b := backUpDataOfAUser(t, systemShell).backup
	_, err := b.ReadBack(ctx, b.Prefix)
	require.NoError(t, err)
	b.Store = listOnlyStore{b.Store}

	_, err = b.ReadBack(ctx, b.Prefix)

	require.ErrorIs(t, err, lifecycle.Denied)
}

func TestSpecialFileDoesNotPreventARestore(t *testing.T) {
	for name, create := range map[string]func(name string) error{
		"socket":        func(name string) error { return syscall.Mknod(name, syscall.S_IFSOCK|0o600, 0) },
		"device":        func(name string) error { return syscall.Mknod(name, syscall.S_IFCHR|0o600, 0x103) },
		"dangling link": func(name string) error { return os.Symlink("/dangling", name) },
	} {
		t.Run(name, func(t *testing.T) {
			tr, b := backUpWithAttribute(t, systemShell, "data/file", "user.k", "v")
			file := tr.dir + "/data/file"
			require.NoError(t, os.Remove(file))
			if err := create(file); err != nil {
				t.Skip(err)
			}

			require.NoError(t, b.restoreArchive(t.Context(), nil, b.backUpFilesToOverwrite))

			info, err := os.Lstat(file)
			require.NoError(t, err)
			require.True(t, info.Mode().IsRegular())
		})
	}
}

func TestOnlyASparseLoginRecordNeedsNoRoom(t *testing.T) {
	b := Backup{DiskBytes: 100}

	require.NoError(t, b.checkFitsDisk([]backup.Entry{{Path: "var/log/lastlog", Size: 101, Sparse: true}}))
	require.Error(t, b.checkFitsDisk([]backup.Entry{{Path: "var/log/lastlog", Size: 101}}))
}
