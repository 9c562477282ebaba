package backup_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

func TestStoreKeepsItsID(t *testing.T) {
	ctx := t.Context()
	store := newMemoryStore()
	_, err := backup.StoreID(ctx, store)
	require.ErrorIs(t, err, lifecycle.NotFound)

	id, err := backup.InitStore(ctx, store)
	require.NoError(t, err)
	again, err := backup.InitStore(ctx, store)
	require.NoError(t, err)
	require.Equal(t, id, again)

	other, err := backup.InitStore(ctx, newMemoryStore())
	require.NoError(t, err)
	require.NotEqual(t, id, other)

	store.objects["store-id"] = nil
	_, err = backup.InitStore(ctx, store)
	require.ErrorIs(t, err, lifecycle.Precondition, "a damaged ID is not replaced")
}
