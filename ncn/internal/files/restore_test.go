package files

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// shellRunner runs commands in a shell of this machine, as the SSH server of a node does.
type shellRunner struct {
	shell []string
	path  string // PATH; "" is that of the test
	kill  int    // kills the shell after so many bytes of a restore's standard input; 0: never
	end   int    // ends a restore's standard input after so many bytes; 0: where it ends
}

var errKilledShell = errors.New("the shell was killed")

func (r shellRunner) Run(ctx context.Context, _ lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	cmd := exec.CommandContext(ctx, r.shell[0], append(r.shell[1:], "-c", c.Script)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if r.path != "" {
		cmd.Env = append(os.Environ(), "PATH="+r.path)
	}
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if c.Stdout != nil {
		cmd.Stdout = c.Stdout
	}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return lifecycle.Result{}, err
	}
	if err := cmd.Start(); err != nil {
		return lifecycle.Result{}, err
	}
	var args strings.Builder
	for _, a := range c.Args {
		args.WriteString(a + "\n")
	}
	in := io.Reader(strings.NewReader(args.String()))
	if c.Stdin != nil {
		in = io.MultiReader(in, c.Stdin)
	}
	if limit := max(r.kill, r.end); limit > 0 && c.Name == "ncn.restore" {
		in = io.LimitReader(in, int64(limit))
	}
	n, sent := io.Copy(stdin, in)
	killed := r.kill > 0 && n == int64(r.kill)
	if killed {
		// it is somewhere, or has come to the end of its input
		time.Sleep(time.Duration(rand.IntN(3000)) * time.Microsecond)
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	}
	_ = stdin.Close()
	err = cmd.Wait()
	var exit *exec.ExitError
	switch {
	case killed:
		err = errKilledShell
	case errors.As(err, &exit):
		err = &lifecycle.ExitError{Command: c.Name, Status: exit.ExitCode(), Stderr: stderr.String()}
	case err == nil && !errors.Is(sent, syscall.EPIPE):
		err = sent
	}
	return lifecycle.Result{Stdout: stdout.Bytes(), Stderr: stderr.Bytes()}, err
}

func (shellRunner) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }
func (shellRunner) JumpHostBootIDs(context.Context) []string                    { return nil }

// toolbox is a shell and the programs that it finds.
type toolbox struct {
	name  string
	shell []string
	path  string
}

// listToolboxes returns the toolboxes of this machine: its own programs, and busybox.
func listToolboxes(t *testing.T) []toolbox {
	t.Helper()
	all := []toolbox{{"sh", []string{"/bin/sh"}, ""}}
	if busybox, err := exec.LookPath("busybox"); err == nil {
		bin := t.TempDir()
		out, err := exec.CommandContext(t.Context(), busybox, "--install", "-s", bin).CombinedOutput()
		require.NoError(t, err, "%s", out)
		all = append(all, toolbox{"busybox", []string{busybox, "sh"}, bin})
	} else {
		t.Log("SKIPPED busybox: it is not installed")
	}
	return all
}

// tree is a directory that is backed up and restored.
type tree struct{ dir string }

func (tr tree) pathOf(name string) string { return filepath.Join(tr.dir, name) }

// putEntry makes a file, a directory ("name/") or a symbolic link ("-> target").
func (tr tree) putEntry(t *testing.T, name, content string, mode uint32, owner int) {
	t.Helper()
	at := tr.pathOf(name)
	target, link := strings.CutPrefix(content, "-> ")
	switch {
	case strings.HasSuffix(name, "/"):
		require.NoError(t, os.MkdirAll(at, 0o700))
	case link:
		require.NoError(t, os.Symlink(target, at))
	default:
		require.NoError(t, os.WriteFile(at, []byte(content), 0o600))
	}
	require.NoError(t, os.Lchown(at, owner, owner))
	if !link {
		require.NoError(t, syscall.Chmod(at, mode))
		old := time.Unix(1_500_000_000+int64(len(content)), 0)
		require.NoError(t, os.Chtimes(at, old, old))
	}
}

// state is what is known of a path, by its name.
type state map[string]string

// snapshotTree describes everything in the tree but the directories in which a restore unpacks,
// which only their owner may enter.
func (tr tree) snapshotTree(t *testing.T) (all state, left int) {
	t.Helper()
	all = state{}
	require.NoError(t, filepath.WalkDir(tr.dir, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := os.Lstat(name)
		if err != nil {
			return err
		}
		if strings.HasPrefix(d.Name(), ".lifecycle-restore-") {
			left++
			require.Equal(t, fs.FileMode(0o700), info.Mode().Perm())
			return fs.SkipDir
		}
		stat, _ := info.Sys().(*syscall.Stat_t)
		text := fmt.Sprintf("%o %d:%d", stat.Mode, stat.Uid, stat.Gid)
		switch {
		case info.Mode().IsRegular():
			content, err := os.ReadFile(name)
			if err != nil {
				return err
			}
			text += fmt.Sprintf(" %d %d %.100q", info.ModTime().UnixNano(), len(content), content)
		case info.Mode()&fs.ModeSymlink != 0:
			target, err := os.Readlink(name)
			if err != nil {
				return err
			}
			text += " -> " + target
		}
		rel, _ := filepath.Rel(tr.dir, name)
		all[rel] = text
		return nil
	}))
	return all, left
}

// restoreFixture is a backup of a tree, for a restore with the real scripts.
type restoreFixture struct {
	tree
	backup   Backup
	box      toolbox
	was, now state // as it was backed up, and as it is before the restore
	damage   func(t *testing.T)
}

func newRestoreFixture(t *testing.T, box toolbox) *restoreFixture {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("SKIPPED a restore in a real shell: the scripts are root's")
	}
	dir, err := os.MkdirTemp("/dev/shm", "lifecycle-") // in memory: the script waits until all is on the disk
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	tr := tree{dir}
	linkOwner := 5
	if box.name == "busybox" {
		linkOwner = 0 // its tar gives symbolic links no other owner
	}
	for _, f := range []struct {
		name, content string
		mode          uint32
		owner         int
	}{
		{"ssh/", "", 0o700, 0},
		{"ssh/authorized_keys", strings.Repeat("ssh-ed25519 GOOD admin\n", 400), 0o600, 0},
		{"ssh/id_ed25519", "the key\n", 0o400, 0},
		{"ssh/config", strings.Repeat("Host *\n", 100), 0o644, 0},
		{"ssh/known", "-> config", 0o777, linkOwner},
		{"ssh/was a link ", "-> elsewhere", 0o777, 0},
		{"ssh/-rf", "looks like an option", 0o600, 0},
		{"above", "a file", 0o600, 0},
		{"ssh/above", "-> ../above", 0o777, 0}, // where it is unpacked, it leads to the file that it replaces
		{"ceph/", "", 0o2750, 167},
		{"ceph/keyring", "[mon.]\n", 0o600, 167},
		{"ceph/osd/", "", 0o755, 167},
		{"ceph/osd/" + strings.Repeat("long", 40), "long name", 0o640, 3_000_000},
		{"ceph/osd/$(reboot) `x` 中文", "odd", 0o640, 167},
		{"ceph/osd/empty/", "", 0o1777, 0},
		{"ceph/osd/private/", "", 0o700, 0},
		{"new/", "", 0o750, 12},
		{"new/deep/", "", 0o700, 12},
		{"new/deep/file", "deep", 0o600, 12},
		{"was a link to a directory/", "", 0o700, 0},
		{"was a link to a directory/file", "in it", 0o600, 0},
	} {
		tr.putEntry(t, f.name, f.content, f.mode, f.owner)
	}
	require.NoError(t, os.Link(tr.pathOf("ssh/config"), tr.pathOf("ssh/hard")))
	was, _ := tr.snapshotTree(t)

	node := lifecycle.Node{Name: "ncn-w001", XName: "x3000c0s7b0n0"}
	created := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	prefix := backup.Prefix(node.Name, created, "run-1")
	r := &restoreFixture{tree: tr, box: box, was: was}
	r.backup = Backup{
		Machine: machine.Machine{Node: node, Exec: r.newRunner(0)},
		Store:   dirstore.New(dirstore.Config{Dir: t.TempDir()}), Prefix: prefix,
		Options: []backup.Option{backup.AllowLinksTo(tr.pathOf("ssh"))},
	}
	r.backUp(t)

	r.damage = func(t *testing.T) {
		t.Helper()
		entries, err := os.ReadDir(tr.dir)
		require.NoError(t, err)
		for _, e := range entries {
			require.NoError(t, os.RemoveAll(tr.pathOf(e.Name())))
		}
		tr.putEntry(t, "ssh/", "", 0o755, 7)
		tr.putEntry(t, "ssh/authorized_keys", strings.Repeat("ssh-ed25519 OLD admin\n", 300), 0o600, 0)
		tr.putEntry(t, "ssh/config", "other", 0o600, 0)
		tr.putEntry(t, "ssh/was a link ", "a file", 0o600, 0)
		tr.putEntry(t, "ssh/above", "a file", 0o600, 0)
		tr.putEntry(t, "ssh/came later", "stays", 0o600, 0)
		tr.putEntry(t, "ceph/", "", 0o700, 0)
		tr.putEntry(t, "ceph/osd/", "", 0o2755, 167)
		tr.putEntry(t, "was a link to a directory", "-> ssh", 0o777, 0)
		r.now, _ = tr.snapshotTree(t)
	}
	return r
}

func (r *restoreFixture) backUp(t *testing.T) {
	t.Helper()
	node := r.backup.Machine.Node
	_, err := backup.Create(t.Context(), r.backup.Store, r.backup.Prefix,
		backup.Info{Host: node.Name, XName: node.XName, Run: "run-1"},
		func(ctx context.Context, tar io.Writer) ([]string, error) {
			_, err := r.backup.Machine.Exec.Run(ctx, node, backupCommand([]string{strings.TrimPrefix(r.dir, "/")}, tar))
			return nil, err
		}, r.backup.Options...)
	require.NoError(t, err)
}

func (r *restoreFixture) newRunner(kill int) shellRunner {
	return shellRunner{r.box.shell, r.box.path, kill, 0}
}

func (r *restoreFixture) runRestore(ctx context.Context, runner lifecycle.Runner) error {
	b := r.backup
	b.Machine.Exec = runner
	b.Source = b.Prefix
	return b.restoreArchive(ctx, nil, func(context.Context, backup.Manifest) error { return nil })
}

// requireOldOrNew fails when something is neither as it was before the restore nor as it is after
// it. A directory that gets another mode and another owner may meanwhile have fewer permissions
// than before and after.
func (r *restoreFixture) requireOldOrNew(t *testing.T, where string) {
	t.Helper()
	is, _ := r.snapshotTree(t)
	for name := range r.now {
		if _, there := is[name]; !there {
			require.Contains(t, []string{"was a link to a directory", "ssh/above"}, name, "%s: it is gone", where)
		}
	}
	for name, text := range is {
		old, wanted := r.now[name], r.was[name]
		if text == old || text == wanted {
			continue
		}
		mode, dir := parsePermissions(text)
		before, _ := parsePermissions(old)
		after, _ := parsePermissions(wanted)
		require.True(t, dir && old != "" && wanted != "" && mode&^before == 0 && mode&^after == 0,
			"%s: %s is neither the old nor the new one:\n%s\nold: %s\nnew: %s", where, name, text, old, wanted)
	}
}

func parsePermissions(text string) (mode uint64, dir bool) {
	first, _, _ := strings.Cut(text, " ")
	all, _ := strconv.ParseUint(first, 8, 32)
	return all & 0o777, all&0o170000 == 0o040000
}

// requireRestored fails when a restore has not ended as it should, or has left something.
func (r *restoreFixture) requireRestored(t *testing.T, where string) {
	t.Helper()
	is, left := r.snapshotTree(t)
	require.Zero(t, left, "%s: directories of a restore", where)
	want := maps.Clone(r.was)
	want["ssh/came later"] = r.now["ssh/came later"]
	require.Empty(t, cmp.Diff(want, is), where)
	one, err := os.Stat(r.pathOf("ssh/config"))
	require.NoError(t, err)
	two, err := os.Stat(r.pathOf("ssh/hard"))
	require.NoError(t, err)
	require.True(t, os.SameFile(one, two), "%s: the hard link", where)
}

// Killed at any byte of what it is sent, a restore leaves every file as it was, or as it is in the
// backup. The next restore ends where an undisturbed one does.
func TestRestoreKilledAtAnyByte(t *testing.T) {
	kills := level.Size(10, 10, 200)
	for _, box := range listToolboxes(t) {
		t.Run(box.name, func(t *testing.T) {
			r := newRestoreFixture(t, box)
			counting := &countingRunner{Runner: r.newRunner(0)}
			r.damage(t)
			require.NoError(t, r.runRestore(t.Context(), counting))
			r.requireRestored(t, "undisturbed")
			seed := uint64(time.Now().UnixNano())
			t.Logf("%d bytes, seed %d", counting.n, seed)
			chance := rand.New(rand.NewPCG(seed, 0))
			for i := range kills {
				at := 1 + chance.IntN(counting.n)
				where := fmt.Sprintf("killed after %d of %d bytes", at, counting.n)
				r.damage(t)
				err := r.runRestore(t.Context(), r.newRunner(at))
				require.ErrorIs(t, err, errKilledShell, where)
				r.requireOldOrNew(t, where)
				if i%20 == 0 {
					require.NoError(t, r.runRestore(t.Context(), r.newRunner(0)), where)
					r.requireRestored(t, where)
				}
			}
		})
	}
}

// countingRunner counts what a restore is sent.
type countingRunner struct {
	lifecycle.Runner
	n, args int // bytes of all, and of the arguments
}

func (r *countingRunner) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name != "ncn.restore" {
		return r.Runner.Run(ctx, node, c)
	}
	for _, a := range c.Args {
		r.n += len(a) + 1
	}
	r.args = r.n
	c.Stdin = io.TeeReader(c.Stdin, r)
	return r.Runner.Run(ctx, node, c)
}

func (r *countingRunner) Write(p []byte) (int, error) {
	r.n += len(p)
	return len(p), nil
}

// Killed before any of the commands that it runs, a restore leaves what it leaves when it is killed
// at any byte.
func TestRestoreKilledBeforeAnyCommand(t *testing.T) {
	level.SkipIfQuick(t, "starts hundreds of shells")

	r := newRestoreFixture(t, toolbox{"sh", []string{"/bin/sh"}, ""})
	for k := 1; ; k++ {
		where := fmt.Sprintf("killed before command %d", k)
		bin := t.TempDir()
		for _, name := range []string{"rm", "mkdir", "tar", "sync", "mv", "chmod", "chown"} {
			tool, err := exec.LookPath(name)
			require.NoError(t, err)
			script := fmt.Sprintf("#!/bin/sh\necho >>%[1]s/ran\n[ \"$(wc -l <%[1]s/ran)\" -ne %[2]d ] || { kill -9 "+
				"$PPID; exit; }\nexec %[3]s \"$@\"\n", bin, k, tool)
			require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte(script), 0o700))
		}
		r.damage(t)
		runner := r.newRunner(0)
		runner.path = bin + ":" + os.Getenv("PATH")
		err := r.runRestore(t.Context(), runner)
		r.requireOldOrNew(t, where)
		if err == nil {
			require.Greater(t, k, 20, "commands were to be killed")
			r.requireRestored(t, where)
			return
		}
		if k%5 == 0 {
			require.NoError(t, r.runRestore(t.Context(), r.newRunner(0)), where)
			r.requireRestored(t, where)
		}
	}
}

// An archive that arrives in part changes nothing, wherever it ends: tar takes one that ends
// between two files for whole.
func TestRestoreOfAPartChangesNothing(t *testing.T) {
	for _, box := range listToolboxes(t) {
		t.Run(box.name, func(t *testing.T) {
			r := newRestoreFixture(t, box)
			r.damage(t)
			counting := &countingRunner{Runner: r.newRunner(0)}
			require.NoError(t, r.runRestore(t.Context(), counting))
			r.damage(t)
			const blocks = 4 // of the end marker and the list of steps, which are there or not
			for at := counting.args + 512; at < counting.n-blocks*512; at += level.Sample(5*512, 512) {
				runner := r.newRunner(0)
				runner.end = at
				require.Error(t, r.runRestore(t.Context(), runner))
				is, left := r.snapshotTree(t)
				require.Empty(t, cmp.Diff(r.now, is), "after %d of %d bytes", at, counting.n)
				require.Zero(t, left)
			}
		})
	}
}

// changingStore gives another archive from the second reading on.
type changingStore struct {
	backup.Store
	other []byte
	gets  int
}

func (s *changingStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if strings.HasSuffix(key, ".tar.zst") {
		if s.gets++; s.gets > 1 {
			return io.NopCloser(bytes.NewReader(s.other)), nil
		}
	}
	return s.Store.Get(ctx, key)
}

// An archive that changes after it was verified changes nothing on the node.
func TestRestoreOfAnArchiveThatChanged(t *testing.T) {
	r := newRestoreFixture(t, toolbox{"sh", []string{"/bin/sh"}, ""})
	good := r.backup.Store
	evil := strings.Replace(strings.Repeat("ssh-ed25519 GOOD admin\n", 400), "GOOD", "EVIL", 1)
	r.putEntry(t, "ssh/authorized_keys", evil, 0o600, 0)
	r.backup.Store = dirstore.New(dirstore.Config{Dir: t.TempDir()})
	r.backUp(t)
	objects, err := r.backup.Store.List(t.Context(), r.backup.Prefix)
	require.NoError(t, err)
	body, err := r.backup.Store.Get(t.Context(), objects[0].Key)
	require.NoError(t, err)
	defer body.Close()
	other, err := io.ReadAll(body)
	require.NoError(t, err)

	r.damage(t)
	r.backup.Store = &changingStore{Store: good, other: other}
	err = r.runRestore(t.Context(), r.newRunner(0))
	require.ErrorIs(t, err, lifecycle.Conflict)
	require.ErrorContains(t, err, "the archive changed while it was restored")
	is, left := r.snapshotTree(t)
	require.Empty(t, cmp.Diff(r.now, is))
	require.Zero(t, left)
}

// A restore into more directories than fit into the arguments of one command succeeds.
func TestRestoreIntoManyDirectories(t *testing.T) {
	level.SkipIfQuick(t, "starts hundreds of shells")

	const dirs, limit = 200, 128 << 10 // bytes of arguments, the least that Linux has
	small := []string{"/bin/sh", "-c", `ulimit -s 512 && exec /bin/sh "$@"`, "sh"}
	r := newRestoreFixture(t, toolbox{"sh", small, ""})
	long := strings.Repeat(strings.Repeat("d", 200)+"/", 4)
	require.Greater(t, dirs*len(long), limit)
	for i := range dirs {
		r.putEntry(t, fmt.Sprintf("%s%d/", long, i), "", 0o750, 3)
		r.putEntry(t, fmt.Sprintf("%s%d/file", long, i), "good", 0o640, 3)
	}
	r.backup.Store = dirstore.New(dirstore.Config{Dir: t.TempDir()})
	r.backUp(t)
	want, _ := r.snapshotTree(t)
	for i := range dirs {
		r.putEntry(t, fmt.Sprintf("%s%d/file", long, i), "changed", 0o600, 0)
	}
	require.NoError(t, r.runRestore(t.Context(), r.newRunner(0)))
	is, left := r.snapshotTree(t)
	require.Empty(t, cmp.Diff(want, is))
	require.Zero(t, left)
}

// GNU tar would read \t in a path that is asked for as a tab.
func TestBackupOfPathWithBackslash(t *testing.T) {
	for _, box := range listToolboxes(t) {
		file := filepath.Join(t.TempDir(), `with\tbackslash`)
		require.NoError(t, os.WriteFile(file, nil, 0o600))
		var out bytes.Buffer
		_, err := shellRunner{box.shell, box.path, 0, 0}.Run(t.Context(), lifecycle.Node{},
			backupCommand([]string{file[1:]}, &out))
		require.NoError(t, err, box.name)
		archive := tar.NewReader(&out)
		header, err := archive.Next()
		require.NoError(t, err, box.name)
		require.Equal(t, file[1:], header.Name, box.name)
		_, err = archive.Next()
		require.ErrorIs(t, err, io.EOF, box.name)
	}
}

// The kubelet gives the directories of a volume with an fsGroup the set-group-ID bit.
func TestVolumeWithManyFilesIsRestored(t *testing.T) {
	files := level.Size(300, 300, 3000)
	for _, box := range listToolboxes(t) {
		r := newRestoreFixture(t, box)
		for _, dir := range []string{"pv/", "pv/base/", "pv/empty/"} {
			r.putEntry(t, dir, "", 0o2770, 999)
		}
		r.putEntry(t, "pv/plain/", "", 0o700, 70)
		r.putEntry(t, `pv/back\slash *`, "odd", 0o660, 70)
		for i := range files {
			r.putEntry(t, fmt.Sprint("pv/base/", i), fmt.Sprint("row ", i), 0o660, 999)
		}
		was, _ := r.snapshotTree(t)
		r.backup.Store = dirstore.New(dirstore.Config{Dir: t.TempDir()})
		r.backUp(t)
		require.NoError(t, os.RemoveAll(r.pathOf("pv")))
		require.NoError(t, r.runRestore(t.Context(), r.newRunner(0)), box.name)
		now, _ := r.snapshotTree(t)
		require.Empty(t, cmp.Diff(was, now), box.name)
	}
}

// The stub lists the paths that restorecon(8) would visit.
func TestRestoreSetsSELinuxLabels(t *testing.T) {
	bin := tree{t.TempDir()}
	r := newRestoreFixture(t, toolbox{"sh", []string{"/bin/sh"}, bin.dir + ":" + os.Getenv("PATH")})
	r.damage(t)
	stub := bin.pathOf("restorecon")
	require.NoError(t, os.WriteFile(stub, []byte("#!/bin/sh\nexit 255\n"), 0o700))
	require.Error(t, r.runRestore(t.Context(), r.newRunner(0)))

	require.NoError(t, os.WriteFile(stub, []byte(`#!/bin/sh
case " $* " in *" -F "*) exit 1 ;; *" -R "*) depth= ;; *) depth="-maxdepth 0" ;; esac
while IFS= read -r path; do find "$path" $depth; done >>"$0.log"
`), 0o700))
	for _, attempt := range []string{"after the failure", "with missing directories"} {
		require.NoError(t, r.runRestore(t.Context(), r.newRunner(0)))
		log, err := os.ReadFile(stub + ".log")
		require.NoError(t, err)
		labeled := strings.Split(string(log), "\n")
		for _, name := range []string{"ssh", "ssh/authorized_keys", "ssh/-rf", "new", "new/deep", "new/deep/file"} {
			require.Contains(t, labeled, r.pathOf(name), attempt)
		}
		require.NotContains(t, labeled, r.pathOf("ssh/came later"), attempt)
		require.NoError(t, os.Remove(stub+".log"))
		r.damage(t)
	}
}
