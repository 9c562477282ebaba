package disruption_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/disruption"
)

func TestLockTableCountsNodesThatAreOut(t *testing.T) {
	tests := map[string]struct {
		table  disruption.Table
		counts bool
	}{
		"waiting":      {table: tableOf(reservation("wa1", 1))},
		"granted":      {table: tableOf(held("wa1")), counts: true},
		"under repair": {table: tableOf(held("wa1", repair)), counts: true},
		"only locked":  {table: tableOf(held("wa1", nodeOnly))},
		"failed":       {table: tableOf(failed("wa1")), counts: true},
		"skipped":      {table: tableOf(skipped("wa1"))},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) { require.Equal(t, tt.counts, tt.table.Counts("wa1")) })
	}
}

func TestGrantedBeforeListsOnlyEarlierCapacityGrants(t *testing.T) {
	table := tableOf(reservation("wa1", 1), held("wa2"), held("wa3", nodeOnly), held("wa1"), held("wa4"))
	require.Equal(t, []string{"wa2"}, table.GrantedBefore("wa1"))
}

func TestPendingItemIsDoneOnlyForAKnownBoot(t *testing.T) {
	require.False(t, disruption.PendingItem{Succeeded: true, Boot: "a"}.IsDueOn("a"))
	require.True(t, disruption.PendingItem{Succeeded: true, Boot: "a"}.IsDueOn("b"))
	require.True(t, disruption.PendingItem{Boot: "a"}.IsDueOn("a"))
	require.True(t, disruption.PendingItem{Succeeded: true}.IsDueOn(""))
}
