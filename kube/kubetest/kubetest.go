package kubetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/conformance"
	"github.com/ncnkit/lifecycle/kube"
)

// TB is the part of testing.TB that the suite uses: Helper, Context, Errorf and Fatalf.
type TB = conformance.TB

// Harness is the API under test, with functions for actions that the API lacks.
type Harness struct {
	API kube.API
	// Node is a node that is ready and not cordoned. The suite's pods are bound to it.
	Node string
	// Namespace is where the suite adds pods and budgets; "" means kubetest.
	Namespace string
	// AddPod makes a pod, which runs and is ready unless its phase and conditions are set otherwise. The pod should end soon
	// after its deletion.
	AddPod func(ctx context.Context, p kube.Pod) error
	// AddBudget makes a disruption budget, whose status is known when it returns.
	AddBudget func(ctx context.Context, b kube.Budget) error
	// Object selects an existing object; the zero query leaves this test out.
	Object kube.ObjectQuery
	// Forget makes the server drop all versions up to now; nil leaves this test out.
	Forget func()
	// Wait is the time limit for effects, and Poll the polling interval. Defaults: 10 s and 10 ms.
	Wait, Poll time.Duration
}

// Check is one test of a [kube.API].
type Check struct {
	Name string
	run  func(s *suite)
}

// Run runs all checks, one after the other.
func Run(tb TB, h Harness) {
	tb.Helper()
	for _, c := range Checks() {
		c.Run(tb, h)
	}
}

// Run runs the check. Checks can be repeated on the same cluster, because they use new names.
func (c Check) Run(tb TB, h Harness) {
	tb.Helper()
	h.Namespace = cmp.Or(h.Namespace, "kubetest")
	h.Wait, h.Poll = cmp.Or(h.Wait, 10*time.Second), cmp.Or(h.Poll, 10*time.Millisecond)
	c.run(&suite{conformance.Named(tb, c.Name), h, fmt.Sprintf("t%d", added.Add(1))})
}

// added makes the names of objects unique within the process.
var added atomic.Int64

// Checks returns the checks in a fixed order.
func Checks() []Check {
	return []Check{
		{"nodes are listed by name", nodes},
		{"a missing object is NotFound", notFound},
		{"a canceled context is an error", canceled},
		{"pods are found by namespace, node and labels", queries},
		{"pods have all fields", podFields},
		{"a watch reports changes in order", watchOrder},
		{"a watch begins at an old version", watchOld},
		{"a watch reports pods that begin or cease to match", watchSelector},
		{"a watch ends with its caller's error", watchCaller},
		{"a forgotten version is gone", watchGone},
		{"a node is patched key by key", patchNode},
		{"a stale patch is a Conflict", patchStale},
		{"a patch of taints needs a version", patchTaints},
		{"another UID is a Conflict", otherUID},
		{"an evicted pod goes", evict},
		{"an eviction may be repeated", evictTwice},
		{"a budget blocks", budgetBlocks},
		{"two budgets block", budgetsOverlap},
		{"concurrent evictions do not overrun a budget", budgetHolds},
		{"finished pods are evicted past budgets", finished},
		{"a grace of 0 deletes at once", deleteNow},
		{"objects are read whole", objects},
		{"an object is created once and deleted by UID", createAndDelete},
		{"a contested lock has one holder", contestedLock},
		{"many goroutines at once", concurrent},
	}
}

// suite is one running check.
type suite struct {
	TB
	Harness
	prefix string
}

// name returns a name that only this check uses.
func (s *suite) name(n string) string { return s.prefix + "-" + n }

// pod adds a pod with the check's label, and returns it as the API does.
func (s *suite) pod(name string, change ...func(*kube.Pod)) kube.Pod {
	s.Helper()
	p := kube.Pod{
		Meta: kube.Meta{Namespace: s.Namespace, Name: s.name(name), Labels: map[string]string{"check": s.prefix, "name": name}},
		Node: s.Node, Phase: kube.Running,
	}
	for _, f := range change {
		f(&p)
	}
	if err := s.AddPod(s.Context(), p); err != nil {
		s.Fatalf("AddPod: %v", err)
	}
	var got kube.Pod
	s.until("pod "+p.Name+" is there", func() bool {
		for _, other := range s.pods(kube.PodQuery{Namespace: p.Namespace}).Pods {
			if other.Name == p.Name && other.Phase == p.Phase {
				got = other
			}
		}
		return got.Name != "" && (p.Phase != kube.Running || isReady(got))
	})
	return got
}

func isReady(p kube.Pod) bool { ok, _ := p.Ready(); return ok }

// budget adds a budget for the check's pods.
func (s *suite) budget(name string, b kube.Budget) {
	s.Helper()
	b.Meta = kube.Meta{Namespace: s.Namespace, Name: s.name(name)}
	b.Selector = &kube.Selector{MatchLabels: map[string]string{"check": s.prefix}}
	if err := s.AddBudget(s.Context(), b); err != nil {
		s.Fatalf("AddBudget: %v", err)
	}
	s.until("budget "+b.Name+" is there", func() bool { _, ok := s.findBudget(b.Name); return ok })
}

func (s *suite) findBudget(name string) (kube.Budget, bool) {
	s.Helper()
	all, err := s.API.Budgets(s.Context(), s.Namespace)
	if err != nil {
		s.Fatalf("Budgets: %v", err)
	}
	for _, b := range all {
		if b.Name == name {
			return b, true
		}
	}
	return kube.Budget{}, false
}

// mine is the query for the check's own pods.
func (s *suite) mine() kube.PodQuery {
	return kube.PodQuery{Namespace: s.Namespace, Labels: "check=" + s.prefix}
}

func (s *suite) pods(q kube.PodQuery) kube.PodList {
	s.Helper()
	list, err := s.API.Pods(s.Context(), q)
	if err != nil {
		s.Fatalf("Pods(%+v): %v", q, err)
	}
	return list
}

func (s *suite) node() kube.Node {
	s.Helper()
	n, err := s.API.Node(s.Context(), s.Node)
	if err != nil {
		s.Fatalf("Node: %v", err)
	}
	return n
}

// until waits for cond.
func (s *suite) until(what string, cond func() bool) {
	s.Helper()
	for deadline := time.Now().Add(s.Wait); !cond(); time.Sleep(s.Poll) {
		if time.Now().After(deadline) {
			s.Fatalf("after %v it is not so that %s", s.Wait, what)
		}
	}
}

func (s *suite) kind(what string, err error, kind lifecycle.Kind) {
	s.Helper()
	if lifecycle.KindOf(err) != kind {
		s.Errorf("%s: want an error of kind %q, got %v (%q)", what, kind, err, lifecycle.KindOf(err))
	}
}

func (s *suite) ok(what string, err error) {
	s.Helper()
	if err != nil {
		s.Errorf("%s: %v", what, err)
	}
}

// isBlocked requires a refusal because of budgets.
func (s *suite) isBlocked(err error) *kube.BlockedError {
	s.Helper()
	var blocked *kube.BlockedError
	if !errors.As(err, &blocked) {
		s.Fatalf("Evict: want a BlockedError, got %v", err)
	}
	s.kind("Evict", err, lifecycle.Precondition)
	if blocked.Message == "" {
		s.Errorf("Evict: the refusal says nothing")
	}
	return blocked
}
