package backup

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// Remove removes the backup under prefix, or the remains of an unfinished one. A missing backup is
// not an error. The manifest is removed first, so that a partly removed backup never looks
// complete. Unlike [ApplyRetentionPolicy], Remove will delete even the last good backup. Errors:
// Invalid for bad arguments, and those of the store.
func Remove(ctx context.Context, store Store, prefix string) error {
	parsed, err := checkStoreAndParsePrefix(store, prefix)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	return lifecycle.Wrap(removeBackup(ctx, store, prefix), parsed.host)
}

func removeBackup(ctx context.Context, store Store, prefix string) error {
	if err := store.Delete(ctx, prefix+manifestName); err != nil {
		return err
	}

	objects, err := store.List(ctx, prefix+"/archive")
	if err != nil {
		return err
	}
	for _, stored := range groupByBackup(objects) {
		if err := removeArchives(ctx, store, stored); err != nil {
			return err
		}
	}
	return nil
}

func removeArchives(ctx context.Context, store Store, stored storedBackup) error {
	for _, o := range stored.archives {
		if err := store.Delete(ctx, o.Key); err != nil {
			return err
		}
	}
	return nil
}
