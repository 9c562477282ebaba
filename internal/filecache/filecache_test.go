package filecache_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/filecache"
)

func TestFileIsReadAgainUnlessItIsCertainlyUnchanged(t *testing.T) {
	old := time.Now().Add(-time.Hour)
	write := func(t *testing.T, name, text string, modified time.Time) {
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
		require.NoError(t, os.Chtimes(name, modified, modified))
	}
	tests := map[string]struct {
		modified  time.Time
		change    func(t *testing.T, name string)
		wantReads int
	}{
		"unchanged":    {old, func(*testing.T, string) {}, 1},
		"another size": {old, func(t *testing.T, name string) { write(t, name, "longer", old) }, 2},
		"another time": {old, func(t *testing.T, name string) { write(t, name, "two", old.Add(time.Minute)) }, 2},
		"another mode": {old, func(t *testing.T, name string) { require.NoError(t, os.Chmod(name, 0o400)) }, 2},
		"removed":      {old, func(t *testing.T, name string) { require.NoError(t, os.Remove(name)) }, 2},
		"replaced": {old, func(t *testing.T, name string) {
			write(t, name+".new", "two", old)
			require.NoError(t, os.Rename(name+".new", name))
		}, 2},
		"a change could get the same time": {time.Now().Add(time.Hour), func(*testing.T, string) {}, 2},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "file")
			write(t, file, "one", tc.modified)
			var cache filecache.Cache[int]
			reads := 0
			read := func() (int, bool, error) { reads++; return reads, true, nil }
			_, err := cache.Get(file, read)
			require.NoError(t, err)

			tc.change(t, file)
			got, err := cache.Get(file, read)

			require.NoError(t, err)
			require.Equal(t, tc.wantReads, got)
		})
	}
}
