//go:build !race

package level

// RaceEnabled reports whether the tests were built with the race detector.
const RaceEnabled = false
