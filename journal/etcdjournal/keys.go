package etcdjournal

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/ncnkit/lifecycle/journal"
)

// keyspace is the prefix of all keys. The package's documentation lists the keys.
type keyspace string

func (k keyspace) runPrefix(run string) string     { return string(k) + "run/" + run + "/" }
func (k keyspace) summaryKey(run string) string    { return k.runPrefix(run) + "head" }
func (k keyspace) recordPrefix(run string) string  { return k.runPrefix(run) + "record/" }
func (k keyspace) requestPrefix(run string) string { return k.runPrefix(run) + "request/" }
func (k keyspace) locksAndOpenRunsPrefix() string  { return string(k) + "live/" }
func (k keyspace) openRunKey(run string) string    { return k.locksAndOpenRunsPrefix() + "open/" + run }
func (k keyspace) runLockKey(run string) string    { return k.locksAndOpenRunsPrefix() + "run/" + run }

func (k keyspace) targetLockKey(target string) string {
	return k.locksAndOpenRunsPrefix() + "target/" + target
}

func (k keyspace) lastLeaseKey(target string) string { return string(k) + "target/" + target }
func (k keyspace) hostKeysKey(node string) string    { return string(k) + "hostkey/" + node }

func (k keyspace) recordKey(run string, rev int64) string {
	return fmt.Sprintf("%s%010d", k.recordPrefix(run), rev)
}

func (k keyspace) targetIndexPrefix(target string) string {
	return string(k) + "by-target/" + url.PathEscape(target) + "/"
}

func (k keyspace) kindIndexPrefix(kind string) string {
	return string(k) + "by-kind/" + url.PathEscape(kind) + "/"
}

// allSummaryKeys returns the keys that hold a copy of the run's summary, except for openRunKey.
func (k keyspace) allSummaryKeys(summary journal.RunSummary) []string {
	order := newestFirstSortKey(summary)
	keys := []string{
		k.summaryKey(summary.Run),
		k.targetIndexPrefix(summary.Target) + summary.Run,
		k.kindIndexPrefix("") + order,
	}
	for i := range len(summary.Kind) {
		if summary.Kind[i] == '/' || i == len(summary.Kind)-1 {
			keys = append(keys, k.kindIndexPrefix(summary.Kind[:i+1])+order)
		}
	}
	return keys
}

// newestFirstSortKey sorts runs newest first, and then by descending ID. The order is inverted in
// the key, because etcd reads a whole range to return its last keys.
func newestFirstSortKey(summary journal.RunSummary) string {
	mirrored := strings.Map(func(r rune) rune { return '!' + '~' - r }, summary.Run)
	return fmt.Sprintf("%016x%08x%s~/%s", uint64(1<<62-summary.Began.Unix()), 999_999_999-summary.Began.Nanosecond(),
		mirrored, summary.Run)
}
