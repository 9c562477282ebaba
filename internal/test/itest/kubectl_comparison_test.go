package itest_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/kubectl/pkg/drain"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// addRandomPods adds a random mix of pods to a node. It also chooses whether the drain may delete
// emptyDir data.
func addRandomPods(cluster *fakes.Cluster, node string, seed uint64) (emptyDir bool) {
	r := rand.New(rand.NewPCG(seed, 0)) //nolint:gosec // a schedule, not a secret
	k := cluster.Kubernetes()
	maybe := func(percent int) bool { return r.IntN(100) < percent }
	emptyDir = maybe(70)
	dirs := func() []string {
		if maybe(25) {
			return []string{"scratch"}
		}
		return nil
	}

	k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "kube-system", Name: "agent", EmptyDirs: dirs()})
	for i := range 1 + r.IntN(4) {
		set := memkube.Workload{
			Kind: []string{"Deployment", "StatefulSet"}[r.IntN(2)], Namespace: "services",
			Name: fmt.Sprintf("set-%d", i), Replicas: 1 + r.IntN(3),
			EmptyDirs: dirs(), On: []string{node, "ncn-w002"}, Grace: time.Second,
			StopTime: time.Duration(r.IntN(300)) * time.Millisecond,
		}
		k.AddWorkload(set)
		if maybe(50) {
			budget := kube.PodDisruptionBudget{
				Meta:           kube.Meta{Namespace: "services", Name: set.Name},
				MaxUnavailable: "1",
				Selector:       &kube.Selector{MatchLabels: map[string]string{"app": set.Name}},
			}
			if set.Replicas > 1 && maybe(50) {
				budget.MaxUnavailable, budget.MinAvailable = "", "50%"
			}
			k.AddBudget(budget)
		}
	}

	addBarePod := func(name string, change func(*kube.Pod)) kube.Pod {
		p := kube.Pod{
			Meta: kube.Meta{Namespace: "default", Name: name}, Node: node, EmptyDirs: dirs(), GracePeriod: time.Second,
		}
		change(&p)
		return k.AddPod(p)
	}
	for i := range r.IntN(3) {
		addBarePod(fmt.Sprintf("mirror-%d", i), func(p *kube.Pod) {
			p.Annotations = map[string]string{"kubernetes.io/config.mirror": "h"}
		})
	}
	for i := range r.IntN(3) {
		phase := []kube.Phase{kube.Succeeded, kube.Failed}[r.IntN(2)]
		addBarePod(fmt.Sprintf("finished-%d", i), func(p *kube.Pod) { p.Phase = phase })
	}
	if maybe(20) {
		addBarePod("unmanaged", func(*kube.Pod) {})
	}

	// Sometimes a pod is already terminating when the drain starts.
	if maybe(40) {
		for _, p := range podsOn(cluster, node) {
			if owner := p.ControlledBy(); owner != nil && owner.Kind != "DaemonSet" {
				k.SetPodStopTime(p.Ref(), 500*time.Millisecond)
				_ = fakeaccess.ClusterOf(cluster).KubeStore().DeletePod(context.Background(), p.Ref(), nil)
				break
			}
		}
	}
	return emptyDir
}

// outcome is the state after a drain, which must be the same for kubectl and for kube.Drain.
type outcome struct {
	Refused  bool
	Cordoned bool           // after success
	Left     []string       // the pods on the node
	Kept     map[string]int // by owner: the pods in the cluster that stay
}

// listUndeletedPods returns the set of UIDs of the pods that are not terminating.
func listUndeletedPods(cluster *fakes.Cluster) map[string]bool {
	uids := map[string]bool{}
	for _, p := range cluster.Kubernetes().Pods() {
		uids[p.UID] = p.Deleting.IsZero()
	}
	return uids
}

// outcomeOf waits until no pod is terminating, and returns the outcome of a drain that ended with
// err. After a refusal, only the pods in before count: kubectl leaves the node cordoned, so
// replacement pods are scheduled elsewhere.
func outcomeOf(ctx context.Context, cluster *fakes.Cluster, node string, before map[string]bool, err error) outcome {
	anyTerminating := func() bool {
		return slices.ContainsFunc(cluster.Kubernetes().Pods(), func(p kube.Pod) bool { return !p.Deleting.IsZero() })
	}
	for anyTerminating() && ctx.Err() == nil {
		time.Sleep(20 * time.Millisecond)
	}

	o := outcome{Refused: err != nil, Kept: map[string]int{}}
	if n, _ := cluster.Kubernetes().Node(node); err == nil {
		o.Cordoned = n.Unschedulable
	}
	for _, p := range cluster.Kubernetes().Pods() {
		if err != nil && !before[p.UID] {
			continue
		}
		workload := p.Namespace + "/" + p.Name
		if owner := p.ControlledBy(); owner != nil {
			workload = p.Namespace + "/" + owner.Kind + "/" + owner.Name
		}
		if p.Deleting.IsZero() {
			o.Kept[workload]++
		}
		if p.Node == node && p.Deleting.IsZero() {
			o.Left = append(o.Left, workload)
		}
	}
	slices.Sort(o.Left)
	return o
}

// drainWithKubectl drains as kubectl does.
func drainWithKubectl(ctx context.Context, clients kubernetes.Interface, node string, emptyDir bool) error {
	helper := &drain.Helper{
		Ctx: ctx, Client: clients, GracePeriodSeconds: -1, IgnoreAllDaemonSets: true, DeleteEmptyDirData: emptyDir,
		Out: io.Discard, ErrOut: io.Discard,
	}
	n, err := clients.CoreV1().Nodes().Get(ctx, node, metav1.GetOptions{})
	if err != nil {
		return err
	}
	if err := drain.RunCordonOrUncordon(helper, n, true); err != nil {
		return err
	}
	return drain.RunNodeDrain(helper, node)
}

// PredictDrain evicts, skips or refuses every kind of pod exactly as kubectl's filters do.
func TestClassifiesPodsLikeKubectl(t *testing.T) {
	const node = "ncn-w001"
	cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2})
	k := cluster.Kubernetes()
	k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "default", Name: "agent"})

	ownedBy := func(api, kind string) []kube.Owner {
		return []kube.Owner{{APIVersion: api, Kind: kind, Name: "agent", UID: "u"}}
	}
	controlledBy := func(api, kind string) []kube.Owner {
		return []kube.Owner{{APIVersion: api, Kind: kind, Name: "agent", UID: "u", Controller: true}}
	}
	ownerships := [][]kube.Owner{
		nil,
		controlledBy("apps/v1", "ReplicaSet"),
		ownedBy("apps/v1", "ReplicaSet"),
		controlledBy("apps/v1", "DaemonSet"),
		controlledBy("apps.kruise.io/v1alpha1", "DaemonSet"),
		ownedBy("apps/v1", "DaemonSet"),
	}
	for i, owners := range ownerships {
		for j, phase := range []kube.Phase{kube.Pending, kube.Running, kube.Succeeded, kube.Failed} {
			for l, dirs := range [][]string{nil, {"scratch"}} {
				for m, notes := range []map[string]string{nil, {"kubernetes.io/config.mirror": "h"}} {
					meta := kube.Meta{
						Name:        fmt.Sprintf("p-%d-%d-%d-%d", i, j, l, m),
						Owners:      owners,
						Annotations: notes,
					}
					k.AddPod(kube.Pod{Meta: meta, Node: node, Phase: phase, EmptyDirs: dirs})
				}
			}
		}
	}

	_, clients := serveKube(t, fakekube.Config{Cluster: cluster})
	for _, emptyDir := range []bool{false, true} {
		t.Run(fmt.Sprint("emptyDir=", emptyDir), func(t *testing.T) {
			helper := &drain.Helper{
				Ctx:                 t.Context(),
				Client:              clients,
				IgnoreAllDaemonSets: true,
				DeleteEmptyDirData:  emptyDir,
				Out:                 io.Discard,
				ErrOut:              io.Discard,
			}
			list, errs := helper.GetPodsForDeletion(node)
			isSeparator := func(r rune) bool { return strings.ContainsRune(" ,[]", r) }
			refused := strings.FieldsFunc(fmt.Sprint(errs), isSeparator)
			theirs, ours := map[string]kube.DrainBehavior{}, map[string]kube.DrainBehavior{}
			for _, p := range list.Pods() {
				theirs[p.Namespace+"/"+p.Name] = kube.BehaviorEvict
			}

			prediction, err := kube.PredictDrain(t.Context(), kubeclient.New(clients), node,
				kube.WithPolicy(kube.Policy{EmptyDir: emptyDir}))
			require.NoError(t, err)
			for _, f := range prediction.Pods {
				name := f.Pod.String()
				ours[name] = f.Action
				switch {
				case theirs[name] != "":
				case slices.Contains(refused, name):
					theirs[name] = kube.BehaviorRefuse
				default:
					theirs[name] = kube.BehaviorSkip
				}
			}

			require.Greater(t, len(ours), 6*4*2*2, "every combination, and the DaemonSet's own pod")
			require.Empty(t, cmp.Diff(theirs, ours), "-kubectl +ours")
		})
	}
}

// drained holds the results of draining the same pods with kubectl and with kube.Drain.
type drained struct {
	theirs, ours       outcome
	theirErr, ourErr   error
	emptyDir, emptyToo bool
}

// kubectl and kube.Drain each drain their own copy of 30 random clusters. They must refuse the same
// drains and leave the same pods, except that only kubectl leaves a node cordoned after a refusal.
// The drains run concurrently, because they mostly wait.
func TestDrainsLikeKubectl(t *testing.T) {
	const node, mixes = "ncn-w001", 30
	layout := fakes.Layout{Masters: 1, Workers: 3}
	ctx := testContext(t)
	results := make([]drained, mixes)
	var wg sync.WaitGroup
	for i := range results {
		r := &results[i]
		seed := uint64(i + 1)
		theirs, ours := fakes.New(layout), fakes.NewCluster(t, layout)
		r.emptyDir, r.emptyToo = addRandomPods(theirs, node, seed), addRandomPods(ours, node, seed)
		_, theirClients := serveKube(t, fakekube.Config{Cluster: theirs})
		_, ourClients := serveKube(t, fakekube.Config{Cluster: ours})

		wg.Go(func() {
			before := listUndeletedPods(theirs)
			r.theirErr = drainWithKubectl(ctx, theirClients, node, r.emptyDir)
			r.theirs = outcomeOf(ctx, theirs, node, before, r.theirErr)
		})
		wg.Go(func() {
			before := listUndeletedPods(ours)
			r.ourErr = kube.Drain(ctx, kubeclient.New(ourClients), node,
				kube.WithPolicy(kube.Policy{EmptyDir: r.emptyDir}), kube.WithPollInterval(50*time.Millisecond))
			r.ours = outcomeOf(ctx, ours, node, before, r.ourErr)
		})
	}
	wg.Wait()

	refused := 0
	for i, r := range results {
		t.Run(fmt.Sprintf("seed=%d", i+1), func(t *testing.T) {
			require.Equal(t, r.emptyDir, r.emptyToo)
			if diff := cmp.Diff(r.theirs, r.ours); diff != "" {
				t.Errorf("(-kubectl +ours):\n%s\nkubectl: %v\nours: %v", diff, r.theirErr, r.ourErr)
			}
			if r.ourErr != nil {
				refused++
				require.ErrorIs(t, r.ourErr, lifecycle.Precondition, "refused, and not stuck")
			}
		})
	}

	require.Greater(t, refused, mixes/10, "some drains must be refused")
	require.Less(t, refused, mixes/2, "most drains must succeed")
}
