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
