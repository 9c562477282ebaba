package kubemodel

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
	"github.com/ncnkit/lifecycle/kube"
)

// record is one version of an object. A record is never changed, so that lists, watches and the log
// can share it.
type record struct {
	AnyObject
	body map[string]json.RawMessage // an Object's fields except apiVersion, kind and metadata
}

// item is an object with its current record, and the state of its controllers.
type item struct {
	table           *table
	namespace, name string
	rec             *record

	workload  *workload     // only for pods
	stopTime  time.Duration // how long a pod takes to end
	started   int           // counts the starts of a pod's containers, so that an older timer does nothing
	ended     bool          // a pod's containers have ended, but the pod has finalizers
	isServing bool          // the pod counts for the availability of its workload
	joining   bool          // a Patroni member that will publish its state soon

	awaitsSandbox  bool // the runtime has failed to create a pod's sandbox
	isImageMissing bool // the kubelet may not pull a pod's image

	crashLoop   *crashLoop // nil unless the pod keeps crashing
	wasCordoned bool       // a node was cordoned at some time
}

// table has all objects of one kind, sorted by namespace and name.
type table struct {
	APIResource
	items []*item
}

func (t *table) searchIndex(namespace, name string) (int, bool) {
	return slices.BinarySearchFunc(t.items, name, func(it *item, name string) int {
		if n := strings.Compare(it.namespace, namespace); n != 0 {
			return n
		}
		return strings.Compare(it.name, name)
	})
}

// findItem returns the object of that name, or nil.
func (t *table) findItem(namespace, name string) *item {
	if i, ok := t.searchIndex(namespace, name); ok {
		return t.items[i]
	}
	return nil
}

// inNamespace returns the objects of a namespace; "" means all.
func (t *table) inNamespace(namespace string) []*item {
	if namespace == "" {
		return t.items
	}
	from, _ := t.searchIndex(namespace, "")
	to, _ := t.searchIndex(namespace+"\x00", "")
	return t.items[from:to]
}

// changeLogEntry is one change of the store.
type changeLogEntry struct {
	table    *table
	old, new *record
	version  int64
}

// logSize is the number of past changes that a watch can get.
const logSize = 8192

func (c *Cluster) findTable(group, resource string) *table {
	for _, t := range c.tables {
		if t.Resource == resource && t.Group == group {
			return t
		}
	}
	return nil
}

func (c *Cluster) addTable(r APIResource) *table {
	t := &table{APIResource: r}
	c.tables = append(c.tables, t)
	return t
}

// objectMeta returns the record's metadata. Change them only before the record is stored.
func (r *record) objectMeta() *kube.Meta {
	switch {
	case r.Node != nil:
		return &r.Node.Meta
	case r.Pod != nil:
		return &r.Pod.Meta
	case r.Budget != nil:
		return &r.Budget.Meta
	}
	return &r.Object.Meta
}

// insertRecord puts a new object into the store.
func (c *Cluster) insertRecord(t *table, rec *record) *item {
	rec.Group, rec.Version, rec.Resource = t.Group, t.Version, t.Resource
	m := rec.objectMeta()
	if m.UID == "" {
		c.uids++
		m.UID = stableid.UUID("kube", c.uids)
	}
	if m.Created.IsZero() {
		m.Created = c.now()
	}
	if t.Namespaced && t != c.namespaces && c.namespaces.findItem("", m.Namespace) == nil {
		c.addNamespace(m.Namespace)
	}

	it := &item{table: t, namespace: m.Namespace, name: m.Name}
	i, _ := t.searchIndex(m.Namespace, m.Name)
	t.items = slices.Insert(t.items, i, it)
	c.storeNewVersion(it, rec)
	return it
}

func (c *Cluster) addNamespace(name string) {
	c.addObject(c.namespaces, kube.Meta{Name: name, Labels: map[string]string{"kubernetes.io/metadata.name": name}},
		map[string]json.RawMessage{
			"spec":   json.RawMessage(`{"finalizers":["kubernetes"]}`),
			"status": json.RawMessage(`{"phase":"Active"}`),
		})
}

func (c *Cluster) addObject(t *table, m kube.Meta, body map[string]json.RawMessage) *item {
	return c.insertRecord(t, &record{AnyObject: AnyObject{Object: &kube.Object{Meta: m}}, body: body})
}

// storeNewVersion replaces the record of an object by rec.
func (c *Cluster) storeNewVersion(it *item, rec *record) {
	old := it.rec
	c.version++
	rec.objectMeta().Version = strconv.FormatInt(c.version, 10)
	it.rec = rec
	c.appendChangeAndWake(changeLogEntry{it.table, old, rec, c.version})
	c.notifyControllers(it, old, rec)
}

// removeItem takes an object out of the store.
func (c *Cluster) removeItem(it *item) {
	i, ok := it.table.searchIndex(it.namespace, it.name)
	if !ok || it.table.items[i] != it {
		return
	}

	it.table.items = slices.Delete(it.table.items, i, i+1)
	c.version++
	c.appendChangeAndWake(changeLogEntry{it.table, it.rec, nil, c.version})
	c.notifyControllers(it, it.rec, nil)
}

func (c *Cluster) appendChangeAndWake(e changeLogEntry) {
	if len(c.log) >= 2*logSize {
		c.log = append([]changeLogEntry(nil), c.log[logSize:]...)
		c.oldest = c.log[0].version - 1
	}
	c.log = append(c.log, e)
	c.WakeWatchers()
}

// isStored reports whether the object is still in the store.
func (c *Cluster) isStored(it *item) bool {
	return it.table.findItem(it.namespace, it.name) == it
}

func (c *Cluster) updatePod(it *item, change func(*kube.Pod)) {
	p := *it.rec.Pod
	change(&p)
	rec := *it.rec
	rec.Pod = &p
	c.storeNewVersion(it, &rec)
}

func (c *Cluster) updateNode(it *item, change func(*kube.Node)) {
	n := *it.rec.Node
	change(&n)
	if n.Unschedulable != it.rec.Node.Unschedulable {
		n.CordonedAt = time.Time{}
		if n.Unschedulable {
			n.CordonedAt = c.now()
			it.wasCordoned = true
		}
	}

	c.wakeDaemonSets(it.rec.Node, &n)
	isFinalized := !n.Deleting.IsZero() && len(n.Finalizers) == 0 && len(it.rec.Node.Finalizers) > 0
	rec := *it.rec
	rec.Node = &n
	c.storeNewVersion(it, &rec)

	if m := c.machines[it.name]; m != nil {
		m.OnNodeChanged()
	}
	if isFinalized {
		c.deleteNode(it)
	}
}

func (c *Cluster) updateObject(it *item, change func(*record)) {
	o, rec := *it.rec.Object, *it.rec
	rec.Object = &o
	change(&rec)
	c.storeNewVersion(it, &rec)
}

// listRecords returns the matching records, sorted. If stale is set, listRecords returns the state
// before the last change of the kind.
func (c *Cluster) listRecords(t *table, q Query, stale bool) ([]*record, int64) {
	namespace, name := q.Namespace, q.Name
	if t == c.endpoints {
		c.renewPatroniLeaderRecords()
	}
	if t.Resource == "leases" && matchesFilter(namespace, heartbeatNamespace) {
		c.renewNodeLeases(t, name)
	}

	items := t.inNamespace(namespace)
	if t == c.pods && q.Node != "" {
		items = (&table{items: c.podsByNode[q.Node]}).inNamespace(namespace)
	}
	isNameUnique := namespace != "" || !t.Namespaced
	if name != "" && isNameUnique {
		items = nil
		if it := t.findItem(namespace, name); it != nil {
			items = []*item{it}
		}
	}

	recs := make([]*record, 0, len(items))
	for _, it := range items {
		if name == "" || it.name == name {
			recs = append(recs, it.rec)
		}
	}
	if !stale {
		return recs, c.version
	}

	for _, change := range slices.Backward(c.log) {
		if change.table == t {
			return change.revertInList(recs, q), change.version - 1
		}
	}
	return recs, c.version
}

// revertInList returns the list as it was before the change.
func (e changeLogEntry) revertInList(recs []*record, q Query) []*record {
	if e.new != nil {
		recs = slices.DeleteFunc(recs, func(r *record) bool { return r == e.new })
	}
	if e.old == nil {
		return recs
	}

	m := e.old.objectMeta()
	if !q.matchesName(m) {
		return recs
	}
	i, _ := slices.BinarySearchFunc(recs, m, func(r *record, m *kube.Meta) int {
		if n := strings.Compare(r.objectMeta().Namespace, m.Namespace); n != 0 {
			return n
		}
		return strings.Compare(r.objectMeta().Name, m.Name)
	})
	return slices.Insert(recs, i, e.old)
}
