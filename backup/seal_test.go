package backup_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

// fakeSealerStore is a Sealer without real encryption: it changes each byte, and appends an end
// marker.
type fakeSealerStore struct {
	*memoryStore
	openErr error // returned by Open
	sealErr error // returned by Seal
}

const xorMask = 0xa5 // applied to every byte except those of the end marker

func (s *fakeSealerStore) Seal(_ context.Context, w io.Writer) (io.WriteCloser, backup.Sealing, error) {
	return &xorWriter{w}, backup.Sealing{Algorithm: "box", Recipients: []string{"me"}}, s.sealErr
}

func (s *fakeSealerStore) Sealer() backup.Sealer { return s }

func (s *fakeSealerStore) Open(_ context.Context, r io.Reader, sealing backup.Sealing) (io.Reader, error) {
	if sealing.Algorithm != "box" {
		return nil, lifecycle.Precondition.Errorf("not a box")
	}
	if s.openErr != nil {
		return nil, s.openErr
	}

	data, err := io.ReadAll(r)
	if err != nil {
		return nil, err
	}
	if !bytes.HasSuffix(data, []byte("END")) {
		return nil, lifecycle.Precondition.Errorf("no end")
	}

	data = data[:len(data)-3]
	for i := range data {
		data[i] ^= xorMask
	}
	return bytes.NewReader(data), nil
}

type xorWriter struct{ w io.Writer }

func (w *xorWriter) Write(p []byte) (int, error) {
	q := bytes.Clone(p)
	for i := range q {
		q[i] ^= xorMask
	}
	return w.w.Write(q)
}

func (w *xorWriter) Close() error {
	_, err := io.WriteString(w.w, "END")
	return err
}

var errNoKey = lifecycle.NotFound.Errorf("no key")

func TestSealed(t *testing.T) {
	data := buildTar(t, sshDir...)
	store := &fakeSealerStore{memoryStore: newMemoryStore()}

	m := mustCreate(t, store, data)
	require.Empty(t, cmp.Diff(backup.Manifest{
		Version: 2, Host: info.Host, XName: info.XName, Run: info.Run, Created: created, Archive: m.Archive,
		Bytes: int64(len(data)), SHA256: hexSum(data),
		ArchiveBytes:  int64(len(store.objects[store.archiveKey(prefix)])),
		ArchiveSHA256: hexSum(store.objects[store.archiveKey(prefix)]), Sum: m.Sum,
		Sealed: &backup.Sealing{Algorithm: "box", Recipients: []string{"me"}},
	}, m))
	require.NotContains(t, string(store.objects[prefix+manifestKey]), "authorized_keys", "file names are secret too")

	again := mustCreate(t, store, nil)
	require.Empty(t, cmp.Diff(m, again))

	want, err := backup.ValidateTar(t.Context(), bytes.NewReader(data))
	require.NoError(t, err)
	opened, err := backup.Verify(t.Context(), store, prefix)
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(want, opened.Entries))

	restored, err := backup.Restore(t.Context(), store, prefix,
		func(ctx context.Context, r io.Reader, m backup.Manifest) error {
			got, err := backup.ValidateTar(ctx, r)
			require.Empty(t, cmp.Diff(want, got))
			require.Empty(t, cmp.Diff(want, m.Entries))
			return err
		})
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(opened, restored))

	written, err := backup.Extract(t.Context(), store, prefix, t.TempDir())
	require.NoError(t, err)
	require.Len(t, written, len(want))
}

// Without a key, only the stored bytes can be compared, which is not enough for I4.
func TestSealedWithoutIdentity(t *testing.T) {
	mem := newMemoryStore()
	mustCreate(t, &fakeSealerStore{memoryStore: mem}, buildTar(t, sshDir...))
	tests := map[string]backup.Store{
		"no key": &fakeSealerStore{memoryStore: mem, openErr: errNoKey}, "a store that cannot open": mem,
	}
	for name, store := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := backup.Verify(t.Context(), store, prefix)
			errtest.RequireKind(t, lifecycle.Precondition, err)
			require.ErrorContains(t, err, "matches its manifest, but it is encrypted for me")
			require.ErrorContains(t, err, "it may be impossible to restore")

			m, err := backup.Verify(t.Context(), store, prefix, backup.AcceptSealed())
			require.NoError(t, err)
			require.Empty(t, m.Entries)

			sink := func(context.Context, io.Reader, backup.Manifest) error {
				t.Error("the sink must not be called")
				return nil
			}
			_, err = backup.Restore(t.Context(), store, prefix, sink, backup.AcceptSealed())
			errtest.RequireKind(t, lifecycle.Precondition, err)
			_, err = backup.Extract(t.Context(), store, prefix, t.TempDir(), backup.AcceptSealed())
			errtest.RequireKind(t, lifecycle.Precondition, err)
		})
	}
}

// Every changed byte is detected, with or without a key.
func TestSealedDamage(t *testing.T) {
	mem := newMemoryStore()
	mustCreate(t, &fakeSealerStore{memoryStore: mem}, buildTar(t, sshDir...))
	good := mem.objects[mem.archiveKey(prefix)]
	stores := map[string]backup.Store{
		"with the key":  &fakeSealerStore{memoryStore: mem},
		"without a key": &fakeSealerStore{memoryStore: mem, openErr: errNoKey},
	}
	for name, store := range stores {
		t.Run(name, func(t *testing.T) {
			for i := range good {
				changed := bytes.Clone(good)
				changed[i] ^= 1
				for _, bad := range [][]byte{changed, good[:i], append(bytes.Clone(good), good[i])} {
					mem.objects[mem.archiveKey(prefix)] = bad
					_, err := backup.Verify(t.Context(), store, prefix, backup.AcceptSealed())
					errtest.RequireKind(t, lifecycle.Precondition, err)
					require.NotContains(t, err.Error(), "matches its manifest")
				}
			}

			mem.objects[mem.archiveKey(prefix)] = good
			_, err := backup.Verify(t.Context(), store, prefix, backup.AcceptSealed())
			require.NoError(t, err)
		})
	}
}

func TestSealedErrors(t *testing.T) {
	mem := newMemoryStore()
	mustCreate(t, &fakeSealerStore{memoryStore: mem}, buildTar(t, sshDir...))
	tests := []lifecycle.Kind{
		lifecycle.Unavailable, lifecycle.Denied, lifecycle.Invalid, lifecycle.Precondition,
	}
	for _, kind := range tests {
		t.Run("Open fails as "+string(kind), func(t *testing.T) {
			store := &fakeSealerStore{memoryStore: mem, openErr: kind.Errorf("no")}

			_, err := backup.Verify(t.Context(), store, prefix, backup.AcceptSealed())
			errtest.RequireKind(t, kind, err)
		})
	}

	t.Run("Seal fails", func(t *testing.T) {
		store := &fakeSealerStore{
			memoryStore: newMemoryStore(), sealErr: lifecycle.Invalid.Errorf("no recipient"),
		}

		_, err := backup.Create(t.Context(), store, prefix, info, newWriteFunc(buildTar(t, sshDir...)))

		errtest.RequireKind(t, lifecycle.Invalid, err)
		require.Empty(t, store.objects)
	})

	t.Run("truncated tar", func(t *testing.T) {
		_, err := backup.Create(t.Context(), &fakeSealerStore{memoryStore: newMemoryStore()}, prefix, info,
			newWriteFunc(buildTar(t, sshDir...)[:2000]))
		errtest.RequireKind(t, lifecycle.Precondition, err)
	})

	t.Run("the first attempt was not encrypted", func(t *testing.T) {
		plain := newMemoryStore()
		mustCreate(t, plain, buildTar(t, sshDir...))

		_, err := backup.Create(t.Context(), &fakeSealerStore{memoryStore: plain}, prefix, info,
			newWriteFunc(buildTar(t, sshDir...)))
		errtest.RequireKind(t, lifecycle.Conflict, err)
		require.ErrorContains(t, err, "unencrypted")

		_, err = backup.Verify(t.Context(), &fakeSealerStore{memoryStore: plain}, prefix)
		require.NoError(t, err, "backups from before encryption remain readable")
	})
}

// The manifest of a sealed backup must not list entries, and a backup counts as sealed only if its
// manifest says so.
func TestSealedManifest(t *testing.T) {
	mem := newMemoryStore()
	store := &fakeSealerStore{memoryStore: mem}
	good := mustCreate(t, store, buildTar(t, sshDir...))
	tests := map[string]func(*backup.Manifest){
		"sealed, with entries": func(m *backup.Manifest) {
			m.Entries = []backup.Entry{{Path: "f", Type: backup.File}}
		},
		"not sealed":            func(m *backup.Manifest) { m.Sealed = nil },
		"sealed in another way": func(m *backup.Manifest) { m.Sealed = &backup.Sealing{Algorithm: "x"} },
		"another tar":           func(m *backup.Manifest) { m.SHA256 = strings.Repeat("0", 64) },
		"more bytes":            func(m *backup.Manifest) { m.Bytes += 512 },
	}
	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			m := good
			change(&m)
			mem.objects[prefix+manifestKey] = marshalManifest(t, m)

			_, err := backup.Verify(t.Context(), store, prefix)

			errtest.RequireKind(t, lifecycle.Precondition, err)
		})
	}
}

// ApplyRetentionPolicy counts a backup that it cannot decrypt as good only with AcceptSealed.
func TestSealedRetain(t *testing.T) {
	mem := newMemoryStore()
	for i := range 3 {
		run := string(rune('a' + i))
		p := backup.Prefix(info.Host, created.AddDate(0, 0, i), run)
		_, err := backup.Create(t.Context(), &fakeSealerStore{memoryStore: mem}, p,
			backup.Info{Host: info.Host, Run: run}, newWriteFunc(buildTar(t, sshDir...)))
		require.NoError(t, err)
	}
	openErr := &fakeSealerStore{memoryStore: mem, openErr: errNoKey}
	keep := backup.RetentionPolicy{KeepLast: 1, DropDamaged: true, DropUnfinished: true}

	all, err := backup.ApplyRetentionPolicy(t.Context(), openErr, info.Host, keep)
	errtest.RequireKind(t, lifecycle.Precondition, err)
	require.Equal(t, "nnn", formatRetentionResults(all))

	before := maps.Clone(mem.objects)
	all, err = backup.ApplyRetentionPolicy(t.Context(), openErr, info.Host, keep, backup.AcceptSealed())
	require.NoError(t, err)
	require.Equal(t, "gGG", formatRetentionResults(all))

	mem.objects = before
	all, err = backup.ApplyRetentionPolicy(t.Context(), &fakeSealerStore{memoryStore: mem}, info.Host, keep)
	require.NoError(t, err)
	require.Equal(t, "gGG", formatRetentionResults(all))

	_, err = backup.ApplyRetentionPolicy(t.Context(),
		&fakeSealerStore{memoryStore: mem, openErr: errors.New("vault is down")}, info.Host, keep)
	errtest.RequireKind(t, lifecycle.Internal, err)
}
