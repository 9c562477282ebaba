package gate_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

// twoWorkers is a Kubernetes API with the Nodes a and b.
type twoWorkers struct {
	kube.API
	a, b  kube.Node
	lists int
}

func (w *twoWorkers) Node(_ context.Context, name string) (kube.Node, error) {
	return map[string]kube.Node{"a": w.a, "b": w.b}[name], nil
}

func (w *twoWorkers) Nodes(context.Context) ([]kube.Node, error) {
	w.lists++
	return []kube.Node{w.a, w.b}, nil
}

// A job remembers which worker to ask, and never that worker's response.
func TestCanSpareNeedsNewEvidenceInAJob(t *testing.T) {
	for name, change := range map[string]func(*twoWorkers, *gate.Machine){
		"cordoned":      func(k *twoWorkers, _ *gate.Machine) { k.b.Unschedulable = true },
		"not ready":     func(k *twoWorkers, _ *gate.Machine) { k.b.Conditions = nil },
		"shutting down": func(_ *twoWorkers, m *gate.Machine) { m.Stopping = true },
		"the node is a master": func(k *twoWorkers, _ *gate.Machine) {
			k.a.Labels = map[string]string{"node-role.kubernetes.io/control-plane": ""}
		},
	} {
		t.Run(name, func(t *testing.T) {
			ready := []kube.Condition{{Type: "Ready", Status: "True"}}
			k := &twoWorkers{
				a: kube.Node{Meta: kube.Meta{Name: "a"}, Conditions: ready},
				b: kube.Node{Meta: kube.Meta{Name: "b"}, Conditions: ready},
			}
			inventory := lifecycle.StaticInventory{
				{Name: "a", Role: lifecycle.Worker}, {Name: "b", Role: lifecycle.Worker},
			}
			var machine gate.Machine
			c := gate.Cluster{Inventory: inventory, Kube: k}
			c.Inspect = func(context.Context, lifecycle.Node) (gate.Machine, error) { return machine, nil }
			ctx := jobscope.New(t.Context())
			for range 3 {
				require.NoError(t, c.CanTolerateLoss(ctx, inventory[0]))
			}
			require.Equal(t, 1, k.lists)
			change(k, &machine)
			require.ErrorIs(t, c.CanTolerateLoss(ctx, inventory[0]), lifecycle.Precondition)
		})
	}
}

// aliasInventory resolves each name to the worker "w9".
type aliasInventory struct{ lifecycle.Inventory }

func (aliasInventory) Node(context.Context, string) (lifecycle.Node, error) {
	return nodeNamed("w9"), nil
}

func TestRememberedWorkerMustStillBeASpare(t *testing.T) {
	// The job has asked about w1, and so remembers w2.
	for name, tt := range map[string]struct {
		node   string
		change change
		want   lifecycle.Kind
	}{
		"healthy":                     {"w1", nil, open},
		"not a spare for itself":      {"w2", cordoned("w1"), waits},
		"not a spare for other roles": {"s1", cephNeeds("s1"), waits},
		"has left the inventory":      {"w1", unlisted("w2"), waits},
		"has left Kubernetes":         {"w1", noNode("w2"), waits},
		"has got a lasting taint":     {"w1", dedicated("w2"), waits},
		"has become unverified":       {"w1", unverified("w2"), waits},
		"has become a master": {"w1", all(unlisted("w2"), func(w *world) {
			w.inventory = append(w.inventory, lifecycle.Node{Name: "w2", Role: lifecycle.Master})
		}), waits},
		"has become an alias": {"w1", all(unlisted("w2"), noExec, func(w *world) {
			w.gates.Inventory = aliasInventory{w.inventory}
		}), waits},
		"is cordoned and unreadable":     {"w1", all(cordoned("w2"), noExec, failCall(3)), waits},
		"an unread Node may be a master": {"w1", all(inPlane("w1"), noExec, failCall(1)), refused},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(cordoned("w3"))
			ctx := w.context(t)
			require.NoError(t, w.gates.CanTolerateLoss(ctx, nodeNamed("w1")))
			w.calls.Count = 0
			all(tt.change)(w)
			require.Equal(t, tt.want, verdictOf(w.gates.CanTolerateLoss(ctx, nodeNamed(tt.node))))
		})
	}
}

func TestWorkerNeedsAnotherWorkerInService(t *testing.T) {
	runRows(t, gate.Cluster.CanTolerateLoss, "w1", cordoned("w2"), []row{
		{"one spare", nil, open},
		{"the spare has no Node", noNode("w3"), waits},
		{"the spare is not ready", notReady("w3"), waits},
		{"the spare is cordoned", cordoned("w3"), waits},
		{"the spare is unreachable", unreachable("w3"), waits},
		{"the spare has another host key", untrusted("w3"), waits},
		{"the spare shuts down", stopping("w3"), waits},
		{"the spare is wiped", wiped("w3"), waits},
		{"the spare was ready on an earlier boot", rebooted("w3"), waits},
		{"the spare is unverified", unverified("w3"), waits},
		{"both nodes are unverified", unverified("w1", "w3"), waits},
		{"the spare is short of memory", taint("node.kubernetes.io/memory-pressure", "NoSchedule")("w3"), waits},
		{"the spare takes only special pods", dedicated("w3"), waits},
		{"the spare has the node's own taint", dedicated("w1", "w3"), open},
		{"the spare only prefers special pods", taint("gpu", "PreferNoSchedule")("w3"), open},
		{"the only worker for ordinary pods", dedicated("w2", "w3"), open},
		{"the only other worker is out", removed("w3"), waits},
		{"the only worker", removed("w2", "w3"), open},
		{"a node that is not ready needs no spare", notReady("w1", "w3"), open},
		{"a wiped node needs no spare", wiped("w1", "w3"), open},
		{"an unverified wipe does not count", all(wiped("w1", "w3"), untrusted("w1")), waits},
		{"Kubernetes alone shows a spare", noExec, open},
		{"Kubernetes alone shows no spare", all(noExec, notReady("w3")), waits},
		{"the node is in the control plane", inPlane("w1"), refused},
		{"the node runs etcd", unitRuns("w1"), refused},
	})
}

func TestMachineMustBeTheOneBehindItsNode(t *testing.T) {
	respondsAs := func(node string) change { return func(w *world) { w.machines["w1"].BootID = node } }
	runRows(t, gate.Cluster.CanTolerateLoss, "w1", removed("m2", "m3", "w3"), []row{
		{"healthy", nil, open},
		{"another machine responds", respondsAs("m1"), refused},
		{"another machine responds, and no worker is spare", all(respondsAs("m1"), cordoned("w2")), refused},
		{"another machine responds for a missing Node", all(respondsAs("w2"), noNode("w1")), refused},
		{"the Node is ready on another boot", rebooted("w1"), waits},
		{"a lasting blocker comes first", all(rebooted("w1"), inPlane("w1")), refused},
		{"an unreachable machine", all(rebooted("w1"), unreachable("w1")), open},
		{"a wiped machine", all(rebooted("w1"), wiped("w1")), open},
		{"the kubelet has not started", all(rebooted("w1"), notReady("w1")), open},
		{"the second witness matches", all(noNode("w1"), rebooted("m1")), open},
		{"the first witness is unknown", all(noNode("w1"), unlisted("m1")), open},
		{"no witness matches", all(noNode("w1"), rebooted("m1", "w2")), waits},
		{"no witness responds", all(noNode("w1"), unreachable("m1", "w2")), waits},
		{"no witness is known", all(noNode("w1"), unlisted("m1", "w2")), waits},
		{"only a witness that is not ready matches", all(noNode("w1"), notReady("m1"), rebooted("w2")), waits},
		{"no Node is ready", all(noNode("w1"), notReady("m1", "w2")), open},
	})
}

func TestMasterNeedsAllOtherMastersAndAQuorum(t *testing.T) {
	erased := all(wiped("m1"), noMember("m1"), skipFaults)
	runRows(t, gate.Cluster.CanTolerateLoss, "m1", unitRuns("m1"), []row{
		{"healthy", nil, open},
		{"a master is not ready", notReady("m3"), refused},
		{"a master is cordoned", cordoned("m3"), refused},
		{"a master is cordoned beside the run's own cordon", cordoned("m1", "m3"), refused},
		{"two masters were cordoned", all(wasCordoned, cordoned("m1", "m3")), open},
		{"the other cordoned master is not ready", all(wasCordoned, cordoned("m1", "m3"), notReady("m3")), refused},
		{"the other cordoned master does not vote", all(wasCordoned, cordoned("m1", "m3"), sickMember("m3")), refused},
		{"a master is unreachable", unreachable("m3"), refused},
		{"all static pods are ready", apiPod("m1", "m2", "m3"), open},
		{"a master's static pod is not ready", unreadyPod("m3"), waits},
		{"a master is missing a component", apiPod("m1", "m2"), waits},
		{"two broken control planes", unreadyPod("m1", "m3"), open},
		{"two masters without kubelets", notReady("m1", "m3"), open},
		{"no kubelet, and a master is unreachable", all(notReady("m1"), unreachable("m3")), refused},
		{"a master has no member", all(added("m4"), noMember("m4")), refused},
		{"no master has its member", all(namesMembers, renamed("m1", "m2", "m3")), refused},
		{"only the node has its member", renamed("m2", "m3"), refused},
		{"etcd vouches for an unlisted master", unlisted("m3"), open},
		{"another member is sick", sickMember("m3"), refused},
		{"a further member has not started", all(added("m4"), unlisted("m4"), unstarted("m4")), refused},
		{"the node's member is sick", sickMember("m1"), open},
		{"the node's member has not started", unstarted("m1"), open},
		{"the node's member has left", noMember("m1"), open},
		{"two members are sick", sickMember("m1", "m3"), refused},
		{"two masters", removed("m3"), refused},
		{"the only master", removed("m2", "m3"), open},
		{"the only master would stay off", all(removed("m2", "m3"), keepsPlane), refused},
		{"the only member is on another master", all(removed("m3"), noMember("m1")), refused},
		{"an erased node needs no other", all(erased, unreachable("m3")), open},
		{"a wiped node still votes", all(wiped("m1"), unreachable("m3")), refused},
	})
}

func TestStorageNodeNeedsCephAndAllOtherStorageNodes(t *testing.T) {
	erased := all(wiped("s1"), cephStopped("s1"), skipFaults)
	runRows(t, gate.Cluster.CheckSafeToDisrupt, "s1", nil, []row{
		{"healthy", nil, open},
		{"Kubernetes has no say", all(podOn("s1"), unreachable("m1", "m2", "m3", "w1", "w2", "w3")), open},
		{"Ceph needs the node", cephNeeds("s1"), waits},
		{"another node is unreachable", unreachable("s3"), waits},
		{"another node shuts down", stopping("s3"), waits},
		{"another node is erased", all(wiped("s3"), cephStopped("s3")), waits},
		{"another node runs Ceph again after a wipe", wiped("s3"), open},
		{"a node that is down needs no other", all(osdDown("s1"), unreachable("s3")), open},
		{"an erased node needs no other", all(erased, cephNeeds("s1")), open},
		{"an unverified wipe does not count", all(erased, untrusted("s1"), cephNeeds("s1")), waits},
		{"a wiped node still runs Ceph", all(wiped("s1"), cephNeeds("s1")), waits},
		{"a stopped node is not wiped", all(cephStopped("s1"), cephNeeds("s1")), waits},
	})
}

func TestMaintenanceStartsOnlyWithAHealthyCeph(t *testing.T) {
	ownFault := all(cephWarns, cephBlames("s1"), osdDown("s1"))
	runRows(t, gate.Cluster.CheckCanStartMaintenance, "s1", nil, []row{
		{"healthy", nil, open},
		{"Ceph needs the node", cephNeeds("s1"), waits},
		{"Ceph warns", cephWarns, waits},
		{"the node is the cause", ownFault, open},
		{"another node is down too", all(ownFault, osdDown("s3")), waits},
		{"another node is in maintenance", all(ownFault, noOut("s3")), waits},
	})
	runRows(t, gate.Cluster.CheckCanStartMaintenance, "w1", nil, []row{{"a worker ignores Ceph", cephWarns, open}})
}

func TestNodeGoesDownOnlyWhenEmpty(t *testing.T) {
	ending := func(p *kube.Pod) { p.Deleting = time.Now() }
	finished := func(p *kube.Pod) { p.Phase = kube.Succeeded }
	mirror := func(p *kube.Pod) { p.Annotations = map[string]string{"kubernetes.io/config.mirror": ""} }
	tolerant := podOn("w1", func(p *kube.Pod) { p.ToleratesCordon = true })
	drained := all(cordoned("w1"), func(w *world) { w.nodes["w1"].CordonedAt = time.Now() })
	volume := func(w *world) { w.nodes["w1"].Volumes = []string{"data"} }
	runRows(t, gate.Cluster.CheckSafeToDisrupt, "w1", podOn("w2"), []row{
		{"drained", drained, open},
		{"no spare", all(drained, unreachable("w2", "w3")), waits},
		{"a pod runs", all(drained, podOn("w1")), refused},
		{"a pod runs, and no worker is spare", all(drained, podOn("w1"), unreachable("w2", "w3")), refused},
		{"a pod is bound to a node that is not ready", all(notReady("w1"), podOn("w1")), refused},
		{"no cordon", nil, refused},
		{"a wiped node needs no cordon", wiped("w1"), open},
		{"a node that is not ready unmounts nothing", all(notReady("w1"), volume), open},
		{"a volume is attached", all(drained, volume), waits},
		{"a lasting blocker comes first", all(drained, volume, inPlane("w1")), refused},
		{"a pod tolerates the cordon", all(drained, tolerant, budgetAllows(1)), open},
		{"a budget protects that pod", all(drained, tolerant, budgetAllows(0)), waits},
		{"a deleted Node has a pod", all(noNode("w1"), podOn("w1")), waits},
		{"a deleted Node has an ending pod", all(noNode("w1"), podOn("w1", ending)), open},
		{"a deleted Node has a finished pod", all(noNode("w1"), podOn("w1", finished)), open},
		{"a deleted Node has a static pod", all(noNode("w1"), podOn("w1", mirror)), open},
	})
	runRows(t, gate.Cluster.CheckSafeToDisrupt, "m1", nil, []row{
		{"a master needs no cordon", nil, open},
		{"a pod runs on a master", podOn("m1"), refused},
	})
}

func TestPodsMustBeEvictable(t *testing.T) {
	runRows(t, gate.Cluster.CheckEvictable, "w1", podOn("w1"), []row{
		{"no budget", nil, open},
		{"no Node", noNode("w1"), open},
		{"a pod has no controller", podOn("w1", func(p *kube.Pod) { p.Owners = nil }), lifecycle.Precondition},
		{"the budget allows one pod after another", all(podOn("w1"), budgetAllows(1)), open},
		{"the budget allows nothing", budgetAllows(0), waits},
		{"two budgets", all(budgetAllows(1), budgetAllows(1)), refused},
	})
}
