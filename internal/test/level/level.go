// Package level tells a test how much work to do. There are three levels:
//
//	quick    go test -short                      a sample of each large table, and no slow tests
//	normal   go test                             whole tables, slow tests, and some kill points
//	full     LIFECYCLE_TEST_LEVEL=full go test   every kill point, and the largest clusters
//
// "make test-all LEVEL=normal" runs all packages at one level.
package level

import (
	"flag"
	"os"
	"testing"
)

// IsQuick reports whether the tests run at the quick level.
func IsQuick() bool {
	return testing.Short()
}

// IsFull reports whether the tests run at the full level.
func IsFull() bool {
	return !IsQuick() && os.Getenv("LIFECYCLE_TEST_LEVEL") == "full"
}

// SkipIfQuick skips a slow test at the quick level. The reason says what makes it slow.
func SkipIfQuick(tb testing.TB, reason string) {
	tb.Helper()
	if IsQuick() {
		tb.Skip("needs the normal level: " + reason)
	}
}

// SkipUnlessFull skips a test that takes minutes, except at the full level. The test also runs at
// the normal level if -run selects it, so that "go test -run NAME" works for every test.
func SkipUnlessFull(tb testing.TB, reason string) {
	tb.Helper()
	isRequested := !IsQuick() && flag.Lookup("test.run").Value.String() != ""
	if !IsFull() && !isRequested {
		tb.Skip("needs the full level: " + reason)
	}
}

// Size returns the value for the current level, such as a number of nodes or the distance between
// kill points. With the race detector, it always returns quick: the detector makes a test about ten
// times slower, and learns nothing from repeating the same scenario.
func Size[T any](quick, normal, full T) T {
	switch {
	case IsQuick(), RaceEnabled:
		return quick
	case IsFull():
		return full
	default:
		return normal
	}
}

// Sample returns sample at the quick level, and all at the other levels.
func Sample[T any](sample, all T) T {
	if IsQuick() {
		return sample
	}
	return all
}

// SampleEvery returns the first row and every nth row after it at the quick level, and all rows at
// the other levels.
func SampleEvery[T any](n int, rows []T) []T {
	var sample []T
	for i := 0; i < len(rows); i += n {
		sample = append(sample, rows[i])
	}
	return Sample(sample, rows)
}

// SampleNamed returns the named rows at the quick level, and all rows at the other levels. An
// unknown name fails the test, so that renaming a row cannot leave the sample empty.
func SampleNamed[T any](tb testing.TB, rows map[string]T, names ...string) map[string]T {
	tb.Helper()
	sample := map[string]T{}
	for _, name := range names {
		row, ok := rows[name]
		if !ok {
			tb.Fatalf("the table has no row named %q", name)
		}
		sample[name] = row
	}
	return Sample(sample, rows)
}
