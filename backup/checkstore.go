package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// CheckStoreRoundTrip checks that a store works, before a node's files depend on it. It writes a
// small object under "lifecycle-check/", reads it back, and deletes it.
//
// Errors: those of the store, such as Precondition for a public bucket; Unavailable if the store
// returns different bytes than were written.
func CheckStoreRoundTrip(ctx context.Context, store Store) error {
	if store == nil {
		return errNilStore()
	}

	text := rand.Text()
	key := "lifecycle-check/" + text
	if err := store.Put(ctx, key, strings.NewReader(text)); err != nil {
		return lifecycle.Wrap(err, "")
	}
	err := errors.Join(checkObjectContent(ctx, store, key, text), store.Delete(ctx, key))
	return lifecycle.Wrap(err, "")
}

func checkObjectContent(ctx context.Context, store Store, key, want string) error {
	body, err := store.Get(ctx, key)
	if err != nil {
		return err
	}
	defer body.Close()

	got, err := io.ReadAll(io.LimitReader(body, int64(len(want))+1))
	if err != nil {
		return err
	}
	if string(got) != want {
		return lifecycle.Unavailable.Errorf("the store changed an object: do not use this store")
	}
	return nil
}
