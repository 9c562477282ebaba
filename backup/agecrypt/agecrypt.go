package agecrypt

import (
	"context"
	"io"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// Config configures a store.
type Config struct {
	Recipients []string // public keys ("age1…", "age1pq1…"); any matching private key can decrypt a backup

	// Identities provides the private keys, one per line, as the password of the credential "age".
	// Without it, backups can be created but not decrypted.
	Identities lifecycle.Credentials
}

// credentialName names the credential that has the private keys.
const credentialName = "age"

// sealer is the Store of [New].
type sealer struct {
	store backup.Store
	cfg   Config
}

var (
	_ backup.Store  = (*sealer)(nil)
	_ backup.Sealer = (*sealer)(nil)
)

// New returns a Store that encrypts archives and keeps them in store, and does no I/O. Its Put
// refuses an unencrypted archive as Precondition.
//
// Private keys are not cached: they are looked up for each archive, so that they can be rotated.
func New(store backup.Store, cfg Config) backup.Store {
	return &sealer{store, cfg}
}

func (s *sealer) checkConfigured() error {
	if s.store == nil {
		return lifecycle.Invalid.Errorf("the store passed to agecrypt.New is nil: pass one, such as s3store.New(…)")
	}
	return nil
}

// Get opens an object without decrypting it. Errors are those of the underlying store.
func (s *sealer) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if err := s.checkConfigured(); err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	r, err := s.store.Get(ctx, key)
	return r, lifecycle.Wrap(err, "")
}

// List lists objects. Errors are those of the underlying store.
func (s *sealer) List(ctx context.Context, prefix string) ([]backup.Object, error) {
	if err := s.checkConfigured(); err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	objects, err := s.store.List(ctx, prefix)
	return objects, lifecycle.Wrap(err, "")
}

// Delete removes an object. Errors are those of the underlying store.
func (s *sealer) Delete(ctx context.Context, key string) error {
	if err := s.checkConfigured(); err != nil {
		return lifecycle.Wrap(err, "")
	}
	return lifecycle.Wrap(s.store.Delete(ctx, key), "")
}

// Sealer returns the store itself, which encrypts with age.
func (s *sealer) Sealer() backup.Sealer { return s }
