package etcdjournal

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/journal"
)

func TestOutlineOfAStoredSummary(t *testing.T) {
	began := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)
	tests := map[string]struct {
		version      int
		kind, target string
		isKnown      bool
	}{
		"plain":                         {journal.Version, "ncn.backup", "worker1", true},
		"a target that imitates a kind": {journal.Version, "ncn.reboot", `,"Kind":"ncn.backup"`, true},
		"a kind with a quote":           {journal.Version, `ncn.backup"`, "worker1", false},
		"a newer format":                {journal.Version + 1, "ncn.backup", "worker1", false},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			summary := journal.RunSummary{Run: "r1", Target: tc.target, Kind: tc.kind, Began: began}
			value, err := encodeValue(storedSummary{Version: tc.version, Head: summary})
			require.NoError(t, err)
			want := journal.RunSummary{Run: "r1"}
			if tc.isKnown {
				want.Kind, want.Began = tc.kind, began
			}

			require.Equal(t, want, outlineOf("r1", []byte(value)))
		})
	}
}
