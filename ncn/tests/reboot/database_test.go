package reboot_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// unscheduledPods shows the named pods like those whose local volume is on a drained or removed
// node (Kubernetes concepts, "Volumes", local).
type unscheduledPods struct {
	kube.API
	names []string
}

func (u unscheduledPods) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, err := u.API.Pods(ctx, q)
	for i := range list.Pods {
		if p := &list.Pods[i]; slices.Contains(u.names, p.Name) {
			p.Node = ""
			p.Phase = kube.Pending
			p.Conditions, p.Annotations = nil, nil
		}
	}
	return list, err
}

func TestTimerContinuesWhileADatabaseMemberIsUnscheduled(t *testing.T) {
	for _, database := range []string{"cray-smd-postgres", "cray-bos-etcd"} {
		for _, lost := range [][]string{{database + "-2"}, {database + "-1", database + "-2"}} {
			t.Run(strings.Join(lost, " and "), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := newPlainCluster(t, fakes.Layout{Masters: 1, Workers: 6})
					var members, others []string
					for _, p := range cluster.podsIn("services") {
						if strings.HasPrefix(p.Name, database) {
							members = append(members, p.Node)
						}
						if slices.Contains(lost, p.Name) {
							cluster.k8s.Cordon(p.Node, "ops")
						}
					}

					for _, node := range workersUpTo(6) {
						cluster.requestReboot(node)
						if !slices.Contains(members, node) {
							others = append(others, node)
						}
					}
					cluster.site.Kube = unscheduledPods{cluster.Kube(), lost}
					time.Sleep(time.Hour) // until the cluster has settled

					_, err := ncn.Timer{Site: cluster.site, Spec: ncn.Spec{
						Op: ncn.OpReboot, Hosts: workersUpTo(6),
						Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 3}},
					}}.Run(t.Context())

					require.Equal(t, others, cluster.listRebooted(), err)
					require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
				})
			})
		}
	}
}

func TestNodeWaitsForADatabaseMemberThatAParallelRunHasEvicted(t *testing.T) {
	t.Run("the member returns in time", func(t *testing.T) {
		require.NoError(t, maintainTwoEtcdNodes(t, 8*time.Minute))
	})

	t.Run("the member stays away too long", func(t *testing.T) {
		err := maintainTwoEtcdNodes(t, 28*time.Minute)

		require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
	})
}

// maintainTwoEtcdNodes starts both nodes at once. The first stays drained for the given time.
func maintainTwoEtcdNodes(t *testing.T, drained time.Duration) (err error) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		cluster.k8s.AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "user", Name: "store", Replicas: 3, AntiAffinity: true,
			Labels: map[string]string{"app": "etcd"},
		})
		time.Sleep(time.Hour) // until the cluster has settled

		slowAction := func(name string, phase ncn.Phase, node string, d time.Duration) ncn.Action {
			return ncn.Action{
				Name: name, Phase: phase, Applies: ncn.Always,
				Do: ncn.Func(func(_ context.Context, task ncn.Task) error {
					if task.Node.Name == node {
						time.Sleep(d)
					}
					return nil
				}),
			}
		}
		cluster.site.Actions = []ncn.Action{
			slowAction("download", ncn.BeforeDisruption, "ncn-w002", 4*time.Minute),
			slowAction("install", ncn.Drained, "ncn-w001", drained),
		}

		two := rollout.IntOrPercent{Count: 2}
		err = cluster.jobs.Run(t.Context(), ncn.Spec{
			Op: ncn.OpMaintain, Hosts: workersUpTo(2), Policy: rollout.Policy{MaxConcurrent: 2, MaxUnavailable: two},
		})
	})
	return err
}
