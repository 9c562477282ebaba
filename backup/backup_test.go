package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/backuptest"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	created = time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	info    = backup.Info{Host: "ncn-w001", XName: "x3000c0s7b0n0", Run: "run-1"}
	prefix  = backup.Prefix(info.Host, created, info.Run)
)

const (
	archiveKey  = "/archive.tar.zst"
	manifestKey = "/manifest.json"
)

func TestMemoryConformance(t *testing.T) {
	backuptest.Run(t.Context(), t, newMemoryStore(), backuptest.Config{LargeObjectBytes: 1 << 20})
}

func TestPrefix(t *testing.T) {
	zone := time.FixedZone("", 3600)
	require.Equal(t, "ncn-backups/ncn-w001/20260304T040607Z-r-1",
		backup.Prefix("ncn-w001", time.Date(2026, 3, 4, 5, 6, 7, 8, zone), "r-1"))

	invalid := map[string]string{
		"empty":                 "",
		"root only":             "ncn-backups",
		"host only":             "ncn-backups/ncn-w001",
		"empty host":            "ncn-backups//20260304T040607Z-r",
		"dot dot as host":       "ncn-backups/../20260304T040607Z-r",
		"upper-case host":       "ncn-backups/NCN/20260304T040607Z-r",
		"empty run":             "ncn-backups/ncn-w001/20260304T040607Z-",
		"no run":                "ncn-backups/ncn-w001/20260304T040607Z",
		"month 13":              "ncn-backups/ncn-w001/20261304T040607Z-r",
		"path as run":           "ncn-backups/ncn-w001/20260304T040607Z-../x",
		"run begins with a dot": "ncn-backups/ncn-w001/20260304T040607Z-.r",
		"wrong separator":       "ncn-backups/ncn-w001/20260304T040607Zxr",
		"wrong root":            "x/ncn-w001/20260304T040607Z-r",
		"trailing slash":        "ncn-backups/ncn-w001/20260304T040607Z-r/",
	}
	for name, bad := range invalid {
		t.Run(name, func(t *testing.T) {
			_, err := backup.Verify(t.Context(), newMemoryStore(), bad)

			errtest.RequireKind(t, lifecycle.Invalid, err)
			require.ErrorContains(t, err, "expected ncn-backups/<host>/<time>-<run>")
		})
	}
}

func TestCreate(t *testing.T) {
	data := buildTar(t, sshDir...)
	store := newMemoryStore()

	m, err := backup.Create(t.Context(), store, prefix, info, newWriteFunc(data, "root/.ssh/config"),
		backup.RequirePaths("root/.ssh"))

	require.NoError(t, err)
	packed := store.objects[store.archiveKey(prefix)]
	want := backup.Manifest{
		Version: 2, Host: "ncn-w001", XName: "x3000c0s7b0n0", Run: "run-1", Created: created, Archive: m.Archive,
		Bytes: int64(len(data)), ArchiveBytes: int64(len(packed)), ArchiveSHA256: hexSum(packed),
		Absent: []string{"root/.ssh/config"}, Sum: m.Sum,
		Entries: []backup.Entry{
			{Path: "root/.ssh", Type: backup.Dir, Mode: 0o755},
			{
				Path: "root/.ssh/authorized_keys", Type: backup.File, Mode: 0o600, Size: 17,
				SHA256: hexSum([]byte("ssh-ed25519 AAAA\n")),
			},
			{
				Path: "root/.ssh/id_ed25519", Type: backup.File, Mode: 0o600, Size: 700,
				SHA256: hexSum([]byte(sshDir[2].content)),
			},
			{Path: "root/.ssh/id", Type: backup.Symlink, Mode: 0o777, Link: "id_ed25519"},
			{Path: "root/.ssh/backup_keys", Type: backup.Hardlink, Mode: 0o600, Link: "root/.ssh/authorized_keys"},
		},
	}
	require.Empty(t, cmp.Diff(want, m))
	require.Equal(t, string(marshalManifest(t, want)), string(store.objects[prefix+manifestKey]))

	verified, err := backup.Verify(t.Context(), store, prefix)
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(want, verified))

	loaded, err := backup.LoadManifest(t.Context(), store, prefix)
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(want, loaded))
}

func TestCreateIsIdempotent(t *testing.T) {
	store := newMemoryStore()
	first := mustCreate(t, store, buildTar(t, sshDir...))

	second, err := backup.Create(t.Context(), store, prefix, info, func(context.Context, io.Writer) ([]string, error) {
		return nil, errors.New("the node is wiped already")
	})
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(first, second))

	other := info
	other.XName = "x3000c0s9b0n0"
	_, err = backup.Create(t.Context(), store, prefix, other, newWriteFunc(buildTar(t, sshDir...)))
	errtest.RequireKind(t, lifecycle.Conflict, err)

	store.objects[prefix+manifestKey] = []byte("{}")
	_, err = backup.Create(t.Context(), store, prefix, info, newWriteFunc(buildTar(t, sshDir...)))
	errtest.RequireKind(t, lifecycle.Conflict, err)
	require.Contains(t, store.objects, store.archiveKey(prefix), "the archive of an unreadable manifest is kept")
}

// A manifest whose archive was lost is kept until it is removed explicitly, because it looks like a
// new one.
func TestCreateWithoutArchive(t *testing.T) {
	store := newMemoryStore()
	mustCreate(t, store, buildTar(t, sshDir...))
	delete(store.objects, store.archiveKey(prefix))

	_, err := backup.Create(t.Context(), store, prefix, info, newWriteFunc(buildTar(t, sshDir...)))
	errtest.RequireKind(t, lifecycle.Conflict, err)
	require.ErrorContains(t, err, "backup.Remove")

	require.NoError(t, backup.Remove(t.Context(), store, prefix))
	mustCreate(t, store, buildTar(t, sshDir...))
	_, err = backup.Verify(t.Context(), store, prefix)
	require.NoError(t, err)
}

// Concurrent attempts at one backup do not disturb each other: all return the same good backup.
func TestCreateConcurrently(t *testing.T) {
	for range 50 {
		store := newMemoryStore()
		var wg sync.WaitGroup
		manifests := make([]backup.Manifest, 4)
		proceed := make(chan struct{}) // closed when all attempts are writing
		var writing sync.WaitGroup
		writing.Add(len(manifests))

		for i := range manifests {
			wg.Go(func() {
				var err error
				manifests[i], err = backup.Create(t.Context(), store, prefix, info,
					func(_ context.Context, w io.Writer) ([]string, error) {
						writing.Done()
						<-proceed
						_, err := w.Write(buildTar(t, fileEntry("a", fmt.Sprint("of attempt ", i))))
						return nil, err
					})
				_, verifyErr := backup.Verify(t.Context(), store, prefix)
				assert.NoError(t, errors.Join(err, verifyErr))
			})
		}
		writing.Wait()
		close(proceed)
		wg.Wait()

		m, err := backup.Verify(t.Context(), store, prefix)
		require.NoError(t, err)
		for _, other := range manifests {
			require.Empty(t, cmp.Diff(m, other))
		}
		require.Len(t, store.objects, 2, "the others remove their archives")
	}
}

func TestCreateRefuses(t *testing.T) {
	data := buildTar(t, sshDir...)
	broken := errors.New("connection lost")
	tests := map[string]struct {
		write func(context.Context, io.Writer) ([]string, error)
		opts  []backup.Option
		kind  lifecycle.Kind
		text  string
	}{
		"nothing to back up": {
			write: newWriteFunc(buildTar(t, dirEntry("root/")), "etc/a", "etc/b"), kind: lifecycle.Precondition,
			text: "nothing was backed up: the archive contains no file: check the paths (in Go, see " +
				"backup.AllowEmpty); " +
				"missing: etc/a, etc/b",
		},
		"a required path is absent": {
			write: newWriteFunc(data, "root/.ssh/config", "etc/ceph"),
			opts:  []backup.Option{backup.RequirePaths("var/lib/ceph", "etc/ceph")},
			kind:  lifecycle.Precondition, text: `the required path "etc/ceph" does not exist on the node`,
		},
		"a required path is absent, with a slash": {
			write: newWriteFunc(data, "/etc/ceph/"), opts: []backup.Option{backup.RequirePaths("etc/ceph")},
			kind: lifecycle.Precondition, text: `the required path "etc/ceph" does not exist on the node`,
		},
		"a required path with a slash is absent": {
			write: newWriteFunc(data, "etc/ceph"), opts: []backup.Option{backup.RequirePaths("/etc/ceph")},
			kind: lifecycle.Precondition, text: `the required path "etc/ceph" does not exist on the node`,
		},
		"a required directory has only directories, as after a lost mount": {
			write: newWriteFunc(buildTar(t, fileEntry("var/lib/ceph/keyring", "k"), dirEntry("etc/ceph/"),
				dirEntry("etc/ceph/lost+found/"))),
			opts: []backup.Option{backup.RequirePaths("var/lib/ceph", "etc/ceph")},
			kind: lifecycle.Precondition,
			text: `the required directory "etc/ceph" has no files: find out whether it is mounted`,
		},
		"no bytes at all": {write: newWriteFunc(nil), kind: lifecycle.Precondition, text: "truncated"},
		"cut off in a file": {
			write: newWriteFunc(data[:1600]), kind: lifecycle.Precondition, text: "unexpected EOF",
		},
		"without end marker": {
			write: newWriteFunc(data[:len(data)-1024]), kind: lifecycle.Precondition, text: "without its end marker",
		},
		"half of the end marker": {
			write: newWriteFunc(data[:len(data)-512]), kind: lifecycle.Precondition, text: "without its end marker",
		},
		"a file of zeros without end marker": {
			write: newWriteFunc(buildTar(t, fileEntry("z", strings.Repeat("\x00", 4096)))[:512+4096]),
			kind:  lifecycle.Precondition, text: "without its end marker",
		},
		"something behind the end": {
			write: newWriteFunc(append(bytes.Clone(data), buildTar(t, fileEntry("b", "b"))...)),
			kind:  lifecycle.Precondition,
			text:  "data after its end marker",
		},
		// The text pushes the end of the last file into its padding, so all headers stay valid.
		"a login's background job prints into the last file": {
			write: newWriteFunc(slices.Insert(buildTar(t, fileEntry("a", "precious")), 512, []byte("mail\n")...)),
			kind:  lifecycle.Precondition, text: "stray bytes",
		},
		"no tar": {
			write: newWriteFunc(bytes.Repeat([]byte("tar: error\n"), 200)), kind: lifecycle.Precondition,
			text: "cannot be read",
		},
		"the writer fails at the end": {
			write: func(_ context.Context, w io.Writer) ([]string, error) {
				_, _ = w.Write(data)
				return nil, lifecycle.Unavailable.Errorf("%w", broken)
			},
			kind: lifecycle.Unavailable, text: "connection lost",
		},
		"the writer waits until it is told to stop": {
			write: func(ctx context.Context, w io.Writer) ([]string, error) {
				_, _ = w.Write(buildTar(t, fileEntry("../x", "x")))
				<-ctx.Done()
				return nil, ctx.Err()
			},
			kind: lifecycle.Precondition, text: "leads out of the archive",
		},
		"the writer hides that it was refused": {
			write: func(_ context.Context, w io.Writer) ([]string, error) {
				_, _ = w.Write(buildTar(t, fileEntry("/etc/passwd", "x")))
				return nil, nil
			},
			kind: lifecycle.Precondition, text: "absolute path",
		},
		"too many entries": {
			write: newWriteFunc(data), opts: []backup.Option{backup.WithLimits(backup.Limits{MaxEntries: 4})},
			kind: lifecycle.Precondition, text: "more than 4 entries",
		},
		"too many bytes": {
			write: newWriteFunc(data), opts: []backup.Option{backup.WithLimits(backup.Limits{MaxBytes: 1000})},
			kind: lifecycle.Precondition, text: "larger than the permitted 1000 bytes",
		},
		"no writer": {kind: lifecycle.Invalid, text: "write is nil"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			store := newMemoryStore()

			_, err := backup.Create(t.Context(), store, prefix, info, tt.write, tt.opts...)

			errtest.RequireKind(t, tt.kind, err)
			require.ErrorContains(t, err, tt.text)
			require.Empty(t, store.objects, "nothing may be left")
		})
	}
}

func TestCreateInvalid(t *testing.T) {
	_, err := backup.Create(t.Context(), nil, prefix, info, newWriteFunc(nil))
	errtest.RequireKind(t, lifecycle.Invalid, err)

	other := info
	other.Host = "ncn-w002"
	_, err = backup.Create(t.Context(), newMemoryStore(), prefix, other, newWriteFunc(buildTar(t, sshDir...)))
	errtest.RequireKind(t, lifecycle.Invalid, err)
}

func TestCreateCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	store := newMemoryStore()

	_, err := backup.Create(ctx, store, prefix, info, func(ctx context.Context, w io.Writer) ([]string, error) {
		_, _ = w.Write(buildTar(t, sshDir...)[:2000])
		cancel()
		<-ctx.Done()
		return nil, ctx.Err()
	})

	errtest.RequireKind(t, lifecycle.Canceled, err)
	require.Empty(t, store.objects)
}

func TestCreatePanic(t *testing.T) {
	store := newMemoryStore()

	require.PanicsWithValue(t, "boom", func() {
		_, _ = backup.Create(t.Context(), store, prefix, info,
			func(context.Context, io.Writer) ([]string, error) { panic("boom") })
	})

	require.Empty(t, store.objects)
}

func TestAllowEmpty(t *testing.T) {
	store := newMemoryStore()

	m := mustCreate(t, store, buildTar(t), backup.AllowEmpty())

	require.Empty(t, m.Entries)
	_, err := backup.Verify(t.Context(), store, prefix)
	require.NoError(t, err)
}

// nonReadingStore reports success for a Put without reading the data.
type nonReadingStore struct{ backup.Store }

func (nonReadingStore) Put(context.Context, string, io.Reader) error { return nil }

func TestStoreThatDoesNotRead(t *testing.T) {
	_, err := backup.Create(t.Context(), nonReadingStore{newMemoryStore()}, prefix, info,
		newWriteFunc(buildTar(t, sshDir...)))

	require.ErrorContains(t, err, "not read to the end")
}

// I12: after a crash at any call, the next Create gives the same result as an uninterrupted one.
func TestCreateResumes(t *testing.T) {
	data := buildTar(t, sshDir...)
	want := mustCreate(t, newMemoryStore(), data)
	sameFiles := cmpopts.IgnoreFields(backup.Manifest{}, "Archive", "Sum")
	for name, losesResponse := range map[string]bool{"request is lost": false, "response is lost": true} {
		t.Run(name, func(t *testing.T) {
			for failingCall := 1; ; failingCall++ {
				store := newMemoryStore()
				store.objects[store.archiveKey(prefix)] = []byte("left by an earlier attempt")
				crash := &faultyStore{Store: store, failFrom: failingCall, losesResponse: losesResponse}
				_, err := backup.Create(t.Context(), crash, prefix, info, newWriteFunc(data))
				if crash.calls < failingCall {
					require.NoError(t, err)
					require.Greater(t, failingCall, 3, "every call must have been hit")
					break
				}
				errtest.RequireKind(t, lifecycle.Unavailable, err)

				got, err := backup.Create(t.Context(), store, prefix, info, newWriteFunc(data))
				require.NoError(t, err, "call %d", failingCall)
				require.Empty(t, cmp.Diff(want, got, sameFiles))
				got, err = backup.Verify(t.Context(), store, prefix)
				require.NoError(t, err, "call %d", failingCall)
				require.Empty(t, cmp.Diff(want, got, sameFiles))
			}
		})
	}
}

// lostReplyStore stores the manifest, but returns an error.
type lostReplyStore struct{ *memoryStore }

func (s lostReplyStore) Put(ctx context.Context, key string, r io.Reader) error {
	err := s.memoryStore.Put(ctx, key, r)
	if err == nil && strings.HasSuffix(key, manifestKey) {
		return errDown
	}
	return err
}

// I9: after a lost response, Create reads the store to find the outcome.
func TestLostReply(t *testing.T) {
	_, err := backup.Create(t.Context(), lostReplyStore{newMemoryStore()}, prefix, info,
		newWriteFunc(buildTar(t, sshDir...)))

	require.NoError(t, err)
}

// racingManifestStore stores another writer's manifest right before ours.
type racingManifestStore struct {
	*memoryStore
	manifest []byte
}

func (s racingManifestStore) Put(ctx context.Context, key string, r io.Reader) error {
	if strings.HasSuffix(key, manifestKey) {
		s.objects[key] = s.manifest
	}
	return s.memoryStore.Put(ctx, key, r)
}

func TestCreateConflict(t *testing.T) {
	theirs := mustCreate(t, newMemoryStore(), buildTar(t, fileEntry("f", "another time")))
	tests := map[string][]byte{
		"unreadable manifest":          []byte("{}"),
		"manifest without its archive": marshalManifest(t, theirs),
	}
	for name, manifest := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := backup.Create(t.Context(), racingManifestStore{newMemoryStore(), manifest}, prefix, info,
				newWriteFunc(buildTar(t, sshDir...)))

			errtest.RequireKind(t, lifecycle.Conflict, err)
		})
	}
}

// unavailableStore is a store that refuses to store anything.
type unavailableStore struct{ *memoryStore }

func (unavailableStore) Put(context.Context, string, io.Reader) error { return errDown }

// The context of a blocked writer is canceled when the backup has failed.
func TestStoreDownWhileWriterWaits(t *testing.T) {
	_, err := backup.Create(t.Context(), unavailableStore{newMemoryStore()}, prefix, info,
		func(ctx context.Context, _ io.Writer) ([]string, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})

	errtest.RequireKind(t, lifecycle.Unavailable, err)
}

func TestListLatestRemove(t *testing.T) {
	store := newMemoryStore()
	add := func(host string, at time.Time, run string) string {
		p := backup.Prefix(host, at, run)
		_, err := backup.Create(t.Context(), store, p, backup.Info{Host: host, Run: run},
			newWriteFunc(buildTar(t, sshDir...)))
		require.NoError(t, err)
		return p
	}
	old := add("ncn-w001", created, "b")
	newest := add("ncn-w001", created.Add(time.Hour), "a")
	middle := add("ncn-w001", created, "c")
	add("ncn-w0010", created.Add(2*time.Hour), "x")
	half := backup.Prefix("ncn-w001", created.Add(3*time.Hour), "half")
	store.objects[store.archiveKey(half)] = []byte("no manifest")
	store.objects["ncn-backups/ncn-w001/junk/archive.tar.zst"] = nil
	store.objects["ncn-backups/ncn-w001/junk/manifest.json"] = nil

	all, err := backup.List(t.Context(), store, "ncn-w001")
	require.NoError(t, err)
	size := int64(len(store.objects[store.archiveKey(old)]))
	require.Empty(t, cmp.Diff([]backup.Summary{
		{Prefix: newest, Host: "ncn-w001", Run: "a", Time: created.Add(time.Hour), ArchiveBytes: size},
		{Prefix: middle, Host: "ncn-w001", Run: "c", Time: created, ArchiveBytes: size},
		{Prefix: old, Host: "ncn-w001", Run: "b", Time: created, ArchiveBytes: size},
	}, all))

	latest, err := backup.Latest(t.Context(), store, "ncn-w001")
	require.NoError(t, err)
	require.Equal(t, newest, latest.Prefix)

	before := maps.Clone(store.objects)
	for range 2 { // the second time, there is nothing left to remove
		require.NoError(t, backup.Remove(t.Context(), store, newest))
	}
	require.Len(t, store.objects, len(before)-2)
	latest, err = backup.Latest(t.Context(), store, "ncn-w001")
	require.NoError(t, err)
	require.Equal(t, middle, latest.Prefix)

	_, err = backup.Latest(t.Context(), store, "ncn-w002")
	errtest.RequireKind(t, lifecycle.NotFound, err)
	_, err = backup.List(t.Context(), store, "") // I10
	errtest.RequireKind(t, lifecycle.Invalid, err)
	_, err = backup.List(t.Context(), nil, "ncn-w001")
	errtest.RequireKind(t, lifecycle.Invalid, err)
	errtest.RequireKind(t, lifecycle.Invalid, backup.Remove(t.Context(), store, "ncn-backups/ncn-w001"))
}

// Remove deletes the manifest first, so that the remains after a crash do not look complete.
func TestRemoveOrder(t *testing.T) {
	store := newMemoryStore()
	mustCreate(t, store, buildTar(t, sshDir...))

	err := backup.Remove(t.Context(), &faultyStore{Store: store, failFrom: 2}, prefix)

	errtest.RequireKind(t, lifecycle.Unavailable, err)
	all, err := backup.List(t.Context(), store, info.Host)
	require.NoError(t, err)
	require.Empty(t, all)
}
