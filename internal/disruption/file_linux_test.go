package disruption_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
)

func addLockToFile(ctx context.Context, path, node string) error {
	_, err := disruption.Update(ctx, disruption.File(path), node, func(table *disruption.Table) error {
		if table.Lock(node) == nil {
			table.Locks = append(table.Locks, disruption.Lock{Subject: disruption.Subject{Node: node}})
		}
		return nil
	})
	return err
}

func TestConcurrentWritersOfAFileLoseNoLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "new", "locks")

		errs := make([]error, 20)
		var writers sync.WaitGroup
		for i := range errs {
			writers.Go(func() { errs[i] = addLockToFile(t.Context(), path, fmt.Sprint("host", i)) })
		}
		writers.Wait()

		require.NoError(t, errors.Join(errs...))
		table, err := disruption.Read(t.Context(), disruption.File(path))
		require.NoError(t, err)
		require.Len(t, table.Locks, len(errs))
	})
}

func TestUnreadableFileIsNeverOverwritten(t *testing.T) {
	tests := map[string]string{
		"another file":  "cluster: web\n",
		"empty":         "",
		"damaged table": `{"metadata":{"uid":"1"},"data":{"locks.json":"{"}}`,
		"newer format":  `{"metadata":{"uid":"1"},"data":{"locks.json":"{\"version\":2}"}}`,
	}
	for name, text := range tests {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "locks")
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))

			err := addLockToFile(t.Context(), path, "host1")

			require.ErrorIs(t, err, lifecycle.Precondition)
			require.NotContains(t, err.Error(), "kubectl")
			require.ErrorIs(t, disruption.File(path).CheckPermissions(), lifecycle.Precondition)
			kept, _ := os.ReadFile(path)
			require.Equal(t, text, string(kept))
		})
	}
}

func TestRootDoesNotTakeTheFileFromTheOperators(t *testing.T) {
	dir := t.TempDir()
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	require.NoError(t, os.Chown(dir, 1234, 5678))
	path := filepath.Join(dir, "locks")

	err := addLockToFile(t.Context(), path, "host1")

	require.ErrorIs(t, err, lifecycle.Denied)
	require.ErrorIs(t, disruption.File(path).CheckPermissions(), lifecycle.Denied)
	require.NoFileExists(t, path)
}

func TestSymbolicLinkIsNotReplaced(t *testing.T) {
	shared, link := filepath.Join(t.TempDir(), "locks"), filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(shared, link))

	require.ErrorIs(t, addLockToFile(t.Context(), link, "host1"), lifecycle.Invalid)
}

func TestCheckingPermissionsCreatesNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")

	require.NoError(t, disruption.File(filepath.Join(dir, "locks")).CheckPermissions())

	require.NoDirExists(t, dir)
}
