package workload_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
)

// staticCluster is a cluster at one moment. Its controllers have their names as UIDs, and the node
// "dead" is not ready.
type staticCluster struct {
	kube.API
	pods     []kube.Pod
	owners   map[string]string // JSON by name
	cordoned string
}

func (c staticCluster) Pods(_ context.Context, q kube.PodQuery) (kube.PodList, error) {
	isElsewhere := func(p kube.Pod) bool { return q.Node != "" && p.Node != q.Node }
	return kube.PodList{Pods: slices.DeleteFunc(slices.Clone(c.pods), isElsewhere)}, nil
}

func (c staticCluster) Node(_ context.Context, name string) (kube.Node, error) {
	n := kube.Node{Meta: kube.Meta{Name: name}, Unschedulable: name == c.cordoned}
	if name == "dead" {
		n.Conditions = []kube.Condition{{Type: "Ready", Status: "Unknown"}}
	}
	return n, nil
}

func (c staticCluster) Objects(_ context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if q.Name == "" {
		return nil, nil
	}
	if c.owners[q.Name] == "" {
		return nil, lifecycle.NotFound
	}
	return []kube.Object{{Meta: kube.Meta{Name: q.Name, UID: q.Name}, JSON: []byte(c.owners[q.Name])}}, nil
}

// podsOf makes pods from words of the form KIND/OWNER@NODE, like "ReplicaSet/web-1@a". A pod whose
// word ends in "!" is not ready. A Deployment names its ReplicaSets after itself and the label
// pod-template-hash (Kubernetes, "Deployments").
func podsOf(words string) (pods []kube.Pod) {
	for word := range strings.FieldsSeq(words) {
		word, isUnready := strings.CutSuffix(word, "!")
		kind, rest, _ := strings.Cut(word, "/")
		name, node, _ := strings.Cut(rest, "@")

		owner := kube.Owner{APIVersion: "apps/v1", Kind: kind, Name: name, UID: name, Controller: true}
		pod := kube.Pod{Meta: kube.Meta{Namespace: "shop", Name: word, Owners: []kube.Owner{owner}}, Node: node}
		if kind == "ReplicaSet" {
			pod.Labels = map[string]string{"pod-template-hash": name[strings.LastIndex(name, "-")+1:]}
		}
		if kind == "Deployment" { // lent by the ReplicaSet NAME-1
			pod.Labels = map[string]string{"pod-template-hash": "1"}
			pod.Annotations = map[string]string{"lifecycle.ncnkit.io/lent-by": name + "-1 " + name + "-1"}
		}
		if !isUnready {
			pod.Conditions = []kube.Condition{{Type: "Ready", Status: "True"}}
		}
		pods = append(pods, pod)
	}
	return pods
}

func TestWorkIsBackOnlyWithItsPods(t *testing.T) {
	const (
		none = `{"spec":{"replicas":0}}`
		one  = `{"spec":{"replicas":1}}`
		two  = `{"spec":{"replicas":2}}`
		// currentNumberScheduled also counts a pod that is still pending for its node.
		oneUnready = `{"status":{"desiredNumberScheduled":2,"currentNumberScheduled":2,"numberReady":1}}`
		hasLeft    = `{"spec":{"template":{"spec":{"nodeSelector":{"pool":"other"}}}}}`
		oneMissing = `{"status":{"desiredNumberScheduled":2,"currentNumberScheduled":1,"numberReady":1}}`
	)
	tests := map[string]struct {
		before, after, owner, ownerJSON, cordoned string
		isBack                                    bool
	}{
		"a cordoned node that has kept its pod excuses no other": {
			before: "StatefulSet/db@a StatefulSet/db@b", after: "StatefulSet/db@! StatefulSet/db@b",
			owner: "db", ownerJSON: two, cordoned: "b",
		},
		"a cordoned node has lost its pod": {
			before: "StatefulSet/db@a StatefulSet/db@b", after: "StatefulSet/db@a StatefulSet/db@!",
			owner: "db", ownerJSON: two, cordoned: "b", isBack: true,
		},
		"another node has died with its pod": {
			before: "StatefulSet/db@a StatefulSet/db@dead", after: "StatefulSet/db@a",
			owner: "db", ownerJSON: two, isBack: true,
		},
		"a node that is down for maintenance does not count as dead": {
			before: "StatefulSet/db@a StatefulSet/db@dead", after: "StatefulSet/db@a",
			owner: "db", ownerJSON: two, cordoned: "dead",
		},
		"a dead node excuses only its own pod": {
			before: "StatefulSet/db@a StatefulSet/db@dead", after: "StatefulSet/db@!", owner: "db", ownerJSON: two,
		},
		"a dead node excuses no pod that fails elsewhere": {
			before: "ReplicaSet/web-1@a ReplicaSet/web-1@dead", after: "ReplicaSet/web-1@a! ReplicaSet/web-1@b",
			owner: "web-1", ownerJSON: two,
		},
		"an update has replaced the pod with one that is not ready": {
			before: "ReplicaSet/web-1@a", after: "ReplicaSet/web-2@a!", owner: "web-1", ownerJSON: none,
		},
		"a lent pod has not been replaced": {before: "Deployment/web@a", owner: "web-1", ownerJSON: one},
		"the replacement of a lent pod is not ready": {
			before:    "Deployment/web@a ReplicaSet/web-1@b!",
			after:     "ReplicaSet/web-1@b!",
			owner:     "web-1",
			ownerJSON: one,
		},
		"a lent pod was an extra one": {
			before: "Deployment/web@a ReplicaSet/web-1@b", after: "ReplicaSet/web-1@b",
			owner: "web-1", ownerJSON: one, isBack: true,
		},
		"an update has ended": {
			before: "ReplicaSet/web-1@a", after: "ReplicaSet/web-2@b ReplicaSet/web-api-1@b!",
			owner: "web-1", ownerJSON: none, isBack: true,
		},
		"an update has an extra pod": {
			before: "ReplicaSet/web-1@a", after: "ReplicaSet/web-1@b ReplicaSet/web-2@a!",
			owner: "web-1", ownerJSON: one, isBack: true,
		},
		"an update had an extra pod": {
			before: "ReplicaSet/web-1@a ReplicaSet/web-2@b", after: "ReplicaSet/web-2@b",
			owner: "web-1", ownerJSON: none, isBack: true,
		},
		"a paused update is missing the old pod": {
			before: "ReplicaSet/web-1@a ReplicaSet/web-2@b", after: "ReplicaSet/web-1@a! ReplicaSet/web-2@b",
			owner: "web-1", ownerJSON: one,
		},
		"an autoscaler has added a pod": {
			before: "ReplicaSet/web-1@a", after: "ReplicaSet/web-1@b ReplicaSet/web-1@!",
			owner: "web-1", ownerJSON: two, isBack: true,
		},
		"an autoscaler has removed a pod": {
			before: "ReplicaSet/web-1@a ReplicaSet/web-1@b", after: "ReplicaSet/web-1@b",
			owner: "web-1", ownerJSON: one, isBack: true,
		},
		"a DaemonSet has left the node, and another node is dead": {
			before: "DaemonSet/csi@a", after: "DaemonSet/csi@b DaemonSet/csi@c!",
			owner: "csi", ownerJSON: hasLeft, isBack: true,
		},
		"the pod of a DaemonSet is pending": {
			before: "DaemonSet/csi@a", after: "DaemonSet/csi@b DaemonSet/csi@!", owner: "csi", ownerJSON: oneUnready,
		},
		"the pod of a DaemonSet is not created": {
			before: "DaemonSet/csi@a", after: "DaemonSet/csi@b", owner: "csi", ownerJSON: oneMissing,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			before, err := readWorkloads(t.Context(), staticCluster{pods: podsOf(tt.before)}, "a")
			require.NoError(t, err)
			now := staticCluster{
				pods: podsOf(tt.after), owners: map[string]string{tt.owner: tt.ownerJSON}, cordoned: tt.cordoned,
			}

			err = workload.Check(t.Context(), now, "a", before, new(workload.Stability))

			if tt.isBack {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, lifecycle.Precondition)
			}
		})
	}
}

func readWorkloads(ctx context.Context, api kube.API, node string) ([]workload.Workload, error) {
	baseline, err := workload.Read(ctx, api, node, 0)
	return baseline.Workloads, err
}
