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

// scriptCommand returns a command that runs one of the scripts of package ncn.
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

// device holds the lsblk fields that TestScriptDisks checks.
type device struct {
	Name     string   `json:"name"`
	Type     string   `json:"type"`
	Size     *int64   `json:"size"`
	Children []device `json:"children"`
}

// The disk listing consists of lsblk's JSON and exactly one probe of each device. It is stable, so
// that a wipe can compare two listings.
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
			require.Contains(t, []string{"label", "owner", "transport", "overlay", "nonzero"}, fields[0])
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

// tree is a directory with every kind of file that a backup must preserve.
type tree struct{ dir string }

func createTestTree(t *testing.T) tree {
	t.Helper()
	requireRoot(t)
	dir, err := os.MkdirTemp("/var/tmp", "lifecycle-itest-")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	tr := tree{dir}

	dirs := []struct {
		path string
		mode uint32
		uid  int
	}{{"etc", 0o755, 0}, {"etc/secret", 0o700, 0}, {"var lib", 0o2775, 64045}, {"var lib/empty", 0o1777, 0}}
	for _, d := range dirs {
		require.NoError(t, os.Mkdir(tr.absolutePath(d.path), 0o700))
		tr.setOwnerAndMode(t, d.path, d.uid, d.uid, d.mode)
	}

	big := make([]byte, 3<<20+7)
	_, _ = rand.Read(big)
	files := []struct {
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
	}
	for _, f := range files {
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

// relativePath returns the path relative to /, as the scripts expect it.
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

// The backup script works with the real tar and sshd, and the checksum script detects later
// changes. TestBackupAndRestoreOfANode covers restoring.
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

	// A missing path is reported, even if no other path exists.
	const missing = "nonexistent/lifecycle itest"
	out := mustRun(t, r, s, scriptCommand(t, "ncn.backup", prefixWithCount(tr.relativePath("etc/empty"), missing)...))
	require.Equal(t, "absent "+missing+"\n", string(out.Stderr))
	out = mustRun(t, r, s, scriptCommand(t, "ncn.backup", prefixWithCount(missing)...))
	require.Equal(t, "absent "+missing+"\n", string(out.Stderr))
	require.GreaterOrEqual(t, len(out.Stdout), 1024, "an empty archive has its end marker")
	require.Empty(t, bytes.Trim(out.Stdout, "\x00"))

	writeTar := func(ctx context.Context, tar io.Writer) ([]string, error) {
		cmd := scriptCommand(t, "ncn.backup", prefixWithCount(tr.relativePath(""), missing)...)
		cmd.Stdout = tar
		_, err := r.Run(ctx, s.asNode(), cmd)
		return []string{missing}, err
	}
	made, err := backup.Create(ctx, store, prefix, backup.Info{Host: "ncn-w001", Run: "itest", Created: now}, writeTar)
	require.NoError(t, err)
	require.Len(t, made.Entries, len(before))

	verified, err := backup.Verify(ctx, store, prefix)
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(made, verified))
	require.Equal(t, before, tr.describeFiles(t), "a backup changes nothing")
	requireSums(t, r, s, verified, nil)

	damageTree(t, tr)
	requireSums(t, r, s, verified, map[string]bool{
		tr.relativePath("etc/ceph.conf"):         true,
		tr.relativePath("etc/secret/id_ed25519"): true,
		tr.relativePath("var lib/keyring"):       true,
		tr.relativePath("var lib/big"):           true,
		tr.relativePath("etc/empty"):             true,
		tr.relativePath("etc/no newline"):        true,
	})
}

// damageTree removes, replaces and modifies files, as a rebuild or a careless administrator might.
func damageTree(t *testing.T, tr tree) {
	t.Helper()
	require.NoError(t, os.Remove(tr.absolutePath("etc/ceph.conf"))) // breaks the hard link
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

// requireSums runs ncn.checksums on a manifest's paths. Modes and owners must match lstat, and
// exactly the files in differ must have a checksum other than the manifest's.
func requireSums(t *testing.T, r *sshrun.Runner, s *sshd, m backup.Manifest, differ map[string]bool) {
	t.Helper()
	var paths []string
	for _, e := range m.Entries {
		paths = append(paths, e.Path)
	}
	out := mustRun(t, r, s, scriptCommand(t, "ncn.checksums", prefixWithCount(paths...)...))
	got := strings.Split(strings.TrimSuffix(string(out.Stdout), "\n"), "\n")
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
		case e.Type == backup.File && differ[path]:
			require.NotEqual(t, e.SHA256, sum, path)
		case e.Type == backup.File:
			require.Equal(t, e.SHA256, sum, path)
		}
	}
}

// Missing files are reported even if tar warns about many ignored sockets. A file that shrinks
// while it is being read fails the backup.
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

	const short = "sys/kernel/mm/transparent_hugepage/enabled" // stat(2) reports a page, but it has one line
	if info, err := os.Stat("/" + short); err != nil || info.Size() == 0 {
		t.Skipf("SKIPPED the file that is cut: this kernel has no /%s", short)
	}

	out, err := r.Run(testContext(t), s.asNode(), scriptCommand(t, "ncn.backup", prefixWithCount(short)...))
	var exit *lifecycle.ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, 1, exit.Status)
	require.Contains(t, string(out.Stderr), ": File shrank by ")
}
