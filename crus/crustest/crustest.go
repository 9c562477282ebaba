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
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// TB is the part of testing.TB that the suite uses. Fatalf must not return.
type TB interface {
	Helper()
	Context() context.Context
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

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

func requireNoError(tb TB, what string, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatalf("%s: %v", what, err)
	}
}

func assertErrorKind(tb TB, what string, err error, kind lifecycle.Kind) {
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
		requireNoError(tb, what, err)
		slices.Sort(got)
		if !slices.Equal(got, slices.Sorted(slices.Values(xnames))) {
			tb.Errorf("%s: want the members %v, got %v", what, xnames, got)
		}
	}
	a, b, c := s.Nodes[0], s.Nodes[1], s.Nodes[2]
	want("at first")
	requireNoError(tb, "add two", g.Add(ctx, s.Group, []string{a, b}))
	want("add two", a, b)
	requireNoError(tb, "add one of them again", g.Add(ctx, s.Group, []string{b, c}))
	want("add one of them again", a, b, c)
	requireNoError(tb, "remove two", g.Remove(ctx, s.Group, []string{a, b}))
	want("remove two", c)
	requireNoError(tb, "remove one of them again", g.Remove(ctx, s.Group, []string{b, c}))
	want("remove one of them again")

	_, err := g.Members(ctx, "no-such-group")
	assertErrorKind(tb, "members of an unknown group", err, lifecycle.NotFound)
	assertErrorKind(tb, "add to an unknown group", g.Add(ctx, "no-such-group", []string{a}), lifecycle.NotFound)
	assertErrorKind(tb, "remove from an unknown group", g.Remove(ctx, "no-such-group", []string{a}), lifecycle.NotFound)
}

// WLM checks an implementation of [crus.WLM]. The nodes are in service afterwards.
func WLM(tb TB, w crus.WLM, s Site) {
	tb.Helper()
	if s.StartJob == nil {
		tb.Fatalf("cannot check that a node with a job is reported as busy; set Site.StartJob")
	}

	ctx := tb.Context()
	// soon waits until every node satisfies as, because a workload manager may take a moment to
	// apply a change.
	soon := func(what string, xnames []string, as func(crus.Node) bool) {
		tb.Helper()
		err := lifecycle.Wait(ctx, what, s.PollInterval, s.Timeout, func(ctx context.Context) (bool, string, error) {
			nodes, err := w.NodeStates(ctx, xnames)
			if err == nil && len(nodes) != len(xnames) {
				err = lifecycle.Internal.Errorf("want %d nodes, got %d", len(xnames), len(nodes))
			}
			for i, n := range nodes {
				if n.Name != xnames[i] {
					return false, "", lifecycle.Internal.Errorf(
						"want the order of the xnames, got %s in the place of %s", n.Name, xnames[i])
				}
			}
			return !slices.ContainsFunc(nodes, func(n crus.Node) bool { return !as(n) }), fmt.Sprintf("%+v", nodes), err
		})
		requireNoError(tb, what, err)
	}
	free := func(n crus.Node) bool { return n.AcceptsJobs() && n.Idle && n.Reason == "" && !n.Booted.IsZero() }
	a, b := s.Nodes[0], s.Nodes[1]
	both, turned := []string{a, b}, []string{b, a}
	soon("at first", both, free)
	settings, err := w.Settings(ctx)
	requireNoError(tb, "settings", err)
	if !settings.MayChangeNodes {
		tb.Fatalf("settings: want a user who may change nodes, got %+v", settings)
	}
	requireNoError(tb, "drain", w.Drain(ctx, both, "crustest one"))
	soon("drain", turned, func(n crus.Node) bool {
		return n.Responding && n.Idle && n.Drained && n.Reason == "crustest one" && n.ReasonTime.After(n.Booted)
	})
	requireNoError(tb, "drain again", w.Drain(ctx, []string{a}, "crustest two"))
	soon("drain again", []string{a}, func(n crus.Node) bool { return n.Drained && n.Reason == "crustest two" })
	requireNoError(tb, "resume one", w.Resume(ctx, []string{b}))
	soon("resume one", []string{b}, free)
	requireNoError(tb, "resume both, of which one is in service", w.Resume(ctx, both))
	soon("resume both", both, free)
	requireNoError(tb, "resume both again", w.Resume(ctx, both))
	requireNoError(tb, "drain to undrain", w.Drain(ctx, []string{a}, "crustest"))
	requireNoError(tb, "undrain both, of which one is in service", w.Undrain(ctx, both))
	soon("undrain", both, free)
	requireNoError(tb, "fail", w.Fail(ctx, both, "crustest three"))
	soon("fail", both, func(n crus.Node) bool { return n.Drained && n.Reason == "crustest three" })
	requireNoError(tb, "resume after fail", w.Resume(ctx, both))
	soon("resume after fail", both, free)

	const unknown = "x9999c7s7b1n1"
	nodes, err := w.NodeStates(ctx, []string{a, unknown})
	requireNoError(tb, "an unknown node", err)
	if len(nodes) != 2 || nodes[0].State == "" || nodes[1].State != "" || nodes[1].Idle {
		tb.Errorf("an unknown node: want it without a State, and not idle, got %+v", nodes)
	}
	assertErrorKind(tb, "drain an unknown node", w.Drain(ctx, []string{unknown}, "crustest"), lifecycle.NotFound)
	if _, err = w.PartitionNodes(ctx, "no-such-partition"); err == nil {
		tb.Errorf("an unknown partition: want an error")
	}
	nodes, err = w.NodeStates(ctx, nil)
	if err != nil || len(nodes) != 0 || w.Drain(ctx, nil, "crustest") != nil {
		tb.Errorf("no nodes: want nothing to be done, got %v, %v", nodes, err)
	}
	soon("drain no nodes", s.Nodes, free)

	// A session reboots a node as soon as it is drained and idle.
	requireNoError(tb, "start a job", s.StartJob(a))
	soon("a node with a job to be busy", []string{a}, func(n crus.Node) bool { return n.Busy && !n.Idle })
	requireNoError(tb, "drain a busy node", w.Drain(ctx, []string{a}, "crustest"))
	var drained crus.Node
	soon("drain a busy node", []string{a}, func(n crus.Node) bool { drained = n; return n.Drained })
	if drained.Idle || !drained.Busy {
		tb.Errorf("a drained node with a job: want it busy and not idle, got %+v", drained)
	}
	soon("the end of the job", []string{a}, func(n crus.Node) bool { return n.Idle && !n.Busy })
	requireNoError(tb, "resume after the job", w.Resume(ctx, []string{a}))
	soon("resume after the job", s.Nodes, free)
}

// Boot checks an implementation of [crus.Boot]. It reboots exactly two of the nodes, so drain them
// first.
func Boot(tb TB, b crus.Boot, s Site) {
	tb.Helper()
	if s.BootID == nil {
		tb.Fatalf("cannot check which nodes reboot; set Site.BootID")
	}
	before := map[string]string{}
	for _, node := range s.Nodes {
		id, err := s.BootID(node)
		requireNoError(tb, "the boot ID of "+node, err)
		before[node] = id
	}

	began := time.Now()
	requestTwoReboots(tb, b, s)
	for _, node := range s.Nodes[:2] {
		err := lifecycle.Wait(tb.Context(), "a new boot of "+node, s.PollInterval, s.Timeout,
			func(context.Context) (bool, string, error) {
				id, err := s.BootID(node)
				if err != nil {
					return false, "", lifecycle.Unavailable.Errorf("%w", err)
				}
				return id != before[node], "its boot ID is unchanged", nil
			})
		requireNoError(tb, "a node that was requested", err)
	}

	// A node that is rebooted by mistake may be slower than the requested ones.
	requireNoError(tb, "watch the other nodes", clock.Sleep(tb.Context(), time.Since(began)))
	for _, node := range s.Nodes[2:] {
		id, err := s.BootID(node)
		requireNoError(tb, "the boot ID of "+node+", which was not requested", err)
		if id != before[node] {
			tb.Errorf("%s has rebooted, although it was not requested", node)
		}
	}
}

// requestTwoReboots reboots the first two nodes, and checks what the service reports about them.
func requestTwoReboots(tb TB, b crus.Boot, s Site) {
	tb.Helper()
	ctx := tb.Context()
	requireNoError(tb, "a template", b.CheckCanBoot(ctx, s.Template, s.Nodes))
	assertErrorKind(tb, "an unknown template", b.CheckCanBoot(ctx, "no-such-template", s.Nodes), lifecycle.NotFound)
	id, three := fmt.Sprintf("crustest-%d", time.Now().UnixNano()), s.Nodes[:3]
	states := func(id string) (all []crus.BootState) {
		tb.Helper()
		statuses, err := b.Status(ctx, id, three)
		requireNoError(tb, "status", err)
		for _, status := range statuses {
			all = append(all, status.State)
		}
		return all
	}
	want := func(what, id string, wanted ...crus.BootState) {
		tb.Helper()
		if got := states(id); !slices.Equal(got, wanted) {
			tb.Errorf("%s: want the states %q, got %q", what, wanted, got)
		}
	}
	requireNoError(tb, "cancel an unknown request", b.Cancel(ctx, id, three))
	assertErrorKind(tb, "reboot no nodes", b.Start(ctx, id, s.Template, nil), lifecycle.Invalid)
	want("at first", id, crus.BootNone, crus.BootNone, crus.BootNone)

	requireNoError(tb, "start", b.Start(ctx, id, s.Template, three[:1]))
	requireNoError(tb, "start another node", b.Start(ctx, id, s.Template, three[1:2]))
	if got := states(id); slices.Contains(got[:2], crus.BootNone) {
		tb.Errorf("right after the start: want the request to be known, got %q", got)
	}
	requireNoError(tb, "the reboot",
		lifecycle.Wait(ctx, "the reboot", s.PollInterval, s.Timeout, func(context.Context) (bool, string, error) {
			return !slices.Contains(states(id), crus.BootRunning), "running", nil
		}))
	want("after the reboot", id, crus.BootDone, crus.BootDone, crus.BootNone)
	want("another request", id+"0", crus.BootNone, crus.BootNone, crus.BootNone)
	requireNoError(tb, "cancel after the end", b.Cancel(ctx, id, three))
	want("cancel after the end", id, crus.BootDone, crus.BootDone, crus.BootNone)
}
