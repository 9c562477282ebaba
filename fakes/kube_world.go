package fakes

import (
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/internal/labelsel"
)

// kubeWorld is the Kubernetes part of the cluster: the API server's store, and the controllers. The controllers run after each
// change. Delayed effects use the cluster's timers.
type kubeWorld struct {
	c        *Cluster
	version  int64 // of the store: resourceVersion
	uids     int
	suffixes int
	log      []kubeLogged
	oldest   int64         // the oldest version for a watch
	ends     int           // counts how often all watches were ended
	changed  chan struct{} // closed at the next change; nil without waiters
	away     time.Time     // end of the API server's outage
	masters  []*Machine
	uptimes  map[string]kubeletUptime // by node

	tables     []*kubeTable
	nodes      *kubeTable
	pods       *kubeTable
	budgets    *kubeTable
	namespaces *kubeTable
	endpoints  *kubeTable

	sets    []*kubeSet // the workloads, in the order in which they were added
	patroni []*kubePatroni
	unbound []*kubeItem    // pods without a node, in the order of their creation
	load    map[string]int // node -> pods on it
	instant bool           // new pods are ready at once

	dirty    bool // a controller has work to do
	bindable bool // the scheduler has work to do
	budgeted []*kubeItem

	cordons   map[string]string // node -> administrator with a cordon
	overrides map[string]bool   // namespaces whose budgets may be violated
}

func newKubeWorld(c *Cluster) *kubeWorld {
	k := &kubeWorld{c: c, load: map[string]int{}, cordons: map[string]string{}, overrides: map[string]bool{}}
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

func (k *kubeWorld) now() time.Time {
	if !k.c.playing.IsZero() {
		return k.c.playing
	}
	return k.c.now()
}

// after calls run after d, and then runs the controllers.
func (k *kubeWorld) after(d time.Duration, run func()) {
	k.c.schedule(d, func() { run(); k.settle() })
}

// pace returns d, a time of a real cluster, divided by Layout.Pace.
func (k *kubeWorld) pace(d time.Duration) time.Duration { return k.c.paced(d) }

// wake wakes all watches.
func (k *kubeWorld) wake() {
	if k.changed != nil {
		close(k.changed)
		k.changed = nil
	}
}

// reachable returns an error if the API server is down. The API server runs on the masters, if the cluster has any.
func (k *kubeWorld) reachable(host string) error {
	up := len(k.masters) == 0
	for _, m := range k.masters {
		up = up || m.up
	}
	if up && !k.c.now().Before(k.away) {
		return nil
	}
	return lifecycle.Errorf(lifecycle.Unavailable, "fakes.Kube", host, "the API server does not answer: connection refused")
}

// touched notifies the controllers of a change. old is nil for an added object, and rec for a removed one.
func (k *kubeWorld) touched(it *kubeItem, old, rec *kubeRecord) {
	switch it.table {
	case k.pods:
		k.touchedPod(it, old, rec)
	case k.nodes:
		k.dirty, k.bindable = true, true
		for _, s := range k.sets {
			s.dirty = s.dirty || s.perNode()
		}
	}
}

func (k *kubeWorld) touchedPod(it *kubeItem, old, rec *kubeRecord) {
	k.dirty = true
	if old != nil {
		k.load[old.Pod.Node]--
	}
	if rec != nil {
		k.load[rec.Pod.Node]++
	}
	if it.set != nil {
		it.set.dirty = true
		if rec == nil {
			it.set.forget(it)
		}
	}
	for _, b := range k.budgets.in(it.namespace) {
		if old != nil && labelsel.Matches(b.rec.Budget.Selector, old.Pod.Labels) || rec != nil && labelsel.Matches(b.rec.Budget.Selector, rec.Pod.Labels) {
			k.touchedBudget(b)
		}
	}
}

func (k *kubeWorld) touchedBudget(b *kubeItem) {
	for _, other := range k.budgeted {
		if other == b {
			return
		}
	}
	k.budgeted = append(k.budgeted, b)
}

// settle runs the controllers until none has work to do.
func (k *kubeWorld) settle() {
	for k.dirty {
		k.dirty = false
		for _, s := range k.sets {
			if s.dirty {
				s.dirty = false
				s.step()
			}
		}
		k.taintCordoned()
		k.bind()
		for _, p := range k.patroni {
			p.step()
		}
	}
	for _, b := range k.budgeted {
		k.countBudget(b)
	}
	k.budgeted = k.budgeted[:0]
}
