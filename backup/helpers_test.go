package backup_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"io"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/backup"
)

// tarEntry is an entry of a tar in a test.
type tarEntry struct {
	tar.Header
	content string
}

func fileEntry(name, content string) tarEntry {
	return tarEntry{tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: 0o600, Size: int64(len(content))}, content}
}

func dirEntry(name string) tarEntry {
	return tarEntry{Header: tar.Header{Typeflag: tar.TypeDir, Name: name, Mode: 0o755}}
}

func symlinkEntry(name, target string) tarEntry {
	return tarEntry{Header: tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target, Mode: 0o777}}
}

func hardlinkEntry(name, target string) tarEntry {
	return tarEntry{Header: tar.Header{Typeflag: tar.TypeLink, Name: name, Linkname: target, Mode: 0o600}}
}

func buildTar(t testing.TB, items ...tarEntry) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, it := range items {
		require.NoError(t, w.WriteHeader(&it.Header))
		_, err := io.WriteString(w, it.content)
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	return b.Bytes()
}

// sshDir is the content of a typical backup: a directory, two files and both kinds of links.
var sshDir = []tarEntry{
	dirEntry("./root/.ssh/"),
	fileEntry("./root/.ssh/authorized_keys", "ssh-ed25519 AAAA\n"),
	fileEntry("./root/.ssh/id_ed25519", strings.Repeat("secret ", 100)),
	symlinkEntry("./root/.ssh/id", "id_ed25519"),
	hardlinkEntry("./root/.ssh/backup_keys", "./root/.ssh/authorized_keys"),
}

// newWriteFunc returns a write function for Create that writes this tar.
func newWriteFunc(data []byte, absent ...string) func(context.Context, io.Writer) ([]string, error) {
	return func(_ context.Context, w io.Writer) ([]string, error) {
		_, err := w.Write(data)
		return absent, err
	}
}

func mustCreate(t testing.TB, store backup.Store, data []byte, opts ...backup.Option) backup.Manifest {
	t.Helper()
	m, err := backup.Create(t.Context(), store, prefix, info, newWriteFunc(data), opts...)
	require.NoError(t, err)
	return m
}

func hexSum(data []byte) string {
	s := sha256.Sum256(data)
	return hex.EncodeToString(s[:])
}

func compressZstd(t testing.TB, data []byte) []byte {
	t.Helper()
	enc, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	require.NoError(t, err)
	return enc.EncodeAll(data, nil)
}

// storeForgedBackup stores an archive with a fully matching manifest, as an attacker with write
// access could.
func storeForgedBackup(t testing.TB, store *memoryStore, data []byte, entries []backup.Entry) {
	t.Helper()
	packed := compressZstd(t, data)
	store.objects[store.archiveKey(prefix)] = packed
	store.objects[prefix+manifestKey] = marshalManifest(t, backup.Manifest{
		Version: backup.ManifestVersion, Host: info.Host, Run: info.Run, Created: created, Entries: entries,
		Bytes: int64(len(data)), SHA256: hexSum(data), ArchiveBytes: int64(len(packed)), ArchiveSHA256: hexSum(packed),
	})
}

// marshalManifest returns m with its sum, in the form that is stored.
func marshalManifest(t testing.TB, m backup.Manifest) []byte {
	t.Helper()
	m.Sum = ""
	data, err := json.Marshal(m)
	require.NoError(t, err)
	m.Sum = hexSum(data)
	data, err = json.Marshal(m)
	require.NoError(t, err)
	return append(data, '\n')
}
