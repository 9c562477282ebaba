// Package crustest provides conformance tests for implementations of the crus transports: [Groups],
// [Boot] and [WLM].
//
//	func TestConformance(t *testing.T) {
//		crustest.Groups(t, mine.New(…), crustest.Site{Nodes: xnames, Group: "empty", …})
//	}
//
// Each test takes a small interface instead of a *testing.T, so that a command can run it against
// real services, using nodes that may be rebooted.
package crustest

import (
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
)

// Site describes the resources that the tests may use.
type Site struct {
	Nodes        []string      // xnames of at least 3 nodes that are idle, in service, and may be rebooted
	Group        string        // an empty group
	Template     string        // a boot template that covers all of the nodes
	PollInterval time.Duration // polling interval
	Timeout      time.Duration // how long to wait for a reboot, or for a job to end

	// BootID returns a value that changes with each boot of a node, such as its
	// /proc/sys/kernel/random/boot_id, or an error while the node is down. It must not ask the
	// service under test. [Boot] requires it.
	BootID func(node string) (string, error)
	// StartJob submits a job to a node. The job must still run when the suite has drained the node
	// a few calls later, and must end within Timeout. [WLM] requires it.
	StartJob func(node string) error
}

func requireNoError(tb lifecycle.TB, what string, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatalf("%s: %v", what, err)
	}
}

func assertErrorKind(tb lifecycle.TB, what string, err error, kind lifecycle.Kind) {
	tb.Helper()
	if lifecycle.KindOf(err) != kind {
		tb.Errorf("%s: want an error of kind %q, got %v", what, kind, err)
	}
}

// Groups checks an implementation of [crus.Groups]. The group is empty again afterwards.
func Groups(tb lifecycle.TB, g crus.Groups, s Site) {
	tb.Helper()
	ctx := tb.Context()

	assertMembers := func(what string, xnames ...string) {
		tb.Helper()
		got, err := g.Members(ctx, s.Group)
		requireNoError(tb, what, err)
		slices.Sort(got)
		if !slices.Equal(got, slices.Sorted(slices.Values(xnames))) {
			tb.Errorf("%s: want the members %v, got %v", what, xnames, got)
		}
	}
	a, b, c := s.Nodes[0], s.Nodes[1], s.Nodes[2]

	assertMembers("at first")
	requireNoError(tb, "add two", g.Add(ctx, s.Group, []string{a, b}))
	assertMembers("add two", a, b)
	requireNoError(tb, "add one of them again", g.Add(ctx, s.Group, []string{b, c}))
	assertMembers("add one of them again", a, b, c)
	requireNoError(tb, "remove two", g.Remove(ctx, s.Group, []string{a, b}))
	assertMembers("remove two", c)
	requireNoError(tb, "remove one of them again", g.Remove(ctx, s.Group, []string{b, c}))
	assertMembers("remove one of them again")

	_, err := g.Members(ctx, "no-such-group")
	assertErrorKind(tb, "members of an unknown group", err, lifecycle.NotFound)
	assertErrorKind(tb, "add to an unknown group", g.Add(ctx, "no-such-group", []string{a}), lifecycle.NotFound)
	assertErrorKind(tb, "remove from an unknown group", g.Remove(ctx, "no-such-group", []string{a}), lifecycle.NotFound)
}
