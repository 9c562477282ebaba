package backup_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

// storeForgedArchive is storeForgedBackup for an archive with custom compression.
func storeForgedArchive(t testing.TB, store *memoryStore, data, packed []byte) {
	t.Helper()
	entries, _ := backup.ValidateTar(t.Context(), bytes.NewReader(data))
	store.objects[store.archiveKey(prefix)] = packed
	store.objects[prefix+manifestKey] = marshalManifest(t, backup.Manifest{
		Version: backup.ManifestVersion, Host: info.Host, Run: info.Run, Created: created, Entries: entries,
		Bytes: int64(len(data)), SHA256: hexSum(data), ArchiveBytes: int64(len(packed)), ArchiveSHA256: hexSum(packed),
	})
}

// Concatenated frames are one stream, as in zstd(1). A second tar in the stream is refused, and so
// is a manifest that describes only the first frame.
func TestConcatenatedFrames(t *testing.T) {
	one, two := buildTar(t, fileEntry("a", "a")), buildTar(t, fileEntry("b", "b"))
	tests := map[string]struct {
		data     []byte // the tar that the manifest describes
		packed   []byte
		accepted bool
	}{
		"one tar in two frames": {
			data: one, packed: append(compressZstd(t, one[:700]), compressZstd(t, one[700:])...), accepted: true,
		},
		"a second tar behind the first": {
			data: one, packed: append(compressZstd(t, one), compressZstd(t, two)...), accepted: false,
		},
		"both in the manifest": {
			data:     append(bytes.Clone(one), two...),
			packed:   append(compressZstd(t, one), compressZstd(t, two)...),
			accepted: false,
		},
		"zeros behind the first": {
			data: one, packed: append(compressZstd(t, one), compressZstd(t, make([]byte, 512))...), accepted: false,
		},
		"a frame that is skipped": {
			data:     one,
			packed:   append([]byte("\x50\x2a\x4d\x18\x04\x00\x00\x00evil"), compressZstd(t, one)...),
			accepted: true,
		},
		"garbage after the last frame": {
			data: one, packed: append(compressZstd(t, one), "evil"...), accepted: false,
		},
		"a frame without its end": {
			data: one, packed: append(compressZstd(t, one), compressZstd(t, nil)[:3]...), accepted: false,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			store := newMemoryStore()
			storeForgedArchive(t, store, tt.data, tt.packed)

			_, err := backup.Verify(t.Context(), store, prefix)

			if tt.accepted {
				require.NoError(t, err)
				return
			}
			errtest.RequireKind(t, lifecycle.Precondition, err)
		})
	}
}

// An archive that needs too much memory is refused before the memory is allocated.
func TestZstdWindow(t *testing.T) {
	data := buildTar(t, fileEntry("noise", string(randomBytes(1<<20))))
	verifyWithWindow := func(t *testing.T, size int) error {
		var packed bytes.Buffer
		enc, err := zstd.NewWriter(&packed, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(size))
		require.NoError(t, err)
		_, err = enc.Write(data) // streamed: a frame of known size would need no window
		require.NoError(t, err)
		require.NoError(t, enc.Flush())
		require.NoError(t, enc.Close())
		store := newMemoryStore()
		storeForgedArchive(t, store, data, packed.Bytes())

		_, err = backup.Verify(t.Context(), store, prefix)
		return err
	}

	t.Run("accepts 32 MiB", func(t *testing.T) {
		require.NoError(t, verifyWithWindow(t, 32<<20))
	})

	for _, size := range []int{64 << 20, 512 << 20} {
		t.Run(fmt.Sprintf("refuses %d MiB", size>>20), func(t *testing.T) {
			err := verifyWithWindow(t, size)

			errtest.RequireKind(t, lifecycle.Precondition, err)
			require.ErrorContains(t, err, "window")
		})
	}

	t.Run("Create uses a small window", func(t *testing.T) {
		store := newMemoryStore()
		mustCreate(t, store, data)
		var head zstd.Header
		require.NoError(t, head.Decode(store.objects[store.archiveKey(prefix)]))
		require.LessOrEqual(t, head.WindowSize, uint64(8<<20))
	})
}

func randomBytes(n int) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{7}).Read(data)
	return data
}

// Reading stops even if the store returns endless data.
func TestEndlessArchive(t *testing.T) {
	store := newMemoryStore()
	m := mustCreate(t, store, buildTar(t, sshDir...))

	_, err := backup.Verify(t.Context(), trailingDataStore{store, zeroReader{}}, prefix)
	errtest.RequireKind(t, lifecycle.Precondition, err)

	m.ArchiveBytes = math.MaxInt64
	store.objects[prefix+manifestKey] = marshalManifest(t, m)
	_, err = backup.Verify(t.Context(), store, prefix)
	errtest.RequireKind(t, lifecycle.Precondition, err)
}

// trailingDataStore appends tail to every archive that is read.
type trailingDataStore struct {
	*memoryStore
	tail io.Reader
}

func (s trailingDataStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	r, err := s.memoryStore.Get(ctx, key)
	if err == nil && strings.HasSuffix(key, ".tar.zst") {
		r = io.NopCloser(io.MultiReader(r, s.tail))
	}
	return r, err
}

// pausingStore pauses halfway through an archive, so that a test can change the target directory.
type pausingStore struct {
	*memoryStore
	onPause func()
}

func (s *pausingStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	r, err := s.memoryStore.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	isUnpacking := strings.HasSuffix(key, ".tar.zst") && s.gets[key] >= 2 // the first read only verifies
	if !isUnpacking {
		return r, nil
	}

	half := int64(len(s.objects[key]) / 2)
	return io.NopCloser(io.MultiReader(io.LimitReader(r, half), &callbackReader{do: s.onPause}, r)), nil
}

type callbackReader struct{ do func() }

func (r *callbackReader) Read([]byte) (int, error) {
	r.do()
	return 0, io.EOF
}

// Changes to the directory during Extract cannot make it write outside.
func TestExtractRace(t *testing.T) {
	items := []tarEntry{
		dirEntry("a"), fileEntry("a/first", "x"), fileEntry("a/noise", string(randomBytes(4<<20))),
		fileEntry("a/b/secret", "secret"),
		fileEntry("last", "secret"), hardlinkEntry("a/hard", "a/first"), symlinkEntry("soft", "a/first"),
	}
	// Each case puts a symbolic link to the outside in the place that it names.
	tests := map[string]func(t *testing.T, scratch, outside string){
		"directory that does not exist yet": func(t *testing.T, scratch, outside string) {
			require.NoError(t, os.Symlink(outside, filepath.Join(scratch, "a/b")))
		},
		"extracted directory": func(t *testing.T, scratch, outside string) {
			require.NoError(t, os.Rename(filepath.Join(scratch, "a"), filepath.Join(scratch, "moved")))
			require.NoError(t, os.Symlink(outside, filepath.Join(scratch, "a")))
		},
		"directory, with a relative link": func(t *testing.T, scratch, outside string) {
			rel, err := filepath.Rel(scratch, outside)
			require.NoError(t, err)
			require.NoError(t, os.Symlink(filepath.Join("..", rel), filepath.Join(scratch, "a/b")))
		},
		"file, with a dangling link": func(t *testing.T, scratch, outside string) {
			require.NoError(t, os.Symlink(filepath.Join(outside, "victim"), filepath.Join(scratch, "last")))
		},
		"file, with a link to an existing file": func(t *testing.T, scratch, outside string) {
			require.NoError(t, os.Symlink(filepath.Join(outside, "there"), filepath.Join(scratch, "last")))
		},
		"the target of a hard link": func(t *testing.T, scratch, outside string) {
			require.NoError(t, os.Remove(filepath.Join(scratch, "a/first")))
			require.NoError(t, os.Symlink(filepath.Join(outside, "there"), filepath.Join(scratch, "a/first")))
		},
		"the scratch directory itself": func(t *testing.T, scratch, outside string) {
			require.NoError(t, os.Rename(scratch, scratch+".moved"))
			require.NoError(t, os.Symlink(outside, scratch))
		},
	}
	for name, tamper := range tests {
		t.Run(name, func(t *testing.T) {
			outside, scratch := t.TempDir(), filepath.Join(t.TempDir(), "scratch")
			require.NoError(t, os.WriteFile(filepath.Join(outside, "there"), []byte("mine"), 0o600))
			mem := newMemoryStore()
			mustCreate(t, mem, buildTar(t, items...))

			tampered := false
			store := &pausingStore{memoryStore: mem, onPause: func() {
				for range 6000 { // until Extract is half-way
					if _, err := os.Stat(filepath.Join(scratch, "a/noise")); err == nil {
						tamper(t, scratch, outside)
						tampered = true
						return
					}
					time.Sleep(5 * time.Millisecond)
				}
			}}

			_, err := backup.Extract(t.Context(), store, prefix, scratch)

			require.True(t, tampered)
			if err != nil {
				errtest.RequireKind(t, lifecycle.Unavailable, err)
			}
			left, err := os.ReadDir(outside)
			require.NoError(t, err)
			require.Len(t, left, 1, "nothing may be made outside")
			content, err := os.ReadFile(filepath.Join(outside, "there"))
			require.NoError(t, err)
			require.Equal(t, "mine", string(content))
		})
	}
}

// Extract writes secrets, so it refuses a directory that others can write to, and keeps its own
// directories private.
func TestExtractPublicDirectory(t *testing.T) {
	store := newMemoryStore()
	mustCreate(t, store, buildTar(t, sshDir...))
	public := t.TempDir()
	require.NoError(t, os.Chmod(public, 0o777)) //nolint:gosec // that is the test

	_, err := backup.Extract(t.Context(), store, prefix, public)

	errtest.RequireKind(t, lifecycle.Precondition, err)
	require.ErrorContains(t, err, "is world-writable")
	left, err := os.ReadDir(public)
	require.NoError(t, err)
	require.Empty(t, left)
}

// FuzzArchive passes arbitrary archives to Verify and Restore, with a manifest that matches as far
// as possible.
func FuzzArchive(f *testing.F) {
	for _, data := range maliciousTars(f) {
		f.Add(compressZstd(f, data))
	}
	f.Add(compressZstd(f, buildTar(f, sshDir...)))
	f.Add([]byte(nil))
	limits := backup.WithLimits(backup.Limits{MaxEntries: 100, MaxBytes: 1 << 20})

	f.Fuzz(func(t *testing.T, packed []byte) {
		dec, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(1<<20))
		require.NoError(t, err)
		data, _ := dec.DecodeAll(packed, nil)
		dec.Close()
		store := newMemoryStore()
		storeForgedArchive(t, store, data, packed)
		_, validateErr := backup.ValidateTar(t.Context(), bytes.NewReader(data), limits)

		_, err = backup.Restore(t.Context(), store, prefix,
			func(ctx context.Context, r io.Reader, m backup.Manifest) error {
				require.NoError(t, validateErr, "an invalid tar must not reach the sink")
				got, err := backup.ValidateTar(ctx, r, limits)
				require.Equal(t, fmt.Sprint(m.Entries), fmt.Sprint(got))
				return err
			}, limits)
		if err != nil {
			errtest.RequireKind(t, lifecycle.Precondition, err)
		}
	})
}
