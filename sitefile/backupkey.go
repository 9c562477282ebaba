package sitefile

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/storekey"
	"github.com/ncnkit/lifecycle/ncn"
)

// InitBackupStore is [ncn.Site.InitBackupStore], and also makes the store refuse unencrypted
// archives. Without [File.Encrypt], it generates a key unless the store has one. The key is written
// to backup.key next to the site file, and the store gets a copy that the site's SSH key decrypts.
// An existing ID, key, copy or file is never replaced.
//
// The error is also Precondition if the SSH key is not an Ed25519 or RSA private key, or if the
// store has a key that this controller cannot get.
func (s *Site) InitBackupStore(ctx context.Context) (string, error) {
	_, err := s.NCN.CheckBackupStore(ctx)
	if err != nil && !errors.Is(err, ncn.ErrNewBackupStore) {
		return "", err
	}

	// The ID comes last, so that no job uses a new store before it is encrypted.
	if s.backupKey == nil {
		err = backup.RequireEncryption(ctx, s.NCN.Backups)
	} else {
		err = s.backupKey.Init(ctx)
	}
	if err != nil {
		return "", lifecycle.Wrap(err, "")
	}
	return s.NCN.InitBackupStore(ctx)
}

// ErrKeyCopyUntestable means that backup.key is good, but that this program cannot decrypt with the
// site's SSH key, for example because it has a passphrase.
const ErrKeyCopyUntestable = storekey.ErrUntestable

// CheckBackupKey tests the key of [Site.InitBackupStore]: backup.key, if it exists, and the store's
// copy. Errors: NotFound if the site uses no such key, [ErrKeyCopyUntestable], Precondition, and
// those of the store.
func (s *Site) CheckBackupKey(ctx context.Context) error {
	if s.backupKey == nil {
		return lifecycle.NotFound.Errorf("the site has no generated backup key")
	}
	return lifecycle.Wrap(s.backupKey.Check(ctx), "")
}

// newKeyReader returns the function for storekey.Key.ReadSSHKey.
func (s SSH) newKeyReader(secrets lifecycle.Credentials) func(context.Context) ([]byte, []byte, error) {
	return func(ctx context.Context) (private, public []byte, err error) {
		if s.Key == "" && s.Credential != "" {
			c, err := secrets.Credential(ctx, s.Credential)
			return []byte(c.Password.Reveal()), nil, err
		}
		if s.Key == "" {
			return nil, nil, fmt.Errorf("%w: ssh.key is not set", storekey.ErrUntestable)
		}
		if private, err = os.ReadFile(s.Key); err != nil {
			return nil, nil, fmt.Errorf("%w: %w", storekey.ErrUntestable, err)
		}
		public, _ = os.ReadFile(s.Key + ".pub") // optional
		return private, public, nil
	}
}
