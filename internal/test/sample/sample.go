// Package sample keeps `make test` quick by reducing large test tables to representative cases.
// `make test-tables` finds the packages whose tests import it, and runs their other cases too.
package sample

import (
	"os"
	"testing"
)

// Enabled reports whether a test should run only its representative cases. That is the case with
// -short, unless the environment variable LIFECYCLE_TEST_TABLES is set.
func Enabled() bool {
	return testing.Short() && os.Getenv("LIFECYCLE_TEST_TABLES") == ""
}

// Pick returns quick if sampling is enabled, and full otherwise.
func Pick[T any](quick, full T) T {
	if Enabled() {
		return quick
	}
	return full
}

// Every returns the first row and every nth row after it if sampling is enabled, and all rows
// otherwise.
func Every[T any](n int, rows []T) []T {
	var kept []T
	for i := 0; i < len(rows); i += Pick(n, 1) {
		kept = append(kept, rows[i])
	}
	return kept
}

// Named returns only the named rows of a table if sampling is enabled, and all rows otherwise. An
// unknown name fails the test, so that renaming a row cannot leave the sample empty.
func Named[T any](t *testing.T, table map[string]T, names ...string) map[string]T {
	t.Helper()
	kept := map[string]T{}
	for _, name := range names {
		row, ok := table[name]
		if !ok {
			t.Fatalf("the table has no row named %q", name)
		}
		kept[name] = row
	}
	return Pick(kept, table)
}
