package bootsrv_test

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/bootsrvtest"
)

func TestDir(t *testing.T) {
	bootsrvtest.RunContent(t, func(bootsrvtest.TB) bootsrvtest.ContentHarness {
		dir := filepath.Join(t.TempDir(), "content")
		require.NoError(t, os.Mkdir(dir, 0o755))
		put := func(_ context.Context, name string, data []byte) error {
			path := filepath.Join(dir, filepath.FromSlash(name))
			return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, 0o644))
		}
		return bootsrvtest.ContentHarness{Content: bootsrv.NewDir(dir), Timeout: time.Minute, Put: put}
	})
}

func readContentFile(t *testing.T, c bootsrv.Content, name string) (string, error) {
	t.Helper()
	f, err := c.Open(t.Context(), name)
	if err != nil {
		return "", err
	}
	defer f.Body.Close()
	data, err := io.ReadAll(f.Body)
	return string(data), err
}

// Anything but a regular file in this directory counts as missing, and never blocks.
func TestDirIgnoresIrregularFiles(t *testing.T) {
	outside := writeContentTree(t, map[string]string{"canary": "canary", "sub/canary": "canary", "linked": "canary"})
	dir := writeContentTree(t, map[string]string{
		"kickstarts/a.ks":    "a",
		"kickstarts/.hidden": "h",
		".git/config":        "g",
		"kickstarts/two":     "t",
	})
	at := func(name string) string { return filepath.Join(dir, "kickstarts", name) }
	symlinks := map[string]string{
		"absolute":        filepath.Join(outside, "canary"),
		"dots":            "../../" + filepath.Base(outside) + "/canary",
		"proc":            "/proc/self/environ",
		"directory":       outside,
		"up":              "..",
		"loop":            "loop",
		"dangling":        "nothing",
		"self":            "/proc/self/root/etc/passwd",
		"inside":          "a.ks",
		"inside-up":       "../kickstarts/a.ks",
		"inside-absolute": at("a.ks"),
		"null":            "/dev/null",
	}
	for name, to := range symlinks {
		require.NoError(t, os.Symlink(to, at(name)))
	}

	require.NoError(t, os.Link(filepath.Join(outside, "linked"), at("hard")))
	require.NoError(t, os.Link(at("two"), at("two-too")))
	require.NoError(t, syscall.Mkfifo(at("fifo"), 0o644))
	require.NoError(t, os.Mkdir(at("dir"), 0o755))

	socket, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	require.NoError(t, err)
	defer func() { _ = syscall.Close(socket) }()
	wd, err := os.Getwd()
	require.NoError(t, err)
	short, err := filepath.Rel(wd, at("socket")) // the length of a socket's path is limited
	require.NoError(t, err)
	if len(short) < 100 {
		require.NoError(t, syscall.Bind(socket, &syscall.SockaddrUnix{Name: short}))
	}

	d := bootsrv.NewDir(dir)

	t.Run("irregular files are not found", func(t *testing.T) {
		names := []string{
			"absolute", "dots", "proc", "directory", "directory/canary", "directory/sub/canary", "up", "loop",
			"dangling", "self", "inside-absolute", "null", "hard", "two", "two-too", "fifo", "dir", "socket",
			".hidden", "a.ks/", "up/kickstarts/dots",
		}
		for _, name := range names {
			_, err := d.Open(t.Context(), "kickstarts/"+name)
			require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(err), "%s: %v", name, err)
		}

		_, err = d.Open(t.Context(), "kickstarts/two")
		require.ErrorContains(t, err, "other hard links", "the error must explain why an existing file is not served")
		_, err = d.Open(t.Context(), ".git/config")
		require.ErrorIs(t, err, lifecycle.NotFound)
	})

	t.Run("links inside the directory are followed", func(t *testing.T) {
		for _, name := range []string{"a.ks", "inside", "inside-up", "up/kickstarts/a.ks"} {
			got, err := readContentFile(t, d, "kickstarts/"+name)
			require.NoError(t, err, name)
			require.Equal(t, "a", got)
		}
	})

	t.Run("List omits irregular files", func(t *testing.T) {
		names, err := d.List(t.Context(), "kickstarts")
		require.NoError(t, err)
		require.Empty(t, cmp.Diff([]string{"a.ks", "inside", "inside-up"}, names))

		names, err = d.List(t.Context(), "kickstarts/directory")
		require.NoError(t, err)
		require.Empty(t, names)

		names, err = d.List(t.Context(), "kickstarts/fifo")
		require.NoError(t, err)
		require.Empty(t, names)
	})

	t.Run("HardLinks allows hard links", func(t *testing.T) {
		d.HardLinks = true
		got, err := readContentFile(t, d, "kickstarts/two")
		require.NoError(t, err)
		require.Equal(t, "t", got)
	})
}

func TestDirPath(t *testing.T) {
	t.Run("empty path", func(t *testing.T) {
		_, err := bootsrv.NewDir("").Open(t.Context(), "a")
		require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), "%v", err)
		_, err = bootsrv.NewDir("").List(t.Context(), "a")
		require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), "%v", err)
	})

	t.Run("directory is created later", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "later")
		d := bootsrv.NewDir(path)
		_, err := d.Open(t.Context(), "a")
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)

		require.NoError(t, os.Mkdir(path, 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(path, "a"), []byte("come"), 0o644))
		got, err := readContentFile(t, d, "a")
		require.NoError(t, err)
		require.Equal(t, "come", got)
	})
}

// The body must be an *os.File, so that the kernel can copy it to the socket.
func TestDirFile(t *testing.T) {
	d := bootsrv.NewDir(writeContentTree(t, map[string]string{"a": "a"}))

	f, err := d.Open(t.Context(), "a")

	require.NoError(t, err)
	defer f.Body.Close()
	require.IsType(t, (*os.File)(nil), f.Body)
}

// Old temporary files of a killed process are removed. A file that was already linked to its name
// is served.
func TestDirStoreLeftoverTempFiles(t *testing.T) {
	dir := writeContentTree(t, map[string]string{
		"clientpkgs/tar/.keep-old":    "half",
		"clientpkgs/tar/.keep-young":  "half",
		"clientpkgs/tar/.keep-linked": "whole",
		"clientpkgs/tar/.foreign":     "x",
	})
	at := func(name string) string { return filepath.Join(dir, "clientpkgs/tar", name) }
	require.NoError(t, os.Link(at(".keep-linked"), at("linked.tar.gz")))
	ages := map[string]time.Duration{
		".keep-old":   25 * time.Hour,
		".keep-young": 23 * time.Hour,
		".foreign":    99 * time.Hour,
	}
	for name, age := range ages {
		require.NoError(t, os.Chtimes(at(name), time.Now().Add(-age), time.Now().Add(-age)))
	}
	d := bootsrv.NewDir(dir)

	got, err := readContentFile(t, d, "clientpkgs/tar/linked.tar.gz")
	require.NoError(t, err)
	require.Equal(t, "whole", got)

	require.NoError(t, d.Store(t.Context(), "clientpkgs/tar/new.tar.gz", func(w io.Writer) error {
		_, err := io.WriteString(w, "new")
		return err
	}))

	var left []string
	require.NoError(t, filepath.WalkDir(filepath.Join(dir, "clientpkgs/tar"),
		func(path string, e fs.DirEntry, err error) error {
			if !e.IsDir() {
				left = append(left, e.Name())
			}
			return err
		}))
	require.Empty(t, cmp.Diff([]string{".foreign", ".keep-linked", ".keep-young", "linked.tar.gz", "new.tar.gz"}, left))
	info, err := os.Stat(at("new.tar.gz"))
	require.NoError(t, err)
	require.Equal(t, "-rw-r--r--", info.Mode().String())
}

// A canceled context stops the writing, even if write ignores the error.
func TestDirStoreCanceled(t *testing.T) {
	dir := writeContentTree(t, nil)
	ctx, cancel := context.WithCancel(t.Context())

	err := bootsrv.NewDir(dir).Store(ctx, "clientpkgs/tar/a", func(w io.Writer) error {
		_, _ = io.WriteString(w, "first")
		cancel()
		_, _ = io.WriteString(w, "second")
		return nil
	})

	require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err), "%v", err)
	list, err := os.ReadDir(filepath.Join(dir, "clientpkgs/tar"))
	require.NoError(t, err)
	require.Empty(t, list)
}

// A disk error leaves no file, even if write does not notice the error.
func TestDirStoreDiskFails(t *testing.T) {
	dir := writeContentTree(t, nil)

	err := bootsrv.NewDir(dir).Store(t.Context(), "clientpkgs/tar/a", func(w io.Writer) error {
		_, _ = io.WriteString(w, "first")
		err := bootsrv.BreakDisk(w)
		_, _ = io.WriteString(w, "second")
		return err
	})

	require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
	list, err := os.ReadDir(filepath.Join(dir, "clientpkgs/tar"))
	require.NoError(t, err)
	require.Empty(t, list)
}

// File systems store timestamps in ticks: a file that was just written could be written again
// within the same tick.
func TestDirVersionOfJustWrittenFile(t *testing.T) {
	dir := writeContentTree(t, map[string]string{"a": "a"})
	d := bootsrv.NewDir(dir)
	version := func() string {
		f, err := d.Open(t.Context(), "a")
		require.NoError(t, err)
		require.NoError(t, f.Body.Close())
		return f.Version
	}

	require.Eventually(t, func() bool { // at once, unless this machine is busy with something else
		require.NoError(t, os.WriteFile(filepath.Join(dir, "a"), []byte("b"), 0o644))
		first, second := version(), version()
		return first != second
	}, time.Minute, time.Millisecond)

	require.Eventually(t, func() bool {
		first, second := version(), version()
		return first == second
	}, time.Minute, 10*time.Millisecond)
}

// Names never leave the directory, whatever they are.
func FuzzDirOpen(f *testing.F) {
	seeds := []string{
		"a", "../canary", "/etc/passwd", "sub/../../canary", "link", "link/canary", "sub/f", "sub\x00", "sub/.",
		"..\\canary",
	}
	for _, name := range seeds {
		f.Add(name)
	}

	outside := f.TempDir()
	dir := filepath.Join(outside, "content")
	require.NoError(f, os.MkdirAll(filepath.Join(dir, "sub"), 0o755))
	require.NoError(f, os.WriteFile(filepath.Join(outside, "canary"), []byte("canary"), 0o644))
	require.NoError(f, os.WriteFile(filepath.Join(dir, "sub/f"), []byte("fine"), 0o644))
	require.NoError(f, os.Symlink("..", filepath.Join(dir, "link")))
	d := bootsrv.NewDir(dir)

	f.Fuzz(func(t *testing.T, name string) {
		got, err := readContentFile(t, d, name)
		switch {
		case err == nil && got != "fine":
			t.Errorf("Open(%q) gave %q", name, got)
		case err != nil && lifecycle.KindOf(err) != lifecycle.NotFound:
			t.Errorf("Open(%q): %v", name, err)
		case err == nil && strings.Contains(name, ".."):
			t.Errorf("Open(%q) went up", name)
		}
	})
}
