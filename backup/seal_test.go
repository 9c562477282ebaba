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
)

// fakeSealerStore is a Sealer without real encryption: it changes each byte, and appends an end
// marker.
type fakeSealerStore struct {
	*memoryStore
	locked   error // what Open says; nil: it opens
	noReader error // what Seal says
}

const xorMask = 0xa5 // what every byte is changed with; the end mark is a byte of its own

func (fss *fakeSealerStore) Seal(_ context.Context, w io.Writer) (io.WriteCloser, backup.Sealing, error) {
	return &xorWriter{w}, backup.Sealing{Algorithm: "box", Recipients: []string{"me"}}, fss.noReader
}

func (fss *fakeSealerStore) Sealer() backup.Sealer { return fss }

func (fss *fakeSealerStore) Open(_ context.Context, r io.Reader, s backup.Sealing) (io.Reader, error) {
	if s.Algorithm != "box" {
		return nil, lifecycle.Precondition.Errorf("not a box")
	}
	if fss.locked != nil {
		return nil, fss.locked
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
	data := buildTar(t, home...)
	store := &fakeSealerStore{memoryStore: newMemoryStore()}
	m := mustCreate(t, store, data)
	require.Empty(t, cmp.Diff(backup.Manifest{
		Version: 1, Host: info.Host, XName: info.XName, Run: info.Run, Created: created, Archive: m.Archive,
		Bytes: int64(len(data)), SHA256: hexSum(data),
		ArchiveBytes:  int64(len(store.objects[store.archiveKey(prefix)])),
		ArchiveSHA256: hexSum(store.objects[store.archiveKey(prefix)]), Sum: m.Sum,
		Sealed: &backup.Sealing{Algorithm: "box", Recipients: []string{"me"}},
	}, m))
	require.NotContains(t, string(store.objects[prefix+manifestKey]), "authorized_keys", "names tell of what is in it")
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
	mustCreate(t, &fakeSealerStore{memoryStore: mem}, buildTar(t, home...))
	for what, store := range map[string]backup.Store{
		"no key": &fakeSealerStore{memoryStore: mem, locked: errNoKey}, "a store that cannot open": mem,
	} {
		_, err := backup.Verify(t.Context(), store, prefix)
		requireKind(t, lifecycle.Precondition, err)
		require.ErrorContains(t, err, "matches its manifest, but it is encrypted for me", what)
		require.ErrorContains(t, err, "it may be impossible to restore")

		m, err := backup.Verify(t.Context(), store, prefix, backup.AcceptSealed())
		require.NoError(t, err, what)
		require.Empty(t, m.Entries)
		_, err = backup.Restore(t.Context(), store, prefix, func(context.Context, io.Reader, backup.Manifest) error {
			t.Error("there is nothing to hand on")
			return nil
		}, backup.AcceptSealed())
		requireKind(t, lifecycle.Precondition, err)
		_, err = backup.Extract(t.Context(), store, prefix, t.TempDir(), backup.AcceptSealed())
		requireKind(t, lifecycle.Precondition, err)
	}
}

// Every changed byte is detected, with or without a key.
func TestSealedDamage(t *testing.T) {
	mem := newMemoryStore()
	mustCreate(t, &fakeSealerStore{memoryStore: mem}, buildTar(t, home...))
	good := mem.objects[mem.archiveKey(prefix)]
	for _, store := range []backup.Store{
		&fakeSealerStore{memoryStore: mem}, &fakeSealerStore{memoryStore: mem, locked: errNoKey},
	} {
		for i := range good {
			changed := bytes.Clone(good)
			changed[i] ^= 1
			for _, bad := range [][]byte{changed, good[:i], append(bytes.Clone(good), good[i])} {
				mem.objects[mem.archiveKey(prefix)] = bad
				_, err := backup.Verify(t.Context(), store, prefix, backup.AcceptSealed())
				requireKind(t, lifecycle.Precondition, err)
				require.NotContains(t, err.Error(), "matches its manifest")
			}
		}
		mem.objects[mem.archiveKey(prefix)] = good
		_, err := backup.Verify(t.Context(), store, prefix, backup.AcceptSealed())
		require.NoError(t, err)
	}
}

func TestSealedErrors(t *testing.T) {
	mem := newMemoryStore()
	mustCreate(t, &fakeSealerStore{memoryStore: mem}, buildTar(t, home...))
	for _, kind := range []lifecycle.Kind{
		lifecycle.Unavailable, lifecycle.Denied, lifecycle.Invalid, lifecycle.Precondition,
	} {
		store := &fakeSealerStore{memoryStore: mem, locked: kind.Errorf("no")}
		_, err := backup.Verify(t.Context(), store, prefix, backup.AcceptSealed())
		requireKind(t, kind, err)
	}
	store := &fakeSealerStore{
		memoryStore: newMemoryStore(), noReader: lifecycle.Invalid.Errorf("no recipient"),
	}
	_, err := backup.Create(t.Context(), store, prefix, info, newWriteFunc(buildTar(t, home...)))
	requireKind(t, lifecycle.Invalid, err)
	require.Empty(t, store.objects)
	_, err = backup.Create(t.Context(), &fakeSealerStore{memoryStore: newMemoryStore()}, prefix, info,
		newWriteFunc(buildTar(t, home...)[:2000]))
	requireKind(t, lifecycle.Precondition, err)

	// A run whose first attempt stored in plain is not continued as if it had sealed.
	plain := newMemoryStore()
	mustCreate(t, plain, buildTar(t, home...))
	_, err = backup.Create(t.Context(), &fakeSealerStore{memoryStore: plain}, prefix, info,
		newWriteFunc(buildTar(t, home...)))
	requireKind(t, lifecycle.Conflict, err)
	require.ErrorContains(t, err, "unencrypted")
	_, err = backup.Verify(t.Context(), &fakeSealerStore{memoryStore: plain}, prefix)
	require.NoError(t, err, "what was stored before encryption was set up is still read")
}

// The manifest of a sealed backup must not list entries, and a backup counts as sealed only if its
// manifest says so.
func TestSealedManifest(t *testing.T) {
	mem := newMemoryStore()
	store := &fakeSealerStore{memoryStore: mem}
	good := mustCreate(t, store, buildTar(t, home...))
	for what, change := range map[string]func(*backup.Manifest){
		"sealed, with entries": func(m *backup.Manifest) {
			m.Entries = []backup.Entry{{Path: "f", Type: backup.File}}
		},
		"not sealed":            func(m *backup.Manifest) { m.Sealed = nil },
		"sealed in another way": func(m *backup.Manifest) { m.Sealed = &backup.Sealing{Algorithm: "x"} },
		"another tar":           func(m *backup.Manifest) { m.SHA256 = strings.Repeat("0", 64) },
		"more bytes":            func(m *backup.Manifest) { m.Bytes += 512 },
	} {
		m := good
		change(&m)
		mem.objects[prefix+manifestKey] = marshalManifest(t, m)
		_, err := backup.Verify(t.Context(), store, prefix)
		require.Error(t, err, what)
		requireKind(t, lifecycle.Precondition, err)
	}
}

// Retain counts a backup that it cannot decrypt as good only with AcceptSealed.
func TestSealedRetain(t *testing.T) {
	mem := newMemoryStore()
	for i := range 3 {
		run := string(rune('a' + i))
		p := backup.Prefix(info.Host, created.AddDate(0, 0, i), run)
		_, err := backup.Create(t.Context(), &fakeSealerStore{memoryStore: mem}, p,
			backup.Info{Host: info.Host, Run: run}, newWriteFunc(buildTar(t, home...)))
		require.NoError(t, err)
	}
	locked := &fakeSealerStore{memoryStore: mem, locked: errNoKey}
	keep := backup.RetentionPolicy{KeepLast: 1, DropDamaged: true, DropUnfinished: true}
	all, err := backup.ApplyRetentionPolicy(t.Context(), locked, info.Host, keep)
	requireKind(t, lifecycle.Precondition, err)
	require.Equal(t, "nnn", formatRetentionResults(all))
	before := maps.Clone(mem.objects)
	all, err = backup.ApplyRetentionPolicy(t.Context(), locked, info.Host, keep, backup.AcceptSealed())
	require.NoError(t, err)
	require.Equal(t, "gGG", formatRetentionResults(all))
	mem.objects = before
	all, err = backup.ApplyRetentionPolicy(t.Context(), &fakeSealerStore{memoryStore: mem}, info.Host, keep)
	require.NoError(t, err)
	require.Equal(t, "gGG", formatRetentionResults(all))
	_, err = backup.ApplyRetentionPolicy(t.Context(),
		&fakeSealerStore{memoryStore: mem, locked: errors.New("vault is down")}, info.Host, keep)
	requireKind(t, lifecycle.Internal, err)
}
