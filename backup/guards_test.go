package backup_test

import (
	"archive/tar"
	"bytes"
	"context"
	"io"
	"math"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

func TestEncryptionNeedsAStore(t *testing.T) {
	require.ErrorIs(t, backup.RequireEncryption(t.Context(), nil), lifecycle.Invalid)
	require.ErrorIs(t, backup.CheckEncryption(t.Context(), nil), lifecycle.Invalid)
}

type storeWithUnreadableMarker struct{ backup.Store }

func (s storeWithUnreadableMarker) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if key == "store-encrypted" {
		return nil, lifecycle.Unavailable.Errorf("connection reset")
	}
	return s.Store.Get(ctx, key)
}

func TestUnreadableMarkerDoesNotAllowUnencryptedArchives(t *testing.T) {
	store := storeWithUnreadableMarker{newMemoryStore()}
	require.NoError(t, backup.RequireEncryption(t.Context(), store))

	err := backup.CheckEncryption(t.Context(), store)

	require.ErrorIs(t, err, lifecycle.Unavailable)
}

func TestManifestOfVersionZeroIsRefused(t *testing.T) {
	store := newMemoryStore()
	m := mustCreate(t, store, buildTar(t, fileEntry("f", "x")))
	m.Version = 0
	store.objects[prefix+manifestKey] = marshalManifest(t, m)

	_, err := backup.LoadManifest(t.Context(), store, prefix)

	require.ErrorContains(t, err, "format version 0")
}

func TestRestoreIgnoresTheVerificationOfAnotherBackup(t *testing.T) {
	tests := map[string]backup.Info{
		"other host": {Host: "other", Run: info.Run},
		"other run":  {Host: info.Host, Run: "other"},
	}
	for name, other := range tests {
		t.Run(name, func(t *testing.T) {
			store := newMemoryStore()
			mustCreate(t, store, buildTar(t, fileEntry("f", "ours")))
			write := func(_ context.Context, w io.Writer) ([]string, error) {
				_, err := w.Write(buildTar(t, fileEntry("f", "theirs")))
				return nil, err
			}
			otherPrefix := backup.Prefix(other.Host, created, other.Run)
			theirs, err := backup.Create(t.Context(), store, otherPrefix, other, write)
			require.NoError(t, err)
			var contents map[string]string
			sink := func(_ context.Context, r io.Reader, _ backup.Manifest) (err error) {
				_, contents, err = readTar(r)
				return err
			}

			_, err = backup.Restore(t.Context(), store, prefix, sink, backup.Verified(theirs))

			require.NoError(t, err)
			require.Equal(t, map[string]string{"f": "ours"}, contents)
		})
	}
}

// Adding this hole to the size of the archive would give a negative number.
func TestLargestHoleDoesNotOverflowTheLimit(t *testing.T) {
	content := "1\n0\n512\n" + strings.Repeat("\x00", 1016) // the map, and one block of data
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	require.NoError(t, w.WriteHeader(&tar.Header{Name: "f", Size: 1024, PAXRecords: map[string]string{
		"GNU.sparse_major": "1", "GNU.sparse_minor": "0", "GNU.sparse_name": "f", // archive/tar drops "sparse."
		"GNU.sparse_realsize": strconv.FormatInt(math.MaxInt64, 10),
	}}))
	_, err := io.WriteString(w, content)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	forged := strings.ReplaceAll(archive.String(), "sparse_", "sparse.")

	_, err = backup.ValidateTar(t.Context(), strings.NewReader(forged))

	require.ErrorContains(t, err, "larger than the permitted")
}
