package guides

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

type rebooter struct{ jobs *job.Service }

func newRebooter(site *ncn.Site, ownNode string) rebooter {
	site.LocalNode = ownNode // the pod's spec.nodeName
	return rebooter{job.New(site.Journal, ncn.Kind(site))}
}

func (r rebooter) Start(ctx context.Context) error {
	return r.jobs.With(lifecycle.WithStop(ctx.Done())).Serve(context.WithoutCancel(ctx))
}

func (r rebooter) NeedLeaderElection() bool { return false } // every replica runs jobs

func (r rebooter) reconcile(ctx context.Context, node, requestUID string) (job.Status, error) {
	id := "reboot-" + requestUID
	labels := map[string]string{"controller": "rebooter"}
	if status, err := r.jobs.Get(ctx, id); !errors.Is(err, lifecycle.NotFound) {
		return status, err
	}

	open, err := r.jobs.List(ctx, job.Filter{Open: true, Labels: labels})
	if err != nil {
		return job.Status{}, err
	}
	if len(open) > 0 { // one job at a time
		return job.Status{}, nil
	}

	policy := rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 1}}
	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{node}, Policy: policy}
	if _, err := r.jobs.Submit(ctx, spec, job.WithID(id), job.WithLabels(labels)); err != nil {
		return job.Status{}, err
	}
	return r.jobs.Get(ctx, id)
}

// runReplica runs one replica of the controller for a while, with a reboot request for each node.
// afterPass, which may be nil, runs after each round of reconciliation.
func runReplica(t *testing.T, r rebooter, life time.Duration, nodes []string, afterPass func()) {
	ctx, kill := context.WithTimeout(t.Context(), life)
	defer kill()
	served := make(chan error)
	go func() { served <- r.Start(ctx) }()

	for ; ctx.Err() == nil; time.Sleep(7 * time.Second) {
		for _, node := range nodes {
			_, err := r.reconcile(t.Context(), node, node)
			require.NoError(t, err)
		}
		if afterPass != nil {
			afterPass()
		}
	}
	require.NoError(t, <-served)
}

func newKubeadmCluster(t *testing.T) *fakes.Cluster {
	return fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 4, Kubeadm: true})
}

func TestControllerRebootsEachNodeOnceAndOneAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newKubeadmCluster(t)
		nodes := []string{"worker1", "worker2", "worker3", "worker4"}
		site := cluster.Site()
		require.False(t, newRebooter(site, "").NeedLeaderElection())

		for range 20 { // restarts
			runReplica(t, newRebooter(site, ""), 2*time.Minute, nodes, func() {
				out, err := site.UnavailableNodes(t.Context())
				require.NoError(t, err)
				require.LessOrEqual(t, len(out), 1)
			})
		}

		var started []string
		for _, call := range cluster.Calls() {
			if call.Op == fakes.PowerSet && call.Detail == "on" {
				started = append(started, call.Host)
			}
		}
		require.ElementsMatch(t, nodes, started)
	})
}

func TestControllerIsRefusedWhileAnotherNodeIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newKubeadmCluster(t)
		cluster.Kubernetes().StopKubelet("worker2")
		time.Sleep(10 * time.Minute) // until worker2 is NotReady
		r := newRebooter(cluster.Site(), "")

		_, err := r.reconcile(t.Context(), "worker1", "worker1")

		down, ok := errors.AsType[*ncn.NodesDownError](err)
		require.True(t, ok, "got %v", err)
		require.Len(t, down.Down, 1)
		require.Equal(t, "worker2", down.Down[0].Host)
		_, err = r.jobs.Get(t.Context(), "reboot-worker1")
		require.ErrorIs(t, err, lifecycle.NotFound, "so the requeued request submits the job again")
	})
}

func TestControllerLeavesItsOwnNodeToAnotherReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newKubeadmCluster(t).Site()
		nodes := []string{"worker1"}

		r := newRebooter(site, "worker1")
		runReplica(t, r, 5*time.Minute, nodes, nil)
		status, err := r.jobs.Get(t.Context(), "reboot-worker1", job.WithOverview)
		require.NoError(t, err)
		require.True(t, status.NeedsHandover)

		r = newRebooter(site, "worker2")
		runReplica(t, r, 10*time.Minute, nodes, nil)
		status, err = r.reconcile(t.Context(), "worker1", "worker1")
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateDone, status.State)
	})
}
