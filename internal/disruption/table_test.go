package disruption_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/disruption"
)

func TestLockTableCountsNodesThatAreOut(t *testing.T) {
	for name, tt := range map[string]struct {
		table disruption.Table
		want  bool
	}{
		"waiting":      {with(reservation("wa1", 1)), false},
		"granted":      {with(held("wa1")), true},
		"under repair": {with(held("wa1", repair)), true},
		"only locked":  {with(held("wa1", nodeOnly)), false},
		"failed":       {with(failed("wa1")), true},
		"skipped":      {with(skipped("wa1")), false},
	} {
		require.Equal(t, tt.want, tt.table.Counts("wa1"), name)
	}
}

func TestGrantedBeforeListsOnlyEarlierCapacityGrants(t *testing.T) {
	r := with(reservation("wa1", 1), held("wa2"), held("wa3", nodeOnly), held("wa1"), held("wa4"))
	require.Equal(t, []string{"wa2"}, r.GrantedBefore("wa1"))
}

func TestPendingItemIsDoneOnlyForAKnownBoot(t *testing.T) {
	require.False(t, disruption.PendingItem{Succeeded: true, Boot: "a"}.IsDueOn("a"))
	require.True(t, disruption.PendingItem{Succeeded: true, Boot: "a"}.IsDueOn("b"))
	require.True(t, disruption.PendingItem{Boot: "a"}.IsDueOn("a"))
	require.True(t, disruption.PendingItem{Succeeded: true}.IsDueOn(""))
}
