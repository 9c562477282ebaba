package gate_test

import (
	"testing"

	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

// Without an etcd client, quorum is inferred from the masters' static pods, role labels and units.
func TestMastersStandForMembersWithoutAnEtcdClient(t *testing.T) {
	kubeadm, rke2 := etcdPod("m1", "m2", "m3"), withEtcdRole("m1", "m2", "m3")

	inAllCases := noEtcdClient
	tests := []testCase{
		{"etcd in static pods", kubeadm, allowed},
		{"etcd as a role", rke2, allowed},
		{"etcd as units", etcdUnitRuns("m1", "m2", "m3"), allowed},
		{"a master shows no sign of etcd", etcdUnitRuns("m1", "m3"), refused},
		{"an API server is no sign of etcd", apiPod("m1", "m2", "m3"), refused},
		{"a unit is stopped", all(kubeadm, etcdUnitStopped("m2")), refused},
		{"the last unit is stopped", all(kubeadm, etcdUnitStopped("m3")), refused},
		{"a master is not in the inventory", all(kubeadm, notInInventory("m3")), refused},
		{"a static pod is not ready", all(kubeadm, unreadyPod("m3")), refused},
		{"the node's own pod is not ready", all(kubeadm, unreadyPod("m1")), allowed},
		{"two masters are not ready", all(kubeadm, notReady("m1", "m3")), refused},
		{"a master is missing its API server", all(kubeadm, apiPod("m1", "m2")), refused},
		{"a master is missing its pod of etcd", all(rke2, etcdPod("m1", "m2")), refused},
		{"a master is missing its scheduler", all(kubeadm, staticPod("kube-scheduler", isReady)("m1")), refused},
		{
			"a master is missing its controllers",
			all(kubeadm, staticPod("kube-controller-manager", isReady)("m1")),
			refused,
		},
		{"a master is missing a pod of the site", all(kubeadm, sitePod("m1", "m2")), allowed},
		{
			"an unlabeled master is missing its API server",
			all(kubeadm, apiPod("m1", "m2"), notInControlPlane("m3")),
			refused,
		},
		{"a server runs only etcd", all(rke2, apiPod("m1", "m2"), notInControlPlane("m3")), allowed},
		{"a server runs no etcd", all(rke2, added("m4"), apiPod("m4")), allowed},
		{"only two servers run etcd", all(withEtcdRole("m1", "m2"), etcdUnitRuns("m3")), refused},
		{"two masters", all(kubeadm, removed("m3")), refused},
		{"the only master", removed("m2", "m3"), allowed},
	}
	runCases(t, gate.Cluster.CanTolerateLoss, "m1", tests, inAllCases)
}

// If the member names match no node, the gate assumes that the master runs a healthy member.
func TestAnyUnnamedMemberMayRunOnTheMaster(t *testing.T) {
	inAllCases := renamedMember("m1", "m2", "m3")
	tests := []testCase{
		{"healthy", nil, allowed},
		{"etcd in static pods", etcdPod("m1", "m2", "m3"), allowed},
		{"a member is unhealthy", unhealthyMember("m1"), refused},
		{"no quorum", unhealthyMember("m2", "m3"), refused},
		{"another control plane is unhealthy", unreadyPod("m3"), refused},
		{"two masters without kubelets", notReady("m1", "m3"), allowed},
	}
	runCases(t, gate.Cluster.CanTolerateLoss, "m1", tests, inAllCases)
}

func TestMasterWithExternalEtcd(t *testing.T) {
	elsewhere := renamedMember("m1", "m2", "m3")

	inAllCases := externalEtcd
	tests := []testCase{
		{"healthy", elsewhere, allowed},
		{"a member elsewhere is unhealthy", all(elsewhere, unhealthyMember("m3")), allowed},
		{"no quorum", all(elsewhere, unhealthyMember("m2", "m3")), refused},
		{"etcd can tolerate the loss of the node's member", etcdUnitRuns("m1"), allowed},
		{"etcd needs the node's member", unhealthyMember("m3"), refused},
		{"etcd needs the node's unit", all(elsewhere, unhealthyMember("m3"), etcdUnitRuns("m1")), refused},
	}
	runCases(t, gate.Cluster.CanTolerateLoss, "m1", tests, inAllCases)

	units := etcdUnitRuns("m1", "m2", "m3")

	inAllCases = all(externalEtcd, noEtcdClient)
	tests = []testCase{
		{"no client", nil, allowed},
		{"Kubernetes alone", noExec, allowed},
		{"the node has a pod of etcd", etcdPod("m1", "m2", "m3"), refused},
		{"the node has the role etcd", withEtcdRole("m1"), refused},
		{"one of two masters would stay off", all(removed("m3"), keepsControlPlane), allowed},
		{"the only master would stay off", all(removed("m2", "m3"), keepsControlPlane), refused},
		{"the only master runs the only unit", all(units, removed("m2", "m3")), allowed},
		{"three units", units, allowed},
		{"two units", etcdUnitRuns("m1", "m2"), refused},
		{"a dead node has no unit to lose", all(etcdUnitRuns("m1", "m2"), unreachable("m1"), notReady("m1")), allowed},
		{"an unreachable node may run one of two units", all(etcdUnitRuns("m1", "m2"), unreachable("m1")), refused},
		{"an unreachable node may run the last unit", all(etcdUnitStopped("m2", "m3"), unreachable("m1")), refused},
		{"an unreachable node may run one of three units", all(units, unreachable("m1")), allowed},
		{
			"an unreachable node has a peer that becomes unreachable",
			all(unreachable("m1"), afterProbes("m3", 1, unreachable("m3"))),
			refused,
		},
		{"an unreachable node is like its peers without units", unreachable("m1"), allowed},
		{"two units on two masters", all(units, removed("m3")), refused},
		{"a fourth unit is stopped", all(units, added("m4"), etcdUnitStopped("m4")), refused},
		{"a master dies between two probes", all(units, afterProbes("m3", 1, unreachable("m3"))), refused},
	}
	runCases(t, gate.Cluster.CanTolerateLoss, "m1", tests, inAllCases)
}
