package files

import (
	"archive/tar"
	"cmp"
	"context"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// shell runs a script in the tree, in which "link TARGET NAME" replaces NAME with a user's link.
func (tr tree) shell(t *testing.T, script string) string {
	const link = `link() { mv "$2" "$2.old"; ln -s "$1" "$2"; chown -h 65534 "$2"; }; `
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", link+script)
	cmd.Dir = tr.dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

// backUpDataOfAUser saves home/data, which belongs to a user. The directory etc is root's.
func backUpDataOfAUser(t *testing.T, box toolbox) *restoreFixture {
	if os.Geteuid() != 0 {
		t.Skip("SKIPPED a restore in a real shell: the scripts need root")
	}
	dir, err := os.MkdirTemp("/dev/shm", "lifecycle-") // in memory: the script waits until all is on the disk
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	tr := tree{dir}
	tr.shell(t, `mkdir -p home/data/cache/deep etc/deep etc/data; touch home/data/file etc/shadow
		chmod 777 home/data/cache home/data/cache/deep; chown -R 65534:65534 home; chmod -R go= etc`)

	r := &restoreFixture{tree: tree{tr.pathOf("home/data")}, box: box}
	r.backup = Backup{
		Machine: machine.Machine{Node: lifecycle.Node{Name: "n1"}, Exec: r.newRunner()},
		Store:   dirstore.New(dirstore.Config{Dir: t.TempDir()}), Prefix: backup.Prefix("n1", time.Now(), "run-1"),
	}
	r.backUp(t)
	r.tree = tr
	return r
}

// meddlingRunner calls meddle before a restore's script starts or, if isLate is set, while the
// script is unpacking the archive.
type meddlingRunner struct {
	lifecycle.Runner
	meddle func()
	isLate bool
}

func (r meddlingRunner) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	switch {
	case c.Name != "ncn.restore":
	case r.isLate:
		// This member is larger than a pipe's buffer, so tar is running once it has been sent.
		c.Stdin = io.MultiReader(strings.NewReader(largeTarMember()), readHook(r.meddle), c.Stdin)
	default:
		r.meddle()
	}
	return r.Runner.Run(ctx, node, c)
}

// largeTarMember returns a file for the first staging directory of restore.sh.
func largeTarMember() string {
	const size = 1 << 20
	var member strings.Builder
	_ = tar.NewWriter(&member).WriteHeader(&tar.Header{Name: "0/padding", Size: size, Format: tar.FormatGNU})
	return member.String() + strings.Repeat("x", size)
}

// readHook is an empty reader that calls a function.
type readHook func()

func (h readHook) Read([]byte) (int, error) {
	h()
	return 0, io.EOF
}

// A user who owns a saved directory replaces a part of it with a link after the restore has looked.
func TestRestoreDoesNotFollowTheLinkOfAUser(t *testing.T) {
	const (
		changeMode  = "chmod 700 home/data/cache"
		changeOwner = "chown 7 home/data/cache"
		listEtc     = "find etc -name '.lifecycle-restore-*' -prune -o -printf '%p %m %U %G\n' | sort"
	)
	tests := map[string]struct{ damage, attack string }{
		"mode of a file":       {changeMode, "link ../../etc/shadow home/data/cache"},
		"owner of a file":      {changeOwner, "link ../../etc/shadow home/data/cache"},
		"mode of a directory":  {changeMode, "link ../../etc home/data/cache"},
		"owner of a directory": {changeOwner, "link ../../etc home/data/cache"},
		"link in a parent":     {changeMode + "/deep", "link ../../etc home/data/cache"},
		"link above the path":  {"chmod 700 home/data", "chown 65534 .; link etc home"},
		"link behind root's link": {
			"chmod 700 home/data; mkdir disk; chown 65534 disk; mv home disk/u; ln -s disk/u home",
			"link ../etc disk/u",
		},
	}
	for _, box := range listToolboxes(t) {
		for name, tt := range level.SampleNamed(t, tests, "mode of a file", "link in a parent") {
			for when, isLate := range map[string]bool{"before the transfer": false, "during the transfer": true} {
				t.Run(box.name+"/"+name+"/"+when, func(t *testing.T) {
					r := backUpDataOfAUser(t, box)
					r.shell(t, tt.damage)
					before := r.shell(t, listEtc)
					attack := func() { r.shell(t, tt.attack) }

					err := r.runRestore(t.Context(), meddlingRunner{r.newRunner(), attack, isLate})

					require.Equal(t, before, r.shell(t, listEtc))
					require.Error(t, err)
				})
			}
		}
	}
}

// Administrators move directories such as /home to another disk, and leave a link.
func TestRestoreFollowsTheLinkOfRootAboveASavedPath(t *testing.T) {
	links := map[string]string{
		"in a user's directory":    "chown 65534 .; ln -s disk home",
		"absolute, then relative":  `ln -s "$PWD/etc/hop" home; ln -s ../disk/ etc/hop`,
		"given to a service later": "ln -s disk home; chown -h 65534 home", // which cannot replace it
	}
	for _, box := range listToolboxes(t) {
		for name, link := range links {
			t.Run(box.name+"/"+name, func(t *testing.T) {
				r := backUpDataOfAUser(t, box)
				r.shell(t, "mv home disk; rm disk/data/file; chmod 700 disk/data/cache; "+link)

				require.NoError(t, r.runRestore(t.Context(), r.newRunner()))

				require.FileExists(t, r.pathOf("disk/data/file"))
				require.Equal(t, "777\n", r.shell(t, "stat -c %a disk/data/cache"))
			})
		}
	}
}

// The directory's owner can put another link in place of root's, just while the script reads it.
func TestRestoreNoticesThatTheLinkOfRootWasSwapped(t *testing.T) {
	readlink, err := exec.LookPath("readlink")
	require.NoError(t, err)
	dir := t.TempDir()
	swap := "#!/bin/sh\nmv -T home aside; ln -s etc home; " + readlink + ` "$@"; mv -T aside home`
	require.NoError(t, os.WriteFile(dir+"/readlink", []byte(swap), 0o700))
	if os.Geteuid() != 0 {
		t.Skip("SKIPPED a link of root's: needs root")
	}
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", `mkdir disk etc; ln -s disk home; chown 65534 .
		PATH=$PWD:$PATH; printf '%s\n' .lifecycle-restore-a 1 "${PWD#/}/home" | sh -c "$1"`,
		"sh", machine.ScriptCommand("ncn.restore").Script)
	cmd.Dir = dir

	out, err := cmd.CombinedOutput()

	require.EqualError(t, err, "exit status 65")
	require.Contains(t, string(out), "/home is a symbolic link that a restore does not follow")
}

// A user who owns a mount point can rename any staging directory on it.
func TestRestoreOntoSeveralMounts(t *testing.T) {
	for _, box := range listToolboxes(t) {
		t.Run(box.name, func(t *testing.T) {
			r := newRestoreFixture(t, box)
			for dir, options := range map[string]string{"ssh": "mode=700", "ceph": "mode=750,uid=167"} {
				r.shell(t, "mv "+dir+" old; mkdir "+dir)
				if err := syscall.Mount("none", r.pathOf(dir), "tmpfs", 0, options); err != nil {
					t.Skipf("SKIPPED several mounts: %v", err)
				}
				t.Cleanup(func() { require.NoError(t, syscall.Unmount(r.pathOf(dir), syscall.MNT_DETACH)) })
			}
			r.shell(t, "rm -r old new")
			bin := tree{t.TempDir()} // this mv fails instead of copying to another file system
			bin.putEntry(t, "mv", `#!/bin/sh
				[ "$(stat -c %d "$2")" = "$(stat -c %d .)" ] && exec /bin/mv "$@"`, 0o700, 0)
			runner := r.newRunner()
			runner.path = bin.dir + ":" + cmp.Or(box.path, os.Getenv("PATH"))

			require.NoError(t, r.runRestore(t.Context(), runner))

			got, stagingDirs := r.snapshotTree(t)
			require.Equal(t, r.saved, got)
			require.Zero(t, stagingDirs)
		})
	}
}
