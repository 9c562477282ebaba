package backup

import (
	"context"
	"errors"
	"io"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// encryptedKey names the object whose presence forbids unencrypted archives.
const encryptedKey = "store-encrypted"

// RequireEncryption marks a store as encrypted: from then on, [Create] refuses to write to it
// without a [Sealer], in every program. Existing backups stay readable. Errors: Invalid (store is
// nil), and those of the store.
func RequireEncryption(ctx context.Context, store Store) error {
	if store == nil {
		return errNilStore()
	}
	err := store.Put(ctx, encryptedKey, strings.NewReader("New archives in this store must be encrypted.\n"))
	if errors.Is(err, lifecycle.Conflict) {
		return nil
	}
	return lifecycle.Wrap(err, "")
}

// CheckEncryption returns the error that [Create] would return for lack of a key, and writes
// nothing. Errors: Precondition if [RequireEncryption] has marked the store and it has no [Sealer],
// Invalid (store is nil), and those of the store and its Sealer.
func CheckEncryption(ctx context.Context, store Store) error {
	if store == nil {
		return errNilStore()
	}
	if err := checkHasRequiredSealer(ctx, store); err != nil {
		return lifecycle.Wrap(err, "")
	}
	out, _, err := newEncryptingWriter(ctx, store, io.Discard)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	return lifecycle.Wrap(out.Close(), "")
}

func checkHasRequiredSealer(ctx context.Context, store Store) error {
	if store.Sealer() != nil {
		return nil
	}
	mark, err := store.Get(ctx, encryptedKey)
	if errors.Is(err, lifecycle.NotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	defer mark.Close()

	if store.Sealer() != nil { // the store has found its key during Get
		return nil
	}
	return preconditionErrorf("the backup store accepts only encrypted archives, but this program has no key; " +
		"copy encrypt from the site file of the other controllers, or in Go, wrap the store with agecrypt.New")
}
