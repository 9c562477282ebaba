package itest_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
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
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// scriptCommand is a command of package ncn's, as it is.
func scriptCommand(t *testing.T, name string, args ...string) lifecycle.Command {
	t.Helper()
	text, ok := ncn.Scripts()[name]
	require.True(t, ok, "package ncn has no script %s", name)
	return lifecycle.Command{Name: name, Script: text, Args: args}
}

// prefixWithCount prefixes paths with their number, as the scripts take them.
func prefixWithCount(paths ...string) []string {
	return append([]string{strconv.Itoa(len(paths))}, paths...)
}

func mustRun(t *testing.T, r *sshrun.Runner, s *sshd, cmd lifecycle.Command) lifecycle.Result {
	t.Helper()
	out, err := r.Run(testContext(t), s.asNode(), cmd)
	require.NoError(t, err)
	return out
}

func bootID(t *testing.T) string {
	t.Helper()
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	require.NoError(t, err)
	return strings.TrimSpace(string(id))
}

// device is what lsblk says of a block device, as far as this test looks.
type device struct {
	Name     string   `json:"name"`
	Type     string   `json:"type"`
	Size     *int64   `json:"size"`
	Children []device `json:"children"`
}

// The listing on which a wipe is decided is lsblk's JSON and one probe of every device in it, and
// does not change while nothing changes.
func TestScriptDisks(t *testing.T) {
	s := startSSHD(t)
	r := s.newRunner(t)
	out := mustRun(t, r, s, scriptCommand(t, "ncn.disks")).Stdout
	t.Logf("\n%s", out)
	var list struct {
		Blockdevices []device `json:"blockdevices"`
	}
	dec := json.NewDecoder(bytes.NewReader(out))
	require.NoError(t, dec.Decode(&list))
	require.NotEmpty(t, list.Blockdevices)
	probed := map[string]bool{}
	for text := range strings.Lines(strings.TrimPrefix(string(out[dec.InputOffset():]), "\n")) {
		fields := strings.Fields(text)
		require.GreaterOrEqual(t, len(fields), 2, text)
		if fields[0] != "signature" {
			require.Contains(t, []string{"label", "owner", "transport", "overlay"}, fields[0])
			continue
		}
		require.False(t, probed[fields[1]], "%s is probed twice", fields[1])
		probed[fields[1]] = true
	}
	devices := list.Blockdevices
	for len(devices) > 0 {
		d := devices[0]
		devices = append(devices[1:], d.Children...)
		require.True(t, strings.HasPrefix(d.Name, "/dev/"), d.Name)
		require.NotEmpty(t, d.Type, d.Name)
		require.NotNil(t, d.Size, "the size of %s is a number of bytes", d.Name)
		require.True(t, probed[d.Name], "%s is not probed", d.Name)
	}
	require.Equal(t, string(out), string(mustRun(t, r, s, scriptCommand(t, "ncn.disks")).Stdout))
}

// A machine that has no xname reports none, and nothing else in its place.
func TestScriptInspect(t *testing.T) {
	s := startSSHD(t)
	out := string(mustRun(t, s.newRunner(t), s, scriptCommand(t, "ncn.inspect", identityFile)).Stdout)
	require.NotRegexp(t, `(?m)^xname`, out)
	require.Contains(t, "\n"+out, "\nboot "+bootID(t)+"\n")
	require.Contains(t, out, "\ncmdline ")
	require.Regexp(t, `\ncloud-init (finished|running)\n$`, out)
}

// tree is a directory of files whose like a backup must carry, somewhere beneath /.
type tree struct{ dir string }

// createTestTree makes the tree.
func createTestTree(t *testing.T) tree {
	t.Helper()
	requireRoot(t)
	dir, err := os.MkdirTemp("/var/tmp", "lifecycle-itest-")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	tr := tree{dir}
	for _, d := range []struct {
		path string
		mode uint32
		uid  int
	}{{"etc", 0o755, 0}, {"etc/secret", 0o700, 0}, {"var lib", 0o2775, 64045}, {"var lib/empty", 0o1777, 0}} {
		require.NoError(t, os.Mkdir(tr.absolutePath(d.path), 0o700))
		tr.setOwnerAndMode(t, d.path, d.uid, d.uid, d.mode)
	}
	big := make([]byte, 3<<20+7)
	_, _ = rand.Read(big)
	for _, f := range []struct {
		path    string
		content string
		mode    uint32
		uid     int
	}{
		{"etc/ceph.conf", "[global]\n", 0o644, 0},
		{"etc/secret/id_ed25519", "-----BEGIN\n", 0o600, 0},
		{"etc/empty", "", 0o640, 0},
		{"etc/no newline", "text", 0o444, 1234},
		{"etc/tool", "#!/bin/sh\n", 0o4755, 0},
		{"var lib/big", string(big), 0o600, 64045},
		{"var lib/keyring", "[mon.]\n", 0o000, 64045},
		{"-rf", "looks like an option", 0o600, 0},
		{`back\slash`, "sha256sum prints such a name in its own way", 0o600, 0},
		{"größer 中文 '\"$(id)`;", "odd name", 0o600, 0},
		{"etc/" + strings.Repeat("long", 60), "long name", 0o600, 3_000_000},
	} {
		require.NoError(t, os.WriteFile(tr.absolutePath(f.path), []byte(f.content), 0o600))
		tr.setOwnerAndMode(t, f.path, f.uid, f.uid+1, f.mode)
	}
	require.NoError(t, os.Symlink("../etc/ceph.conf", tr.absolutePath("var lib/conf")))
	require.NoError(t, os.Lchown(tr.absolutePath("var lib/conf"), 64045, 64045))
	require.NoError(t, os.Link(tr.absolutePath("etc/ceph.conf"), tr.absolutePath("etc/hard")))
	old := time.Date(2020, 2, 3, 4, 5, 6, 0, time.UTC)
	require.NoError(t, os.Chtimes(tr.absolutePath("etc/ceph.conf"), old, old))
	return tr
}

func (tr tree) absolutePath(path string) string { return filepath.Join(tr.dir, path) }

func (tr tree) setOwnerAndMode(t *testing.T, path string, uid, gid int, mode uint32) {
	t.Helper()
	require.NoError(t, os.Chown(tr.absolutePath(path), uid, gid))
	require.NoError(t, syscall.Chmod(tr.absolutePath(path), mode))
}

// relativePath is the path as the scripts take it.
func (tr tree) relativePath(path string) string {
	return strings.TrimPrefix(tr.absolutePath(path), "/")
}

// describeFiles describes everything in the tree: type, mode, owner, links, content, and for files
// the time of change.
func (tr tree) describeFiles(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	require.NoError(t, filepath.WalkDir(tr.dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := os.Lstat(path)
		if err != nil {
			return err
		}
		stat, _ := info.Sys().(*syscall.Stat_t)
		text := fmt.Sprintf("%s %o %d:%d", info.Mode().Type(), stat.Mode&0o7777, stat.Uid, stat.Gid)
		switch {
		case info.Mode().IsRegular():
			content, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			text += fmt.Sprintf(" %d links, %s, %x", stat.Nlink, info.ModTime().UTC().Format(time.DateTime),
				sha256.Sum256(content))
		case info.Mode().Type() == fs.ModeSymlink:
			target, err := os.Readlink(path)
			if err != nil {
				return err
			}
			text += " -> " + target
		}
		name, _ := filepath.Rel(tr.dir, path)
		all[name] = text
		return nil
	}))
	return all
}

// A node's files go through the real tar, over the real SSH server, into a store, and what is
// changed afterwards is seen. TestBackupAndRestoreOfANode restores.
func TestScriptsBackup(t *testing.T) {
	s := startSSHD(t)
	r := s.newRunner(t)
	tr := createTestTree(t)
	before := tr.describeFiles(t)
	require.Len(t, before, 18)

	store := dirstore.New(dirstore.Config{Dir: t.TempDir()})
	now := time.Now()
	prefix := backup.Prefix("ncn-w001", now, "itest")
	ctx := testContext(t)
	create := func() (backup.Manifest, error) {
		return backup.Create(ctx, store, prefix, backup.Info{Host: "ncn-w001", Run: "itest", Created: now},
			func(ctx context.Context, tar io.Writer) ([]string, error) {
				cmd := scriptCommand(t, "ncn.backup",
					prefixWithCount(tr.relativePath(""), "nonexistent/lifecycle itest")...)
				cmd.Stdout = tar
				_, err := r.Run(ctx, s.asNode(), cmd)
				return []string{"nonexistent/lifecycle itest"}, err
			})
	}
	out, err := r.Run(ctx, s.asNode(),
		scriptCommand(t, "ncn.backup", prefixWithCount(tr.relativePath("etc/empty"), "nonexistent/lifecycle itest")...))
	require.NoError(t, err)
	require.Equal(t, "absent nonexistent/lifecycle itest\n", string(out.Stderr))
	out, err = r.Run(ctx, s.asNode(), scriptCommand(t, "ncn.backup", prefixWithCount("nonexistent/lifecycle itest")...))
	require.NoError(t, err)
	require.Equal(t, "absent nonexistent/lifecycle itest\n", string(out.Stderr))
	require.GreaterOrEqual(t, len(out.Stdout), 1024, "an empty archive has its end marker")
	require.Empty(t, bytes.Trim(out.Stdout, "\x00"))
	made, err := create()
	require.NoError(t, err)
	require.Len(t, made.Entries, len(before))
	verified, err := backup.Verify(ctx, store, prefix)
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(made, verified))
	require.Equal(t, before, tr.describeFiles(t), "a backup changes nothing")
	requireSums(t, r, s, verified, nil)

	damageTree(t, tr)
	requireSums(t, r, s, verified, map[string]bool{
		tr.relativePath("etc/ceph.conf"): true, tr.relativePath("etc/secret/id_ed25519"): true,
		tr.relativePath("var lib/keyring"): true,
		tr.relativePath("var lib/big"):     true, tr.relativePath("etc/empty"): true,
		tr.relativePath("etc/no newline"): true,
	})
}

// damageTree does to the tree what a rebuild and an unlucky hand do.
func damageTree(t *testing.T, tr tree) {
	t.Helper()
	require.NoError(t, os.Remove(tr.absolutePath("etc/ceph.conf")))
	// is no link to "hard" any more
	require.NoError(t, os.WriteFile(tr.absolutePath("etc/ceph.conf"), []byte("other"), 0o600))
	require.NoError(t, os.RemoveAll(tr.absolutePath("etc/secret")))
	require.NoError(t, os.RemoveAll(tr.absolutePath("var lib")))
	require.NoError(t, os.WriteFile(tr.absolutePath("etc/empty"), []byte("not any more"), 0o600))
	tr.setOwnerAndMode(t, "etc/tool", 7, 7, 0o777)
	require.NoError(t, os.Remove(tr.absolutePath("etc/no newline")))
	require.NoError(t, os.Symlink("ceph.conf", tr.absolutePath("etc/no newline")))
	require.NoError(t, os.WriteFile(tr.absolutePath("new"), []byte("came later"), 0o600))
	require.NoError(t, os.Chmod(tr.dir, 0o711))
}

// requireSums compares what ncn.checksums says of everything in a manifest with what the kernel
// says, and the sums of files with those of the manifest: those named may, and must, differ.
func requireSums(t *testing.T, r *sshrun.Runner, s *sshd, m backup.Manifest, differ map[string]bool) {
	t.Helper()
	var paths []string
	for _, e := range m.Entries {
		paths = append(paths, e.Path)
	}
	got := strings.Split(strings.TrimSuffix(
		string(mustRun(t, r, s, scriptCommand(t, "ncn.checksums", prefixWithCount(paths...)...)).Stdout), "\n"), "\n")
	require.Len(t, got, len(paths))
	for i, e := range m.Entries {
		what, rest, _ := strings.Cut(got[i], " ")
		sum, path, _ := strings.Cut(rest, " ")
		require.Equal(t, e.Path, path)
		var stat syscall.Stat_t
		want := "absent"
		if err := syscall.Lstat("/"+path, &stat); err == nil {
			want = fmt.Sprintf("%x:%d:%d", stat.Mode, stat.Uid, stat.Gid)
		}
		require.Equal(t, want, what, path)
		switch target, _ := os.Readlink("/" + path); {
		case target != "":
			require.Equal(t, fmt.Sprintf("%x", sha256.Sum256([]byte(target))), sum, path)
		case e.Type == backup.File:
			require.Equal(t, differ[path], sum != e.SHA256, path)
		}
	}
}

// Missing files are reported, even if tar leaves out many; and a file that has less in it than it
// should, as when it is cut while it is read, makes the backup fail.
func TestScriptBackupReports(t *testing.T) {
	s := startSSHD(t)
	r := s.newRunner(t)
	tr := createTestTree(t)
	for i := range 400 {
		require.NoError(t, syscall.Mknod(tr.absolutePath(fmt.Sprintf("%s-%d", strings.Repeat("socket", 35), i)),
			syscall.S_IFSOCK|0o600, 0))
	}
	out := mustRun(t, r, s, scriptCommand(t, "ncn.backup",
		prefixWithCount("nonexistent/lifecycle-itest", tr.relativePath(""))...))
	require.Equal(t, "absent nonexistent/lifecycle-itest\n", string(out.Stderr))

	const short = "sys/kernel/mm/transparent_hugepage/enabled" // is a page long for stat(2), and has one line in it
	if info, err := os.Stat("/" + short); err != nil || info.Size() == 0 {
		t.Skipf("SKIPPED the file that is cut: this kernel has no /%s", short)
	}
	out, err := r.Run(testContext(t), s.asNode(), scriptCommand(t, "ncn.backup", prefixWithCount(short)...))
	var exit *lifecycle.ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, 1, exit.Status)
	require.Contains(t, string(out.Stderr), ": File shrank by ")
}

// wipeRunner is what an owner says to a node, here to this machine. No disk is ever named, and the
// machine's identity, which is compared first, cannot be the one that is given: nothing would be
// erased even if the script were wrong.
type wipeRunner struct {
	s   *sshd
	r   *sshrun.Runner
	run string
	dir string // of its token, on the node
}

const (
	identityFile   = "/etc/cray/xname"
	notThisMachine = "identity " + identityFile + "\nxname x0c0s0b0n0-itest\nuuid none\nboot none\ndigest none\n"
)

func newWipe(t *testing.T, lines ...string) *wipeRunner {
	t.Helper()
	w := &wipeRunner{s: startSSHD(t, lines...)} // goes no further where there is an /etc/cray/xname
	w.r = w.s.newRunner(t)
	random := make([]byte, 8)
	_, _ = rand.Read(random)
	w.run = fmt.Sprintf("itest-%x", random)
	w.dir = "/run/lifecycle/wipe/" + w.run
	t.Cleanup(func() {
		require.NoError(t, os.RemoveAll(w.dir))
		_ = os.Remove("/run/lifecycle/wipe") // unless somebody else's is in it
		_ = os.Remove("/run/lifecycle")
	})
	return w
}

// startWipe asks for the wipe as the owner of that epoch, and returns the response.
func (w *wipeRunner) startWipe(t *testing.T, epoch string) string {
	t.Helper()
	cmd := scriptCommand(t, "ncn.wipe-start", w.run, epoch)
	cmd.Stdin = strings.NewReader(notThisMachine)
	return strings.TrimSpace(string(mustRun(t, w.r, w.s, cmd).Stdout))
}

func (w *wipeRunner) readStatus(t *testing.T) string {
	t.Helper()
	return string(mustRun(t, w.r, w.s, scriptCommand(t, "ncn.wipe-status", w.run, identityFile)).Stdout)
}

// requireRefused waits until the process on the node has ended, and requires that it refused this
// machine's xname.
func (w *wipeRunner) requireRefused(t *testing.T) string {
	t.Helper()
	var seen string
	waitUntil(t, "the process on the node has ended", func() bool {
		seen = w.readStatus(t)
		return strings.Contains(seen, "\nrefused ") && !strings.Contains(seen, "\nalive\n")
	})
	t.Logf("\n%s", seen)
	require.Regexp(t, "^xname \nuuid .*\nboot "+bootID(
		t)+"\npid [0-9]+\nrefused this machine's xname is , the plan's is x0c0s0b0n0-itest\nend\n$", seen)
	return seen
}

// A wipe of another machine than this refuses before it looks at a disk; it leaves a token, so that
// a second one does nothing; and an owner that was overtaken is told so.
func TestScriptWipeRefuses(t *testing.T) {
	w := newWipe(t)
	require.Regexp(t, "^xname \nuuid .*\nboot "+bootID(t)+"\nabsent\n$", w.readStatus(t))
	require.Equal(t, "started", w.startWipe(t, "7"))
	seen := w.requireRefused(t)
	require.DirExists(t, w.dir+"/token")

	for _, step := range []struct{ epoch, response string }{
		{"7", "already"}, {"8", "already"}, {"7", "stale"}, {"10", "already"}, {"9", "stale"},
	} {
		require.Equal(t, step.response, w.startWipe(t, step.epoch), "epoch %s", step.epoch)
		require.Equal(t, seen, w.readStatus(t), "epoch %s", step.epoch)
	}
	info, err := os.Stat(w.dir)
	require.NoError(t, err)
	require.Equal(t, fs.FileMode(0o700), info.Mode().Perm())
}

// Of several simultaneous processes, one takes the token (I5), and reads the list that came with
// it: not that of an owner who is still sending his own (I3). A mkdir that waits holds the first
// process where it has not taken the token.
func TestScriptWipeConcurrently(t *testing.T) {
	bin := t.TempDir()
	require.NoError(t, os.WriteFile(bin+"/mkdir", []byte(`#!/bin/sh
case $1 in
*/token)
  tries=0
  until [ -e '`+bin+`/go' ] || [ $tries -gt 10000 ]; do
    tries=$((tries + 1))
    sleep 0.02
  done
  ;;
esac
exec /bin/mkdir "$@"
`), 0o755))
	w := newWipe(t, "SetEnv HOME="+bin+" PATH="+bin+":/usr/sbin:/usr/bin:/sbin:/bin")
	require.Equal(t, "started", w.startWipe(t, "7"))

	sending, held := io.Pipe()
	defer held.Close()
	ctx, second := testContext(t), scriptCommand(t, "ncn.wipe-start", w.run, "7")
	second.Stdin = sending
	responded := make(chan string, 1)
	go func() {
		out, err := w.r.Run(ctx, w.s.asNode(), second)
		responded <- fmt.Sprintf("%s%v", out.Stdout, err)
	}()
	_, err := io.WriteString(held, "xname x9")
	require.NoError(t, err)
	waitUntil(t, "the second owner has found no token, and stores its list", func() bool {
		files, _ := filepath.Glob(w.dir + "/*")
		return slices.ContainsFunc(files, func(file string) bool {
			text, _ := os.ReadFile(file)
			return string(text) == "xname x9"
		})
	})
	require.NoError(t, os.WriteFile(bin+"/go", nil, 0o600))
	seen := w.requireRefused(t)
	require.NoError(t, held.Close())
	require.Equal(t, "started\n<nil>", <-responded)
	require.Equal(t, seen, w.readStatus(t))
}
