package rig

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ncnkit/lifecycle/fakes"
)

// NewClusterWithViolations is [fakes.NewCluster] for a scenario that cannot avoid violating an
// invariant, for the given reason. Each expected text is part of a violation, such as "I15 broken:
// worker3". The test fails if one of them does not occur, or if any other violation does.
//
// If the test's own call is the violation, use [fakes.AllowUnsafe] or [fakes.Cluster.AllowArmed]
// instead.
func NewClusterWithViolations(t testing.TB, layout fakes.Layout, reason string, expected ...string) *fakes.Cluster {
	t.Helper()
	filter := &violationFilter{TB: t, expected: expected, missing: slices.Clone(expected)}
	t.Cleanup(func() { // runs after the cleanup of NewCluster
		for _, text := range filter.missing {
			t.Errorf("the violation %q did not occur, although %s", text, reason)
		}
	})
	return fakes.NewCluster(filter, layout)
}

// violationFilter passes on all failures except the expected ones.
type violationFilter struct {
	testing.TB
	expected, missing []string
}

func (f *violationFilter) Errorf(format string, args ...any) {
	f.Helper()
	failure := fmt.Sprintf(format, args...)
	matches := func(text string) bool { return strings.Contains(failure, text) }

	f.missing = slices.DeleteFunc(f.missing, matches)
	if !slices.ContainsFunc(f.expected, matches) {
		f.TB.Errorf("%s", failure)
	}
}
