package agecrypt

import (
	"context"
	"io"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// Config configures a [Store].
type Config struct {
	Recipients []string              // public keys: "age1…", "age1pq1…"; the owner of any of them can open a backup
	Identities lifecycle.Credentials // source of the private keys; without it, backups can be made but not opened
	// name of the credential whose password contains the private keys, one per line; default: "age"
	Name string
}

// Store is a [backup.Store] and [backup.Sealer] that encrypts archives and stores them in another
// store. A Store is safe for concurrent use if the other store is.
//
// Private keys are not cached: they are looked up for each archive, so that they can be rotated.
type Store struct {
	store backup.Store
	cfg   Config
}

var (
	_ backup.Store  = (*Store)(nil)
	_ backup.Sealer = (*Store)(nil)
)

// New returns a Store over store, and does no I/O.
func New(store backup.Store, cfg Config) *Store {
	if cfg.Name == "" {
		cfg.Name = "age"
	}
	return &Store{store, cfg}
}

func (s *Store) checkConfigured() error {
	if s.store == nil {
		return lifecycle.Invalid.Errorf("the store passed to agecrypt.New is nil: pass one, such as s3store.New(…)")
	}
	return nil
}

// Get opens an object without decrypting it. Errors are those of the underlying store.
func (s *Store) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	err := s.checkConfigured()
	var r io.ReadCloser
	if err == nil {
		r, err = s.store.Get(ctx, key)
	}
	return r, lifecycle.Wrap(err, "")
}

// List lists objects. Errors are those of the underlying store.
func (s *Store) List(ctx context.Context, prefix string) ([]backup.Object, error) {
	err := s.checkConfigured()
	var objects []backup.Object
	if err == nil {
		objects, err = s.store.List(ctx, prefix)
	}
	return objects, lifecycle.Wrap(err, "")
}

// Delete removes an object. Errors are those of the underlying store.
func (s *Store) Delete(ctx context.Context, key string) error {
	err := s.checkConfigured()
	if err == nil {
		err = s.store.Delete(ctx, key)
	}
	return lifecycle.Wrap(err, "")
}
