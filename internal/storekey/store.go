package storekey

import (
	"context"
	"errors"
	"io"
	"sync/atomic"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
)

// NewStore returns k.Store, which encrypts as soon as it has a key. It does no I/O, so the result
// has no Sealer before its first Get. Package backup calls Get before it needs the Sealer.
func (k Key) NewStore() backup.Store { return &keyedStore{Store: k.Store, key: k} }

type keyedStore struct {
	backup.Store
	key    Key
	hasKey atomic.Bool
}

// Get also looks for the key until it has found one, so that a running server notices a new key.
func (s *keyedStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if !s.hasKey.Load() {
		if _, err := s.key.readRecipient(ctx); err == nil {
			s.hasKey.Store(true)
		} else if !errors.Is(err, lifecycle.NotFound) {
			return nil, err
		}
	}
	return s.Store.Get(ctx, name)
}

// Sealer returns nil until the store is known to have a key.
func (s *keyedStore) Sealer() backup.Sealer {
	if !s.hasKey.Load() {
		return nil
	}
	return s
}

// Seal needs the private key, because an archive that cannot be read back is of no use.
func (s *keyedStore) Seal(ctx context.Context, w io.Writer) (io.WriteCloser, backup.Sealing, error) {
	key, err := s.key.require(ctx)
	if err != nil {
		return nil, backup.Sealing{}, err
	}
	return agecrypt.New(s.Store, agecrypt.Config{Recipients: []string{key.Recipient().String()}}).Sealer().Seal(ctx, w)
}

// Open decrypts an archive with the store's key.
func (s *keyedStore) Open(ctx context.Context, r io.Reader, sealing backup.Sealing) (io.Reader, error) {
	return agecrypt.New(s.Store, agecrypt.Config{Identities: s.key.AddTo(nil)}).Sealer().Open(ctx, r, sealing)
}

// AddTo returns the identities for package agecrypt: the site's own, which may be nil, and the
// store's key if it is available. Backups thus stay readable when a site changes to its own keys.
func (k Key) AddTo(own lifecycle.Credentials) lifecycle.Credentials { return identities{k, own} }

type identities struct {
	key Key
	own lifecycle.Credentials
}

// Credential implements [lifecycle.Credentials].
func (i identities) Credential(ctx context.Context, name string) (c lifecycle.Credential, err error) {
	if i.own != nil {
		if c, err = i.own.Credential(ctx, name); err != nil {
			return c, err
		}
	}

	key, err := i.key.load(ctx)
	if errors.Is(err, lifecycle.NotFound) && i.own != nil {
		return c, nil
	}
	if err != nil {
		return c, err
	}
	c.Password = lifecycle.NewSecret(c.Password.Reveal() + "\n" + key.String())
	return c, nil
}
