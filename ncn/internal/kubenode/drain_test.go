package kubenode_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
)

func drainStep(w *world) lifecycle.Step { return w.CordonAndEvictStep() }

// skipsPods leaves the node nothing to evict.
func skipsPods(w *world) {
	w.Policy.Namespaces = map[string]kube.Rule{"services": {Action: kube.Skip}}
}

func TestDrainNeedsASpareWorker(t *testing.T) {
	noSpare := func(w *world) {
		w.cluster.Kubernetes().Cordon("ncn-w002", "kubectl")
		w.cluster.Kubernetes().Cordon("ncn-w003", "kubectl")
	}
	sparesLeaveFirst := func(w *world) {
		_, err := disruption.Update(w.t.Context(), w.Node.API, node, func(r *disruption.Table) error {
			r.Reservations = []disruption.Reservation{
				{Subject: disruption.Subject{Node: "ncn-w002"}, Need: disruption.Capacity, Granted: true},
				{Subject: disruption.Subject{Node: "ncn-w003"}, Need: disruption.Capacity, Granted: true},
			}
			return nil
		})
		require.NoError(w.t, err)
	}
	master := changeNode(func(n *kube.Node) { n.Labels["node-role.kubernetes.io/control-plane"] = "" })
	lonePod := func(w *world) { w.cluster.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "lone"}, Node: node}) }
	runRows(t, drainStep, nil, []row{
		{"healthy", nil, passes, "cordoned evicted"},
		{"cordoned, but not empty", cordonedByHand, passes, "cordoned evicted"},
		{"empty, but not cordoned", skipsPods, passes, "cordoned"},
		{"drained already", all(skipsPods, cordonedByHand, noSpare), passes, "cordoned"},
		{"no spare", noSpare, lifecycle.Timeout, ""},
		{"the spares are about to leave", sparesLeaveFirst, lifecycle.Timeout, ""},
		{"the node is a master", master, refused, ""},
		{"a dry run shows a pod without a controller", all(dryRun, lonePod), refused, ""},
		{"the cordon fails", fault(fakes.KubePatchNode, 0), stub.Fault, ""},
		{"a foreign cordon would be lost", all(removesNode, cordonedByHand), refused, "cordoned"},
	})
	behindARefusal := func(w *world) lifecycle.Step {
		return w.CordonAndEvictStep(func(context.Context) error { return refused })
	}
	runRows(t, behindARefusal, nil, []row{{"the check before refuses", nil, refused, ""}})
}

func TestNodeThatGoesDownWaitsForDatabases(t *testing.T) {
	sickPostgres := func(w *world) {
		for _, p := range w.cluster.Kubernetes().Pods() {
			if strings.Contains(p.Name, "postgres") && p.Node == "ncn-w003" {
				w.cluster.Kubernetes().ChangePod(p.Ref(), func(p *kube.Pod) {
					p.Phase, p.Conditions = kube.Pending, nil
				})
			}
		}
	}
	checkFails := func(w *world) { w.WaitForDatabases = func(context.Context) error { return lifecycle.Timeout } }
	waived := func(w *world) { w.WaivesPostgres = true }
	staysUp := func(w *world) { w.GoesDown = false }
	leaderStays := func(w *world) { w.cluster.Fail(fakes.KubeCreateObject.On("").Times(99), lifecycle.Conflict) }
	runRows(t, drainStep, all(skipsPods, func(w *world) { w.GoesDown = true }), []row{
		{"healthy", nil, passes, "cordoned switched"},
		{"the check fails", checkFails, lifecycle.Timeout, ""},
		{"the leader stays", leaderStays, lifecycle.Timeout, ""},
		{"a waiver covers a sick Postgres", all(waived, sickPostgres), passes, "cordoned switched"},
		{"a waiver covers a leader that stays", all(waived, leaderStays), passes, "cordoned"},
		{"a waiver does not cover the check", all(waived, checkFails), lifecycle.Timeout, ""},
		{"a waiver does not cover the API", all(waived, fault(fakes.KubeCreateObject, 0)), stub.Fault, ""},
		{"the node stays up", staysUp, passes, "cordoned"},
		{"the node stays up, and the check fails", all(staysUp, checkFails), lifecycle.Timeout, ""},
	})
	onlyDo := func(w *world) lifecycle.Step { return lifecycle.Step{Do: drainStep(w).Do} }
	runRows(t, onlyDo, all(skipsPods, checkFails, func(w *world) { w.GoesDown = true }), []row{
		{"the run's own drain has begun", cordonedBy(stub.RunID), passes, "cordoned switched"},
		{"another drain has begun", cordonedBy("other"), lifecycle.Timeout, "cordoned"},
		{"the Node cannot be read", fault(fakes.KubeRead, 0), stub.Fault, ""},
	})
}

func TestStrandedPodsAreLeftOnlyOnANodeThatGoesDown(t *testing.T) {
	stranded := func(w *world) {
		k := w.cluster.Kubernetes()
		k.AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{node},
		})
		k.StopKubelet(node)
		time.Sleep(time.Minute)
	}
	runRows(t, drainStep, all(skipsPods, stranded), []row{
		{"goes down", func(w *world) { w.GoesDown = true }, passes, "cordoned evicted"},
		{"is confirmed to be off", bmcReportsOff(true), passes, "cordoned evicted"},
		{"stays up", nil, lifecycle.Timeout, "evicted"},
	})
}

func TestNodeMustStillHaveAKnownCordon(t *testing.T) {
	check := func(w *world) lifecycle.Step {
		return lifecycle.Step{Precondition: w.CheckCordoned, Do: func(context.Context) error { return nil }}
	}
	known := func(w *world) { w.Node.Snapshot.Cordoned = true }
	runRows(t, check, removesNode, []row{
		{"the run's cordon", cordonedBy(stub.RunID), passes, "cordoned"},
		{"uncordoned", nil, refused, ""},
		{"a dry run has not cordoned", dryRun, passes, ""},
		{"a new cordon of an operator", cordonedByHand, refused, "cordoned"},
		{"a cordon that the plan restores", all(cordonedByHand, known), passes, "cordoned"},
		{"a cordon that the plan takes over", all(cordonedBy("ended"), takesOver("ended")), passes, "cordoned"},
		{"a cordon of another run", all(cordonedBy("other"), takesOver("ended")), refused, "cordoned"},
		{"the Node has vanished", missing, refused, "missing"},
		{"the Node is still missing", all(missingAtPlanning, missing), passes, "missing"},
		{"the Node has appeared", missingAtPlanning, refused, ""},
		{"the Node cannot be read", fault(fakes.KubeRead, 0), stub.Fault, ""},
	})
}

func TestBlockedDrainIsMarkedAndUndone(t *testing.T) {
	labels := map[string]string{"app": "db"}
	budget := func(owners ...kube.Owner) change {
		return func(w *world) {
			w.cluster.Kubernetes().AddBudget(kube.PodDisruptionBudget{
				Meta:     kube.Meta{Namespace: "shop", Name: "db", Owners: owners},
				Selector: &kube.Selector{MatchLabels: labels}, MaxUnavailable: "0",
			})
		}
	}
	lonePod := func(w *world) { w.cluster.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "lone"}, Node: node}) }
	afterPrecheck := func(w *world) {
		w.WaitForDatabases = func(context.Context) error { lonePod(w); return nil }
	}
	for _, r := range []row{
		{"healthy", nil, passes, "cordoned evicted"},
		{"a budget that never allows", budget(), refused, ""},
		{"an operator's budget", budget(kube.Owner{Kind: "CephCluster"}), lifecycle.Timeout, ""},
		{"no deferral", all(budget(), func(w *world) { w.MayDefer = false }), lifecycle.Timeout, "evicted"},
		{"a pod must finish", func(w *world) { w.Policy.MustFinish = []string{"app=db"} }, refused, ""},
		{"a refused pod", lonePod, refused, ""},
		{"a refused pod after the precheck", afterPrecheck, refused, ""},
	} {
		t.Run(r.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				w.MayDefer = true
				w.cluster.Kubernetes().AddWorkload(memkube.Workload{
					Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{node},
				})
				all(r.change)(w)
				err := stub.Step(w.run.Context(t.Context()), drainStep(w))
				require.Equal(t, r.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, r.want == refused, errors.Is(err, kubenode.ErrDrainBlocked))
				require.Equal(t, r.state, w.describe())
			})
		})
	}
}
