package agecrypt_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
	"github.com/ncnkit/lifecycle/backup/backuptest"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	created    = time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	info       = backup.Info{Host: "ncn-w001", Run: "run-1"}
	prefix     = backup.Prefix(info.Host, created, info.Run)
	archiveKey = prefix + "/archive.tar.zst"
)

const content = "secret of a node\n"

// stubCredentials returns fixed private keys.
type stubCredentials struct {
	keys map[string]string
	err  error
}

// withIdentities returns credentials whose entry "age" has the given text.
func withIdentities(text string) *stubCredentials {
	return &stubCredentials{keys: map[string]string{"age": text}}
}

func (c *stubCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	if c.err != nil {
		return lifecycle.Credential{}, c.err
	}
	key, ok := c.keys[name]
	if !ok {
		return lifecycle.Credential{}, lifecycle.NotFound.Errorf("no credential %q", name)
	}
	return lifecycle.Credential{Password: lifecycle.NewSecret(key)}, nil
}

func newKeyPair(t testing.TB) (public, private string) {
	t.Helper()
	id, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	return id.Recipient().String(), id.String()
}

func writeTar(_ context.Context, w io.Writer) ([]string, error) {
	tw := tar.NewWriter(w)
	h := &tar.Header{Typeflag: tar.TypeReg, Name: "root/.ssh/id_ed25519", Mode: 0o600, Size: int64(len(content))}
	if err := tw.WriteHeader(h); err != nil {
		return nil, err
	}
	_, err := io.WriteString(tw, content)
	return nil, errors.Join(err, tw.Close())
}

// readRawObject returns an object as it is on the disk.
func readRawObject(t testing.TB, store backup.Store, key string) string {
	t.Helper()
	r, err := store.Get(t.Context(), key)
	require.NoError(t, err)
	data, err := io.ReadAll(r)
	require.NoError(t, errors.Join(err, r.Close()))
	return string(data)
}

func TestConformance(t *testing.T) {
	public, _ := newKeyPair(t)
	store := agecrypt.New(dirstore.New(dirstore.Config{Dir: t.TempDir()}),
		agecrypt.Config{Recipients: []string{public}})

	backuptest.Run(t.Context(), t, store, backuptest.Config{})
}

func TestIncompressibleArchiveStaysWithinMaxArchiveBytes(t *testing.T) {
	const size, defaultMaxBytes = 8 << 20, 256 << 30
	public, _ := newKeyPair(t)
	store := agecrypt.New(dirstore.New(dirstore.Config{Dir: t.TempDir()}),
		agecrypt.Config{Recipients: []string{public}})
	write := func(_ context.Context, w io.Writer) ([]string, error) {
		tw := tar.NewWriter(w)
		require.NoError(t, tw.WriteHeader(&tar.Header{Name: "random", Size: size}))
		_, err := io.CopyN(tw, rand.Reader, size)
		return nil, errors.Join(err, tw.Close())
	}

	m, err := backup.Create(t.Context(), store, prefix, info, write)

	require.NoError(t, err)
	growth := float64(m.ArchiveBytes) / size
	require.LessOrEqual(t, int64(growth*defaultMaxBytes), backup.MaxArchiveBytes)
}

func TestRoundTrip(t *testing.T) {
	hybrid, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	public, private := newKeyPair(t)
	tests := map[string]struct{ public, private string }{
		"X25519":               {public, private},
		"hybrid":               {hybrid.Recipient().String(), hybrid.String()},
		"a file with comments": {public, "# created: today\n# public key: " + public + "\n\n" + private + "\n"},
	}
	for name, key := range tests {
		t.Run(name, func(t *testing.T) {
			disk := dirstore.New(dirstore.Config{Dir: t.TempDir()})
			keys := withIdentities(key.private)
			store := agecrypt.New(disk, agecrypt.Config{Recipients: []string{key.public}, Identities: keys})

			_, err := backup.Create(t.Context(), store, prefix, info, writeTar)
			require.NoError(t, err)

			m, err := backup.Verify(t.Context(), store, prefix)
			require.NoError(t, err)
			require.Equal(t, &backup.Sealing{
				Algorithm: "age-encryption.org/v1", Recipients: []string{agecrypt.RecipientFingerprint(key.public)},
			}, m.Sealed)
			require.Equal(t, "root/.ssh/id_ed25519", m.Entries[0].Path)

			_, err = backup.Restore(t.Context(), store, prefix,
				func(_ context.Context, r io.Reader, _ backup.Manifest) error {
					data, err := io.ReadAll(r)
					require.Contains(t, string(data), content)
					return err
				})
			require.NoError(t, err)

			for _, object := range []string{prefix + "/" + m.Archive, prefix + "/manifest.json"} {
				text := readRawObject(t, disk, object)
				for _, hidden := range []string{content, "id_ed25519", key.public, key.private} {
					require.NotContains(t, text, hidden)
				}
			}
		})
	}
}

// age and zstd alone can open an archive, as documented.
func TestArchiveOpensWithAgeAndZstd(t *testing.T) {
	public, private := newKeyPair(t)
	disk := dirstore.New(dirstore.Config{Dir: t.TempDir()})
	m, err := backup.Create(t.Context(), agecrypt.New(disk, agecrypt.Config{Recipients: []string{public}}), prefix,
		info, writeTar)
	require.NoError(t, err)

	id, err := age.ParseX25519Identity(private)
	require.NoError(t, err)
	plain, err := age.Decrypt(strings.NewReader(readRawObject(t, disk, prefix+"/"+m.Archive)), id)
	require.NoError(t, err)
	dec, err := zstd.NewReader(plain, zstd.WithDecoderConcurrency(1))
	require.NoError(t, err)
	defer dec.Close()

	h, err := tar.NewReader(dec).Next()
	require.NoError(t, err)
	require.Equal(t, "root/.ssh/id_ed25519", h.Name)
}

func TestOpenErrors(t *testing.T) {
	public, private := newKeyPair(t)
	_, other := newKeyPair(t)
	disk := dirstore.New(dirstore.Config{Dir: t.TempDir()})
	recipients := []string{public}
	_, err := backup.Create(t.Context(), agecrypt.New(disk, agecrypt.Config{Recipients: recipients}), prefix,
		info, writeTar)
	require.NoError(t, err)

	down := lifecycle.Unavailable.Errorf("sealed")
	tests := map[string]struct {
		keys     lifecycle.Credentials
		kind     lifecycle.Kind // empty if Verify succeeds
		text     string
		accepted bool // with AcceptSealed
	}{
		"matching identity": {keys: withIdentities(private), accepted: true},
		"old and matching identity": {
			keys: withIdentities(other + "\n" + private), accepted: true,
		},
		"no credentials": {
			kind: lifecycle.Precondition, text: "it may be impossible to restore", accepted: true,
		},
		"no such credential": {
			keys: &stubCredentials{}, kind: lifecycle.Precondition, text: `no credential "age"`, accepted: true,
		},
		"another identity": {
			keys: withIdentities(other),
			kind: lifecycle.Precondition,
			text: "no identity in the credential",
		},
		"password instead of an identity": {
			keys: withIdentities("hunter2"),
			kind: lifecycle.Invalid,
			text: "is not an age identity",
		},
		"empty credential": {
			keys: withIdentities(""),
			kind: lifecycle.Invalid,
			text: "is not an age identity",
		},
		"a mistyped identity": {
			keys: withIdentities(private[:len(private)-1] + "x"),
			kind: lifecycle.Invalid,
			text: "is not an age identity",
		},
		"a public key instead": {
			keys: withIdentities(public),
			kind: lifecycle.Invalid,
			text: "is not an age identity",
		},
		"credential source is down": {
			keys: &stubCredentials{err: down}, kind: lifecycle.Unavailable, text: "sealed",
		},
		"a plug-in that executes": {
			keys: withIdentities("AGE-PLUGIN-EVIL-1QQQQ"),
			kind: lifecycle.Invalid,
			text: "is not an age identity",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			store := agecrypt.New(disk, agecrypt.Config{Recipients: recipients, Identities: tt.keys})
			_, err := backup.Verify(t.Context(), store, prefix)
			if tt.kind == "" {
				require.NoError(t, err)
			} else {
				errtest.RequireKind(t, tt.kind, err)
				require.ErrorContains(t, err, tt.text)
			}

			_, acceptErr := backup.Verify(t.Context(), store, prefix, backup.AcceptSealed())
			if tt.accepted {
				require.NoError(t, acceptErr)
			} else {
				errtest.RequireKind(t, tt.kind, acceptErr)
			}

			for _, hidden := range []string{private, private[20:40], other, "hunter2", "QQQQ"} { // I13
				require.NotContains(t, fmt.Sprintf("%v %+v %#v", err, err, acceptErr), hidden)
			}
		})
	}

	store := agecrypt.New(disk, agecrypt.Config{
		Recipients: recipients, Identities: withIdentities(private),
	})
	_, err = backup.Verify(t.Context(), store, prefix)
	require.NoError(t, err)

	_, err = store.Sealer().Open(t.Context(), strings.NewReader(""), backup.Sealing{Algorithm: "gpg"})
	errtest.RequireKind(t, lifecycle.Precondition, err)
	require.ErrorContains(t, err, `encrypted with "gpg"`)
}

func TestInvalidConfig(t *testing.T) {
	public, private := newKeyPair(t)
	hybrid, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	tests := map[string][]string{
		"no recipients":            nil,
		"empty recipient":          {""},
		"malformed key":            {"age1x"},
		"private key":              {private},
		"two keys in one":          {public + "\n" + public},
		"comment":                  {"# key"},
		"leading blank":            {" " + public},
		"second key is invalid":    {public, "x"},
		"X25519 mixed with hybrid": {public, hybrid.Recipient().String()},
		"SSH key":                  {"ssh-ed25519 AAAA"},
	}
	for name, recipients := range tests {
		t.Run(name, func(t *testing.T) {
			disk := dirstore.New(dirstore.Config{Dir: t.TempDir()})

			_, err := backup.Create(t.Context(), agecrypt.New(disk, agecrypt.Config{Recipients: recipients}), prefix,
				info, writeTar)

			errtest.RequireKind(t, lifecycle.Invalid, err)
			require.ErrorContains(t, err, "Recipients")
			require.NotContains(t, err.Error(), private[16:])
			objects, err := disk.List(t.Context(), "")
			require.NoError(t, err)
			require.Empty(t, objects)
		})
	}

	t.Run("nil store", func(t *testing.T) {
		store := agecrypt.New(nil, agecrypt.Config{Recipients: []string{public}})
		errtest.RequireKind(t, lifecycle.Invalid, store.Put(t.Context(), "k", strings.NewReader("")))
		errtest.RequireKind(t, lifecycle.Invalid, store.Delete(t.Context(), "k"))
		_, err = store.Get(t.Context(), "k")
		errtest.RequireKind(t, lifecycle.Invalid, err)
		_, err = store.List(t.Context(), "")
		errtest.RequireKind(t, lifecycle.Invalid, err)
	})
}

// nonSealingWrapper wraps a store and hides its Sealer.
type nonSealingWrapper struct{ backup.Store }

func (nonSealingWrapper) Sealer() backup.Sealer { return nil }

func TestWrappedStoreEncrypts(t *testing.T) {
	public, _ := newKeyPair(t)
	disk := dirstore.New(dirstore.Config{Dir: t.TempDir()})
	store := agecrypt.New(disk, agecrypt.Config{Recipients: []string{public}})

	manifest, err := backup.Create(t.Context(), struct{ backup.Store }{store}, prefix, info, writeTar)

	require.NoError(t, err)
	require.NotNil(t, manifest.Sealed)
}

// A wrapper that hides the Sealer does not cause archives to be stored unencrypted.
func TestWrappedStoreNeverStoresPlaintext(t *testing.T) {
	public, _ := newKeyPair(t)
	disk := dirstore.New(dirstore.Config{Dir: t.TempDir()})
	store := agecrypt.New(disk, agecrypt.Config{Recipients: []string{public}})

	_, err := backup.Create(t.Context(), nonSealingWrapper{store}, prefix, info, writeTar)
	errtest.RequireKind(t, lifecycle.Precondition, err)
	require.ErrorContains(t, err, "not encrypted")

	for _, short := range []string{"", "age", "age-encryption.org/v2\n"} {
		errtest.RequireKind(t, lifecycle.Precondition, store.Put(t.Context(), archiveKey, strings.NewReader(short)))
	}

	broken := lifecycle.Unavailable.Errorf("gone")
	errtest.RequireKind(t, lifecycle.Unavailable, store.Put(t.Context(), archiveKey, errorReader{broken}))

	objects, err := disk.List(t.Context(), "")
	require.NoError(t, err)
	require.Empty(t, objects)
}

type errorReader struct{ err error }

func (r errorReader) Read([]byte) (int, error) { return 0, r.err }

// Open refuses archives that were changed, cut off or extended, without help of the manifest.
func TestOpenAuthenticates(t *testing.T) {
	public, private := newKeyPair(t)
	store := agecrypt.New(nil, agecrypt.Config{
		Recipients: []string{public}, Identities: withIdentities(private),
	})
	var sealed bytes.Buffer
	w, sealing, err := store.Sealer().Seal(t.Context(), &sealed)
	require.NoError(t, err)
	_, err = io.WriteString(w, content)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	read := func(data []byte) (string, error) {
		r, err := store.Sealer().Open(t.Context(), bytes.NewReader(data), sealing)
		if err != nil {
			return "", err
		}
		all, err := io.ReadAll(r)
		return string(all), err
	}

	got, err := read(sealed.Bytes())
	require.NoError(t, err)
	require.Equal(t, content, got)

	for i := range sealed.Len() {
		bad := bytes.Clone(sealed.Bytes())
		bad[i] ^= 1
		got, err = read(bad)
		require.Error(t, err, "byte %d", i)
		require.Empty(t, got)
		_, err = read(sealed.Bytes()[:i])
		require.Error(t, err, "cut off at %d", i)
	}

	_, err = read(append(bytes.Clone(sealed.Bytes()), 0))
	require.Error(t, err)
}

// I13: the configuration may be printed.
func TestConfigIsSafeToPrint(t *testing.T) {
	_, private := newKeyPair(t)
	cfg := agecrypt.Config{
		Recipients: []string{"age1x"}, Identities: lifecycle.Credentials(keyCredentials{lifecycle.NewSecret(private)}),
	}

	var log bytes.Buffer
	slog.New(slog.NewTextHandler(&log, nil)).Info("config", "config", cfg)
	require.NotContains(t, log.String()+fmt.Sprintf("%v %+v %#v", cfg, cfg, agecrypt.New(nil, cfg)), private)
}

type keyCredentials struct{ Key lifecycle.Secret }

func (c keyCredentials) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{Password: c.Key}, nil
}

// FuzzOpen passes arbitrary bytes to Open.
func FuzzOpen(f *testing.F) {
	public, private := newKeyPair(f)
	store := agecrypt.New(nil, agecrypt.Config{
		Recipients: []string{public}, Identities: withIdentities(private),
	})
	var sealed bytes.Buffer
	w, sealing, err := store.Sealer().Seal(f.Context(), &sealed)
	require.NoError(f, err)
	_, err = io.WriteString(w, content)
	require.NoError(f, errors.Join(err, w.Close()))

	f.Add(sealed.Bytes())
	f.Add([]byte("age-encryption.org/v1\n-> scrypt AAAA 62\nAAAA\n--- AAAA\n"))
	f.Add([]byte("age-encryption.org/v1\n" + strings.Repeat("-> X25519 A\nA\n", 100)))

	f.Fuzz(func(t *testing.T, data []byte) {
		r, err := store.Sealer().Open(t.Context(), bytes.NewReader(data), sealing)
		if err != nil {
			errtest.RequireKind(t, lifecycle.Precondition, err)
			return
		}
		if got, err := io.ReadAll(r); err == nil {
			require.Equal(t, content, string(got), "only what was sealed can be opened")
		}
	})
}
