package runquery_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/runquery"
	"github.com/ncnkit/lifecycle/journal"
)

func TestKindWithASpaceHidesNoOtherKind(t *testing.T) {
	q := runquery.Except("node1", "firmware check", "backup")

	require.True(t, q.Matches(journal.RunSummary{Target: "node1", Kind: "firmware"}))
	require.False(t, q.Matches(journal.RunSummary{Target: "node1", Kind: "backup"}))
}
