package workload_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/labelsel"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
)

// selectingCluster applies label selectors, and records the length of each list of a namespace.
type selectingCluster struct {
	staticCluster
	latency time.Duration // of reading an owner
	lists   []int
}

func (c *selectingCluster) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, _ := c.staticCluster.Pods(ctx, q)
	wanted, err := labelsel.Parse(q.Labels)
	list.Pods = slices.DeleteFunc(list.Pods, func(p kube.Pod) bool { return !labelsel.MatchesAll(wanted, p.Labels) })
	if q.Node == "" {
		c.lists = append(c.lists, len(list.Pods))
	}
	if ctx.Err() != nil {
		return kube.PodList{}, ctx.Err()
	}
	return list, err
}

func (c *selectingCluster) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	time.Sleep(c.latency)
	return c.staticCluster.Objects(ctx, q)
}

// newSelectingCluster has the pods of podsOf. The label "app" has the owner's name without its
// revision, except on the node "x".
func newSelectingCluster(words string) *selectingCluster {
	c := &selectingCluster{staticCluster: staticCluster{pods: podsOf(words), owners: map[string]string{}}}
	for i, pod := range c.pods {
		owner := pod.ControlledBy().Name
		app, hash, _ := strings.Cut(owner, "-")
		if pod.Node != "x" {
			c.pods[i].Labels = map[string]string{"app": app, "pod-template-hash": hash, "index": fmt.Sprint(i)}
		}
		c.owners[owner] = fmt.Sprintf(`{"spec":{"selector":{"matchLabels":{"app":%q,"pod-template-hash":%q}}}}`,
			app, hash)
	}
	return c
}

func TestLabelsShortenListsAndHideNoPod(t *testing.T) {
	const others = " StatefulSet/other@b StatefulSet/other@c"
	tests := map[string]struct {
		before, after string
		lists         []int // the lengths of the lists that Read and then Check receive
		isBack        bool
	}{
		"workloads share a list": {
			before: "StatefulSet/db@a ReplicaSet/web-1@a", after: "StatefulSet/db@b ReplicaSet/web-1@b",
			lists: []int{2, 2}, isBack: true,
		},
		"pods of another workload in the list do not count": {
			before: "StatefulSet/db@a ReplicaSet/web-1@a", after: "ReplicaSet/web-1@b ReplicaSet/web-1@c",
			lists: []int{2, 2},
		},
		"a new revision is not ready": {before: "ReplicaSet/web-1@a", after: "ReplicaSet/web-2@b!", lists: []int{1, 1}},
		"a custom resource is back": {
			before: "Kafka/k@a Kafka/k@b", after: "Kafka/k@b Kafka/k@c", lists: []int{4, 2}, isBack: true,
		},
		"a custom resource is missing a pod": {
			before: "Kafka/k@a Kafka/k@b", after: "Kafka/k@b Kafka/k@c!", lists: []int{4, 2},
		},
		"no label names the owner": {before: "Kafka/k-1@a", after: "Kafka/k-1@b!", lists: []int{3, 3}},
		"a new ready pod has no label": {
			before: "Kafka/k@a Kafka/k@b!", after: "Kafka/k@x Kafka/k@b!", lists: []int{4, 1, 4}, isBack: true,
		},
		"a new unready pod has no label": {before: "Kafka/k@a", after: "Kafka/k@x!", lists: []int{3, 0, 3}},
		"an old pod has no label": {
			before: "Kafka/k@a Kafka/k@x", after: "Kafka/k@b Kafka/k@x!", lists: []int{4, 4},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			old, now := newSelectingCluster(tt.before+others), newSelectingCluster(tt.after+others)
			now.owners = old.owners
			before, err := readWorkloads(t.Context(), old, "a")
			require.NoError(t, err)

			err = workload.Check(t.Context(), now, "a", before, new(workload.Stability))

			if tt.isBack {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, lifecycle.Precondition)
			}
			require.Equal(t, tt.lists, slices.Concat(old.lists, now.lists))
		})
	}
}

// The planners of a preview share the rate limit of one clientset.
func TestFullNodeIsReadThroughASlowClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var words strings.Builder
		for i := range 110 { // the kubelet's default limit
			fmt.Fprintf(&words, "StatefulSet/db%d@a ", i)
		}
		c := newSelectingCluster(words.String())
		c.latency = 3 * time.Second

		all, err := readWorkloads(t.Context(), c, "a")

		require.NoError(t, err)
		require.Len(t, all, 110)
		for _, w := range all {
			require.Equal(t, 1, w.Ready, w.Name)
		}
	})
}
