package files

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// In a UTF-8 locale, bash would read a Latin-1 byte and the following newline as one character.
func TestEveryShellRestoresUnusualFiles(t *testing.T) {
	t.Setenv("LC_ALL", "C.UTF-8")
	boxes := listToolboxes(t)
	if bash, err := exec.LookPath("bash"); err == nil {
		boxes = append(boxes, toolbox{name: "bash", shell: []string{bash}})
	}
	for _, box := range boxes {
		t.Run(box.name, func(t *testing.T) {
			r := newRestoreFixture(t, box)
			r.putEntry(t, "ssh/caf\xe9", "Latin-1", 0o600, 0)
			r.putEntry(t, "ssh/Icon\r", "macOS", 0o600, 0)
			r.putEntry(t, "ssh/tool", "set-ID", 0o6755, 7)
			require.NoError(t, syscall.Mkfifo(r.pathOf("ssh/pipe"), 0o600))
			saved, _ := r.snapshotTree(t)
			require.NoError(t, backup.Remove(t.Context(), r.backup.Store, r.backup.Prefix))
			r.backUp(t)
			for _, name := range []string{"caf\xe9", "Icon\r", "tool", "pipe"} {
				require.NoError(t, os.Remove(r.pathOf("ssh/"+name)))
			}

			require.NoError(t, r.runRestore(t.Context(), r.newRunner()))

			got, _ := r.snapshotTree(t)
			require.Equal(t, saved, got)
		})
	}
}

// A file can grow after the early check, and an older backup can be from a larger disk.
func TestBackupThatExceedsTheSystemDiskPreventsErasing(t *testing.T) {
	tr, b := backUpWithAttribute(t, listToolboxes(t)[0], "data/file", "user.crtime_usec", "1")
	older := b
	older.Prefix = backup.Prefix("n1", b.Info.Created.AddDate(2030, 0, 0), "run-1")
	require.NoError(t, older.createAndVerify(t.Context(), nil))

	for name, b := range map[string]Backup{"new backup": b, "older backup": older} {
		t.Run(name, func(t *testing.T) {
			for _, check := range []func(Backup, context.Context) error{Backup.Precheck, Backup.CheckReadable} {
				fits, tooSmall := b, b
				fits.DiskBytes, tooSmall.DiskBytes = 2, 1 // two files of one byte, and a hard link
				kept := tooSmall
				kept.Kept = []string{tr.pathOf("data")[1:]}

				require.NoError(t, check(fits, t.Context()))
				require.ErrorIs(t, check(tooSmall, t.Context()), lifecycle.Precondition)
				require.NoError(t, check(kept, t.Context()))
			}
		})
	}
}

// Like some network file systems, sysfs reports no blocks for files that have data.
func TestFileWithoutBlocksIsNotTakenForAHole(t *testing.T) {
	const name = "sys/devices/system/cpu/online"
	want, err := os.ReadFile("/" + name)
	if err != nil {
		t.Skipf("SKIPPED a file without blocks: %v", err)
	}
	var archive bytes.Buffer

	// tar complains that the file is shorter than its size.
	_, _ = shellRunner{shell: []string{"/bin/sh"}}.Run(t.Context(), lifecycle.Node{},
		backupCommand([]string{name}, &archive))

	in := tar.NewReader(&archive)
	_, err = in.Next()
	require.NoError(t, err)
	got, err := io.ReadAll(in)
	require.NoError(t, err)
	require.Equal(t, want, bytes.TrimRight(got, "\x00"))
}

func TestEndlessListOfACLsIsRefused(t *testing.T) {
	list := aclPreamble + strings.Repeat(strings.Repeat("x", 1023)+"\n", maxACLBytes/1024) + ".\n"

	_, err := readACLPreamble(bufio.NewReader(strings.NewReader(list)))

	require.ErrorIs(t, err, errStrayBytes)
}
