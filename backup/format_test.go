package backup_test

import (
	"archive/tar"
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/tarfile"
)

// buildSparseTar returns a tar of files of that size, whose second block is their only data.
func buildSparseTar(t *testing.T, size int64, names ...string) []byte {
	var data bytes.Buffer
	w := tarfile.NewWriter(&data)
	for _, name := range names {
		require.NoError(t, w.Start(tarfile.Header{
			Header:  &tar.Header{Typeflag: tar.TypeReg, Name: name, Size: size, Mode: 0o600},
			Extents: []tarfile.Extent{{Offset: 512, Length: 512}},
		}))
		_, err := io.WriteString(w, strings.Repeat("x", 512))
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	return data.Bytes()
}

func buildTarWithAttribute(t *testing.T, name string) []byte {
	return buildTarWithPAXRecord(t, "SCHILY.xattr."+name, "v", fileEntry("f", "x"))
}

func TestEveryBackupHasTheCurrentFormat(t *testing.T) {
	tests := map[string][]byte{
		"plain files":    buildTar(t, sshDir...),
		"SELinux label":  buildTarWithAttribute(t, "security.selinux"),
		"user attribute": buildTarWithAttribute(t, "user.k"),
		"capability":     buildTarWithAttribute(t, "security.capability"),
		"holes":          buildSparseTar(t, 100<<30, "image"),
	}
	for name, archive := range tests {
		t.Run(name, func(t *testing.T) {
			store := newMemoryStore()
			created := mustCreate(t, store, archive)

			verified, err := backup.Verify(t.Context(), store, prefix)

			require.NoError(t, err)
			require.Equal(t, created, verified)
			require.Equal(t, 2, verified.Version)
		})
	}
}

func TestHolesHaveTheirOwnLimit(t *testing.T) {
	store := newMemoryStore()
	created := mustCreate(t, store, buildSparseTar(t, 1100<<30, "lastlog", "faillog"))

	_, err := backup.Verify(t.Context(), store, prefix, backup.WithLimits(backup.Limits{MaxBytes: 1 << 20}))
	require.NoError(t, err)
	require.Greater(t, created.Bytes, int64(2200<<30), "the manifest counts the holes")

	for _, limits := range []backup.Limits{{MaxHoleBytes: 2199 << 30}, {MaxBytes: 2048}} {
		_, err = backup.Verify(t.Context(), store, prefix, backup.WithLimits(limits))
		require.ErrorIs(t, err, lifecycle.Precondition, "%+v", limits)
	}
}

func TestHolesCannotExceedTheSizeInTheManifest(t *testing.T) {
	store := newMemoryStore()
	m := mustCreate(t, store, buildSparseTar(t, 1<<30, "lastlog"))
	m.Bytes = 1 << 20
	store.objects[prefix+manifestKey] = marshalManifest(t, m)

	_, err := backup.Verify(t.Context(), store, prefix)

	require.ErrorIs(t, err, lifecycle.Precondition)
	require.ErrorContains(t, err, "the holes of the sparse files", "it is refused before the file is written")
}

func TestErrorOfALimitNamesTheLargestFile(t *testing.T) {
	large := fileEntry("large", strings.Repeat("x", 3000))
	small, last := fileEntry("small", strings.Repeat("x", 2000)), fileEntry("last", "x")
	sparse := &tar.Header{Typeflag: tar.TypeReg, Name: "large", PAXRecords: map[string]string{
		"GNU.sparse.realsize": "2000000000000000",
	}}
	tests := map[string]struct {
		tar     []byte
		headers []*tar.Header
	}{
		"data":  {buildTar(t, large, small, last), []*tar.Header{&large.Header, &small.Header, &last.Header}},
		"holes": {buildSparseTar(t, 2e15, "large"), []*tar.Header{sparse}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			limits := backup.WithLimits(backup.Limits{MaxBytes: 5000})

			_, err := backup.ValidateTar(t.Context(), bytes.NewReader(tt.tar), limits)
			predicted := backup.CheckHeaders(slices.Values(tt.headers), limits)

			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, `the largest file, "large"`)
			require.ErrorContains(t, predicted, `the largest file, "large"`)
		})
	}
}

func TestRestoreAndExtractOfASparseFile(t *testing.T) {
	want := strings.Repeat("\x00", 512) + strings.Repeat("x", 512) + strings.Repeat("\x00", 976)
	store := newMemoryStore()
	mustCreate(t, store, buildSparseTar(t, 2000, "image"))
	dir := filepath.Join(t.TempDir(), "out")

	var contents map[string]string
	sink := func(_ context.Context, r io.Reader, _ backup.Manifest) (err error) {
		_, contents, err = readTar(r)
		return err
	}
	_, restoreErr := backup.Restore(t.Context(), store, prefix, sink)
	_, extractErr := backup.Extract(t.Context(), store, prefix, dir)

	require.NoError(t, restoreErr)
	require.Equal(t, map[string]string{"image": want}, contents)
	require.NoError(t, extractErr)
	extracted, err := os.ReadFile(filepath.Join(dir, "image"))
	require.NoError(t, err)
	require.Equal(t, want, string(extracted))
}

// Version 1 accepted user attributes without listing them, and nothing else that version 2 has.
func TestFirstFormatKeepsItsRules(t *testing.T) {
	tests := map[string]struct {
		tar        []byte
		isAccepted bool
	}{
		"user attribute": {buildTarWithAttribute(t, "user.k"), true},
		"capability":     {buildTarWithAttribute(t, "security.capability"), false},
		"holes":          {buildSparseTar(t, 4096, "f"), false},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			store := newMemoryStore()
			m := mustCreate(t, store, tt.tar)
			m.Version, m.Entries[0].Attributes = 1, ""
			store.objects[prefix+manifestKey] = marshalManifest(t, m)

			_, err := backup.Verify(t.Context(), store, prefix)

			require.Equal(t, tt.isAccepted, err == nil, "error: %v", err)
		})
	}
}

func TestBackupInTheFirstFormatIsRestoredAndPruned(t *testing.T) {
	store := newRetentionFixture(t, "111")
	dir := filepath.Join(t.TempDir(), "out")

	m, verifyErr := backup.Verify(t.Context(), store, store.prefixes[0])
	_, extractErr := backup.Extract(t.Context(), store, store.prefixes[0], dir)
	results, pruneErr := backup.ApplyRetentionPolicy(t.Context(), store, info.Host, backup.RetentionPolicy{KeepLast: 1})

	require.NoError(t, verifyErr)
	require.Equal(t, 1, m.Version)
	require.NoError(t, extractErr)
	require.FileExists(t, filepath.Join(dir, m.Entries[len(m.Entries)-1].Path))
	require.NoError(t, pruneErr)
	require.Equal(t, "gGG", formatRetentionResults(results))
	require.Equal(t, "+--", store.describeRemaining())
}

func TestRestoreOfAVerifiedBackupNoticesLaterDamage(t *testing.T) {
	store := newMemoryStore()
	mustCreate(t, store, buildTar(t, fileEntry("f", "good")))
	m, err := backup.Verify(t.Context(), store, prefix)
	require.NoError(t, err)
	store.objects[store.archiveKey(prefix)] = compressZstd(t, buildTar(t, fileEntry("f", "evil")))

	_, err = backup.Restore(t.Context(), store, prefix, func(_ context.Context, r io.Reader, _ backup.Manifest) error {
		_, err := io.ReadAll(r)
		require.Error(t, err, "the sink must not see the end of the archive")
		return err
	}, backup.Verified(m))

	require.ErrorIs(t, err, lifecycle.Conflict)
}
