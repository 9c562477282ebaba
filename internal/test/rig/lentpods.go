package rig

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// HasLentPod reports whether any pod of the cluster is lent.
func HasLentPod(cluster *fakes.Cluster) bool {
	return slices.ContainsFunc(cluster.Kubernetes().Pods(), kube.Pod.IsLent)
}

// StartMove adds the Deployment shop/NODE, whose only pod runs on the node and is slow to start. It
// runs the operation as the job "move.NODE", and returns once the pod is lent. kill ends the job's
// process without any cleanup.
func StartMove(t *testing.T, cluster *fakes.Cluster, site *ncn.Site, op ncn.Op, node string) (kill func()) {
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "Deployment", Namespace: "shop", Name: node, Replicas: 1, On: []string{node},
		ReadinessProbe: true, StartTime: 4 * time.Minute,
	})
	process := cluster.Journal().Process(node)
	own := *site
	own.Journal = process
	own.Drain.StartFirst = lifecycle.Duration(10 * time.Minute)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = NewJobService(&own).Run(ctx, ncn.Spec{Op: op, Hosts: []string{node}}, job.WithID("move."+node))
	}()

	isLent := func(p kube.Pod) bool { return p.IsLent() && p.Node == node }
	for deadline := time.Now().Add(time.Hour); !slices.ContainsFunc(cluster.Kubernetes().Pods(), isLent); {
		require.True(t, time.Now().Before(deadline), "the pod was not lent")
		time.Sleep(time.Second)
		synctest.Wait()
	}

	return func() {
		cluster.OnCall(func(fakes.Call) error { return lifecycle.Internal.Errorf("the process is dead") }, nil)
		defer cluster.OnCall(nil, nil)
		process.Kill()
		cancel()
		<-ended
	}
}
