package storekey

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"filippo.io/age"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/atomicfile"
)

// Init ensures that the store has a key and a copy of it for the site's SSH key, and then forbids
// unencrypted archives. It overwrites nothing, so it is safe to repeat or to run concurrently.
func (k Key) Init(ctx context.Context) error {
	login, err := k.loadSSHKey(ctx)
	if errors.Is(err, ErrUntestable) {
		return lifecycle.Precondition.Errorf("the backups would be lost with this machine, because %s; "+
			"set ssh.key to an Ed25519 or RSA key, or set encrypt.recipients to a key of your own", err.Error())
	}
	if err != nil {
		return err
	}

	if _, err = k.readRecipient(ctx); errors.Is(err, lifecycle.NotFound) {
		err = k.create(ctx, login)
	}
	if err != nil {
		return err
	}

	key, err := k.require(ctx)
	if err != nil {
		return err
	}
	if err := k.addCopy(ctx, key, login); err != nil {
		return err
	}
	if err := backup.RequireEncryption(ctx, k.Store); err != nil {
		return err
	}

	_ = k.createFile(key) // The directory may be read-only, and the copy is enough.
	if err := k.Check(ctx); !errors.Is(err, ErrUntestable) {
		return err
	}
	return nil
}

// create gives the store a key. The public key is stored last, so that nothing is encrypted before
// the private key is in both places. An existing file is used: an interrupted attempt leaves one.
func (k Key) create(ctx context.Context, login sshKey) error {
	generated, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	if err := k.createFile(generated); err != nil && !errors.Is(err, atomicfile.ErrExists) {
		return lifecycle.Precondition.Errorf("cannot create %s: %w; make its directory writable, "+
			"or set encrypt.recipients to a key of your own", k.File, err)
	}
	key, err := k.readFile("")
	if err != nil {
		return err
	}
	if err := k.addCopy(ctx, key, login); err != nil {
		return err
	}

	ours := key.Recipient().String()
	err = k.Store.Put(ctx, recipientObject, strings.NewReader(ours+"\n"))
	if !errors.Is(err, lifecycle.Conflict) {
		return err
	}

	// Another program won the race. A key that we just generated is unused, so it can be deleted.
	theirs, err := k.readRecipient(ctx)
	if err != nil || theirs == ours {
		return err
	}
	if ours == generated.Recipient().String() {
		if err := os.Remove(k.File); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return k.Store.Delete(ctx, login.copyName(ours))
}

// createFile writes the file unless it exists.
func (k Key) createFile(key *age.X25519Identity) error {
	dir, err := os.OpenRoot(filepath.Dir(k.File))
	if err != nil {
		return err
	}
	defer dir.Close()
	return atomicfile.Create(dir, filepath.Base(k.File), "."+FileName+"-", 0o600, func(f *os.File) error {
		_, err := f.WriteString(formatKey(key))
		return err
	})
}

// formatKey returns an identity file like that of age-keygen.
func formatKey(key *age.X25519Identity) string {
	return fmt.Sprintf("# public key: %s\n%s\n", key.Recipient(), key)
}

func (k Key) addCopy(ctx context.Context, key *age.X25519Identity, login sshKey) error {
	sealed, err := age.EncryptReader(strings.NewReader(formatKey(key)), login.recipient)
	if err != nil {
		return err
	}
	err = k.Store.Put(ctx, login.copyName(key.Recipient().String()), sealed)
	if errors.Is(err, lifecycle.Conflict) {
		return nil
	}
	return err
}
