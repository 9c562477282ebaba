package backup_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/backup"
)

// countDownloads returns the number of objects that were read since the last call.
func (f *retentionFixture) countDownloads() int {
	total := 0
	for _, n := range f.gets {
		total += n
	}
	clear(f.gets)
	return total
}

// Each night, one backup expires. Removing it must not cost more because more backups are kept: the
// manifest of 50,000 files has 8 MB.
func TestNightlyRetentionDoesNotGrowWithThePeriod(t *testing.T) {
	tests := map[string]struct {
		letter   string // see newRetentionFixture
		keepLast int
	}{
		"period":                       {"g", 0},
		"period and number":            {"g", 2},
		"a directory is always in use": {"i", 0},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			countDownloads := func(days int) int {
				store := newRetentionFixture(t, strings.Repeat(tt.letter, days+2))
				keep := backup.RetentionPolicy{KeepWithin: time.Duration(days) * day, KeepLast: tt.keepLast}
				store.countDownloads()

				_, err := backup.ApplyRetentionPolicy(t.Context(), store, info.Host, keep)

				require.NoError(t, err)
				require.Equal(t, strings.Repeat("+", days+1)+"-", store.describeRemaining())
				return store.countDownloads()
			}

			require.Equal(t, countDownloads(3), countDownloads(30), "downloads for a period of 3 days, and of 30")
		})
	}
}

func TestRetainKeepsUnknownFormats(t *testing.T) {
	tests := map[string]struct {
		old, new    string
		hasValidSum bool
		want        string
	}{
		"new field":                  {`"host"`, `"future":1,"host"`, true, "gn"},
		"new field of an entry":      {`"path"`, `"future":1,"path"`, true, "gn"},
		"new type of a field":        {`"uid":0`, `"uid":"root"`, true, "gn"},
		"new version, other sum":     {`"version":2`, `"version":99,"absent":{}`, false, "gn"},
		"damage is not a new format": {`"host"`, `"hosu"`, false, "gD"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			store := newRetentionFixture(t, "gg")
			key := store.prefixes[1] + manifestKey
			text := strings.Replace(string(store.objects[key]), tt.old, tt.new, 1)
			if tt.hasValidSum {
				start, _, _ := strings.Cut(text, `"sum":`)
				text = start + `"sum":"` + hexSum([]byte(start+`"sum":""}`)) + "\"}\n"
			}
			store.objects[key] = []byte(text)
			keep := backup.RetentionPolicy{KeepLast: 1, DropDamaged: true, DropUnfinished: true}

			results, err := backup.ApplyRetentionPolicy(t.Context(), store, info.Host, keep)

			require.NoError(t, err)
			require.Equal(t, tt.want, formatRetentionResults(results))
		})
	}
}

// Only the manifest tells which of two archives is left over, even if the backup itself is kept.
func TestRetainRemovesStrayBesideUnreadBackup(t *testing.T) {
	store := newRetentionFixture(t, "gg")
	stray := store.prefixes[1] + "/archive-ABCDEFGHIJKLMNOPQRSTUVWXYZ.tar.zst"
	store.objects[stray] = []byte("half of one")
	keep := backup.RetentionPolicy{KeepLast: 2, DropUnfinished: true}

	results, err := backup.ApplyRetentionPolicy(t.Context(), store, info.Host, keep, backup.AsOf(store.now.Add(day)))

	require.NoError(t, err)
	require.Equal(t, "gnU", formatRetentionResults(results))
	require.NotContains(t, store.objects, stray)
}
