// Package conformance has the helpers that the exported conformance suites share.
package conformance

import (
	"context"
	"fmt"
)

// TB is the part of testing.TB that the suites use, so that they need not link package testing.
// Fatalf does not return.
type TB interface {
	Helper()
	Context() context.Context
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// WithPrefix returns a TB that prefixes its messages with the name of a check.
func WithPrefix(tb TB, name string) TB { return prefixedTB{tb, name} }

type prefixedTB struct {
	TB
	name string
}

func (t prefixedTB) Errorf(format string, args ...any) {
	t.Helper()
	t.TB.Errorf("%s: %s", t.name, fmt.Sprintf(format, args...))
}

func (t prefixedTB) Fatalf(format string, args ...any) {
	t.Helper()
	t.TB.Fatalf("%s: %s", t.name, fmt.Sprintf(format, args...))
}
