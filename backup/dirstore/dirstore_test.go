package dirstore_test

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

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup/backuptest"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

func TestConformance(t *testing.T) {
	backuptest.Run(t.Context(), t, dirstore.New(dirstore.Config{Dir: filepath.Join(t.TempDir(), "a", "b")}),
		backuptest.Config{})
}

// listFileModes returns the files and modes under dir, directories included.
func listFileModes(t *testing.T, dir string) map[string]string {
	t.Helper()
	out := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if name == dir {
			return nil
		}

		st, err := d.Info()
		out[strings.TrimPrefix(name, dir+"/")] = st.Mode().String()
		return err
	}))
	return out
}

func TestFilePermissionsArePrivate(t *testing.T) {
	dir := t.TempDir()
	store := dirstore.New(dirstore.Config{Dir: dir})

	require.NoError(t, store.Put(t.Context(), "a/b/secret", strings.NewReader("x")))

	require.Equal(t, map[string]string{
		".tmp": "drwx------", "a": "drwx------", "a/b": "drwx------", "a/b/secret": "-rw-------",
	}, listFileModes(t, dir))
}

func TestNoDirectory(t *testing.T) {
	t.Run("Dir is empty", func(t *testing.T) {
		store := dirstore.New(dirstore.Config{})

		_, err := store.Get(t.Context(), "k")
		errtest.RequireKind(t, lifecycle.Invalid, err)
		_, err = store.List(t.Context(), "")
		errtest.RequireKind(t, lifecycle.Invalid, err)
		errtest.RequireKind(t, lifecycle.Invalid, store.Put(t.Context(), "k", strings.NewReader("x")))
		errtest.RequireKind(t, lifecycle.Invalid, store.Delete(t.Context(), "k"))
	})

	t.Run("Dir does not exist yet", func(t *testing.T) {
		store := dirstore.New(dirstore.Config{Dir: filepath.Join(t.TempDir(), "not-yet")})

		_, err := store.Get(t.Context(), "k")
		errtest.RequireKind(t, lifecycle.NotFound, err)
		objects, err := store.List(t.Context(), "")
		require.NoError(t, err)
		require.Empty(t, objects)
		require.NoError(t, store.Delete(t.Context(), "k"))
	})

	t.Run("Dir is a file", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "file")
		require.NoError(t, os.WriteFile(file, nil, 0o600))

		err := dirstore.New(dirstore.Config{Dir: file}).Put(t.Context(), "k", strings.NewReader(""))

		errtest.RequireKind(t, lifecycle.Unavailable, err)
	})
}

// fullDiskWriter fails like a full disk after n bytes.
type fullDiskWriter struct {
	w     io.Writer
	n     int
	errno syscall.Errno
}

func (f *fullDiskWriter) Write(p []byte) (int, error) {
	if len(p) <= f.n {
		f.n -= len(p)
		return f.w.Write(p)
	}
	n, _ := f.w.Write(p[:f.n])
	f.n = 0
	return n, &fs.PathError{Op: "write", Path: "x", Err: f.errno}
}

func TestDiskFails(t *testing.T) {
	tests := []struct {
		errno syscall.Errno
		text  string
	}{
		{syscall.ENOSPC, "no space left in"},
		{syscall.EDQUOT, "no space left in"},
		{syscall.EIO, "check its disk"},
	}
	for _, tt := range tests {
		t.Run(tt.errno.Error(), func(t *testing.T) {
			dir := t.TempDir()
			store := dirstore.New(dirstore.Config{Dir: dir})
			dirstore.WrapFileWriter(store, func(w io.Writer) io.Writer {
				return &fullDiskWriter{w: w, n: 1000, errno: tt.errno}
			})

			err := store.Put(t.Context(), "d/k", strings.NewReader(strings.Repeat("x", 5000)))

			errtest.RequireKind(t, lifecycle.Unavailable, err)
			require.ErrorIs(t, err, tt.errno)
			require.ErrorContains(t, err, tt.text)
			require.Equal(t, map[string]string{".tmp": "drwx------"}, listFileModes(t, dir),
				"no partial object, no temporary file")
		})
	}
}

// The reader's error keeps its kind: it is not the disk's fault.
func TestReaderFails(t *testing.T) {
	dir := t.TempDir()
	store := dirstore.New(dirstore.Config{Dir: dir})
	tests := map[error]lifecycle.Kind{
		lifecycle.Denied.Errorf("no"): lifecycle.Denied,
		context.DeadlineExceeded:      lifecycle.Timeout,
		errors.New("other"):           lifecycle.Internal,
		syscall.ENOSPC:                lifecycle.Internal, // the sender's disk is full, not the store's
	}
	for err, kind := range tests {
		t.Run(err.Error(), func(t *testing.T) {
			got := store.Put(t.Context(), "k", io.MultiReader(strings.NewReader("x"), errorReader{err}))

			errtest.RequireKind(t, kind, got)
			require.ErrorIs(t, got, err)
		})
	}

	require.Equal(t, map[string]string{".tmp": "drwx------"}, listFileModes(t, dir))
}

type errorReader struct{ err error }

func (r errorReader) Read([]byte) (int, error) { return 0, r.err }

func TestStaleTempFilesAreRemoved(t *testing.T) {
	dir := t.TempDir()
	store := dirstore.New(dirstore.Config{Dir: dir})
	require.NoError(t, os.Mkdir(filepath.Join(dir, ".tmp"), 0o700))
	for name, age := range map[string]time.Duration{"old": 25 * time.Hour, "young": 23 * time.Hour} {
		path := filepath.Join(dir, ".tmp", name)
		require.NoError(t, os.WriteFile(path, []byte("half"), 0o600))
		require.NoError(t, os.Chtimes(path, time.Now().Add(-age), time.Now().Add(-age)))
	}

	objects, err := store.List(t.Context(), "")
	require.NoError(t, err)
	require.Empty(t, objects)

	require.NoError(t, store.Put(t.Context(), "k", strings.NewReader("x")))
	require.NoFileExists(t, filepath.Join(dir, ".tmp", "old"))
	require.FileExists(t, filepath.Join(dir, ".tmp", "young"))
}

// Foreign links and files in the directory are neither followed nor listed.
func TestForeignFiles(t *testing.T) {
	outside := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(outside, "f"), []byte("outside"), 0o600))
	dir := t.TempDir()
	require.NoError(t, os.Symlink(outside, filepath.Join(dir, "out")))
	require.NoError(t, os.Symlink(filepath.Join(outside, "f"), filepath.Join(dir, "link")))
	require.NoError(t, syscall.Mkfifo(filepath.Join(dir, "fifo"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "odd name"), nil, 0o600))
	store := dirstore.New(dirstore.Config{Dir: dir})

	objects, err := store.List(t.Context(), "")
	require.NoError(t, err)
	require.Empty(t, objects)

	for _, key := range []string{"link", "fifo", "out"} {
		_, err = store.Get(t.Context(), key)
		errtest.RequireKind(t, lifecycle.NotFound, err)
		errtest.RequireKind(t, lifecycle.Conflict, store.Put(t.Context(), key, strings.NewReader("x")))
	}

	// The store does not follow a link out of its directory.
	_, err = store.Get(t.Context(), "out/f")
	require.Error(t, err)
	require.Error(t, store.Put(t.Context(), "out/g", strings.NewReader("x")))
	require.Error(t, store.Delete(t.Context(), "out/f"))
	require.Equal(t, map[string]string{"f": "-rw-------"}, listFileModes(t, outside))
}

// On a disk, a key cannot be an object and the beginning of another key.
func TestKeyRunsThroughObject(t *testing.T) {
	store := dirstore.New(dirstore.Config{Dir: t.TempDir()})
	require.NoError(t, store.Put(t.Context(), "a", strings.NewReader("x")))

	errtest.RequireKind(t, lifecycle.Conflict, store.Put(t.Context(), "a/b", strings.NewReader("x")))
	_, err := store.Get(t.Context(), "a/b")
	errtest.RequireKind(t, lifecycle.NotFound, err)
	require.NoError(t, store.Delete(t.Context(), "a/b"))

	objects, err := store.List(t.Context(), "a/")
	require.NoError(t, err)
	require.Empty(t, objects)
}
