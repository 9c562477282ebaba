package gate_test

import (
	"testing"

	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

func TestMastersStandForMembersWithoutAnEtcdClient(t *testing.T) {
	kubeadm, rke2 := etcdPod("m1", "m2", "m3"), withEtcdRole("m1", "m2", "m3")
	runRows(t, gate.Cluster.CanTolerateLoss, "m1", noEtcdClient, []row{
		{"etcd in static pods", kubeadm, open},
		{"etcd as a role", rke2, open},
		{"etcd as units", unitRuns("m1", "m2", "m3"), open},
		{"a master shows no sign of etcd", unitRuns("m1", "m3"), refused},
		{"an API server is no sign of etcd", apiPod("m1", "m2", "m3"), refused},
		{"a unit is stopped", all(kubeadm, unitStopped("m2")), refused},
		{"the last unit is stopped", all(kubeadm, unitStopped("m3")), refused},
		{"a master is not in the inventory", all(kubeadm, unlisted("m3")), refused},
		{"a static pod is not ready", all(kubeadm, unreadyPod("m3")), refused},
		{"the node's own pod is not ready", all(kubeadm, unreadyPod("m1")), open},
		{"two masters are not ready", all(kubeadm, notReady("m1", "m3")), refused},
		{"a master is missing its API server", all(kubeadm, apiPod("m1", "m2")), refused},
		{"a master is missing its pod of etcd", all(rke2, etcdPod("m1", "m2")), refused},
		{"a master is missing its scheduler", all(kubeadm, staticPod("kube-scheduler", isReady)("m1")), refused},
		{
			"a master is missing its controllers",
			all(kubeadm, staticPod("kube-controller-manager", isReady)("m1")),
			refused,
		},
		{"a master is missing a pod of the site", all(kubeadm, sitePod("m1", "m2")), open},
		{"an unlabeled master is missing its API server", all(kubeadm, apiPod("m1", "m2"), notInPlane("m3")), refused},
		{"a server runs only etcd", all(rke2, apiPod("m1", "m2"), notInPlane("m3")), open},
		{"a server runs no etcd", all(rke2, added("m4"), apiPod("m4")), open},
		{"only two servers run etcd", all(withEtcdRole("m1", "m2"), unitRuns("m3")), refused},
		{"two masters", all(kubeadm, removed("m3")), refused},
		{"the only master", removed("m2", "m3"), open},
	})
}

func TestAnyUnnamedMemberMayRunOnTheMaster(t *testing.T) {
	runRows(t, gate.Cluster.CanTolerateLoss, "m1", renamed("m1", "m2", "m3"), []row{
		{"healthy", nil, open},
		{"etcd in static pods", etcdPod("m1", "m2", "m3"), open},
		{"a member is sick", sickMember("m1"), refused},
		{"no quorum", sickMember("m2", "m3"), refused},
		{"another control plane is sick", unreadyPod("m3"), refused},
		{"two masters without kubelets", notReady("m1", "m3"), open},
	})
}

func TestMasterWithExternalEtcd(t *testing.T) {
	elsewhere := renamed("m1", "m2", "m3")
	runRows(t, gate.Cluster.CanTolerateLoss, "m1", externalEtcd, []row{
		{"healthy", elsewhere, open},
		{"a member elsewhere is sick", all(elsewhere, sickMember("m3")), open},
		{"no quorum", all(elsewhere, sickMember("m2", "m3")), refused},
		{"etcd can tolerate the loss of the node's member", unitRuns("m1"), open},
		{"etcd needs the node's member", sickMember("m3"), refused},
		{"etcd needs the node's unit", all(elsewhere, sickMember("m3"), unitRuns("m1")), refused},
	})
	units := unitRuns("m1", "m2", "m3")
	runRows(t, gate.Cluster.CanTolerateLoss, "m1", all(externalEtcd, noEtcdClient), []row{
		{"no client", nil, open},
		{"Kubernetes alone", noExec, open},
		{"the node has a pod of etcd", etcdPod("m1", "m2", "m3"), refused},
		{"the node has the role etcd", withEtcdRole("m1"), refused},
		{"one of two masters would stay off", all(removed("m3"), keepsPlane), open},
		{"the only master would stay off", all(removed("m2", "m3"), keepsPlane), refused},
		{"the only master runs the only unit", all(units, removed("m2", "m3")), open},
		{"three units", units, open},
		{"two units", unitRuns("m1", "m2"), refused},
		{"a dead node has no unit to lose", all(unitRuns("m1", "m2"), unreachable("m1"), notReady("m1")), open},
		{"an unreachable node may run one of two units", all(unitRuns("m1", "m2"), unreachable("m1")), refused},
		{"an unreachable node may run the last unit", all(unitStopped("m2", "m3"), unreachable("m1")), refused},
		{"an unreachable node may run one of three units", all(units, unreachable("m1")), open},
		{
			"an unreachable node has a peer that becomes unreachable",
			all(unreachable("m1"), afterProbes("m3", 1, unreachable("m3"))),
			refused,
		},
		{"an unreachable node is like its peers without units", unreachable("m1"), open},
		{"two units on two masters", all(units, removed("m3")), refused},
		{"a fourth unit is stopped", all(units, added("m4"), unitStopped("m4")), refused},
		{"a master dies between two probes", all(units, afterProbes("m3", 1, unreachable("m3"))), refused},
	})
}
