// Package conformance has what the exported conformance suites share.
package conformance

import "context"

// TB is the part of testing.TB that the suites use, so that they need not link package testing.
// Fatalf does not return.
type TB interface {
	Helper()
	Context() context.Context
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}
