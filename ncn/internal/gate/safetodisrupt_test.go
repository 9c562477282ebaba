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

func (tw *twoWorkers) Node(_ context.Context, name string) (kube.Node, error) {
	return map[string]kube.Node{"a": tw.a, "b": tw.b}[name], nil
}

func (tw *twoWorkers) Nodes(context.Context) ([]kube.Node, error) {
	tw.lists++
	return []kube.Node{tw.a, tw.b}, nil
}

// A job caches which worker is the spare, but reads the state of that worker each time.
func TestCanSpareNeedsNewEvidenceInAJob(t *testing.T) {
	tests := map[string]func(*twoWorkers, *gate.Machine){
		"cordoned":      func(k *twoWorkers, _ *gate.Machine) { k.b.Unschedulable = true },
		"not ready":     func(k *twoWorkers, _ *gate.Machine) { k.b.Conditions = nil },
		"shutting down": func(_ *twoWorkers, m *gate.Machine) { m.Stopping = true },
		"the node is a master": func(k *twoWorkers, _ *gate.Machine) {
			k.a.Labels = map[string]string{"node-role.kubernetes.io/control-plane": ""}
		},
	}

	for name, change := range tests {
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
	// The job has checked w1, and has cached w2 as the spare.
	tests := map[string]struct {
		node   string
		change change
		want   lifecycle.Kind
	}{
		"healthy":                     {"w1", nil, allowed},
		"not a spare for itself":      {"w2", cordoned("w1"), waits},
		"not a spare for other roles": {"s1", cephNeeds("s1"), waits},
		"has left the inventory":      {"w1", notInInventory("w2"), waits},
		"has left Kubernetes":         {"w1", noNode("w2"), waits},
		"has got a lasting taint":     {"w1", dedicated("w2"), waits},
		"has become unverified":       {"w1", unverified("w2"), waits},
		"has become a master": {"w1", all(notInInventory("w2"), func(c *stubCluster) {
			c.inventory = append(c.inventory, lifecycle.Node{Name: "w2", Role: lifecycle.Master})
		}), waits},
		"has become an alias": {"w1", all(notInInventory("w2"), noExec, func(c *stubCluster) {
			c.gates.Inventory = aliasInventory{c.inventory}
		}), waits},
		"is cordoned and unreadable":     {"w1", all(cordoned("w2"), noExec, failCall(3)), waits},
		"an unread Node may be a master": {"w1", all(inControlPlane("w1"), noExec, failCall(1)), refused},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			c := newStubCluster(cordoned("w3"))
			ctx := c.context(t)
			require.NoError(t, c.gates.CanTolerateLoss(ctx, nodeNamed("w1")))

			c.calls.Count = 0
			all(tt.change)(c)

			require.Equal(t, tt.want, verdictOf(c.gates.CanTolerateLoss(ctx, nodeNamed(tt.node))))
		})
	}
}

func TestWorkerNeedsAnotherWorkerInService(t *testing.T) {
	inAllCases := cordoned("w2")
	tests := []testCase{
		{"one spare", nil, allowed},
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
		{"the spare has the node's own taint", dedicated("w1", "w3"), allowed},
		{"the spare only prefers special pods", taint("gpu", "PreferNoSchedule")("w3"), allowed},
		{"the only worker for ordinary pods", dedicated("w2", "w3"), allowed},
		{"the only other worker is out", removed("w3"), waits},
		{"the only worker", removed("w2", "w3"), allowed},
		{"a node that is not ready needs no spare", notReady("w1", "w3"), allowed},
		{"a wiped node needs no spare", wiped("w1", "w3"), allowed},
		{"an unverified wipe does not count", all(wiped("w1", "w3"), untrusted("w1")), waits},
		{"Kubernetes alone shows a spare", noExec, allowed},
		{"Kubernetes alone shows no spare", all(noExec, notReady("w3")), waits},
		{"the node is in the control plane", inControlPlane("w1"), refused},
		{"the node runs etcd", etcdUnitRuns("w1"), refused},
	}
	runCases(t, gate.Cluster.CanTolerateLoss, "w1", tests, inAllCases)
}

// A witness is another node whose boot ID shows that SSH and Kubernetes reach the same cluster.
func TestMachineMustBeTheOneBehindItsNode(t *testing.T) {
	respondsAs := func(node string) change { return func(c *stubCluster) { c.machines["w1"].BootID = node } }

	inAllCases := removed("m2", "m3", "w3")
	tests := []testCase{
		{"healthy", nil, allowed},
		{"another machine responds", respondsAs("m1"), refused},
		{"another machine responds, and no worker is spare", all(respondsAs("m1"), cordoned("w2")), refused},
		{"another machine responds for a missing Node", all(respondsAs("w2"), noNode("w1")), refused},
		{"the Node is ready on another boot", rebooted("w1"), waits},
		{"a lasting blocker comes first", all(rebooted("w1"), inControlPlane("w1")), refused},
		{"an unreachable machine", all(rebooted("w1"), unreachable("w1")), allowed},
		{"a wiped machine", all(rebooted("w1"), wiped("w1")), allowed},
		{"the kubelet has not started", all(rebooted("w1"), notReady("w1")), allowed},
		{"the second witness matches", all(noNode("w1"), rebooted("m1")), allowed},
		{"the first witness is unknown", all(noNode("w1"), notInInventory("m1")), allowed},
		{"no witness matches", all(noNode("w1"), rebooted("m1", "w2")), waits},
		{"no witness responds", all(noNode("w1"), unreachable("m1", "w2")), waits},
		{"no witness is known", all(noNode("w1"), notInInventory("m1", "w2")), waits},
		{"only a witness that is not ready matches", all(noNode("w1"), notReady("m1"), rebooted("w2")), waits},
		{"no Node is ready", all(noNode("w1"), notReady("m1", "w2")), allowed},
	}
	runCases(t, gate.Cluster.CanTolerateLoss, "w1", tests, inAllCases)
}

func TestMasterNeedsAllOtherMastersAndAQuorum(t *testing.T) {
	erased := all(wiped("m1"), noMember("m1"), skipFaults)

	inAllCases := etcdUnitRuns("m1")
	tests := []testCase{
		{"healthy", nil, allowed},
		{"a master is not ready", notReady("m3"), refused},
		{"a master is cordoned", cordoned("m3"), refused},
		{"a master is cordoned beside the run's own cordon", cordoned("m1", "m3"), refused},
		{"two masters were cordoned", all(wasCordoned, cordoned("m1", "m3")), allowed},
		{"the other cordoned master is not ready", all(wasCordoned, cordoned("m1", "m3"), notReady("m3")), refused},
		{
			"the other cordoned master does not vote",
			all(wasCordoned, cordoned("m1", "m3"), unhealthyMember("m3")),
			refused,
		},
		{"a master is unreachable", unreachable("m3"), refused},
		{"all static pods are ready", apiPod("m1", "m2", "m3"), allowed},
		{"a master's static pod is not ready", unreadyPod("m3"), waits},
		{"a master is missing a component", apiPod("m1", "m2"), waits},
		{"two broken control planes", unreadyPod("m1", "m3"), allowed},
		{"two masters without kubelets", notReady("m1", "m3"), allowed},
		{"no kubelet, and a master is unreachable", all(notReady("m1"), unreachable("m3")), refused},
		{"a master has no member", all(added("m4"), noMember("m4")), refused},
		{"no master has its member", all(namesMembers, renamedMember("m1", "m2", "m3")), refused},
		{"only the node has its member", renamedMember("m2", "m3"), refused},
		{"etcd vouches for an unlisted master", notInInventory("m3"), allowed},
		{"another member is unhealthy", unhealthyMember("m3"), refused},
		{"a further member has not started", all(added("m4"), notInInventory("m4"), unstartedMember("m4")), refused},
		{"the node's member is unhealthy", unhealthyMember("m1"), allowed},
		{"the node's member has not started", unstartedMember("m1"), allowed},
		{"the node's member has left", noMember("m1"), allowed},
		{"two members are unhealthy", unhealthyMember("m1", "m3"), refused},
		{"two masters", removed("m3"), refused},
		{"the only master", removed("m2", "m3"), allowed},
		{"the only master would stay off", all(removed("m2", "m3"), keepsControlPlane), refused},
		{"the only member is on another master", all(removed("m3"), noMember("m1")), refused},
		{"an erased node needs no other", all(erased, unreachable("m3")), allowed},
		{"a wiped node still votes", all(wiped("m1"), unreachable("m3")), refused},
	}
	runCases(t, gate.Cluster.CanTolerateLoss, "m1", tests, inAllCases)
}

func TestStorageNodeNeedsCephAndAllOtherStorageNodes(t *testing.T) {
	erased := all(wiped("s1"), cephStopped("s1"), skipFaults)

	tests := []testCase{
		{"healthy", nil, allowed},
		{"Kubernetes has no say", all(podOn("s1"), unreachable("m1", "m2", "m3", "w1", "w2", "w3")), allowed},
		{"Ceph needs the node", cephNeeds("s1"), waits},
		{"another node is unreachable", unreachable("s3"), waits},
		{"another node shuts down", stopping("s3"), waits},
		{"another node is erased", all(wiped("s3"), cephStopped("s3")), waits},
		{"another node runs Ceph again after a wipe", wiped("s3"), allowed},
		{"a node that is down needs no other", all(osdDown("s1"), unreachable("s3")), allowed},
		{"an erased node needs no other", all(erased, cephNeeds("s1")), allowed},
		{"an unverified wipe does not count", all(erased, untrusted("s1"), cephNeeds("s1")), waits},
		{"a wiped node still runs Ceph", all(wiped("s1"), cephNeeds("s1")), waits},
		{"a stopped node is not wiped", all(cephStopped("s1"), cephNeeds("s1")), waits},
	}
	runCases(t, gate.Cluster.CheckSafeToDisrupt, "s1", tests)
}

func TestMaintenanceStartsOnlyWithAHealthyCeph(t *testing.T) {
	ownFault := all(cephWarns, cephBlames("s1"), osdDown("s1"))

	tests := []testCase{
		{"healthy", nil, allowed},
		{"Ceph needs the node", cephNeeds("s1"), waits},
		{"Ceph warns", cephWarns, waits},
		{"the node is the cause", ownFault, allowed},
		{"another node is down too", all(ownFault, osdDown("s3")), waits},
		{"another node is in maintenance", all(ownFault, noOut("s3")), waits},
	}
	runCases(t, gate.Cluster.CheckCanStartMaintenance, "s1", tests)

	runCases(t, gate.Cluster.CheckCanStartMaintenance, "w1", []testCase{{"a worker ignores Ceph", cephWarns, allowed}})
}

func TestNodeGoesDownOnlyWhenEmpty(t *testing.T) {
	ending := func(p *kube.Pod) { p.Deleting = time.Now() }
	finished := func(p *kube.Pod) { p.Phase = kube.Succeeded }
	mirror := func(p *kube.Pod) { p.Annotations = map[string]string{"kubernetes.io/config.mirror": ""} }
	tolerant := podOn("w1", func(p *kube.Pod) { p.ToleratesCordon = true })
	drained := all(cordoned("w1"), func(c *stubCluster) { c.nodes["w1"].CordonedAt = time.Now() })
	volume := func(c *stubCluster) { c.nodes["w1"].Volumes = []string{"data"} }

	inAllCases := podOn("w2")
	tests := []testCase{
		{"drained", drained, allowed},
		{"no spare", all(drained, unreachable("w2", "w3")), waits},
		{"a pod runs", all(drained, podOn("w1")), refused},
		{"a pod runs, and no worker is spare", all(drained, podOn("w1"), unreachable("w2", "w3")), refused},
		{"a pod is bound to a node that is not ready", all(notReady("w1"), podOn("w1")), refused},
		{"no cordon", nil, refused},
		{"a wiped node needs no cordon", wiped("w1"), allowed},
		{"a node that is not ready unmounts nothing", all(notReady("w1"), volume), allowed},
		{"a volume is attached", all(drained, volume), waits},
		{"a lasting blocker comes first", all(drained, volume, inControlPlane("w1")), refused},
		{"a pod tolerates the cordon", all(drained, tolerant, budgetAllows(1)), allowed},
		{"a budget protects that pod", all(drained, tolerant, budgetAllows(0)), waits},
		{"a deleted Node has a pod", all(noNode("w1"), podOn("w1")), waits},
		{"a deleted Node has an ending pod", all(noNode("w1"), podOn("w1", ending)), allowed},
		{"a deleted Node has a finished pod", all(noNode("w1"), podOn("w1", finished)), allowed},
		{"a deleted Node has a static pod", all(noNode("w1"), podOn("w1", mirror)), allowed},
	}
	runCases(t, gate.Cluster.CheckSafeToDisrupt, "w1", tests, inAllCases)

	tests = []testCase{
		{"a master needs no cordon", nil, allowed},
		{"a pod runs on a master", podOn("m1"), refused},
	}
	runCases(t, gate.Cluster.CheckSafeToDisrupt, "m1", tests)
}

func TestPodsMustBeEvictable(t *testing.T) {
	inAllCases := podOn("w1")
	tests := []testCase{
		{"no budget", nil, allowed},
		{"no Node", noNode("w1"), allowed},
		{"a pod has no controller", podOn("w1", func(p *kube.Pod) { p.Owners = nil }), lifecycle.Precondition},
		{"the budget allows one pod after another", all(podOn("w1"), budgetAllows(1)), allowed},
		{"the budget allows nothing", budgetAllows(0), waits},
		{"two budgets", all(budgetAllows(1), budgetAllows(1)), refused},
	}
	runCases(t, gate.Cluster.CheckEvictable, "w1", tests, inAllCases)
}
