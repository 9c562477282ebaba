package fakes

import (
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/internal/labelsel"
)

// kubeState is the Kubernetes part of the cluster: the API server's store, and the controllers. The controllers run after each
// change. Delayed effects use the cluster's timers.
type kubeState struct {
	c          *Cluster
	version    int64 // of the store: resourceVersion
	uids       int
	suffixes   int
	log        []kubeLogEntry
	oldest     int64         // the oldest version for a watch
	watchEpoch int           // counts how often all watches were ended
	changed    chan struct{} // closed at the next change; nil without waiters
	downUntil  time.Time     // end of the API server's outage
	masters    []*Machine
	uptimes    map[string]kubeletUptime // by node

	tables     []*kubeTable
	nodes      *kubeTable
	pods       *kubeTable
	budgets    *kubeTable
	namespaces *kubeTable
	endpoints  *kubeTable

	workloads   []*kubeWorkload // the workloads, in the order in which they were added
	patroni     []*patroniCluster
	unbound     []*kubeItem    // pods without a node, in the order of their creation
	podsPerNode map[string]int // node -> pods on it
	instant     bool           // new pods are ready at once

	dirty           bool // a controller has work to do
	needsScheduling bool // the scheduler has work to do
	dirtyBudgets    []*kubeItem

	cordons   map[string]string // node -> administrator with a cordon
	overrides map[string]bool   // namespaces whose budgets may be violated
}

func newKubeState(c *Cluster) *kubeState {
	k := &kubeState{c: c, podsPerNode: map[string]int{}, cordons: map[string]string{}, overrides: map[string]bool{}}
	k.uptimes = map[string]kubeletUptime{}
	k.namespaces = k.addTable(KubeResource{"", "v1", "namespaces", "Namespace", false, []string{"ns"}})
	k.nodes = k.addTable(KubeResource{"", "v1", "nodes", "Node", false, []string{"no"}})
	k.pods = k.addTable(KubeResource{"", "v1", "pods", "Pod", true, []string{"po"}})
	k.endpoints = k.addTable(KubeResource{"", "v1", "endpoints", "Endpoints", true, []string{"ep"}})
	k.budgets = k.addTable(KubeResource{"policy", "v1", "poddisruptionbudgets", "PodDisruptionBudget", true, []string{"pdb"}})
	for _, r := range []KubeResource{
		{"", "v1", "configmaps", "ConfigMap", true, []string{"cm"}},
		{"", "v1", "secrets", "Secret", true, nil},
		{"", "v1", "events", "Event", true, []string{"ev"}},
		{"apps", "v1", "daemonsets", "DaemonSet", true, []string{"ds"}},
		{"apps", "v1", "deployments", "Deployment", true, []string{"deploy"}},
		{"apps", "v1", "replicasets", "ReplicaSet", true, []string{"rs"}},
		{"apps", "v1", "statefulsets", "StatefulSet", true, []string{"sts"}},
		{"coordination.k8s.io", "v1", "leases", "Lease", true, nil},
		{"", "v1", "persistentvolumes", "PersistentVolume", false, []string{"pv"}},
		{"storage.k8s.io", "v1", "volumeattachments", "VolumeAttachment", false, nil},
		{"acid.zalan.do", "v1", "postgresqls", "postgresql", true, []string{"pg"}},
		{"etcd.database.coreos.com", "v1beta2", "etcdclusters", "EtcdCluster", true, []string{"etcd"}},
		{"cray-nls.hpe.com", "v1", "hooks", "Hook", true, nil},
	} {
		k.addTable(r)
	}
	return k
}

func (k *kubeState) now() time.Time {
	if !k.c.timerTime.IsZero() {
		return k.c.timerTime
	}
	return k.c.now()
}

// scheduleAfter calls run after d, and then runs the controllers.
func (k *kubeState) scheduleAfter(d time.Duration, run func()) {
	k.c.scheduleAfter(d, func() { run(); k.runControllers() })
}

// scaleByPace returns d, a time of a real cluster, divided by Layout.Pace.
func (k *kubeState) scaleByPace(d time.Duration) time.Duration { return k.c.scaleByPace(d) }

// wakeWatchers wakes all watches.
func (k *kubeState) wakeWatchers() {
	if k.changed != nil {
		close(k.changed)
		k.changed = nil
	}
}

// checkReachable returns an error if the API server is down. The API server runs on the masters, if the cluster has any.
func (k *kubeState) checkReachable(host string) error {
	up := len(k.masters) == 0
	for _, m := range k.masters {
		up = up || m.up
	}
	if up && !k.c.now().Before(k.downUntil) {
		return nil
	}
	return lifecycle.Errorf(lifecycle.Unavailable, "fakes.Kube", host, "the API server does not answer: connection refused")
}

// notifyControllers notifies the controllers of a change. old is nil for an added object, and rec for a removed one.
func (k *kubeState) notifyControllers(it *kubeItem, old, rec *kubeRecord) {
	switch it.table {
	case k.pods:
		k.handlePodChange(it, old, rec)
	case k.nodes:
		k.dirty, k.needsScheduling = true, true
		for _, s := range k.workloads {
			s.dirty = s.dirty || s.isPerNode()
		}
	}
}

func (k *kubeState) handlePodChange(it *kubeItem, old, rec *kubeRecord) {
	k.dirty = true
	if old != nil {
		k.podsPerNode[old.Pod.Node]--
	}
	if rec != nil {
		k.podsPerNode[rec.Pod.Node]++
	}
	if it.workload != nil {
		it.workload.dirty = true
		if rec == nil {
			it.workload.removePod(it)
		}
	}
	for _, b := range k.budgets.inNamespace(it.namespace) {
		if old != nil && labelsel.Matches(b.rec.Budget.Selector, old.Pod.Labels) || rec != nil && labelsel.Matches(b.rec.Budget.Selector, rec.Pod.Labels) {
			k.queueBudgetUpdate(b)
		}
	}
}

func (k *kubeState) queueBudgetUpdate(b *kubeItem) {
	for _, other := range k.dirtyBudgets {
		if other == b {
			return
		}
	}
	k.dirtyBudgets = append(k.dirtyBudgets, b)
}

// runControllers runs the controllers until none has work to do.
func (k *kubeState) runControllers() {
	for k.dirty {
		k.dirty = false
		for _, s := range k.workloads {
			if s.dirty {
				s.dirty = false
				s.createMissingPods()
			}
		}
		k.taintCordoned()
		k.schedulePods()
		for _, p := range k.patroni {
			p.reconcileMembers()
		}
	}
	for _, b := range k.dirtyBudgets {
		k.updateBudgetStatus(b)
	}
	k.dirtyBudgets = k.dirtyBudgets[:0]
}
