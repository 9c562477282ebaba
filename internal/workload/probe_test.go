package workload_test

import (
	"bytes"
	"context"
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
)

// deletionRecorder lists fixed pods, and records the requests to delete them.
type deletionRecorder struct {
	kube.API
	pods      []kube.Pod
	deleteErr error
	deleted   []string
}

func (r *deletionRecorder) Pods(context.Context, kube.PodQuery) (kube.PodList, error) {
	return kube.PodList{Pods: r.pods}, nil
}

func (r *deletionRecorder) DeletePod(_ context.Context, pod kube.PodRef, _ *time.Duration) error {
	r.deleted = append(r.deleted, pod.Name)
	return r.deleteErr
}

func podInProbeNamespace(name, ownerKind string) kube.Pod {
	owners := []kube.Owner{{Kind: ownerKind, Controller: true}}
	return kube.Pod{Meta: kube.Meta{Namespace: workload.ProbeNamespace, Name: name, Owners: owners}, Node: "worker1"}
}

func TestProbeRemovesOnlyProbePods(t *testing.T) {
	leftover := podInProbeNamespace("leftover", "Node")
	database := podInProbeNamespace("database", "StatefulSet")
	static := podInProbeNamespace("static", "Node") // a Node also owns its mirror pods
	static.Annotations = map[string]string{"kubernetes.io/config.mirror": "hash"}
	api := &deletionRecorder{pods: []kube.Pod{database, leftover, static}}
	probe := workload.Probe{API: api, Node: "worker1"}

	err := probe.Remove(t.Context())

	require.NoError(t, err)
	require.Equal(t, []string{"leftover"}, api.deleted)
}

func TestProbeRemovalContinuesIfAPodIsAlreadyGone(t *testing.T) {
	api := &deletionRecorder{
		pods:      []kube.Pod{podInProbeNamespace("first", "Node"), podInProbeNamespace("second", "Node")},
		deleteErr: lifecycle.NotFound.Errorf("no such pod"),
	}
	probe := workload.Probe{API: api, Node: "worker1"}

	err := probe.Remove(t.Context())

	require.NoError(t, err)
	require.Equal(t, []string{"first", "second"}, api.deleted)
}

// The last poll before a timeout can find a new pod that the kubelet has not rejected yet.
func TestProbeKeepsTheKubeletsReasonUntilAPodIsAdmitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 1})
		admin := cluster.Kubernetes()
		admin.ChangeNode("master1", func(n *kube.Node) { n.Capacity["pods"] = "1" })
		probe := workload.Probe{API: cluster.Kube(), Node: "master1"}
		pollAfter := func(d time.Duration) error {
			time.Sleep(d) // the polling interval
			return probe.Poll(t.Context())
		}
		require.ErrorIs(t, pollAfter(0), workload.ErrNotStarted)

		require.ErrorContains(t, pollAfter(time.Minute), "OutOfpods")
		require.ErrorContains(t, pollAfter(0), "OutOfpods", "the second pod is still pending")

		admin.ChangeNode("master1", func(n *kube.Node) { n.Capacity["pods"] = "110" })
		admin.BreakRuntime("master1")

		require.ErrorContains(t, pollAfter(time.Minute), "OutOfpods")
		require.NotContains(t, pollAfter(time.Minute).Error(), "OutOfpods", "the third pod has another problem")
	})
}

// limitRanger rejects a request for no CPU, as the admission plugin LimitRanger does in a namespace
// with a minimum. It admits a container without resources, which gets the LimitRange's defaults.
type limitRanger struct{ kube.API }

func (l limitRanger) CreateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	if bytes.Contains(manifest, []byte(`"cpu": "0"`)) {
		return lifecycle.Denied.Errorf("minimum cpu usage per Container is 10m, but request is 0")
	}
	return l.API.CreateObject(ctx, q, manifest)
}

func TestProbeFitsALimitRangeWithAMinimum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 1})
		probe := workload.Probe{API: limitRanger{cluster.Kube()}, Node: "worker1"}

		require.ErrorIs(t, probe.Poll(t.Context()), workload.ErrNotStarted)
		time.Sleep(time.Minute) // the polling interval

		require.NoError(t, probe.Poll(t.Context()))
	})
}
