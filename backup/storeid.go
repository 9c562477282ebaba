package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"regexp"
	"strings"

	"github.com/ncnkit/lifecycle"
)

const storeIDKey = "store-id"

var storeIDPattern = regexp.MustCompile(`^[A-Za-z0-9-]{1,64}$`)

// InitStore gives a new store its identity, and returns that ID. A store that has an ID keeps it.
//
// Call InitStore once, when an operator sets up the site, and never at program startup: an
// unmounted directory would become a second store. To move a store, copy all its objects.
//
// Errors: those of [StoreID] and of the store.
func InitStore(ctx context.Context, store Store) (string, error) {
	id, err := readStoreID(ctx, store)
	if !errors.Is(err, lifecycle.NotFound) {
		return id, lifecycle.Wrap(err, "")
	}

	// A Conflict means that another program was first. Its ID is as good as ours.
	err = store.Put(ctx, storeIDKey, strings.NewReader(rand.Text()+"\n"))
	if err != nil && !errors.Is(err, lifecycle.Conflict) {
		return "", lifecycle.Wrap(err, "")
	}

	id, err = readStoreID(ctx, store)
	return id, lifecycle.Wrap(err, "")
}

// StoreID returns the ID that [InitStore] has given to a store. The ID distinguishes a site's own
// store from an empty or a foreign one.
//
// Errors: NotFound (the store has no ID, for example because it is not mounted), Precondition (the
// ID is damaged), Invalid (store is nil), and those of the store.
func StoreID(ctx context.Context, store Store) (string, error) {
	id, err := readStoreID(ctx, store)
	return id, lifecycle.Wrap(err, "")
}

func readStoreID(ctx context.Context, store Store) (string, error) {
	if store == nil {
		return "", errNilStore()
	}

	body, err := store.Get(ctx, storeIDKey)
	if err != nil {
		return "", err
	}
	defer body.Close()
	text, err := io.ReadAll(io.LimitReader(body, 100))
	if err != nil {
		return "", err
	}

	id := strings.TrimSpace(string(text))
	if !storeIDPattern.MatchString(id) {
		return "", preconditionErrorf("the object %s is damaged: write the store's ID into it again", storeIDKey)
	}
	return id, nil
}

func errNilStore() error {
	return lifecycle.Invalid.Errorf("no backup store (backup.Store is nil): create one, for example with dirstore.New")
}
