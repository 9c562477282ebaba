package main

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// manifestCounter is a store that counts the downloads of manifests.
type manifestCounter struct {
	backup.Store
	downloads int
}

func (s *manifestCounter) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if strings.HasSuffix(key, "/manifest.json") {
		s.downloads++
	}
	return s.Store.Get(ctx, key)
}

// Each row of the listing needs its own manifest, and finding the default backup needs the newest.
func TestListingReadsOneManifestPerRow(t *testing.T) {
	tests := map[string]struct {
		verify, onlyOldest bool
		wantRows           int
	}{
		"all":           {wantRows: 4},
		"all, verified": {verify: true, wantRows: 4},
		"one":           {onlyOldest: true, wantRows: 1},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := fakes.NewCluster(t, fakes.Layout{Workers: 1}).Site()
				for range 4 {
					require.NoError(t, ncn.Backup(t.Context(), site.Host("ncn-w001")))
				}
				all, err := backup.List(t.Context(), site.Backups, "ncn-w001")
				require.NoError(t, err)
				cmd := backupsCmd{Host: "ncn-w001", Verify: tt.verify}
				if tt.onlyOldest {
					cmd.From = all[3].Prefix
				}
				store := &manifestCounter{Store: site.Backups}
				site.Backups = store

				rows, err := cmd.listBackups(t.Context(), &sitefile.Site{NCN: site})

				require.NoError(t, err)
				require.Len(t, rows, tt.wantRows)
				require.Equal(t, tt.wantRows+1, store.downloads)
			})
		})
	}
}
