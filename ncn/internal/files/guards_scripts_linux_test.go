package files

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// newShellWithStandIns returns a shell in which scripts replace the named programs.
func newShellWithStandIns(t *testing.T, scripts map[string]string) shellRunner {
	bin := t.TempDir()
	for name, script := range scripts {
		require.NoError(t, os.WriteFile(bin+"/"+name, []byte("#!/bin/sh\n"+script), 0o700))
	}
	return shellRunner{shell: systemShell.shell, path: bin + ":" + os.Getenv("PATH")}
}

// newBusyBoxWithSetfacl returns a shell that has only the programs of BusyBox, and setfacl.
func newBusyBoxWithSetfacl(t *testing.T) shellRunner {
	boxes := listToolboxes(t)
	setfacl, err := exec.LookPath("setfacl")
	if err != nil || len(boxes) < 2 {
		t.Skip("SKIPPED: needs busybox and setfacl")
	}
	require.NoError(t, os.Symlink(setfacl, boxes[1].path+"/setfacl"))
	return shellRunner{shell: boxes[1].shell, path: boxes[1].path}
}

// With an ACL, the group's bits are the mask, which must not become the group's permissions.
func TestExistingDirectoryGetsNoWiderModeWithoutItsACL(t *testing.T) {
	busyBox := newBusyBoxWithSetfacl(t)
	r := backUpDataOfAUser(t, systemShell)
	r.shell(t, "chmod 700 home/data; setfacl -m u:7:rwx home/data")
	require.NoError(t, backup.Remove(t.Context(), r.backup.Store, r.backup.Prefix))
	data := restoreFixture{tree: tree{r.pathOf("home/data")}, backup: r.backup}
	data.backUp(t)
	r.shell(t, "setfacl -b home/data; chmod 755 home/data")

	require.NoError(t, r.runRestore(t.Context(), busyBox))

	require.Equal(t, "700\n", r.shell(t, "stat -c %a home/data"))
}

func TestFileDoesNotInheritAnACLFromTheStagingDirectory(t *testing.T) {
	busyBox := newBusyBoxWithSetfacl(t)
	r := backUpDataOfAUser(t, systemShell)
	r.shell(t, "rm home/data/file; setfacl -m d:u:7:rwx .")

	require.NoError(t, r.runRestore(t.Context(), busyBox))

	require.Empty(t, r.shell(t, "getfacl -s home/data/file"))
}

func TestEveryFileMayHaveChangedIfFindCannotCompareTimes(t *testing.T) {
	r := backUpDataOfAUser(t, systemShell)
	find, err := exec.LookPath("find")
	require.NoError(t, err)
	r.backup.Machine.Exec = newShellWithStandIns(t, map[string]string{
		"find": `case $* in *-cnewer*) exit 1 ;; esac; exec ` + find + ` "$@"`,
	})

	listing, err := r.backup.scanPaths(t.Context(), []string{r.pathOf("home")[1:]})

	require.NoError(t, err)
	require.Equal(t, []string{r.pathOf("home/data/file")[1:]}, r.backup.parseChangedSinceInstall(listing))
}

func TestChecksumsAreRightOrAnError(t *testing.T) {
	const fails, wrongSums = "exit 1", `shift 3; for file; do echo "0000 *$file"; done`
	tests := map[string]struct {
		standIns map[string]string
		isError  bool
	}{
		"sha256sum escapes one name into the other": {map[string]string{"openssl": fails}, false},
		"OpenSSL prints something else":             {map[string]string{"openssl": wrongSums}, false},
		"the files cannot be read":                  {map[string]string{"openssl": fails, "sha256sum": fails}, true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()[1:]
			paths := []string{dir + `/a\b`, dir + `/a\\b`, dir + "/plain"}
			for _, name := range paths {
				require.NoError(t, os.WriteFile("/"+name, []byte(name), 0o600))
			}
			b := Backup{Machine: machine.Machine{Exec: newShellWithStandIns(t, tt.standIns)}}

			stats, err := b.statPaths(t.Context(), paths)

			if tt.isError {
				require.ErrorAs(t, err, new(*lifecycle.ExitError))
				return
			}
			require.NoError(t, err)
			for _, name := range paths {
				require.Equal(t, fmt.Sprintf("%x", sha256.Sum256([]byte(name))), stats[name].sum, name)
			}
		})
	}
}

// A rename cannot cross a bind mount, although both sides have the same device.
func TestBindMountIsAnotherMount(t *testing.T) {
	r := backUpDataOfAUser(t, systemShell)
	if err := syscall.Mount(r.pathOf("etc"), r.pathOf("etc"), "", syscall.MS_BIND, ""); err != nil {
		t.Skipf("SKIPPED a bind mount: %v", err)
	}
	t.Cleanup(func() { require.NoError(t, syscall.Unmount(r.pathOf("etc"), syscall.MNT_DETACH)) })
	etc, home := r.pathOf("etc")[1:]+"/.", r.pathOf("home")[1:]+"/."

	stats, err := r.backup.statPaths(t.Context(), []string{etc, home})

	require.NoError(t, err)
	require.NotEqual(t, stats[etc].sum, stats[home].sum)
}

// An overlay passes on the block count of the file system beneath it, for which sysfs stands here.
func TestFileWithoutBlocksIsReadOnAnOverlay(t *testing.T) {
	const name = "sys/devices/system/cpu/online"
	want, err := os.ReadFile("/" + name)
	if err != nil {
		t.Skipf("SKIPPED a file without blocks: %v", err)
	}
	shell := newShellWithStandIns(t, map[string]string{"stat": "echo 794c7630"})
	var archive bytes.Buffer

	// tar complains that the file is shorter than its size.
	_, _ = shell.Run(t.Context(), lifecycle.Node{}, backupCommand([]string{name}, &archive))

	require.True(t, bytes.Contains(archive.Bytes(), append([]byte{0}, want...)), "the archive has the content")
	require.NotContains(t, archive.String(), "GNU.sparse")
}

// A swap within one tick of the file system's clock would leave the link's ctime unchanged.
func TestLinkOfRootIsReadOnlyAfterTheClockHasTicked(t *testing.T) {
	for ctime, want := range map[string]string{"03:04:05.123456789": "0.02", "03:04:05.000000000": "2"} {
		t.Run(ctime, func(t *testing.T) {
			r := backUpDataOfAUser(t, systemShell)
			r.shell(t, "ln -s data home/link")
			cmd := machine.ScriptCommand("ncn.changed-files", r.dir, "1", r.pathOf("home/link/file")[1:])
			cmd.Script = `stat() { case $2 in *%z) echo 0:1:` + ctime + ` ;; *) command stat "$@" ;; esac; }
				sleep() { echo "$1" >>` + r.pathOf("slept") + "; }\n" + cmd.Script

			_, err := r.backup.Machine.Run(t.Context(), cmd)

			require.NoError(t, err)
			require.Equal(t, want+"\n", r.shell(t, "cat slept"))
		})
	}
}

// The owner of home can rename home/data, although that belongs to root.
func TestRestoreDoesNotStageBeneathTheDirectoryOfAUser(t *testing.T) {
	r := backUpDataOfAUser(t, systemShell)
	r.shell(t, "chown -R 0:0 home/data; chmod -R go-w home/data")
	var stagedIn string
	look := func() { stagedIn = r.shell(t, "find . -name '.lifecycle-restore-*' -printf %h") }

	require.NoError(t, r.runRestore(t.Context(), meddlingRunner{r.newRunner(), look, true}))

	require.Equal(t, ".", stagedIn)
}

func TestRestoreScriptRefusesToGoOn(t *testing.T) {
	tests := map[string]struct{ old, new, want string }{
		"a user has replaced the staging directory": {
			"set -eu", `set -eu; mkdir() { install -d -o 65534 "$1"; }`, "check who has replaced it",
		},
		"/proc is not mounted":     {"/proc/$!", "$PWD/no-proc/$!", "mount /proc"},
		"the archive has no steps": {"", "", "the archive did not arrive whole"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			r := backUpDataOfAUser(t, systemShell)
			r.shell(t, "chown 65534 .") // as if the user owned the mount point
			cmd := machine.ScriptCommand("ncn.restore", ".lifecycle-restore-a", "0", "1", r.dir[1:])
			cmd.Script = strings.Replace(cmd.Script, tt.old, tt.new, 1)
			cmd.Stdin = strings.NewReader(largeTarMember() + strings.Repeat("\x00", 1024))

			out, err := r.newRunner().Run(t.Context(), lifecycle.Node{}, cmd)

			require.Error(t, err)
			require.Contains(t, string(out.Stderr), tt.want)
		})
	}
}
