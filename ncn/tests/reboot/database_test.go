package reboot_test

import (
	"context"
	"slices"
	"strings"
	"testing"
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
			p.Node, p.Phase, p.Conditions, p.Annotations = "", kube.Pending, nil, nil
		}
	}
	return list, err
}

func TestTimerGoesOnBesideAnUnscheduledDatabaseMember(t *testing.T) {
	for _, database := range []string{"cray-smd-postgres", "cray-bos-etcd"} {
		for _, lost := range [][]string{{database + "-2"}, {database + "-1", database + "-2"}} {
			onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 6}, func(t *testing.T, c plainCluster) {
				var members, others []string
				for _, p := range c.podsIn("services") {
					if strings.HasPrefix(p.Name, database) {
						members = append(members, p.Node)
					}
					if slices.Contains(lost, p.Name) {
						c.k.Cordon(p.Node, "ops")
					}
				}
				for _, node := range workersUpTo(6) {
					c.requestReboot(node)
					if !slices.Contains(members, node) {
						others = append(others, node)
					}
				}
				c.site.Kube = unscheduledPods{c.Kube(), lost}
				time.Sleep(time.Hour)
				_, err := ncn.Timer{Site: c.site, Spec: ncn.Spec{
					Op: ncn.OpReboot, Hosts: workersUpTo(6),
					Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 3}},
				}}.Run(t.Context())
				require.Equal(t, others, c.listRebooted(), err)
				require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
			})
		}
	}
}

func TestNodeWaitsForADatabaseMemberThatAParallelRunHasEvicted(t *testing.T) {
	require.NoError(t, maintainTwoEtcdNodes(t, 8*time.Minute))
	err := maintainTwoEtcdNodes(t, 28*time.Minute)
	require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), err)
}

// maintainTwoEtcdNodes starts both nodes at once. The first stays drained for the given time.
func maintainTwoEtcdNodes(t *testing.T, drained time.Duration) (err error) {
	onPlainKubernetes(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, c plainCluster) {
		c.k.AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "user", Name: "store", Replicas: 3, AntiAffinity: true,
			Labels: map[string]string{"app": "etcd"},
		})
		time.Sleep(time.Hour)
		take := func(name string, phase ncn.Phase, node string, d time.Duration) ncn.Action {
			return ncn.Action{
				Name: name, Phase: phase, Applies: ncn.Always,
				Do: ncn.Func(func(_ context.Context, t ncn.Task) error {
					if t.Node.Name == node {
						time.Sleep(d)
					}
					return nil
				}),
			}
		}
		c.site.Actions = []ncn.Action{
			take("download", ncn.BeforeDisruption, "ncn-w002", 4*time.Minute),
			take("install", ncn.Drained, "ncn-w001", drained),
		}
		two := rollout.IntOrPercent{Count: 2}
		err = c.jobs.Run(t.Context(), ncn.Spec{
			Op: ncn.OpMaintain, Hosts: workersUpTo(2), Policy: rollout.Policy{MaxConcurrent: 2, MaxUnavailable: two},
		})
	})
	return err
}
