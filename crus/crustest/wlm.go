package crustest

import (
	"context"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
)

// WLM checks an implementation of [crus.WLM]. The nodes are in service afterwards.
func WLM(tb lifecycle.TB, w crus.WLM, s Site) {
	tb.Helper()
	if s.StartJob == nil {
		tb.Fatalf("cannot check that a node with a job is reported as busy; set Site.StartJob")
	}

	suite := wlmSuite{tb: tb, wlm: w, site: s}
	suite.requireUsableSite()
	suite.testStateChanges()
	suite.testUnknownAndNoNodes()
	suite.testBusyNode()
}

// wlmSuite holds the stages of [WLM]. Each stage leaves the nodes in service.
type wlmSuite struct {
	tb   lifecycle.TB
	wlm  crus.WLM
	site Site
}

// awaitNodes waits until every node satisfies isExpected, because a workload manager may take a
// moment to apply a change.
func (s wlmSuite) awaitNodes(what string, xnames []string, isExpected func(crus.Node) bool) {
	s.tb.Helper()
	poll := func(ctx context.Context) (bool, string, error) {
		nodes, err := s.wlm.NodeStates(ctx, xnames)
		if err == nil && len(nodes) != len(xnames) {
			err = lifecycle.Internal.Errorf("want %d nodes, got %d", len(xnames), len(nodes))
		}
		for i, n := range nodes {
			if n.Name != xnames[i] {
				return false, "", lifecycle.Internal.Errorf(
					"want the order of the xnames, got %s in the place of %s", n.Name, xnames[i])
			}
		}

		isPending := slices.ContainsFunc(nodes, func(n crus.Node) bool { return !isExpected(n) })
		return !isPending, fmt.Sprintf("%+v", nodes), err
	}
	requireNoError(s.tb, what, lifecycle.Wait(s.tb.Context(), what, s.site.PollInterval, s.site.Timeout, poll))
}

func isFree(n crus.Node) bool {
	return n.AcceptsJobs() && n.Idle && n.Reason == "" && !n.Booted.IsZero()
}

func (s wlmSuite) requireUsableSite() {
	s.tb.Helper()
	ctx := s.tb.Context()
	s.awaitNodes("at first", []string{s.site.Nodes[0], s.site.Nodes[1]}, isFree)

	settings, err := s.wlm.Settings(ctx)
	requireNoError(s.tb, "settings", err)
	if !settings.MayChangeNodes {
		s.tb.Fatalf("settings: want a user who may change nodes, got %+v", settings)
	}
}

func (s wlmSuite) testStateChanges() {
	s.tb.Helper()
	ctx := s.tb.Context()
	a, b := s.site.Nodes[0], s.site.Nodes[1]
	both, reversed := []string{a, b}, []string{b, a}

	requireNoError(s.tb, "drain", s.wlm.Drain(ctx, both, "crustest one"))
	s.awaitNodes("drain", reversed, func(n crus.Node) bool {
		return n.Responding && n.Idle && n.Drained && n.Reason == "crustest one" && n.ReasonTime.After(n.Booted)
	})
	requireNoError(s.tb, "drain again", s.wlm.Drain(ctx, []string{a}, "crustest two"))
	s.awaitNodes("drain again", []string{a}, func(n crus.Node) bool { return n.Drained && n.Reason == "crustest two" })

	requireNoError(s.tb, "resume one", s.wlm.Resume(ctx, []string{b}))
	s.awaitNodes("resume one", []string{b}, isFree)
	requireNoError(s.tb, "resume both, of which one is in service", s.wlm.Resume(ctx, both))
	s.awaitNodes("resume both", both, isFree)
	requireNoError(s.tb, "resume both again", s.wlm.Resume(ctx, both))

	requireNoError(s.tb, "drain to undrain", s.wlm.Drain(ctx, []string{a}, "crustest"))
	requireNoError(s.tb, "undrain both, of which one is in service", s.wlm.Undrain(ctx, both))
	s.awaitNodes("undrain", both, isFree)

	requireNoError(s.tb, "fail", s.wlm.Fail(ctx, both, "crustest three"))
	s.awaitNodes("fail", both, func(n crus.Node) bool { return n.Drained && n.Reason == "crustest three" })
	requireNoError(s.tb, "resume after fail", s.wlm.Resume(ctx, both))
	s.awaitNodes("resume after fail", both, isFree)
}

func (s wlmSuite) testUnknownAndNoNodes() {
	s.tb.Helper()
	ctx := s.tb.Context()
	a := s.site.Nodes[0]

	const unknown = "x9999c7s7b1n1"
	nodes, err := s.wlm.NodeStates(ctx, []string{a, unknown})
	requireNoError(s.tb, "an unknown node", err)
	if len(nodes) != 2 || nodes[0].State == "" || nodes[1].State != "" || nodes[1].Idle {
		s.tb.Errorf("an unknown node: want it without a State, and not idle, got %+v", nodes)
	}
	assertErrorKind(s.tb, "drain an unknown node", s.wlm.Drain(ctx, []string{unknown}, "crustest"), lifecycle.NotFound)

	if _, err = s.wlm.PartitionNodes(ctx, "no-such-partition"); err == nil {
		s.tb.Errorf("an unknown partition: want an error")
	}

	nodes, err = s.wlm.NodeStates(ctx, nil)
	if err != nil || len(nodes) != 0 || s.wlm.Drain(ctx, nil, "crustest") != nil {
		s.tb.Errorf("no nodes: want nothing to be done, got %v, %v", nodes, err)
	}
	s.awaitNodes("drain no nodes", s.site.Nodes, isFree)
}

// testBusyNode checks that a node with a job is never idle, because a session reboots a node as
// soon as it is drained and idle.
func (s wlmSuite) testBusyNode() {
	s.tb.Helper()
	ctx := s.tb.Context()
	a := s.site.Nodes[0]

	requireNoError(s.tb, "start a job", s.site.StartJob(a))
	s.awaitNodes("a node with a job to be busy", []string{a}, func(n crus.Node) bool { return n.Busy && !n.Idle })

	requireNoError(s.tb, "drain a busy node", s.wlm.Drain(ctx, []string{a}, "crustest"))
	var drained crus.Node
	s.awaitNodes("drain a busy node", []string{a}, func(n crus.Node) bool { drained = n; return n.Drained })
	if drained.Idle || !drained.Busy {
		s.tb.Errorf("a drained node with a job: want it busy and not idle, got %+v", drained)
	}

	s.awaitNodes("the end of the job", []string{a}, func(n crus.Node) bool { return n.Idle && !n.Busy })
	requireNoError(s.tb, "resume after the job", s.wlm.Resume(ctx, []string{a}))
	s.awaitNodes("resume after the job", s.site.Nodes, isFree)
}
