package gate_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

// The verdicts of a gate. Any other error has its own kind.
const (
	open    lifecycle.Kind = ""
	waits   lifecycle.Kind = "temporary blocker"
	refused lifecycle.Kind = "blocker"
)

func verdictOf(err error) lifecycle.Kind {
	switch {
	case !errors.Is(err, lifecycle.Precondition):
	case gate.IsTemporaryBlocker(err):
		return waits
	case errors.As(err, new(*gate.Blocker)):
		return refused
	}
	return lifecycle.KindOf(err)
}

// A row is the verdict after a change to a healthy world.
type row struct {
	name   string
	change change
	want   lifecycle.Kind
}

type question = func(gate.Cluster, context.Context, lifecycle.Node) error

// runRows asks about the node in the world of each row. Each read of Kubernetes, etcd, Ceph and the
// inventory then fails in turn, and the gate must return that error.
func runRows(t *testing.T, ask question, node string, base change, rows []row) {
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(base, r.change)
				err := ask(w.gates, w.context(t), nodeNamed(node))
				require.Equal(t, r.want, verdictOf(err), "%v", err)
				for at := 1; at <= w.calls.Count && !w.skipsFaults; at++ {
					faulty := newWorld(base, r.change, failCall(at))
					err := ask(faulty.gates, faulty.context(t), nodeNamed(node))
					require.ErrorIs(t, err, stub.Fault, "call %d", at)
				}
			})
		})
	}
}

// world has the masters m1 to m3, the workers w1 to w3, and the storage nodes s1 to s3. Unlike in
// package fakes, no report follows from another, so that a row can break a single condition.
type world struct {
	gates       gate.Cluster
	run         stub.Run
	calls       stub.Calls
	skipsFaults bool

	inventory lifecycle.StaticInventory
	machines  map[string]*gate.Machine
	probeErr  map[string]error
	nodes     map[string]*kube.Node
	pods      []kube.Pod
	budgets   []kube.PodDisruptionBudget
	record    string // the lock table
	recordErr error
	heartbeat func() time.Time
	members   []etcd.Member
	ceph      map[string]*ceph.HostStatus
}

const (
	controlPlaneRole = "node-role.kubernetes.io/control-plane"
	etcdRole         = "node-role.kubernetes.io/etcd"
	minUptime        = 30 * time.Second
)

var isReady = []kube.Condition{{Type: "Ready", Status: "True"}}

func nodeNamed(name string) lifecycle.Node {
	roles := map[byte]lifecycle.Role{'m': lifecycle.Master, 'w': lifecycle.Worker, 's': lifecycle.Storage}
	return lifecycle.Node{Name: name, Role: roles[name[0]]}
}

func newWorld(changes ...change) *world {
	w := &world{
		machines: map[string]*gate.Machine{}, probeErr: map[string]error{}, nodes: map[string]*kube.Node{},
		record: "{}", ceph: map[string]*ceph.HostStatus{}, heartbeat: time.Now,
	}
	w.gates = gate.Cluster{
		Inventory: worldInventory{w}, Kube: worldKube{world: w}, Etcd: worldEtcd{world: w},
		PollInterval: 10 * time.Second, MinUptime: minUptime,
		// Like the report of another machine, the report of a failed probe is not empty.
		Inspect: func(_ context.Context, n lifecycle.Node) (gate.Machine, error) {
			return *w.machines[n.Name], w.probeErr[n.Name]
		},
		Ceph: func(_ context.Context, host string) (ceph.HostStatus, error) { return respond(w, *w.ceph[host]) },
	}
	all(added("m1", "m2", "m3", "w1", "w2", "w3", "s1", "s2", "s3"), all(changes...))(w)
	return w
}

func (w *world) context(t *testing.T) context.Context {
	return w.run.Context(jobscope.New(t.Context()))
}

func (w *world) add(name string) {
	node := nodeNamed(name)
	w.inventory = append(w.inventory, node)
	w.machines[name] = &gate.Machine{BootID: name, RunsCeph: node.Role == lifecycle.Storage}
	if node.Role == lifecycle.Storage {
		w.ceph[name] = &ceph.HostStatus{Healthy: true, OKToStop: true, Up: true}
		return
	}
	w.nodes[name] = &kube.Node{
		Meta: kube.Meta{Name: name, Labels: map[string]string{}}, BootID: name, Conditions: isReady,
	}
	if node.Role == lifecycle.Master {
		w.nodes[name].Labels[controlPlaneRole] = ""
		w.members = append(w.members, etcd.Member{ID: uint64(len(w.inventory)), Name: name, Peer: name, Healthy: true})
	}
}

func (w *world) member(node string) *etcd.Member {
	return &w.members[slices.IndexFunc(w.members, func(m etcd.Member) bool { return m.Peer == node })]
}

type change = func(*world)

func all(changes ...change) change {
	return func(w *world) {
		for _, c := range changes {
			if c != nil {
				c(w)
			}
		}
	}
}

// perNode turns a change of one node into a change of any number of nodes.
func perNode(f func(w *world, node string)) func(...string) change {
	return func(nodes ...string) change {
		return func(w *world) {
			for _, node := range nodes {
				f(w, node)
			}
		}
	}
}

// Changes of the inventory and the machines.
var (
	added    = perNode((*world).add)
	removed  = perNode(func(w *world, n string) { all(unlisted(n), noNode(n), noMember(n))(w) })
	unlisted = perNode(func(w *world, n string) {
		w.inventory = slices.DeleteFunc(w.inventory, func(node lifecycle.Node) bool { return node.Name == n })
	})
	unreachable = perNode(func(w *world, n string) { w.probeErr[n] = lifecycle.Unavailable })
	untrusted   = perNode(func(w *world, n string) { w.probeErr[n] = lifecycle.Denied })
	stopping    = perNode(func(w *world, n string) { w.machines[n].Stopping = true })
	rebooted    = perNode(func(w *world, n string) { w.machines[n].BootID += " again" })
	wiped       = perNode(func(w *world, n string) { w.machines[n].Wiped = true })
	cephStopped = perNode(func(w *world, n string) { w.machines[n].RunsCeph = false })
	unitRuns    = perNode(func(w *world, n string) { w.machines[n].EtcdRuns = true })
	unitStopped = perNode(func(w *world, n string) { w.machines[n].EtcdStopped = true })
)

// Changes of Kubernetes.
var (
	noNode       = perNode(func(w *world, n string) { delete(w.nodes, n) })
	notReady     = perNode(func(w *world, n string) { w.nodes[n].Conditions = nil })
	cordoned     = perNode(func(w *world, n string) { w.nodes[n].Unschedulable = true })
	inPlane      = perNode(func(w *world, n string) { w.nodes[n].Labels[controlPlaneRole] = "" })
	notInPlane   = perNode(func(w *world, n string) { delete(w.nodes[n].Labels, controlPlaneRole) })
	withEtcdRole = perNode(func(w *world, n string) { w.nodes[n].Labels[etcdRole] = "" })
	dedicated    = taint("gpu", "NoSchedule")
	unverified   = taint("lifecycle.ncnkit.io/unverified", "NoSchedule")
	etcdPod      = staticPod("etcd", isReady)
	apiPod       = staticPod("kube-apiserver", isReady)
	sitePod      = staticPod("kube-vip", isReady)
	unreadyPod   = staticPod("kube-vip", nil)
)

// Changes of etcd and Ceph.
var (
	noMember = perNode(func(w *world, n string) {
		w.members = slices.DeleteFunc(w.members, func(m etcd.Member) bool { return m.Peer == n })
	})
	sickMember = perNode(func(w *world, n string) { w.member(n).Healthy = false })
	unstarted  = perNode(func(w *world, n string) { w.member(n).Name, w.member(n).Healthy = "", false })
	renamed    = perNode(func(w *world, n string) { w.member(n).Name = "etcd-" + n })
	cephNeeds  = perNode(func(w *world, n string) { w.ceph[n].OKToStop = false })
	cephBlames = perNode(func(w *world, n string) { w.ceph[n].InHealthCheck = true })
	osdDown    = perNode(func(w *world, n string) { w.ceph[n].Up = false })
	noOut      = perNode(func(w *world, n string) { w.ceph[n].NoOut = true })
)

func cephWarns(w *world) {
	for _, status := range w.ceph {
		status.Healthy = false
	}
}

func noExec(w *world)       { w.gates.Inspect = nil }
func noEtcdClient(w *world) { w.gates.Etcd = nil }
func externalEtcd(w *world) { w.gates.ExternalEtcd = true }
func namesMembers(w *world) { w.gates.NamesMembers = true }
func keepsPlane(w *world)   { w.gates.KeepsControlPlane = true }
func wasCordoned(w *world)  { w.gates.WasCordoned = true }
func dryRun(w *world)       { w.run.Dry = true }
func canceled(w *world)     { w.run.Canceled = true }

// skipFaults is for a long wait, and for a gate that continues after a failed read.
func skipFaults(w *world) { w.skipsFaults = true }

func failCall(at int) change {
	return func(w *world) { w.calls.FailAt, w.skipsFaults = at, true }
}

// afterProbes makes a change once the node has been probed so many times.
func afterProbes(node string, probes int, c change) change {
	return func(w *world) {
		inspect, seen := w.gates.Inspect, 0
		w.gates.Inspect = func(ctx context.Context, n lifecycle.Node) (gate.Machine, error) {
			if n.Name == node {
				if seen++; seen == probes+1 {
					c(w)
				}
			}
			return inspect(ctx, n)
		}
	}
}

func staticPod(component string, conditions []kube.Condition) func(...string) change {
	return perNode(func(w *world, n string) {
		meta := kube.Meta{Namespace: "kube-system", Labels: map[string]string{"component": component}}
		w.pods = append(w.pods, kube.Pod{Meta: meta, Node: n, Conditions: conditions})
	})
}

// podOn adds a ready pod of a ReplicaSet.
func podOn(node string, edits ...func(*kube.Pod)) change {
	return func(w *world) {
		owners := []kube.Owner{{APIVersion: "apps/v1", Kind: "ReplicaSet", Name: "web", Controller: true}}
		meta := kube.Meta{Namespace: "shop", Name: fmt.Sprint("web-", len(w.pods)), Owners: owners, Created: time.Now()}
		pod := kube.Pod{Meta: meta, Node: node, Phase: kube.Running, Conditions: isReady}
		for _, edit := range edits {
			edit(&pod)
		}
		w.pods = append(w.pods, pod)
	}
}

func budgetAllows(disruptions int) change {
	return func(w *world) {
		meta := kube.Meta{Namespace: "shop", Name: fmt.Sprint("budget-", len(w.budgets))}
		w.budgets = append(
			w.budgets,
			kube.PodDisruptionBudget{Meta: meta, Selector: &kube.Selector{}, Allowed: disruptions},
		)
	}
}

// granted gives the nodes their turns in the lock table, in that order.
func granted(nodes ...string) change {
	var r disruption.Table
	for _, n := range nodes {
		reservation := disruption.Reservation{
			Subject: disruption.Subject{Node: n},
			Need:    disruption.Capacity,
			Granted: true,
		}
		r.Reservations = append(r.Reservations, reservation)
	}
	text, _ := json.Marshal(r)
	return func(w *world) { w.record = string(text) }
}

func taint(key, effect string) func(...string) change {
	return perNode(func(w *world, n string) {
		w.nodes[n].Taints = append(w.nodes[n].Taints, kube.Taint{Key: key, Effect: effect})
	})
}

// respond returns the value, unless this call must fail.
func respond[T any](w *world, value T) (zero T, err error) {
	if err := w.calls.Next(); err != nil {
		return zero, err
	}
	return value, nil
}

type worldInventory struct{ *world }

func (i worldInventory) Nodes(context.Context) ([]lifecycle.Node, error) {
	return respond(i.world, slices.Clone(i.inventory))
}

func (i worldInventory) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	if err := i.calls.Next(); err != nil {
		return lifecycle.Node{}, err
	}
	return i.inventory.Node(ctx, name)
}

type worldEtcd struct {
	etcd.Cluster
	*world
}

func (e worldEtcd) Members(context.Context) ([]etcd.Member, error) {
	return respond(e.world, e.members)
}

type worldKube struct {
	kube.API
	*world
}

func (k worldKube) Node(_ context.Context, name string) (kube.Node, error) {
	if k.nodes[name] == nil {
		return kube.Node{}, lifecycle.NotFound
	}
	return respond(k.world, *k.nodes[name])
}

func (k worldKube) Nodes(context.Context) (nodes []kube.Node, err error) {
	for _, name := range slices.Sorted(maps.Keys(k.nodes)) {
		nodes = append(nodes, *k.nodes[name])
	}
	return respond(k.world, nodes)
}

func (k worldKube) Pods(_ context.Context, q kube.PodQuery) (kube.PodList, error) {
	isOther := func(p kube.Pod) bool { return p.Node != q.Node && p.Namespace != q.Namespace }
	return respond(k.world, kube.PodList{Pods: slices.DeleteFunc(slices.Clone(k.pods), isOther)})
}

func (k worldKube) Budgets(context.Context, string) ([]kube.PodDisruptionBudget, error) {
	return respond(k.world, k.budgets)
}

func (k worldKube) Objects(_ context.Context, q kube.ObjectQuery) (found []kube.Object, err error) {
	if q == disruption.Query() {
		if k.recordErr != nil {
			return nil, k.recordErr
		}
		found = append(found, kube.Object{JSON: fmt.Appendf(nil, `{"data":{"locks.json":%q}}`, k.record)})
	}
	for _, n := range k.nodes {
		if _, hasLabel := n.Labels[q.Labels]; q.Resource == "nodes" && hasLabel {
			found = append(found, kube.Object{Meta: n.Meta})
		}
	}
	if q.Namespace == "kube-node-lease" && k.nodes[q.Name] != nil {
		lease := fmt.Appendf(nil, `{"spec":{"renewTime":%q}}`, k.heartbeat().Format(time.RFC3339))
		found = append(found, kube.Object{JSON: lease})
	}
	return respond(k.world, found)
}
