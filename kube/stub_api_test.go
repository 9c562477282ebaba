package kube_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

const (
	testNode      = "ncn-w001"                        // the node that the tests drain
	cordonMarkKey = "lifecycle.ncnkit.io/cordoned-by" // the annotation that names a cordon's owner
)

// stubAPI is a small API server for the tests of this package, with one kubelet per node. Pods end
// some time after their eviction.
type stubAPI struct {
	kube.ObjectWriter // not used

	mu      sync.Mutex
	version int
	oldest  int // watches from before that are refused
	nodes   map[string]*kube.Node
	pods    map[string]*kube.Pod // by namespace/name
	budgets []kube.PodDisruptionBudget
	history []stubChange
	wake    chan struct{} // closed at every change
	cut     chan struct{} // closed to end all watches

	// What the server has observed.
	calls           []string // such as "evict shop/a", in order
	forceDeleted    []string // pods that were deleted with a grace period of 0
	activeEvictions int
	peakEvictions   int

	// How the server behaves.
	latency         time.Duration                    // of each eviction
	terminationTime time.Duration                    // from a pod's eviction to its removal
	isKubeletDown   bool                             // pods never finish terminating
	dropsEvents     bool                             // watches report nothing
	before          func(verb, name string) error    // fails a call before it takes effect
	after           func(verb, name string) error    // fails a call after it has taken effect
	onEvict         func(p *kube.Pod) (handled bool) // called with mu held
	slots           chan struct{}                    // of a limitedAPI
}

type stubChange struct {
	version int
	change  kube.PodChange
}

func newStubAPI(nodes ...string) *stubAPI {
	if len(nodes) == 0 {
		nodes = []string{testNode}
	}
	api := &stubAPI{
		nodes: map[string]*kube.Node{}, pods: map[string]*kube.Pod{}, wake: make(chan struct{}),
		cut: make(chan struct{}), terminationTime: time.Second,
	}
	for _, n := range nodes {
		api.nodes[n] = &kube.Node{
			Meta: kube.Meta{Name: n, UID: "uid-" + n, Version: "1"}, Conditions: readyCondition("True"),
			BootID: "boot-1",
		}
	}
	return api
}

func readyCondition(status string) []kube.Condition {
	return []kube.Condition{{Type: "Ready", Status: status, Reason: "Kubelet", Message: "says so"}}
}

// newTestPod makes a running, ready pod on the node. owner is "ReplicaSet/web", or "" for none.
func newTestPod(name, owner string, more ...func(*kube.Pod)) kube.Pod {
	ns, short, _ := strings.Cut(name, "/")
	p := kube.Pod{
		Meta: kube.Meta{
			Namespace: ns, Name: short, UID: "uid-" + name,
			Labels: map[string]string{"app": strings.TrimRight(short, "-0123456789")},
		},
		Node: testNode, Phase: kube.Running, Conditions: readyCondition("True"), GracePeriod: 30 * time.Second,
	}

	if kind, of, ok := strings.Cut(owner, "/"); ok {
		p.Owners = []kube.Owner{{APIVersion: "apps/v1", Kind: kind, Name: of, UID: "uid-" + of, Controller: true}}
	}
	for _, f := range more {
		f(&p)
	}
	return p
}

// budgetCounts is the status of a PodDisruptionBudget.
type budgetCounts struct{ allowed, healthy, desired, expected int }

// newTestBudget returns a PodDisruptionBudget for an app's pods in the namespace shop.
func newTestBudget(name, app string, counts budgetCounts) kube.PodDisruptionBudget {
	return kube.PodDisruptionBudget{
		Meta:     kube.Meta{Namespace: "shop", Name: name},
		Selector: &kube.Selector{MatchLabels: map[string]string{"app": app}},
		Allowed:  counts.allowed, Healthy: counts.healthy, Desired: counts.desired, Expected: counts.expected,
	}
}

// addPods puts pods onto the cluster.
func (a *stubAPI) addPods(pods ...kube.Pod) *stubAPI {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, p := range pods {
		a.storePod(p)
	}
	return a
}

// withLock changes the state under the lock.
func (a *stubAPI) withLock(f func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f()
}

// changeAfter changes the state under the lock, after a delay.
func (a *stubAPI) changeAfter(delay time.Duration, change func()) {
	time.AfterFunc(delay, func() { a.withLock(change) })
}

// storePod stores a pod and notifies the watches. The caller holds mu.
func (a *stubAPI) storePod(p kube.Pod) {
	a.version++
	p.Version = strconv.Itoa(a.version)
	a.pods[p.Ref().String()] = &p
	a.notifyWatchers(kube.PodChange{Pod: p})
}

func (a *stubAPI) notifyWatchers(ch kube.PodChange) {
	a.history = append(a.history, stubChange{a.version, ch})
	close(a.wake)
	a.wake = make(chan struct{})
}

// removePod removes a pod. mu is held.
func (a *stubAPI) removePod(p *kube.Pod) {
	if a.pods[p.Ref().String()] != p {
		return
	}
	a.version++
	delete(a.pods, p.Ref().String())
	a.notifyWatchers(kube.PodChange{Deleted: true, Pod: *p})
}

// closeWatches ends all watches.
func (a *stubAPI) closeWatches() {
	a.withLock(func() { close(a.cut); a.cut = make(chan struct{}) })
}

// remainingPodNames names the pods that are left.
func (a *stubAPI) remainingPodNames() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Sorted(maps.Keys(a.pods))
}

// countCalls counts the recorded calls that start with prefix.
func (a *stubAPI) countCalls(prefix string) (n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, call := range a.calls {
		if strings.HasPrefix(call, prefix) {
			n++
		}
	}
	return n
}

func (a *stubAPI) getNode(name string) kube.Node {
	a.mu.Lock()
	defer a.mu.Unlock()
	return *a.nodes[name]
}

// beginCall records a call and returns the injected error.
func (a *stubAPI) beginCall(ctx context.Context, verb, name string) error {
	a.mu.Lock()
	a.calls = append(a.calls, strings.TrimSpace(verb+" "+name))
	before := a.before
	a.mu.Unlock()

	if err := ctx.Err(); err != nil {
		return lifecycle.Wrap(err, "")
	}
	if before != nil {
		return before(verb, name)
	}
	return nil
}

func (a *stubAPI) endCall(verb, name string) error {
	a.mu.Lock()
	after := a.after
	a.mu.Unlock()
	if after != nil {
		return after(verb, name)
	}
	return nil
}

func notFoundError(name string) error {
	return lifecycle.NotFound.Errorf("%s is not there", name)
}

func (a *stubAPI) Node(ctx context.Context, name string) (kube.Node, error) {
	if err := a.beginCall(ctx, "node", name); err != nil {
		return kube.Node{}, err
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	if n := a.nodes[name]; n != nil {
		return *n, nil
	}
	return kube.Node{}, notFoundError(name)
}

func (a *stubAPI) Nodes(ctx context.Context) ([]kube.Node, error) {
	if err := a.beginCall(ctx, "nodes", ""); err != nil {
		return nil, err
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	var list []kube.Node
	for _, name := range slices.Sorted(maps.Keys(a.nodes)) {
		list = append(list, *a.nodes[name])
	}
	return list, nil
}

func (a *stubAPI) PatchNode(ctx context.Context, name string, p kube.NodePatch) (kube.Node, error) {
	if err := a.beginCall(ctx, "patch", name); err != nil {
		return kube.Node{}, err
	}
	n, err := a.applyNodePatch(name, p)
	if err == nil {
		err = a.endCall("patch", name)
	}
	return n, err
}

func (a *stubAPI) applyNodePatch(name string, p kube.NodePatch) (kube.Node, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	old := a.nodes[name]
	switch {
	case old == nil:
		return kube.Node{}, notFoundError(name)
	case p.Version != "" && p.Version != old.Version:
		return kube.Node{}, lifecycle.Wrap(lifecycle.Conflict.Errorf("it is at version %s", old.Version), name)
	}

	n := *old
	n.Labels, n.Annotations = applyMergePatch(n.Labels, p.Labels), applyMergePatch(n.Annotations, p.Annotations)
	if p.Unschedulable != nil {
		n.Unschedulable = *p.Unschedulable
		n.CordonedAt = time.Now()
	}
	if p.Taints != nil {
		n.Taints = *p.Taints
	}

	version, _ := strconv.Atoi(n.Version)
	n.Version = strconv.Itoa(version + 1)
	a.nodes[name] = &n
	return n, nil
}

func applyMergePatch(m map[string]string, patch map[string]*string) map[string]string {
	m = maps.Clone(m)
	if m == nil {
		m = map[string]string{}
	}
	for k, v := range patch {
		if v == nil {
			delete(m, k)
		} else {
			m[k] = *v
		}
	}
	return m
}

func (*stubAPI) CreateNode(context.Context, kube.Node) error { return errors.ErrUnsupported }

func (a *stubAPI) DeleteNode(ctx context.Context, name, uid string) error {
	if err := a.beginCall(ctx, "delete-node", name); err != nil {
		return err
	}

	a.mu.Lock()
	switch n := a.nodes[name]; {
	case n == nil:
		a.mu.Unlock()
		return notFoundError(name)
	case n.UID != uid:
		a.mu.Unlock()
		return lifecycle.Wrap(lifecycle.Conflict.Errorf("it has another UID"), name)
	}
	delete(a.nodes, name)
	a.mu.Unlock()

	return a.endCall("delete-node", name)
}

func (a *stubAPI) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	if err := a.beginCall(ctx, "pods", q.Node); err != nil {
		return kube.PodList{}, err
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	list := kube.PodList{Version: strconv.Itoa(a.version)}
	for _, name := range slices.Sorted(maps.Keys(a.pods)) {
		if p := a.pods[name]; q.Node == "" || q.Node == p.Node {
			list.Pods = append(list.Pods, *p)
		}
	}
	return list, nil
}

func (a *stubAPI) WatchPods(ctx context.Context, q kube.PodQuery, version string, on func(kube.PodChange) error) error {
	if err := a.beginCall(ctx, "watch", q.Node); err != nil {
		return err
	}

	from, _ := strconv.Atoi(version)
	for {
		a.mu.Lock()
		if from < a.oldest {
			a.mu.Unlock()
			return &kube.GoneError{Version: version}
		}
		var list []kube.PodChange
		for _, h := range a.history {
			if h.version > from && h.change.Pod.Node == q.Node && !a.dropsEvents {
				list = append(list, h.change)
			}
		}
		from = a.version
		wake := a.wake
		cut := a.cut
		a.mu.Unlock()

		for _, ch := range list {
			if err := on(ch); err != nil {
				return err
			}
		}

		select {
		case <-wake:
		case <-cut:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (a *stubAPI) Evict(ctx context.Context, r kube.PodRef, grace *time.Duration) error {
	if err := a.beginCall(ctx, "evict", r.String()); err != nil {
		return err
	}

	a.withLock(func() { a.activeEvictions++; a.peakEvictions = max(a.peakEvictions, a.activeEvictions) })
	defer a.withLock(func() { a.activeEvictions-- })
	if a.latency > 0 {
		select {
		case <-time.After(a.latency):
		case <-ctx.Done():
			return lifecycle.Wrap(ctx.Err(), "")
		}
	}

	if err := a.evictPod(r); err != nil {
		return err
	}
	return a.endCall("evict", r.String())
}

func (a *stubAPI) evictPod(r kube.PodRef) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	p, err := a.findPod(r)
	if err != nil {
		return err
	}
	if a.onEvict != nil && a.onEvict(p) {
		return nil
	}

	var covering []*kube.PodDisruptionBudget
	for i, b := range a.budgets {
		if p.Phase == kube.Running && b.Namespace == p.Namespace && b.Selector.Matches(p.Labels) {
			covering = append(covering, &a.budgets[i])
		}
	}
	switch {
	case len(covering) > 1:
		return &kube.BlockedError{Pod: r, Message: "This pod has more than one PodDisruptionBudget"}
	case len(covering) == 1 && covering[0].Allowed < 1:
		return &kube.BlockedError{Pod: r, Message: "Cannot evict pod as it would violate the pod's disruption budget."}
	case len(covering) == 1:
		covering[0].Allowed--
		covering[0].Healthy--
	}

	a.terminatePod(p)
	return nil
}

func (a *stubAPI) DeletePod(ctx context.Context, r kube.PodRef, grace *time.Duration) error {
	if err := a.beginCall(ctx, "delete", r.String()); err != nil {
		return err
	}

	a.mu.Lock()
	p, err := a.findPod(r)
	switch {
	case err == nil && grace != nil && *grace == 0:
		a.forceDeleted = append(a.forceDeleted, r.String())
		if len(p.Finalizers) == 0 {
			a.removePod(p)
		}
	case err == nil:
		a.terminatePod(p)
	}
	a.mu.Unlock()

	if err != nil {
		return err
	}
	return a.endCall("delete", r.String())
}

func (*stubAPI) DryRun() kube.DryRunner { return nil }

func (*stubAPI) EvictionLimiter() kube.EvictionLimiter { return kube.EvictionLimiter{} }

func (a *stubAPI) findPod(r kube.PodRef) (*kube.Pod, error) {
	p := a.pods[r.String()]
	switch {
	case p == nil:
		return nil, notFoundError(r.String())
	case r.UID != "" && r.UID != p.UID:
		return nil, lifecycle.Conflict.Errorf("%s has another UID", r)
	}
	return p, nil
}

// terminatePod starts the termination of a pod. The caller holds mu.
func (a *stubAPI) terminatePod(p *kube.Pod) {
	if !p.Deleting.IsZero() {
		return
	}

	next := *p
	next.Deleting = time.Now()
	a.storePod(next)

	now := a.pods[p.Ref().String()]
	time.AfterFunc(a.terminationTime, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		if !a.isKubeletDown && len(now.Finalizers) == 0 {
			a.removePod(now)
		}
	})
}

func (a *stubAPI) Budgets(ctx context.Context, namespace string) ([]kube.PodDisruptionBudget, error) {
	if err := a.beginCall(ctx, "budgets", namespace); err != nil {
		return nil, err
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	var list []kube.PodDisruptionBudget
	for _, b := range a.budgets {
		if namespace == "" || b.Namespace == namespace {
			list = append(list, b)
		}
	}
	return list, nil
}

func (a *stubAPI) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) { return nil, nil }

// limitedAPI is a stubAPI whose drains share a limit.
type limitedAPI struct{ *stubAPI }

func (l limitedAPI) EvictionLimiter() kube.EvictionLimiter { return kube.LimiterWithSlots(l.slots) }

// assertNoWrites fails the test when anything was written.
func assertNoWrites(t *testing.T, api *stubAPI) {
	t.Helper()
	for _, verb := range []string{"patch", "evict", "delete"} {
		require.Zero(t, api.countCalls(verb), "%v", api.calls)
	}
}

// newWebPods makes n pods of a ReplicaSet.
func newWebPods(n int) (pods []kube.Pod) {
	for i := range n {
		pods = append(pods, newTestPod(fmt.Sprintf("shop/web-%03d", i), "ReplicaSet/web"))
	}
	return pods
}
