// Package crustest tests implementations of the transports of package crus: [Groups], [Boot] and [WLM].
//
//	func TestConformance(t *testing.T) {
//		crustest.Groups(t, mine.New(…), crustest.Site{Nodes: xnames, Group: "empty", …})
//	}
//
// Each takes a small interface instead of a *testing.T, so that a command can run it against real services, on nodes that may be
// rebooted.
package crustest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/internal/conformance"
)

// TB is the part of testing.TB that the suite uses: Helper, Context, Errorf and Fatalf.
type TB = conformance.TB

// Site is what the suites use of a site. A Site is a plain value.
type Site struct {
	Nodes    []string      // xnames of at least 3 nodes that are idle, in service, and may be rebooted
	Group    string        // an empty group
	Template string        // a boot template of all of the nodes
	Poll     time.Duration // polling interval
	Timeout  time.Duration // for a reboot to end
}

func fatal(tb TB, what string, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatalf("%s: %v", what, err)
	}
}

func wantKind(tb TB, what string, err error, kind lifecycle.Kind) {
	tb.Helper()
	if lifecycle.KindOf(err) != kind {
		tb.Errorf("%s: want an error of kind %q, got %v", what, kind, err)
	}
}

// Groups checks an implementation of [crus.Groups]. The group is empty again afterwards.
func Groups(tb TB, g crus.Groups, s Site) {
	tb.Helper()
	ctx := tb.Context()
	want := func(what string, xnames ...string) {
		tb.Helper()
		got, err := g.Members(ctx, s.Group)
		fatal(tb, what, err)
		slices.Sort(got)
		if !slices.Equal(got, slices.Sorted(slices.Values(xnames))) {
			tb.Errorf("%s: want the members %v, got %v", what, xnames, got)
		}
	}
	a, b, c := s.Nodes[0], s.Nodes[1], s.Nodes[2]
	want("at first")
	fatal(tb, "add two", g.Add(ctx, s.Group, []string{a, b}))
	want("add two", a, b)
	fatal(tb, "add one of them again", g.Add(ctx, s.Group, []string{b, c}))
	want("add one of them again", a, b, c)
	fatal(tb, "remove two", g.Remove(ctx, s.Group, []string{a, b}))
	want("remove two", c)
	fatal(tb, "remove one of them again", g.Remove(ctx, s.Group, []string{b, c}))
	want("remove one of them again")

	_, err := g.Members(ctx, "no-such-group")
	wantKind(tb, "members of an unknown group", err, lifecycle.NotFound)
	wantKind(tb, "add to an unknown group", g.Add(ctx, "no-such-group", []string{a}), lifecycle.NotFound)
	wantKind(tb, "remove from an unknown group", g.Remove(ctx, "no-such-group", []string{a}), lifecycle.NotFound)
}

// WLM checks an implementation of [crus.WLM]. The nodes are in service afterwards.
func WLM(tb TB, w crus.WLM, s Site) {
	tb.Helper()
	ctx := tb.Context()
	// soon waits until all nodes are as wanted: a workload manager may need a moment.
	soon := func(what string, xnames []string, as func(crus.Node) bool) {
		tb.Helper()
		err := lifecycle.Wait(ctx, what, s.Poll, s.Timeout, func(ctx context.Context) (bool, string, error) {
			nodes, err := w.Nodes(ctx, xnames)
			if err == nil && len(nodes) != len(xnames) {
				err = lifecycle.Errorf(lifecycle.Internal, "", "", "want %d nodes, got %d", len(xnames), len(nodes))
			}
			for i, n := range nodes {
				if n.XName != xnames[i] {
					return false, "", lifecycle.Errorf(lifecycle.Internal, "", "", "want the order of the xnames, got %s in the place of %s", n.XName, xnames[i])
				}
			}
			return !slices.ContainsFunc(nodes, func(n crus.Node) bool { return !as(n) }), fmt.Sprintf("%+v", nodes), err
		})
		fatal(tb, what, err)
	}
	free := func(n crus.Node) bool { return n.Ready && n.Idle && !n.Drained && n.Reason == "" && !n.Booted.IsZero() }
	a, b := s.Nodes[0], s.Nodes[1]
	both, turned := []string{a, b}, []string{b, a}
	soon("at first", both, free)
	fatal(tb, "drain", w.Drain(ctx, both, "crustest one"))
	soon("drain", turned, func(n crus.Node) bool { return n.Ready && n.Idle && n.Drained && n.Reason == "crustest one" })
	fatal(tb, "drain again", w.Drain(ctx, []string{a}, "crustest two"))
	soon("drain again", []string{a}, func(n crus.Node) bool { return n.Drained && n.Reason == "crustest two" })
	fatal(tb, "resume one", w.Resume(ctx, []string{b}))
	soon("resume one", []string{b}, free)
	fatal(tb, "resume both, of which one is in service", w.Resume(ctx, both))
	soon("resume both", both, free)
	fatal(tb, "resume both again", w.Resume(ctx, both))
	fatal(tb, "fail", w.Fail(ctx, both, "crustest three"))
	soon("fail", both, func(n crus.Node) bool { return n.Drained && n.Reason == "crustest three" })
	fatal(tb, "resume after fail", w.Resume(ctx, both))
	soon("resume after fail", both, free)

	const unknown = "x9999c7s7b1n1"
	nodes, err := w.Nodes(ctx, []string{a, unknown})
	fatal(tb, "an unknown node", err)
	if len(nodes) != 2 || nodes[0].State == "" || nodes[1].State != "" || nodes[1].Idle {
		tb.Errorf("an unknown node: want it without a State, and not idle, got %+v", nodes)
	}
	wantKind(tb, "drain an unknown node", w.Drain(ctx, []string{unknown}, "crustest"), lifecycle.NotFound)
	nodes, err = w.Nodes(ctx, nil)
	if err != nil || len(nodes) != 0 || w.Drain(ctx, nil, "crustest") != nil {
		tb.Errorf("no nodes: want nothing to be done, got %v, %v", nodes, err)
	}
	soon("drain no nodes", s.Nodes, free)
}

// Boot checks an implementation of [crus.Boot]. Two of the nodes are rebooted, and no other.
func Boot(tb TB, b crus.Boot, s Site) {
	tb.Helper()
	ctx := tb.Context()
	fatal(tb, "a template", b.Template(ctx, s.Template))
	wantKind(tb, "an unknown template", b.Template(ctx, "no-such-template"), lifecycle.NotFound)
	name := fmt.Sprintf("crustest-%d", time.Now().UnixNano())
	_, err := b.Look(ctx, name)
	wantKind(tb, "an unknown reboot", err, lifecycle.NotFound)
	wantKind(tb, "reboot no nodes", b.Start(ctx, name, s.Template, nil), lifecycle.Invalid)
	_, err = b.Look(ctx, name)
	wantKind(tb, "reboot no nodes, and look", err, lifecycle.NotFound)

	two := slices.Sorted(slices.Values(s.Nodes[:2]))
	fatal(tb, "start", b.Start(ctx, name, s.Template, two))
	fatal(tb, "start again, with other nodes", b.Start(ctx, name, s.Template, s.Nodes[2:3]))
	began, err := b.Look(ctx, name)
	fatal(tb, "look", err)
	if began.Ended || len(began.Booted) > 0 || time.Since(began.Since).Abs() > time.Minute {
		tb.Errorf("look at the beginning: want a reboot that began now, and no node that has booted, got %+v", began)
	}
	var r crus.Reboot
	fatal(tb, "the reboot", lifecycle.Wait(ctx, "the reboot", s.Poll, s.Timeout, func(ctx context.Context) (_ bool, _ string, err error) {
		r, err = b.Look(ctx, name)
		return r.Ended, fmt.Sprintf("%+v", r), err
	}))
	slices.Sort(r.Booted)
	if !slices.Equal(r.Booted, two) || len(r.Failed) > 0 || !r.Since.Equal(began.Since) {
		tb.Errorf("the reboot has ended: want %v booted, got %+v", two, r)
	}
	fatal(tb, "start after the end", b.Start(ctx, name, s.Template, two))
	if r, err = b.Look(ctx, name); err != nil || !r.Ended {
		tb.Errorf("start after the end: want nothing to happen, got %+v, %v", r, err)
	}
}
