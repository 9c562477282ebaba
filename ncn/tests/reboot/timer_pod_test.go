package reboot_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// podCluster runs a timer with a canary in a pod, like in-cluster.yaml. The masters take no pods.
type podCluster struct {
	plainCluster
	timer ncn.Timer
	pod   kube.Pod
	homes []string // the node of each pod so far
}

// newPodCluster starts the pod on worker1.
func newPodCluster(t *testing.T, workers int, needReboot ...string) *podCluster {
	c := &podCluster{plainCluster: newPlainCluster(t, kubeadmWithWorkers(workers))}
	c.site.Exec = c.ExecThroughPods()
	c.timer = c.newTimer(needReboot...)
	c.timer.Spec.Hosts = threeWorkers[:workers]
	c.timer.Spec.Policy.Canary = 1
	c.timer.Spec.Policy.Waves.Soak = lifecycle.Duration(30 * time.Minute)
	c.startPod("worker1")
	return c
}

// startPod starts a pod with an empty journal.
func (c *podCluster) startPod(node string) {
	c.homes = append(c.homes, node)
	c.pod = c.k8s.AddPod(kube.Pod{
		Namespace: "lifecycle-system", Name: fmt.Sprint("ncnctl-", len(c.homes)),
		Owners:      []kube.Owner{{APIVersion: "apps/v1", Kind: "ReplicaSet", Name: "ncnctl", Controller: true}},
		Annotations: map[string]string{"cluster-autoscaler.kubernetes.io/safe-to-evict": "false"},
		Node:        node, EmptyDirs: []string{"state"}, GracePeriod: time.Hour,
	})
	site := *c.site
	site.Journal = journal.NewMemory()
	c.timer.Site = &site
	c.SetStoresForChecks(site.Journal, nil)
}

func (c *podCluster) run(opts ...lifecycle.Option) (ncn.TimerResult, error) {
	result, err := c.timer.RunInPod(c.t.Context(), c.pod.Ref(), opts...)
	c.t.Log(c.pod.Node, result.PodIsEnding, err)
	return result, err
}

// runForTwoHours makes a call every ten minutes, and returns the errors. It replaces a deleted pod
// as the scheduler would.
func (c *podCluster) runForTwoHours(opts ...lifecycle.Option) (errs []error) {
	for end := time.Now().Add(2 * time.Hour); time.Now().Before(end); time.Sleep(10 * time.Minute) {
		result, err := c.run(opts...)
		if err != nil {
			errs = append(errs, err)
		}
		if result.PodIsEnding {
			labeled := c.listLabeled()
			isLabeled := func(node string) bool { return slices.Contains(labeled, node) }
			c.startPod(slices.DeleteFunc(slices.Clone(c.timer.Spec.Hosts), isLabeled)[0])
		}
	}
	return errs
}

func (c *podCluster) listLabeled() []string {
	return slices.DeleteFunc(slices.Clone(c.timer.Spec.Hosts), func(name string) bool {
		n, _ := c.k8s.Node(name)
		return n.Labels["lifecycle.ncnkit.io/waiting"] == ""
	})
}

func TestTimerInAPodRebootsItsNodeFromAnother(t *testing.T) {
	const w1, w2, w3 = "worker1", "worker2", "worker3"
	tests := map[string]struct {
		workers               int
		need, rebooted, homes []string
	}{
		"own node is up to date":   {3, []string{w2, w3}, []string{w2, w3}, []string{w1}},
		"only the own node waits":  {3, []string{w1}, []string{w1}, []string{w1, w2}},
		"it leaves before the job": {3, []string{w1, w2}, []string{w1, w2}, []string{w1, w3}},
		"every node waits":         {3, []string{w1, w2, w3}, []string{w2, w3, w1}, []string{w1, w2}},
		"both of two workers wait": {2, []string{w1, w2}, []string{w2, w1}, []string{w1, w2}},
		"one of two workers waits": {2, []string{w1}, []string{w1}, []string{w1, w2}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPodCluster(t, tt.workers, tt.need...)

				errs := cluster.runForTwoHours()

				for _, err := range errs {
					require.ErrorContains(t, err, "soak", "nothing else is worth reporting")
				}
				require.Equal(t, tt.rebooted, cluster.listRebooted())
				require.Equal(t, tt.homes, cluster.homes)
				require.Empty(t, cluster.listLabeled())
				cluster.AssertInService(t)
			})
		})
	}
}

func TestTimerInAPodDefersTheOnlySchedulableNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPodCluster(t, 1, "worker1")

		result, err := cluster.run()

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.False(t, result.PodIsEnding)
		require.Contains(t, result.Waiting[0].Reason, "this program runs on worker1 itself")
		require.NotContains(t, err.Error(), "safe-to-evict")
		require.Empty(t, cluster.listRebooted())
		require.Empty(t, cluster.listLabeled())
	})
}

func TestBadUpdateDoesNotReachTheNodeOfTheTimersPod(t *testing.T) {
	for _, workers := range []int{2, 3} {
		t.Run(fmt.Sprint(workers, " workers"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPodCluster(t, workers, threeWorkers[:workers]...)
				cluster.after(20*time.Minute, cluster.Machine("worker2").Reboot) // during the canary's soak

				errs := cluster.runForTwoHours()

				require.NotEmpty(t, errs)
				var blocked *ncn.TimerBlockedError
				require.ErrorAs(t, errs[len(errs)-1], &blocked)
				require.Equal(t, "worker2", blocked.Node)
				require.Equal(t, []string{"worker2"}, cluster.listRebooted())
				require.Equal(t, []string{"worker1"}, cluster.homes, "a blocked timer keeps its journal")
			})
		})
	}
}

func TestTimerWhosePodIsPutBackWorksOnTheOtherNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPodCluster(t, 3, "worker1", "worker2")
		result, err := cluster.run()
		require.NoError(t, err)
		require.True(t, result.PodIsEnding)
		require.Equal(t, []string{"worker1", "worker2"}, cluster.listLabeled())
		cluster.startPod("worker1") // worker3 is full

		result, err = cluster.run()

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.False(t, result.PodIsEnding)
		require.Equal(t, []string{"worker2"}, cluster.listRebooted())
	})
}

func TestTimerInAPodStaysWhileItsJournalHasAnOpenJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPodCluster(t, 3, "worker1")
		jobs := job.New(cluster.timer.Site.Journal, job.Define(ncn.Definition(cluster.timer.Site)))
		id, err := jobs.Submit(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker3"}})
		require.NoError(t, err)

		result, err := cluster.run()

		require.False(t, result.PodIsEnding)
		require.ErrorIs(t, err, lifecycle.Deferred)

		require.NoError(t, jobs.Execute(t.Context(), id))
		result, err = cluster.run()
		require.NoError(t, err)
		require.True(t, result.PodIsEnding)
	})
}

func TestTimerInAPodDoesNotWaitForTheTaintOfAnEndedCordon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPodCluster(t, 2, "worker1")
		cluster.k8s.ChangeNode("worker2", func(n *kube.Node) { // the node controller removes it later
			n.Taints = append(n.Taints, kube.Taint{Key: "node.kubernetes.io/unschedulable", Effect: "NoSchedule"})
		})

		result, err := cluster.run()

		require.NoError(t, err)
		require.True(t, result.PodIsEnding)
	})
}

func TestDeletedPodKeepsTheLabelsForItsSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPodCluster(t, 3, "worker1")
		_, err := cluster.run()
		require.NoError(t, err)

		result, err := cluster.run()

		require.NoError(t, err)
		require.True(t, result.PodIsEnding)
		require.Equal(t, []string{"worker1"}, cluster.listLabeled())
	})
}

func TestTimerInAnEndingPodReturnsItsNode(t *testing.T) {
	for step, rebooted := range map[string][]string{"drain": nil, "boot": {"worker2"}} {
		t.Run(step, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPodCluster(t, 3, "worker2", "worker3")
				sigterm := make(chan struct{})
				send := sync.OnceFunc(func() { close(sigterm) })

				result, err := cluster.run(
					lifecycle.WithWindDown(sigterm),
					atStepOfTimer(step, func(string) { send() }),
				)

				require.ErrorIs(t, err, lifecycle.Canceled)
				require.Len(t, result.Jobs, 1)
				require.Equal(t, lifecycle.StateCanceled, result.Jobs[0].State)
				require.Equal(t, rebooted, cluster.listRebooted())
				cluster.AssertInService(t)
			})
		})
	}
}

func TestTimerInAPodWaitsForItsPredecessor(t *testing.T) {
	for name, tt := range map[string]struct{ stopTime, wait time.Duration }{
		"that winds down": {10 * time.Minute, 10 * time.Minute},
		"on a dead node":  {1000 * time.Hour, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPodCluster(t, 3)
				old := cluster.pod.Ref()
				cluster.k8s.ChangePod(old, func(p *kube.Pod) { p.Deleting = time.Now() })
				cluster.after(tt.stopTime, func() { cluster.k8s.RemovePod(old) })
				cluster.startPod("worker2")
				began := time.Now()

				_, err := cluster.run()

				require.NoError(t, err)
				require.Equal(t, tt.wait, time.Since(began).Truncate(time.Minute))
			})
		})
	}
}

func TestTimerInAPodRejectsBadInput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPodCluster(t, 2, "worker1", "worker2")
		bare := cluster.k8s.AddPod(kube.Pod{Namespace: "default", Name: "bare", Node: "worker1"})

		_, unnamedErr := cluster.timer.RunInPod(t.Context(), kube.PodRef{Name: "ncnctl-1"})
		_, missingErr := cluster.timer.RunInPod(t.Context(), kube.PodRef{Namespace: "default", Name: "ncnctl-1"})
		_, bareErr := cluster.timer.RunInPod(t.Context(), bare.Ref())
		_, stopErr := cluster.run(lifecycle.WithStop(make(chan struct{})))

		require.ErrorIs(t, unnamedErr, lifecycle.Invalid)
		require.ErrorIs(t, missingErr, lifecycle.NotFound)
		require.ErrorIs(t, bareErr, lifecycle.Invalid)
		require.ErrorIs(t, stopErr, lifecycle.Invalid)
		require.Empty(t, cluster.listRebooted())
	})
}
