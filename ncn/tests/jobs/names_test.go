package jobs_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// newClusterWithBatchPod returns a cluster whose worker1 runs a pod in the namespace batch, and a
// function that reports whether the pod is still there.
func newClusterWithBatchPod(t *testing.T) (cluster *fakes.Cluster, hasPod func() bool) {
	cluster = fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "Deployment", Namespace: "batch", Name: "render", Replicas: 1, On: []string{"worker1"},
	})
	return cluster, func() bool {
		return slices.ContainsFunc(cluster.Kubernetes().Pods(), func(p kube.Pod) bool {
			return p.Namespace == "batch" && p.Node == "worker1"
		})
	}
}

func TestSkippedNamespaceAfterABlankIsNotEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, hasPod := newClusterWithBatchPod(t)
		host := cluster.Site().Host("worker1")
		spec := ncn.Spec{Drain: &ncn.DrainArgs{Namespaces: map[string]kube.Rule{" batch": {Action: kube.Skip}}}}

		_, predictErr := ncn.PredictDrain(t.Context(), host, spec)
		err := ncn.Drain(t.Context(), host, spec)

		require.ErrorIs(t, predictErr, lifecycle.Invalid)
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.True(t, hasPod())
	})
}

func TestStoredJobWithAMisspelledNamespaceResumes(t *testing.T) {
	skip := kube.Rule{Action: kube.Skip}
	tests := map[string]struct {
		rules map[string]kube.Rule
		stays bool
	}{
		"a space":          {map[string]kube.Rule{"monitoring": skip, " batch": skip}, true},
		"capitals":         {map[string]kube.Rule{"Batch": skip}, true},
		"two names in one": {map[string]kube.Rule{"monitoring batch": skip}, true},
		"a pattern":        {map[string]kube.Rule{"b*": skip, "": skip}, false},
		"no deletion":      {map[string]kube.Rule{"Batch": {Action: kube.Delete}}, false}, // would need a reason
		"an exact rule wins": { // several spellings, because a map has no order
			map[string]kube.Rule{"Batch": skip, "BATCH": skip, " batch": skip, "batch ": skip, "batch": {}}, false,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, hasPod := newClusterWithBatchPod(t)
				site := cluster.Site()
				interruptJobWithUncheckedDrain(t, site, &ncn.DrainArgs{Namespaces: tt.rules})

				err := job.New(site.Journal, ncn.Kind(site)).Execute(t.Context(), "old")

				require.NoError(t, err)
				require.Equal(t, tt.stays, hasPod())
			})
		})
	}
}

func TestStoredJobWithAMisspelledNamespaceTakesAWaiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, hasPod := newClusterWithBatchPod(t)
		site := cluster.Site()
		drain := &ncn.DrainArgs{Namespaces: map[string]kube.Rule{" batch": {Action: kube.Skip}}}
		spec := interruptJobWithUncheckedDrain(t, site, drain)
		jobs := job.New(site.Journal, ncn.Kind(site))
		require.NoError(t, jobs.Cancel(t.Context(), "old", "only an ended job can be changed"))
		require.Error(t, jobs.Execute(t.Context(), "old"))
		spec.Waive = ncn.Waivers{"ceph-health": "no Ceph"}

		require.NoError(t, jobs.ContinueWith(t.Context(), "old", spec))
		require.NoError(t, jobs.Execute(t.Context(), "old"))

		require.True(t, hasPod())
	})
}

// interruptJobWithUncheckedDrain leaves the job "old" open, as a release that did not check the
// names of namespaces could. It returns the stored spec.
func interruptJobWithUncheckedDrain(t *testing.T, site *ncn.Site, drain *ncn.DrainArgs) ncn.Spec {
	spec := ncn.Spec{Op: ncn.OpDrain, Hosts: []string{"worker1"}}
	def := ncn.Definition(site)
	resolve := def.Resolve
	def.Resolve = func(ctx context.Context, spec *ncn.Spec) (ncn.JobFacts, error) {
		facts, err := resolve(ctx, spec)
		spec.Drain = drain
		return facts, err
	}

	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	err := job.New(site.Journal, job.Define(def)).With(lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Node == "worker1" {
			interrupt()
		}
	})).Run(ctx, spec, job.WithID("old"))
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), err)
	spec.Drain = drain
	return spec
}

func TestSpecTakesHostsInAnyCase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3}).Site()
		consent := ncn.Consent{Waive: ncn.Waivers{"ceph-health": "no Ceph"}}
		spec := ncn.Spec{Op: ncn.OpDrain, Hosts: []string{"WORKER1"}}
		spec.Consent = map[string]ncn.Consent{"Worker1": consent}
		jobs := job.New(site.Journal, ncn.Kind(site))

		id, err := jobs.Submit(t.Context(), spec)

		require.NoError(t, err)
		status, err := jobs.Get(t.Context(), id)
		require.NoError(t, err)
		stored, err := job.SpecOf[ncn.Spec](status)
		require.NoError(t, err)
		want := ncn.Spec{Op: ncn.OpDrain, Hosts: []string{"worker1"}}
		want.Consent = map[string]ncn.Consent{"worker1": consent}
		require.Equal(t, want, stored)
		require.NoError(t, ncn.Drain(t.Context(), site.Host("Worker2")))
	})
}

func TestPolicyNamesOnlyGroupsThatExist(t *testing.T) {
	tests := map[string]struct {
		policy rollout.Policy
		kind   lifecycle.Kind
	}{
		"the job's cabinet":     {policy: rollout.Policy{MaxByGroup: map[string]int{"x3000": 1}}},
		"a zone of other nodes": {policy: rollout.Policy{After: map[string][]string{"x3000": {"east"}}}},
		"capitals":              {rollout.Policy{MaxByGroup: map[string]int{"X3000": 1}}, lifecycle.Invalid},
		"no name":               {rollout.Policy{MaxByGroup: map[string]int{"": 1}}, lifecycle.Invalid},
		"unknown later group":   {rollout.Policy{After: map[string][]string{"west": {"east"}}}, lifecycle.Invalid},
		"unknown earlier group": {rollout.Policy{After: map[string][]string{"east": {"west"}}}, lifecycle.Invalid},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3})
				cluster.Kubernetes().ChangeNode("ncn-w002", func(n *kube.Node) {
					n.Labels = map[string]string{"topology.kubernetes.io/zone": "east"}
				})
				cluster.Kubernetes().ChangeNode("ncn-w003", func(n *kube.Node) { n.Labels = nil })
				site := cluster.Site()
				spec := ncn.Spec{Op: ncn.OpDrain, Hosts: []string{"ncn-w001"}, Policy: tt.policy}

				_, err := job.New(site.Journal, ncn.Kind(site)).Submit(t.Context(), spec)

				require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			})
		})
	}
}

func TestMisspelledNamespaceIsNotEvicted(t *testing.T) {
	tests := map[string]struct {
		skip      []string
		isRefused bool
	}{
		"misspelled":              {[]string{"bach"}, true},
		"only in other clusters":  {[]string{"monitoring"}, false},
		"similar, but exists":     {[]string{"batches"}, false},
		"similar one also spared": {[]string{"bach", "batch"}, false},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, hasPod := newClusterWithBatchPod(t)
				cluster.Kubernetes().AddWorkload(memkube.Workload{
					Kind: "Deployment", Namespace: "batches", Name: "render", Replicas: 1, On: []string{"worker2"},
				})
				drain := &ncn.DrainArgs{Namespaces: map[string]kube.Rule{}}
				for _, namespace := range tt.skip {
					drain.Namespaces[namespace] = kube.Rule{Action: kube.Skip}
				}

				err := ncn.Drain(t.Context(), cluster.Site().Host("worker1"), ncn.Spec{Drain: drain})

				if !tt.isRefused {
					require.NoError(t, err)
					return
				}
				require.ErrorIs(t, err, lifecycle.Invalid)
				require.ErrorContains(t, err, "did you mean batch?")
				require.True(t, hasPod())
			})
		})
	}
}

type withoutNamespaceAccess struct{ kube.API }

func (api withoutNamespaceAccess) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if q.Resource == "namespaces" {
		return nil, lifecycle.Denied.Errorf("namespaces is forbidden")
	}
	return api.API.Objects(ctx, q)
}

func TestSkippingANamespaceNeedsNoPermissionToListThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, hasPod := newClusterWithBatchPod(t)
		site := cluster.Site()
		site.Kube = withoutNamespaceAccess{site.Kube}
		drain := &ncn.DrainArgs{Namespaces: map[string]kube.Rule{"batch": {Action: kube.Skip}}}

		err := ncn.Drain(t.Context(), site.Host("worker1"), ncn.Spec{Drain: drain})

		require.NoError(t, err)
		require.True(t, hasPod())
	})
}
