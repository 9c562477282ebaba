// Package conformance has the helpers that the exported conformance suites share.
package conformance

import (
	"fmt"

	"github.com/ncnkit/lifecycle"
)

// WithPrefix returns a TB that prefixes its messages with the name of a check.
func WithPrefix(tb lifecycle.TB, name string) lifecycle.TB { return prefixedTB{tb, name} }

type prefixedTB struct {
	lifecycle.TB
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
