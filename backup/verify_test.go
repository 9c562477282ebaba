package backup_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"path"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// I4: every changed or missing byte of a backup is detected.
func TestVerifyFindsDamage(t *testing.T) {
	store := newMemoryStore()
	mustCreate(t, store, buildTar(t, sshDir...))
	for name, key := range map[string]string{"archive": store.archiveKey(prefix), "manifest": prefix + manifestKey} {
		t.Run(name, func(t *testing.T) {
			good := store.objects[key]
			verify := func() error {
				_, err := backup.Verify(t.Context(), store, prefix)
				return err
			}

			// Change each byte, cut the object off there, and drop the byte.
			for i := range good {
				for _, bit := range []byte{0x01, 0x20, 0x80} { // 0x20 is the case of a letter
					bad := bytes.Clone(good)
					bad[i] ^= bit
					store.objects[key] = bad
					errtest.RequireKind(t, lifecycle.Precondition, verify())
				}
				store.objects[key] = good[:i]
				errtest.RequireKind(t, lifecycle.Precondition, verify())
				store.objects[key] = append(bytes.Clone(good[:i]), good[i+1:]...)
				errtest.RequireKind(t, lifecycle.Precondition, verify())
			}

			// Append data. The fourth tail is a zstd frame that decoders skip.
			for _, tail := range []string{"\x00", "x", "\n", "\x50\x2a\x4d\x18\x00\x00\x00\x00", string(good)} {
				store.objects[key] = append(bytes.Clone(good), tail...)
				errtest.RequireKind(t, lifecycle.Precondition, verify())
			}

			store.objects[key] = good
			require.NoError(t, verify())

			delete(store.objects, key)
			errtest.RequireKind(t, lifecycle.Precondition, verify())
			store.objects[key] = good
		})
	}
}

func TestVerifyReportsMismatch(t *testing.T) {
	data := buildTar(t, fileEntry("a", "one"), dirEntry("d"), symlinkEntry("l", "a"))
	good, err := backup.ValidateTar(t.Context(), bytes.NewReader(data))
	require.NoError(t, err)
	setID := fileEntry("a", "one")
	setID.Mode = 0o4600
	tests := map[string]struct {
		data    []byte
		entries []backup.Entry
		text    string
	}{
		"content": {
			data:    buildTar(t, fileEntry("a", "two"), dirEntry("d"), symlinkEntry("l", "a")),
			entries: good,
			text:    `the content of "a" differs`,
		},
		"size": {
			data:    buildTar(t, fileEntry("a", "oned"), dirEntry("d"), symlinkEntry("l", "a")),
			entries: good,
			text:    `of 4 bytes, but the manifest has file "a" mode 0600 owner 0:0 of 3 bytes`,
		},
		"missing": {
			data: buildTar(t, fileEntry("a", "one"), dirEntry("d")), entries: good, text: `"l" is missing`,
		},
		"one more": {
			data: data, entries: good[:2], text: `the archive contains "l", but the manifest ends after 2 entries`,
		},
		"order": {
			data:    buildTar(t, dirEntry("d"), fileEntry("a", "one"), symlinkEntry("l", "a")),
			entries: good,
			text:    `entry 1 is dir "d"`,
		},
		"set-ID": {
			data:    buildTar(t, setID, dirEntry("d"), symlinkEntry("l", "a")),
			entries: good,
			text:    `mode 4600 owner 0:0 of 3 bytes, but the manifest has file "a" mode 0600`,
		},
		"link": {
			data:    buildTar(t, fileEntry("a", "one"), dirEntry("d"), symlinkEntry("l", "d")),
			entries: good,
			text:    `to "d", but the manifest has`,
		},
		"other type": {
			data:    buildTar(t, fileEntry("a", "one"), fileEntry("d", ""), symlinkEntry("l", "a")),
			entries: good,
			text:    `the manifest has dir "d"`,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			store := newMemoryStore()
			storeForgedBackup(t, store, tt.data, tt.entries)

			_, err := backup.Verify(t.Context(), store, prefix)

			errtest.RequireKind(t, lifecycle.Precondition, err)
			require.ErrorContains(t, err, tt.text)
			require.ErrorContains(t, err, "use another backup")
		})
	}
}

func TestVerifyManifest(t *testing.T) {
	store := newMemoryStore()
	good := mustCreate(t, store, buildTar(t, sshDir...))
	tests := map[string]struct {
		change func(*backup.Manifest)
		text   string
	}{
		"other host":     {func(m *backup.Manifest) { m.Host = "ncn-w002" }, `is of host "ncn-w002"`},
		"other run":      {func(m *backup.Manifest) { m.Run = "run-2" }, `run "run-2"`},
		"newer version":  {func(m *backup.Manifest) { m.Version = 3 }, "format version 3"},
		"fewer bytes":    {func(m *backup.Manifest) { m.Bytes -= 512 }, "larger than the permitted"},
		"more bytes":     {func(m *backup.Manifest) { m.Bytes += 512 }, "but the manifest has"},
		"too many bytes": {func(m *backup.Manifest) { m.Bytes = 1 << 60 }, "backup.WithLimits"},
		"tar hash":       {func(m *backup.Manifest) { m.SHA256 = strings.Repeat("0", 64) }, "SHA-256"},
		"archive hash":   {func(m *backup.Manifest) { m.ArchiveSHA256 = strings.Repeat("0", 64) }, "SHA-256"},
		"archive size":   {func(m *backup.Manifest) { m.ArchiveBytes++ }, "as in the manifest"},
		"nothing in it":  {func(m *backup.Manifest) { m.Entries = nil }, "the manifest ends after 0 entries"},
		"hash of another file": {
			func(m *backup.Manifest) { m.Entries[1].SHA256 = m.Entries[2].SHA256 }, "differs from the manifest",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			m := good
			m.Entries = append([]backup.Entry(nil), good.Entries...)
			tt.change(&m)
			store.objects[prefix+manifestKey] = marshalManifest(t, m)

			_, err := backup.Verify(t.Context(), store, prefix)

			errtest.RequireKind(t, lifecycle.Precondition, err)
			require.ErrorContains(t, err, tt.text)
		})
	}

	store.objects[prefix+manifestKey] = marshalManifest(t, good)
	_, err := backup.Verify(t.Context(), store, prefix, backup.WithLimits(backup.Limits{MaxEntries: 2}))
	errtest.RequireKind(t, lifecycle.Precondition, err)
	require.ErrorContains(t, err, "more than 2 entries")
}

// A lost connection to the store does not count as a damaged backup, because a retry may help.
func TestVerifyUnavailable(t *testing.T) {
	store := newMemoryStore()
	mustCreate(t, store, buildTar(t, sshDir...))
	for _, key := range []string{".tar.zst", manifestKey} {
		t.Run("while reading "+path.Base(key), func(t *testing.T) {
			_, err := backup.Verify(t.Context(), disconnectingStore{store, key}, prefix)

			errtest.RequireKind(t, lifecycle.Unavailable, err)
			require.ErrorContains(t, err, "connection reset")
		})
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := backup.Verify(ctx, store, prefix)
	errtest.RequireKind(t, lifecycle.Canceled, err)
}

// disconnectingStore is a store that loses the connection in the middle of one object.
type disconnectingStore struct {
	*memoryStore
	key string
}

func (s disconnectingStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	r, err := s.memoryStore.Get(ctx, key)
	if err == nil && strings.HasSuffix(key, s.key) {
		r = io.NopCloser(io.MultiReader(io.LimitReader(r, 50), connResetReader{}))
	}
	return r, err
}

type connResetReader struct{}

func (connResetReader) Read([]byte) (int, error) { return 0, errors.New("connection reset") }

// Databases preallocate their logs, so an archive can consist almost entirely of zeros.
func TestArchiveOfZerosIsAccepted(t *testing.T) {
	store := newMemoryStore()

	_, err := backup.Create(t.Context(), store, prefix, info, func(_ context.Context, w io.Writer) ([]string, error) {
		return nil, writeLarge(w, "wal", 80<<20, zeroReader{})
	})
	require.NoError(t, err)

	_, err = backup.Verify(t.Context(), store, prefix)
	require.NoError(t, err)
}

type zeroReader struct{}

func (zeroReader) Read(p []byte) (int, error) { clear(p); return len(p), nil }

// sparseReader yields 4 KiB of noise in each 64 KiB.
type sparseReader struct{ noise *rand.ChaCha8 }

func (s sparseReader) Read(p []byte) (int, error) {
	p = p[:min(len(p), 64<<10)]
	clear(p)
	_, err := s.noise.Read(p[:min(len(p), 4<<10)])
	return len(p), err
}

// heapSamplingStore samples the heap size while an archive is written or read.
type heapSamplingStore struct {
	backup.Store
	peak *uint64
}

func (s heapSamplingStore) Put(ctx context.Context, key string, r io.Reader) error {
	return s.Store.Put(ctx, key, io.TeeReader(r, &heapPeak{peak: s.peak}))
}

func (s heapSamplingStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	r, err := s.Store.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.TeeReader(r, &heapPeak{peak: s.peak}), r}, nil
}

// heapPeak records the largest heap size, sampled after every MiB.
type heapPeak struct {
	n    int
	peak *uint64
}

func (h *heapPeak) Write(p []byte) (int, error) {
	h.n += len(p)
	if h.n >= 1<<20 {
		h.n = 0
		*h.peak = max(*h.peak, currentHeapBytes())
	}
	return len(p), nil
}

func currentHeapBytes() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

func TestBoundedMemory(t *testing.T) {
	level.SkipIfQuick(t, "streams 128 MiB")

	const size = 128 << 20
	var peak uint64
	store := heapSamplingStore{dirstore.New(dirstore.Config{Dir: t.TempDir()}), &peak}
	requireBounded := func(name string, run func() error) {
		runtime.GC()
		before := currentHeapBytes()
		peak = 0
		require.NoError(t, run())
		require.NotZero(t, peak)
		require.Less(t, int64(peak)-int64(before), int64(64<<20), "%s must not keep the stream in memory", name)
	}

	requireBounded("create", func() error {
		_, err := backup.Create(t.Context(), store, prefix, info,
			func(_ context.Context, w io.Writer) ([]string, error) {
				return nil, writeLarge(w, "large", size, sparseReader{rand.NewChaCha8([32]byte{1})})
			})
		return err
	})

	requireBounded("restore", func() error {
		_, err := backup.Restore(t.Context(), store, prefix,
			func(_ context.Context, r io.Reader, m backup.Manifest) error {
				require.EqualValues(t, size, m.Entries[0].Size)
				_, err := io.Copy(io.Discard, r)
				return err
			})
		return err
	})
}
