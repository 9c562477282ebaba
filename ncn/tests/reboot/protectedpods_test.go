package reboot_test

import (
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

var evictionMarks = map[string]map[string]string{
	"safe-to-evict":  {"cluster-autoscaler.kubernetes.io/safe-to-evict": "false"},
	"do-not-disrupt": {"karpenter.sh/do-not-disrupt": "true"},
}

func runOnKubeadm(t *testing.T, name string, test func(*testing.T, *fakes.Cluster)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			test(t, fakes.NewCluster(t, rig.KubeadmLayout()))
		})
	})
}

func findLabPod(t *testing.T, cluster *fakes.Cluster) kube.Pod {
	pods := cluster.Kubernetes().Pods()
	i := slices.IndexFunc(pods, func(p kube.Pod) bool { return p.Namespace == "lab" })
	require.GreaterOrEqual(t, i, 0, "the pod is gone")
	return pods[i]
}

func TestMarkedPodKeepsItsEmptyDir(t *testing.T) {
	for name, mark := range evictionMarks {
		runOnKubeadm(t, name, func(t *testing.T, cluster *fakes.Cluster) {
			cluster.Kubernetes().AddWorkload(memkube.Workload{
				Kind: "StatefulSet", Namespace: "lab", Name: "notebook", Replicas: 1, On: []string{"worker2"},
				EmptyDirs: []string{"work"}, Annotations: mark,
			})
			before := findLabPod(t, cluster)

			err := ncn.Reboot(t.Context(), cluster.Site().Host("worker2"))

			require.Equal(
				t,
				before.UID,
				findLabPod(t, cluster).UID,
				"the pod and its volume were deleted; result: %v",
				err,
			)
			cluster.AssertInService(t)
		})
	}
}

func TestMarkedJobIsNotKilled(t *testing.T) {
	for name, mark := range evictionMarks {
		runOnKubeadm(t, name, func(t *testing.T, cluster *fakes.Cluster) {
			pod := kube.Pod{Node: "worker2"}
			pod.Namespace, pod.Name, pod.Annotations = "lab", "training-x7k2p", mark
			pod.Owners = []kube.Owner{
				{APIVersion: "batch/v1", Kind: "Job", Name: "training", UID: "1", Controller: true},
			}
			before := cluster.Kubernetes().AddPod(pod)

			err := ncn.Reboot(t.Context(), cluster.Site().Host("worker2"))

			require.ErrorIs(t, err, lifecycle.Timeout)
			require.Equal(t, before.UID, findLabPod(t, cluster).UID)
			cluster.AssertInService(t)
		})
	}
}

// Most clusters have such pods on every node.
func TestScratchSpaceAloneDoesNotBlockAReboot(t *testing.T) {
	workloads := map[string]memkube.Workload{
		"Deployment with scratch space":  {Kind: "Deployment", EmptyDirs: []string{"tmp"}},
		"StatefulSet with scratch space": {Kind: "StatefulSet", EmptyDirs: []string{"home"}},
		"marked, without local data":     {Kind: "Deployment", Annotations: evictionMarks["safe-to-evict"]},
	}
	for name, w := range workloads {
		runOnKubeadm(t, name, func(t *testing.T, cluster *fakes.Cluster) {
			w.Namespace, w.Name, w.Replicas, w.On = "lab", "app", 1, []string{"worker2"}
			cluster.Kubernetes().AddWorkload(w)

			require.NoError(t, ncn.Reboot(t.Context(), cluster.Site().Host("worker2")))
		})
	}
}

func TestPreviewNamesWhatTheDrainWillInterrupt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		add := func(name string, annotations map[string]string, on ...string) {
			cluster.Kubernetes().AddWorkload(memkube.Workload{
				Kind: "Deployment", Namespace: "apps", Name: name, Replicas: len(on), On: on, Annotations: annotations,
			})
		}
		add("replicated", nil, "worker1", "worker2")
		add("lonely", nil, "worker1")
		add("huddled", nil, "worker1", "worker1")
		add("renderer", map[string]string{"karpenter.sh/do-not-disrupt": "true"}, "worker1", "worker2")
		add(
			"trainer",
			map[string]string{"cluster-autoscaler.kubernetes.io/safe-to-evict": "false"},
			"worker1",
			"worker2",
		)
		cluster.Kubernetes().AddPod(kube.Pod{Node: "worker1", Meta: kube.Meta{
			Namespace: "apps", Name: "invoices-x7k2p",
			Owners: []kube.Owner{{APIVersion: "batch/v1", Kind: "Job", Name: "invoices", UID: "1", Controller: true}},
		}})
		site := cluster.Site()

		preview, err := job.New(site.Journal, ncn.Kind(site)).Preview(t.Context(),
			ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}})

		require.NoError(t, err)
		text, err := json.Marshal(ncn.PreviewDetailsOf(preview))
		require.NoError(t, err)
		for name, why := range map[string]string{
			"lonely":   "its only pod is evicted",
			"huddled":  "both of its pods are evicted at once",
			"invoices": "the running Job is interrupted",
			"renderer": "its owner has asked not to disrupt it",
			"trainer":  "its owner has marked it as not safe to evict",
		} {
			assert.Contains(t, string(text), name, "the preview does not name %s, although %s", name, why)
		}
		assert.NotContains(t, string(text), "replicated", "this workload keeps serving")
	})
}

func TestRebootFailsAJobOnlyWithConsent(t *testing.T) {
	unmanaged := &ncn.DrainArgs{Namespaces: map[string]kube.Rule{"lab": {Unmanaged: true}}}
	tests := map[string]struct {
		job   memkube.Job
		drain *ncn.DrainArgs
		want  memkube.JobStatus
	}{
		"no retries": {job: memkube.Job{BackoffLimit: new(0)}, want: memkube.JobStatus{Succeeded: 1}},
		"retries":    {want: memkube.JobStatus{Active: 1, Failed: 1}},
		"ignores disruptions": {
			job: memkube.Job{BackoffLimit: new(0), IgnoresDisruptions: true}, want: memkube.JobStatus{Active: 1},
		},
		"consent": {
			job: memkube.Job{
				BackoffLimit: new(0),
			},
			drain: unmanaged,
			want:  memkube.JobStatus{Failed: 1, HasFailed: true},
		},
	}
	for name, tt := range tests {
		runOnKubeadm(t, name, func(t *testing.T, cluster *fakes.Cluster) {
			tt.job.Namespace, tt.job.Name, tt.job.On, tt.job.Takes = "lab", "report", []string{
				"worker2",
			}, 14*time.Minute
			cluster.Kubernetes().AddJob(tt.job)

			err := ncn.Reboot(t.Context(), cluster.Site().Host("worker2"), ncn.Spec{Drain: tt.drain})

			require.NoError(t, err)
			require.Equal(t, tt.want, cluster.Kubernetes().JobStatus("lab", "report"))
		})
	}
}

// Several deferrals in a row halt a job if their cause is unknown.
func TestNodesWithLongJobsAreDeferredAndTheOthersRebooted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(5))
		cluster.addBystander()
		busy := []string{"worker1", "worker2", "worker3", "worker4"}
		cluster.k8s.AddJob(memkube.Job{Namespace: "lab", Name: "training", On: busy, BackoffLimit: new(0)})

		err := cluster.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: append(busy, "worker5")})

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, []string{"worker5"}, cluster.listRebooted())
		require.Zero(t, cluster.countEvictions("shop/db"))
		require.Equal(t, memkube.JobStatus{Active: 4}, cluster.k8s.JobStatus("lab", "training"))
		cluster.AssertInService(t)
	})
}

func TestNodeOfAMarkedServerIsDeferredAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.k8s.AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "lab", Name: "notebook", Replicas: 1, On: []string{"worker1"},
			EmptyDirs: []string{"work"}, Annotations: evictionMarks["safe-to-evict"],
		})
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1", "worker2"}}

		preview, previewErr := cluster.jobs.Preview(t.Context(), spec)
		err := cluster.jobs.Run(t.Context(), spec)

		require.NoError(t, previewErr)
		require.Contains(t, preview.Schedule.Deferred["worker1"], "lab/notebook-0")
		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, []string{"worker2"}, cluster.listRebooted())
		for _, call := range cluster.Calls() {
			require.NotEqual(t, "worker1", call.Host, "%v", call)
		}
	})
}

func TestWaitForAJobCanBeCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.k8s.AddJob(memkube.Job{Name: "training", On: []string{"worker1"}, BackoffLimit: new(0)})
		time.AfterFunc(
			time.Minute,
			func() { assert.NoError(t, cluster.jobs.Cancel(t.Context(), "reboot", rig.Reason)) },
		)
		began := time.Now()

		err := cluster.jobs.Run(
			t.Context(),
			ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}},
			job.WithID("reboot"),
		)

		require.ErrorIs(t, err, lifecycle.Canceled)
		require.Less(t, time.Since(began), 2*time.Minute)
		cluster.AssertInService(t)
	})
}

func TestTimerRetriesOnceTheJobHasFinished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, kubeadmWithWorkers(3))
		cluster.k8s.AddJob(memkube.Job{
			Namespace: "lab", Name: "report", On: []string{"worker1"}, BackoffLimit: new(0), Takes: 90 * time.Minute,
		})

		err := cluster.runNight(cluster.newTimer("worker1"))

		require.NoError(t, err)
		require.Equal(t, []string{"worker1"}, cluster.listRebooted())
		require.Equal(t, memkube.JobStatus{Succeeded: 1}, cluster.k8s.JobStatus("lab", "report"))
	})
}

func TestMarkedServerDoesNotHoldUpANodeThatIsOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		cluster.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "lab", Name: "notebook", Replicas: 1, On: []string{"worker2"},
			EmptyDirs: []string{"work"}, Annotations: evictionMarks["safe-to-evict"],
		})
		cluster.Machine("worker2").PowerOff()
		time.Sleep(time.Minute) // the node is unready, but Kubernetes has not yet given up on it

		err := rig.NewJobService(cluster.Site()).Run(t.Context(), ncn.Spec{Op: ncn.OpDrain, Hosts: []string{"worker2"}})

		require.NoError(t, err)
		require.NotEqual(t, "worker2", findLabPod(t, cluster).Node)
	})
}

func TestRuleForANamespaceAddsToTheSitesDefaultRule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, rig.KubeadmLayout())
		cluster.Kubernetes().AddPod(kube.Pod{Node: "worker2", Meta: kube.Meta{Namespace: "lab", Name: "debug"}})
		site := cluster.Site()
		site.Drain.Default.Unmanaged = true
		request := &ncn.DrainArgs{Namespaces: map[string]kube.Rule{"lab": {Action: kube.Delete, Reason: "agreed"}}}

		prediction, err := ncn.PredictDrain(t.Context(), site.Host("worker2"), ncn.Spec{Drain: request})

		require.NoError(t, err)
		require.Empty(t, prediction.RefusedPods(), "the site allows pods without a controller everywhere")
	})
}
