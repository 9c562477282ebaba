package workload

import (
	"context"
	"slices"
	"sync"

	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
)

// podCensus caches pod lists for one check, so that each query is sent only once.
type podCensus struct {
	api       kube.API
	node      string
	stability *Stability
	workloads []Workload                   // workloads whose selectors are merged into shared queries
	lists     map[kube.PodQuery][]kube.Pod // excluding finished pods

	isAfterDisruption bool // false while reading a baseline
}

func newPodCensus(api kube.API, node string, s *Stability) podCensus {
	return podCensus{api: api, node: node, stability: s, lists: map[kube.PodQuery][]kube.Pod{}}
}

// listPods returns the matching pods that have not finished.
func (c podCensus) listPods(ctx context.Context, q kube.PodQuery) ([]kube.Pod, error) {
	if pods, ok := c.lists[q]; ok {
		return pods, nil
	}

	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	list, err := c.api.Pods(call, q)
	if err != nil {
		return nil, err
	}

	c.lists[q] = slices.DeleteFunc(slices.Clone(list.Pods), kube.Pod.IsFinished)
	if q == (kube.PodQuery{Node: c.node}) {
		c.stability.record(c.lists[q])
	}
	return c.lists[q], nil
}

// listLivePods returns the matching pods that are neither finished nor terminating.
func (c podCensus) listLivePods(ctx context.Context, q kube.PodQuery) ([]kube.Pod, error) {
	pods, err := c.listPods(ctx, q)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(pods), isTerminating), nil
}

func isTerminating(p kube.Pod) bool { return !p.Deleting.IsZero() }

// splitPods returns the workload's pods that are ready and stable and its other pods.
func (c podCensus) splitPods(ctx context.Context, w Workload) (ready, unready []kube.Pod, err error) {
	q := kube.PodQuery{Namespace: w.Namespace, Labels: sharedSelector(w, c.workloads)}
	if w.IsDaemonSet() {
		q = kube.PodQuery{Node: c.node}
	}
	pods, err := c.listLivePods(ctx, q)
	if err != nil {
		return nil, nil, err
	}

	for _, pod := range pods {
		switch {
		case !w.includes(pod):
		case c.isWorking(pod):
			ready = append(ready, pod)
		default:
			unready = append(unready, pod)
		}
	}
	return ready, unready, nil
}

func (c podCensus) readWorkloads(ctx context.Context) ([]Workload, error) {
	pods, err := c.listLivePods(ctx, kube.PodQuery{Node: c.node})
	if err != nil {
		return nil, err
	}
	all := c.listOwnersOfWorkingPods(pods)

	counts := new(workloadCounts)
	if jobscope.IsPreview(ctx) {
		counts = jobscope.SharedValue[workloadCounts](ctx)
	}
	c.workloads = slices.DeleteFunc(slices.Clone(all), func(w Workload) bool {
		_, isCounted := counts.Load(w.key())
		return isCounted || w.IsDaemonSet()
	})
	fillLabels(ctx, c.api, c.workloads)
	for _, w := range c.workloads {
		// Another node of the preview may be counting it right now.
		count := func(ctx context.Context) (workloadCount, error) { return c.countWorkload(ctx, w) }
		counted, err := jobscope.ReadOnceForKey(ctx, w.key(), count)
		if err != nil {
			return nil, err
		}
		counts.Store(w.key(), counted)
	}

	for i, w := range all {
		if w.IsDaemonSet() {
			all[i].Ready = 1 // a rolling update with maxSurge briefly has two pods
			continue
		}
		counted, _ := counts.Load(w.key())
		all[i] = counted.(workloadCount).forNode(c.node)
	}
	return all, nil
}

// workloadCounts maps each Workload.key to its workloadCount. All nodes in a preview share one.
type workloadCounts struct{ sync.Map }

func (w Workload) key() string { return w.String() + " " + w.UID }

// workloadCount is a Workload whose On lists the nodes of all its ready pods, without a limit.
type workloadCount struct {
	workload Workload
	readyOn  map[string]int
}

func (c podCensus) countWorkload(ctx context.Context, w Workload) (workloadCount, error) {
	ready, unready, err := c.splitPods(ctx, w)
	if err != nil {
		return workloadCount{}, err
	}

	w.Ready = len(ready)
	if !w.isBuiltIn() {
		w.Labels = findLabelsWithValue(slices.Concat(ready, unready), w.Name)
		w.Pods = len(ready) + len(unready)
	}
	readyOn := map[string]int{}
	for _, pod := range ready {
		w.On = append(w.On, pod.Node)
		readyOn[pod.Node]++
	}
	return workloadCount{w, readyOn}, nil
}

func (c workloadCount) forNode(node string) Workload {
	here := c.readyOn[node]
	w := c.workload
	w.On = nil
	for range here {
		w.On = append(w.On, node)
	}
	for _, other := range c.workload.On {
		if len(w.On) == here+maxPodsElsewhere {
			break
		}
		if other != node {
			w.On = append(w.On, other)
		}
	}
	return w
}

func (c podCensus) listOwnersOfWorkingPods(pods []kube.Pod) (all []Workload) {
	for _, pod := range pods {
		owner := ownerOf(pod)
		if !c.isWorking(pod) || owner.Kind == "" || owner.Kind == "Job" || pod.IsMirror() {
			continue
		}
		if !slices.ContainsFunc(all, func(w Workload) bool { return w.owns(pod) }) {
			all = append(all, owner)
		}
	}
	return all
}
