package permit

import (
	"context"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// CheckStore returns the ID of a store. It returns an error if the store has no ID, or if its ID
// differs from any of the wanted IDs. Empty wanted IDs are ignored.
func CheckStore(ctx context.Context, store backup.Store, wanted ...string) (string, error) {
	id, err := backup.StoreID(ctx, store)
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return "", fmt.Errorf("%w: %w", ErrStoreUnreadable, err)
	}
	for _, want := range wanted {
		switch {
		case want == "" || want == id:
		case id == "":
			return "", lifecycle.Precondition.Errorf(
				"%w but should be the store %s; mount that store, or correct its address", ErrStoreEmpty, want)
		default:
			return "", lifecycle.Precondition.Errorf(
				"the backup store has the ID %s but should be the store %s; correct its address", id, want)
		}
	}
	if id == "" {
		return "", lifecycle.Precondition.Errorf("%w", ErrNewStore)
	}
	return id, nil
}

// ErrNewStore is returned for a store that has no ID, if no other store is known.
var ErrNewStore error = lifecycle.Sentinel(
	"the backup store has no ID; mount the store, or initialize it if the site is new and has none")

// ErrStoreUnreadable marks a failure to read the backup store. The guard reads it before many
// steps, so the failure says nothing about the step's own work.
const ErrStoreUnreadable = lifecycle.Sentinel("the backup store cannot be read")

// ErrStoreEmpty means that a store that had an ID has none, for example because it is not mounted.
const ErrStoreEmpty = lifecycle.Sentinel("the backup store is empty")
