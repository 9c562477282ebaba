package rest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/maintenance"
)

func TestDownloadsThatDifferOnlyInTheirQueriesAreBothRestored(t *testing.T) {
	stored := maintenance.Session{Download: []string{"https://example.com/get?id=1", "https://example.com/get?id=2"}}
	require.Equal(t, stored.Download, restoreHiddenQueries(stored.Redacted(), stored).Download)
}
