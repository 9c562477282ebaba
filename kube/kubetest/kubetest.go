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

// Harness holds the API under test, and setup functions for what kube.API itself cannot do.
type Harness struct {
	API kube.API
	// Node is a node that is ready and not cordoned. The suite's pods are bound to it. Its kubelet
	// must report the waiting reason ErrImageNeverPull for a pod with imagePullPolicy Never.
	Node string
	// Namespace is where the suite adds pods, budgets and ConfigMaps; "" means kubetest. API needs
	// the permissions to create, update and delete ConfigMaps there, and to create pods.
	Namespace string
	// AddPod creates a pod, which is running and ready unless its phase and conditions say
	// otherwise. The pod should terminate soon after its deletion.
	AddPod func(ctx context.Context, p kube.Pod) error
	// AddBudget creates a PodDisruptionBudget and returns once its status has been computed.
	AddBudget func(ctx context.Context, b kube.PodDisruptionBudget) error
	// Object selects an existing object. The zero query skips the check that reads objects.
	Object kube.ObjectQuery
	// Compact makes the server discard all resource versions up to now. Nil skips the check of
	// expired versions.
	Compact func()
	// Timeout limits the wait for each change to become visible, and PollInterval is how often it
	// is checked. Defaults: 10 s and 10 ms.
	Timeout, PollInterval time.Duration
}

// check is one test of a [kube.API].
type check struct {
	name string
	run  func(s *suite)
}

// Run runs all checks sequentially.
func Run(tb lifecycle.TB, h Harness) {
	tb.Helper()
	for _, c := range listChecks() {
		c.runOn(tb, h)
	}
}

// runOn runs the check. Checks can be repeated on the same cluster, because they use new names.
func (c check) runOn(tb lifecycle.TB, h Harness) {
	tb.Helper()
	h.Namespace = cmp.Or(h.Namespace, "kubetest")
	h.Timeout = cmp.Or(h.Timeout, 10*time.Second)
	h.PollInterval = cmp.Or(h.PollInterval, 10*time.Millisecond)

	c.run(&suite{TB: conformance.WithPrefix(tb, c.name), Harness: h, prefix: fmt.Sprintf("t%d", nameCounter.Add(1))})
}

// nameCounter makes the names of objects unique within the process.
var nameCounter atomic.Int64

// listChecks returns the checks in a fixed order.
func listChecks() []check {
	return []check{
		{"nodes are listed by name", testListNodes},
		{"a missing object is NotFound", testMissingObjectIsNotFound},
		{"a canceled context is an error", testCanceledContext},
		{"pods are found by namespace, node and labels", testPodQueries},
		{"pods have all fields", testPodFields},
		{"a watch reports changes in order", testWatchOrder},
		{"a watch begins at an old version", testWatchFromOldVersion},
		{"a watch reports pods that begin or cease to match", testWatchSelector},
		{"a watch ends with its caller's error", testWatchReturnsCallerError},
		{"an expired version is a GoneError", testWatchExpiredVersion},
		{"a node is patched key by key", testPatchNode},
		{"a node is created with its capacity", testCreateNode},
		{"later patches keep the time of a cordon", testPatchesKeepCordonTime},
		{"a dry run changes nothing", testDryRun},
		{"a pod is created, and reports why it waits", testCreatePod},
		{"a dry run creates no pod", testDryRunOfPodCreation},
		{"a stale patch is a Conflict", testStalePatchConflicts},
		{"a patch of taints needs a version", testPatchTaints},
		{"another UID is a Conflict", testWrongUIDConflicts},
		{"an evicted pod terminates", testEvictPod},
		{"an eviction may be repeated", testEvictionIsIdempotent},
		{"a budget blocks", testBudgetBlocksEviction},
		{"two budgets block", testOverlappingBudgetsBlock},
		{"concurrent evictions do not overrun a budget", testConcurrentEvictionsRespectBudget},
		{"finished pods are evicted despite budgets", testFinishedPodIgnoresBudget},
		{"a grace of 0 deletes at once", testDeleteWithZeroGrace},
		{"objects are read whole", testReadObjects},
		{"an object is created once and deleted by UID", testCreateAndDeleteObject},
		{"an update needs the current version", testUpdateObject},
		{"one of many concurrent updates wins", testContestedUpdate},
		{"many goroutines at once", testConcurrentCalls},
	}
}

// suite is one running check.
type suite struct {
	lifecycle.TB
	Harness
	prefix string
}

// uniqueName returns a name that only this check uses.
func (s *suite) uniqueName(n string) string { return s.prefix + "-" + n }

// createPod adds a pod with the check's label and returns it as read back from the API.
func (s *suite) createPod(name string, change ...func(*kube.Pod)) kube.Pod {
	s.Helper()
	p := kube.Pod{
		Meta: kube.Meta{
			Namespace: s.Namespace, Name: s.uniqueName(name),
			Labels: map[string]string{"check": s.prefix, "name": name},
		},
		Node: s.Node, Phase: kube.Running,
	}
	for _, f := range change {
		f(&p)
	}

	if err := s.AddPod(s.Context(), p); err != nil {
		s.Fatalf("AddPod: %v", err)
	}

	var got kube.Pod
	s.waitUntil("pod "+p.Name+" exists", func() bool {
		for _, other := range s.listPods(kube.PodQuery{Namespace: p.Namespace}).Pods {
			if other.Name == p.Name && other.Phase == p.Phase {
				got = other
			}
		}
		if got.Name == "" {
			return false
		}
		isReady, _ := got.Ready()
		return p.Phase != kube.Running || isReady
	})
	return got
}

// createBudget adds a budget for the check's pods.
func (s *suite) createBudget(name string, b kube.PodDisruptionBudget) {
	s.Helper()
	b.Meta = kube.Meta{Namespace: s.Namespace, Name: s.uniqueName(name)}
	b.Selector = &kube.Selector{MatchLabels: map[string]string{"check": s.prefix}}
	if err := s.AddBudget(s.Context(), b); err != nil {
		s.Fatalf("AddBudget: %v", err)
	}
	s.waitUntil("budget "+b.Name+" exists", func() bool { _, ok := s.findBudget(b.Name); return ok })
}

func (s *suite) findBudget(name string) (kube.PodDisruptionBudget, bool) {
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
	return kube.PodDisruptionBudget{}, false
}

// ownPodsQuery is the query for the check's own pods.
func (s *suite) ownPodsQuery() kube.PodQuery {
	return kube.PodQuery{Namespace: s.Namespace, Labels: "check=" + s.prefix}
}

func (s *suite) listPods(q kube.PodQuery) kube.PodList {
	s.Helper()
	list, err := s.API.Pods(s.Context(), q)
	if err != nil {
		s.Fatalf("Pods(%+v): %v", q, err)
	}
	return list
}

func (s *suite) getNode() kube.Node {
	s.Helper()
	n, err := s.API.Node(s.Context(), s.Node)
	if err != nil {
		s.Fatalf("Node: %v", err)
	}
	return n
}

// waitUntil polls cond, and fails the check if it is not true within the harness's Timeout.
func (s *suite) waitUntil(what string, cond func() bool) {
	s.Helper()
	for deadline := time.Now().Add(s.Timeout); !cond(); time.Sleep(s.PollInterval) {
		if time.Now().After(deadline) {
			s.Fatalf("timed out after %v waiting until %s", s.Timeout, what)
		}
	}
}

func (s *suite) assertErrorKind(what string, err error, kind lifecycle.Kind) {
	s.Helper()
	if lifecycle.KindOf(err) != kind {
		s.Errorf("%s: want an error of kind %q, got %v (%q)", what, kind, err, lifecycle.KindOf(err))
	}
}

func (s *suite) assertNoError(what string, err error) {
	s.Helper()
	if err != nil {
		s.Errorf("%s: %v", what, err)
	}
}

// assertEvictionBlocked requires that a PodDisruptionBudget blocked the eviction.
func (s *suite) assertEvictionBlocked(err error) *kube.BlockedError {
	s.Helper()
	var blocked *kube.BlockedError
	if !errors.As(err, &blocked) {
		s.Fatalf("Evict: want a BlockedError, got %v", err)
	}
	s.assertErrorKind("Evict", err, lifecycle.Precondition)
	if blocked.Message == "" {
		s.Errorf("Evict: the BlockedError has no message")
	}
	return blocked
}
