package backup_test

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

// writeLarge writes a tar of one file.
func writeLarge(w io.Writer, name string, size int64, r io.Reader) error {
	tw := tar.NewWriter(w)
	if err := tw.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: 0o600, Size: size}); err != nil {
		return err
	}
	if _, err := io.CopyN(tw, r, size); err != nil {
		return err
	}
	return tw.Close()
}

// readTar reads a tar, and returns its headers and contents.
func readTar(r io.Reader) (headers []tar.Header, contents map[string]string, err error) {
	contents = map[string]string{}
	tr := tar.NewReader(r)
	for {
		h, err := tr.Next()
		if err == io.EOF {
			_, err = io.Copy(io.Discard, r)
			return headers, contents, err
		}
		if err != nil {
			return headers, contents, err
		}

		data, err := io.ReadAll(tr)
		if err != nil {
			return headers, contents, err
		}
		headers = append(headers, *h)
		contents[h.Name] = string(data)
	}
}

func TestRestore(t *testing.T) {
	rich := fileEntry("./etc/ceph/ceph.conf", "[global]\n")
	rich.Uid, rich.Gid = 167, 167
	rich.Uname, rich.Gname = "ceph", "ceph"
	rich.ModTime = time.Unix(1700000000, 123000000)
	rich.Format = tar.FormatPAX
	rich.PAXRecords = map[string]string{"SCHILY.xattr.user.k": "v", "comment": "dropped"}
	data := buildTar(t, append([]tarEntry{rich}, sshDir...)...)
	store := newMemoryStore()
	want := mustCreate(t, store, data)

	var headers []tar.Header
	m, err := backup.Restore(t.Context(), store, prefix, func(_ context.Context, r io.Reader, m backup.Manifest) error {
		require.Empty(t, cmp.Diff(want, m))
		all, err := io.ReadAll(r)
		require.NoError(t, err)
		entries, err := backup.ValidateTar(t.Context(), bytes.NewReader(all))
		require.NoError(t, err)
		require.Empty(t, cmp.Diff(want.Entries, entries))

		var contents map[string]string
		headers, contents, err = readTar(bytes.NewReader(all))
		require.Equal(t, "[global]\n", contents["etc/ceph/ceph.conf"])
		return err
	})

	require.NoError(t, err)
	require.Empty(t, cmp.Diff(want, m))
	require.Empty(t, cmp.Diff(tar.Header{
		Typeflag: tar.TypeReg, Name: "etc/ceph/ceph.conf", Size: 9, Mode: 0o600, Uid: 167, Gid: 167, Uname: "ceph",
		Gname:   "ceph",
		ModTime: time.Unix(1700000000, 123000000), Format: tar.FormatPAX,
		Xattrs:     map[string]string{"user.k": "v"}, //nolint:staticcheck // a reader sets it
		PAXRecords: map[string]string{"SCHILY.xattr.user.k": "v", "mtime": "1700000000.123"},
	}, headers[0]))
	require.Equal(t, "root/.ssh/", headers[1].Name)
}

func TestRestoreInvalid(t *testing.T) {
	_, err := backup.Restore(t.Context(), newMemoryStore(), prefix, nil)
	errtest.RequireKind(t, lifecycle.Invalid, err)

	_, err = backup.Extract(t.Context(), newMemoryStore(), prefix, "")
	errtest.RequireKind(t, lifecycle.Invalid, err)
}

// If the archive changes after verification, changed entries are not passed on, and the reader
// returns an error.
func TestRestoreSecondPass(t *testing.T) {
	good := buildTar(t, sshDir...)
	other := slices.Clone(sshDir)
	other[2] = fileEntry("./root/.ssh/id_ed25519", strings.Repeat("SECRET ", 100))
	hostileItems := append([]tarEntry{fileEntry("../etc/passwd", "x")}, sshDir...)
	owner := slices.Clone(sshDir)
	owner[4].Uname = "root" // not in the manifest, but in the hash
	packed := compressZstd(t, good)
	const emptySkippableFrame = "\x50\x2a\x4d\x18\x00\x00\x00\x00" // of zstd
	tests := map[string][]byte{
		"other content":       compressZstd(t, buildTar(t, other...)),
		"hostile entry":       compressZstd(t, buildTar(t, hostileItems...)),
		"only the hash":       compressZstd(t, buildTar(t, owner...)),
		"cut off":             packed[:len(packed)-10],
		"last byte":           append(bytes.Clone(packed[:len(packed)-1]), packed[len(packed)-1]^1),
		"other packing":       append(bytes.Clone(packed), emptySkippableFrame...),
		"gone":                nil,
		"an entry at the end": compressZstd(t, buildTar(t, append(slices.Clone(sshDir), fileEntry("x", "x"))...)),
	}
	for name, secondRead := range tests {
		t.Run(name, func(t *testing.T) {
			store := newMemoryStore()
			mustCreate(t, store, good)
			store.changed = func(key string, n int, data []byte) []byte {
				if strings.HasSuffix(key, ".tar.zst") && n == 2 {
					return secondRead
				}
				return data
			}

			_, err := backup.Restore(t.Context(), store, prefix,
				func(_ context.Context, r io.Reader, _ backup.Manifest) error {
					headers, _, err := readTar(r)
					require.Error(t, err, "the end must not be reached")
					require.NotErrorIs(t, err, io.EOF)
					for _, h := range headers {
						require.True(t, strings.HasPrefix(h.Name, "root/.ssh/"), h.Name)
					}
					return nil // Restore must fail even if the sink hides the error
				})

			errtest.RequireKind(t, lifecycle.Conflict, err)
			require.ErrorContains(t, err, "restore again")
		})
	}
}

func TestRestoreSink(t *testing.T) {
	store := newMemoryStore()
	mustCreate(t, store, buildTar(t, sshDir...))
	denied := lifecycle.Denied.Errorf("no")
	tests := map[string]struct {
		sink func(context.Context, io.Reader, backup.Manifest) error
		want error
	}{
		"fails at once": {
			sink: func(context.Context, io.Reader, backup.Manifest) error { return denied }, want: denied,
		},
		"fails at the end": {
			sink: func(_ context.Context, r io.Reader, _ backup.Manifest) error {
				_, _ = io.Copy(io.Discard, r)
				return denied
			},
			want: denied,
		},
		"stops early without an error": {
			sink: func(_ context.Context, r io.Reader, _ backup.Manifest) error {
				_, err := io.CopyN(io.Discard, r, 1000)
				return err
			},
			want: lifecycle.Internal,
		},
		"stops at the end marker": {
			sink: func(_ context.Context, r io.Reader, _ backup.Manifest) error {
				tr := tar.NewReader(r)
				for {
					if _, err := tr.Next(); err != nil {
						if errors.Is(err, io.EOF) {
							return nil
						}
						return err
					}
				}
			},
			want: nil,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := backup.Restore(t.Context(), store, prefix, tt.sink)
			require.ErrorIs(t, err, tt.want)
		})
	}

	require.Panics(t, func() {
		_, _ = backup.Restore(t.Context(), store, prefix,
			func(context.Context, io.Reader, backup.Manifest) error { panic("boom") })
	})
}

func TestExtract(t *testing.T) {
	suid := fileEntry("bin/su", "x")
	suid.Mode = 0o4755
	items := append([]tarEntry{
		suid, symlinkEntry("osd/block", "/dev/ceph/osd"), symlinkEntry("osd/same", "block"),
		symlinkEntry("osd/su", "/bin/su"),
	}, sshDir...)
	dev := []backup.Option{backup.AllowLinksTo("/dev")}
	store := newMemoryStore()
	mustCreate(t, store, buildTar(t, items...), dev...)
	scratch := filepath.Join(t.TempDir(), "new")

	written, err := backup.Extract(t.Context(), store, prefix, scratch, dev...)

	require.NoError(t, err)
	got := map[string]string{}
	for _, e := range written {
		st, err := os.Lstat(filepath.Join(scratch, e.Path))
		require.NoError(t, err)
		got[e.Path] = st.Mode().String()
	}
	require.Empty(t, cmp.Diff(map[string]string{
		"bin/su": "-rwx------", "root/.ssh": "drwx------", "root/.ssh/authorized_keys": "-rw-------",
		"root/.ssh/id_ed25519": "-rw-------", "root/.ssh/id": "Lrwxrwxrwx", "root/.ssh/backup_keys": "-rw-------",
		"osd/same": "Lrwxrwxrwx",
	}, got))

	for name, want := range map[string]string{"id": sshDir[2].content, "backup_keys": sshDir[1].content} {
		content, err := os.ReadFile(filepath.Join(scratch, "root/.ssh", name))
		require.NoError(t, err)
		require.Equal(t, want, string(content))
	}
	require.NoFileExists(t, filepath.Join(scratch, "osd/block"))
	_, err = os.Lstat(filepath.Join(scratch, "osd/su"))
	require.ErrorIs(t, err, os.ErrNotExist, "an absolute link would lead to this machine's /bin/su")

	_, err = backup.Extract(t.Context(), store, prefix, scratch, dev...)
	errtest.RequireKind(t, lifecycle.Precondition, err)
	require.ErrorContains(t, err, "not empty")

	_, err = backup.Extract(t.Context(), store, prefix, filepath.Join(scratch, "bin/su"), dev...)
	errtest.RequireKind(t, lifecycle.Unavailable, err)
}
