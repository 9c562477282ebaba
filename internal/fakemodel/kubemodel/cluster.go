package kubemodel

import (
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/labelsel"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/kube"
)

// Cluster is the API server's store, and the controllers. The controllers run after each change.
// Delayed effects use the timers of the environment. Only package fakes creates a Cluster, and
// calls its methods with the environment's lock held. [Admin], [Store] and the API take the lock
// themselves.
type Cluster struct {
	env            simenv.Env
	cfg            Config
	machines       map[string]*machine
	sortedMachines []*machine

	version    int64 // the store's resourceVersion
	uids       int   // number of UIDs generated
	suffixes   int   // number of pod name suffixes generated
	log        []changeLogEntry
	oldest     int64         // the oldest version for a watch
	watchEpoch int           // counts how often all watches were ended
	changed    chan struct{} // closed at the next change; nil without waiters
	downUntil  time.Time     // end of the API server's outage
	masters    []*machine
	uptimes    map[string]kubeletUptime // by node

	tables     []*table
	nodes      *table
	pods       *table
	budgets    *table
	namespaces *table
	endpoints  *table

	workloads        []*workload // the workloads, in the order in which they were added
	jobs             []*batchJob
	patroni          []*patroniCluster
	unbound          []*item            // pods without a node, in the order of their creation
	podsByNode       map[string][]*item // sorted; the API server's cache has an index of spec.nodeName too
	unavailableNodes []*item            // cordoned, or not ready
	instant          bool               // new pods are ready at once

	dirty           bool // a controller has work to do
	needsScheduling bool // the scheduler has work to do
	dirtyBudgets    []*item

	cordons   map[string]string // node -> administrator with a cordon
	overrides map[string]bool   // namespaces whose budgets may be violated
}

// New returns a healthy cluster, with a node for each master and worker, and a few services.
func New(env simenv.Env, cfg Config) *Cluster {
	c := &Cluster{
		env:        env,
		cfg:        cfg,
		machines:   map[string]*machine{},
		uptimes:    map[string]kubeletUptime{},
		podsByNode: map[string][]*item{},
		cordons:    map[string]string{},
		overrides:  map[string]bool{},
	}
	for _, spec := range cfg.Machines {
		m := &machine{Machine: spec}
		c.machines[m.Node.Name] = m
		c.sortedMachines = append(c.sortedMachines, m)
	}

	c.addDefaultTables()
	c.addDefaultNodesAndWorkloads()
	return c
}

// addDefaultTables adds an empty table for each resource that the API server serves from the start.
func (c *Cluster) addDefaultTables() {
	const namespaced, clusterScoped = true, false
	c.namespaces = c.addTable(APIResource{"", "v1", "namespaces", "Namespace", clusterScoped, []string{"ns"}})
	c.nodes = c.addTable(APIResource{"", "v1", "nodes", "Node", clusterScoped, []string{"no"}})
	c.pods = c.addTable(APIResource{"", "v1", "pods", "Pod", namespaced, []string{"po"}})
	c.endpoints = c.addTable(APIResource{"", "v1", "endpoints", "Endpoints", namespaced, []string{"ep"}})
	c.budgets = c.addTable(APIResource{
		"policy", "v1", "poddisruptionbudgets", "PodDisruptionBudget", namespaced, []string{"pdb"},
	})

	others := []APIResource{
		{"", "v1", "configmaps", "ConfigMap", namespaced, []string{"cm"}},
		{"", "v1", "secrets", "Secret", namespaced, nil},
		{"", "v1", "events", "Event", namespaced, []string{"ev"}},
		{"apps", "v1", "daemonsets", "DaemonSet", namespaced, []string{"ds"}},
		{"apps", "v1", "deployments", "Deployment", namespaced, []string{"deploy"}},
		{"apps", "v1", "replicasets", "ReplicaSet", namespaced, []string{"rs"}},
		{"apps", "v1", "statefulsets", "StatefulSet", namespaced, []string{"sts"}},
		{"batch", "v1", "jobs", "Job", namespaced, nil},
		{"coordination.k8s.io", "v1", "leases", "Lease", namespaced, nil},
		{"", "v1", "persistentvolumes", "PersistentVolume", clusterScoped, []string{"pv"}},
		{"storage.k8s.io", "v1", "volumeattachments", "VolumeAttachment", clusterScoped, nil},
		{"acid.zalan.do", "v1", "postgresqls", "postgresql", namespaced, []string{"pg"}},
		{"etcd.database.coreos.com", "v1beta2", "etcdclusters", "EtcdCluster", namespaced, []string{"etcd"}},
		{"cray-nls.hpe.com", "v1", "hooks", "Hook", namespaced, nil},
	}
	for _, r := range others {
		c.addTable(r)
	}
}

// Admin returns the actions of tests and administrators.
func (c *Cluster) Admin() Admin { return Admin{c} }

// Store returns the objects, for HTTP servers.
func (c *Cluster) Store() Store { return Store{cluster: c} }

// API returns a client of the cluster.
func (c *Cluster) API() kube.API { return client{c.Store()} }

// scheduleAfter calls run after d, and then runs the controllers.
func (c *Cluster) scheduleAfter(d time.Duration, run func()) {
	c.env.ScheduleAfter(d, func() {
		run()
		c.runControllers()
	})
}

// scaleByPace returns d, a time of a real cluster, divided by the pace.
func (c *Cluster) scaleByPace(d time.Duration) time.Duration { return c.env.ScaleByPace(d) }

// WakeWatchers wakes all watches, which sleep until the next change or timer.
func (c *Cluster) WakeWatchers() {
	if c.changed != nil {
		close(c.changed)
		c.changed = nil
	}
}

// endWatches makes the API server close all open watches.
func (c *Cluster) endWatches() {
	c.watchEpoch++
	c.WakeWatchers()
}

// checkAPIServerUp returns an error if the API server is down. The API server runs on the masters,
// if the cluster has any.
func (c *Cluster) checkAPIServerUp(host string) error {
	up := len(c.masters) == 0
	for _, m := range c.masters {
		up = up || m.State().Up
	}
	if up && !c.env.Now().Before(c.downUntil) {
		return nil
	}
	return lifecycle.Wrap(lifecycle.Unavailable.Errorf("the API server is unreachable: connection refused"), host)
}

// notifyControllers notifies the controllers of a change. old is nil for an added object, and rec
// for a removed one.
func (c *Cluster) notifyControllers(it *item, old, rec *record) {
	switch it.table {
	case c.pods:
		c.updatePodIndexes(it, old, rec)
		c.updateAvailability(it)
	case c.nodes:
		c.unavailableNodes = slices.DeleteFunc(c.unavailableNodes, func(other *item) bool { return other == it })
		if rec != nil && c.isStored(it) && isOutOfService(rec.Node) {
			c.unavailableNodes = append(c.unavailableNodes, it)
		}

		c.dirty = true
		c.needsScheduling = true
		for _, w := range c.workloads {
			w.dirty = w.dirty || w.isPerNode()
		}
	}
}

func isOutOfService(n *kube.Node) bool { return n.Unschedulable || !hasReadyCondition(n.Conditions) }

func (c *Cluster) updatePodIndexes(it *item, old, rec *record) {
	c.dirty = true
	if old != nil {
		node := old.Pod.Node
		c.podsByNode[node] = slices.DeleteFunc(c.podsByNode[node], func(other *item) bool { return other == it })
	}
	if rec != nil && c.isStored(it) {
		on := table{items: c.podsByNode[rec.Pod.Node]}
		i, _ := on.searchIndex(it.namespace, it.name)
		c.podsByNode[rec.Pod.Node] = slices.Insert(on.items, i, it)
	}

	if it.workload != nil {
		it.workload.dirty = true
		if rec == nil {
			it.workload.removePod(it)
		}
	}

	for _, b := range c.budgets.inNamespace(it.namespace) {
		wasCovered := old != nil && labelsel.Matches(b.rec.Budget.Selector, old.Pod.Labels)
		isCovered := rec != nil && labelsel.Matches(b.rec.Budget.Selector, rec.Pod.Labels)
		if wasCovered || isCovered {
			c.queueBudgetUpdate(b)
		}
	}
}

func (c *Cluster) queueBudgetUpdate(b *item) {
	if !slices.Contains(c.dirtyBudgets, b) {
		c.dirtyBudgets = append(c.dirtyBudgets, b)
	}
}

// runControllers runs the controllers until none has work to do.
func (c *Cluster) runControllers() {
	for _, j := range c.jobs {
		j.sync()
	}
	for c.dirty {
		c.dirty = false
		for _, w := range c.workloads {
			if w.dirty {
				w.dirty = false
				w.createMissingPods()
			}
		}
		c.syncCordonTaints()
		c.schedulePods()
		for _, p := range c.patroni {
			p.reconcileMembers()
		}
	}

	for _, b := range c.dirtyBudgets {
		c.updateBudgetStatus(b)
	}
	c.dirtyBudgets = c.dirtyBudgets[:0]
}

func (c *Cluster) now() time.Time { return c.env.EventTime() }
