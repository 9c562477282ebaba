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
	allowed lifecycle.Kind = ""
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

// A testCase changes a healthy cluster, and states the expected verdict.
type testCase struct {
	name  string
	given change
	want  lifecycle.Kind
}

type checkFunc = func(gate.Cluster, context.Context, lifecycle.Node) error

// runCases checks the node for each case, in a cluster with the changes common and given. It then
// repeats the case with each read failing in turn, and requires the check to return that error.
func runCases(t *testing.T, check checkFunc, node string, tests []testCase, common ...change) {
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newStubCluster(all(common...), tt.given)

				err := check(c.gates, c.context(t), nodeNamed(node))

				require.Equal(t, tt.want, verdictOf(err), "%v", err)

				for at := 1; at <= c.calls.Count && !c.skipsFaults; at++ {
					faulty := newStubCluster(all(common...), tt.given, failCall(at))
					err := check(faulty.gates, faulty.context(t), nodeNamed(node))
					require.ErrorIs(t, err, stub.Fault, "call %d", at)
				}
			})
		})
	}
}

// stubCluster has the masters m1 to m3, the workers w1 to w3, and the storage nodes s1 to s3.
// Unlike in package fakes, the reports are independent, so that a test case can break a single
// condition.
type stubCluster struct {
	gates       gate.Cluster
	run         stub.Run
	calls       stub.Calls
	skipsFaults bool

	inventory    lifecycle.StaticInventory
	machines     map[string]*gate.Machine
	probeErr     map[string]error
	nodes        map[string]*kube.Node
	pods         []kube.Pod
	budgets      []kube.PodDisruptionBudget
	lockTable    string // the lock table
	lockTableErr error
	heartbeat    func() time.Time
	members      []etcd.Member
	ceph         map[string]*ceph.HostStatus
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

func newStubCluster(changes ...change) *stubCluster {
	c := &stubCluster{
		machines: map[string]*gate.Machine{}, probeErr: map[string]error{}, nodes: map[string]*kube.Node{},
		lockTable: "{}", ceph: map[string]*ceph.HostStatus{}, heartbeat: time.Now,
	}
	c.gates = gate.Cluster{
		Inventory: stubInventory{c}, Kube: stubKube{stubCluster: c}, Etcd: stubEtcd{stubCluster: c},
		PollInterval: 10 * time.Second, MinUptime: minUptime,
		// Like the report of another machine, the report of a failed probe is not empty.
		Inspect: func(_ context.Context, n lifecycle.Node) (gate.Machine, error) {
			return *c.machines[n.Name], c.probeErr[n.Name]
		},
		Ceph: func(_ context.Context, host string) (ceph.HostStatus, error) { return respond(c, *c.ceph[host]) },
	}
	all(added("m1", "m2", "m3", "w1", "w2", "w3", "s1", "s2", "s3"), all(changes...))(c)
	return c
}

func (c *stubCluster) context(t *testing.T) context.Context {
	return c.run.Context(jobscope.New(t.Context()))
}

func (c *stubCluster) add(name string) {
	node := nodeNamed(name)
	c.inventory = append(c.inventory, node)
	c.machines[name] = &gate.Machine{BootID: name, RunsCeph: node.Role == lifecycle.Storage}
	if node.Role == lifecycle.Storage {
		c.ceph[name] = &ceph.HostStatus{Healthy: true, OKToStop: true, Up: true}
		return
	}

	c.nodes[name] = &kube.Node{
		Meta: kube.Meta{Name: name, Labels: map[string]string{}}, BootID: name, Conditions: isReady,
	}
	if node.Role == lifecycle.Master {
		c.nodes[name].Labels[controlPlaneRole] = ""
		c.members = append(c.members, etcd.Member{ID: uint64(len(c.inventory)), Name: name, Peer: name, Healthy: true})
	}
}

func (c *stubCluster) member(node string) *etcd.Member {
	return &c.members[slices.IndexFunc(c.members, func(m etcd.Member) bool { return m.Peer == node })]
}

type change = func(*stubCluster)

func all(changes ...change) change {
	return func(c *stubCluster) {
		for _, apply := range changes {
			if apply != nil {
				apply(c)
			}
		}
	}
}

// perNode turns a change of one node into a change of any number of nodes.
func perNode(f func(c *stubCluster, node string)) func(...string) change {
	return func(nodes ...string) change {
		return func(c *stubCluster) {
			for _, node := range nodes {
				f(c, node)
			}
		}
	}
}

// Changes of the inventory and the machines.
var (
	added          = perNode((*stubCluster).add)
	removed        = perNode(func(c *stubCluster, n string) { all(notInInventory(n), noNode(n), noMember(n))(c) })
	notInInventory = perNode(func(c *stubCluster, n string) {
		c.inventory = slices.DeleteFunc(c.inventory, func(node lifecycle.Node) bool { return node.Name == n })
	})
	unreachable     = perNode(func(c *stubCluster, n string) { c.probeErr[n] = lifecycle.Unavailable })
	untrusted       = perNode(func(c *stubCluster, n string) { c.probeErr[n] = lifecycle.Denied })
	stopping        = perNode(func(c *stubCluster, n string) { c.machines[n].Stopping = true })
	rebooted        = perNode(func(c *stubCluster, n string) { c.machines[n].BootID += " again" })
	wiped           = perNode(func(c *stubCluster, n string) { c.machines[n].Wiped = true })
	cephStopped     = perNode(func(c *stubCluster, n string) { c.machines[n].RunsCeph = false })
	etcdUnitRuns    = perNode(func(c *stubCluster, n string) { c.machines[n].EtcdRuns = true })
	etcdUnitStopped = perNode(func(c *stubCluster, n string) { c.machines[n].EtcdStopped = true })
)

// Changes of Kubernetes.
var (
	noNode            = perNode(func(c *stubCluster, n string) { delete(c.nodes, n) })
	notReady          = perNode(func(c *stubCluster, n string) { c.nodes[n].Conditions = nil })
	cordoned          = perNode(func(c *stubCluster, n string) { c.nodes[n].Unschedulable = true })
	inControlPlane    = perNode(func(c *stubCluster, n string) { c.nodes[n].Labels[controlPlaneRole] = "" })
	notInControlPlane = perNode(func(c *stubCluster, n string) { delete(c.nodes[n].Labels, controlPlaneRole) })
	withEtcdRole      = perNode(func(c *stubCluster, n string) { c.nodes[n].Labels[etcdRole] = "" })
	dedicated         = taint("gpu", "NoSchedule")
	unverified        = taint("lifecycle.ncnkit.io/unverified", "NoSchedule")
	etcdPod           = staticPod("etcd", isReady)
	apiPod            = staticPod("kube-apiserver", isReady)
	sitePod           = staticPod("kube-vip", isReady)
	unreadyPod        = staticPod("kube-vip", nil)
)

// Changes of etcd and Ceph.
var (
	noMember = perNode(func(c *stubCluster, n string) {
		c.members = slices.DeleteFunc(c.members, func(m etcd.Member) bool { return m.Peer == n })
	})
	unhealthyMember = perNode(func(c *stubCluster, n string) { c.member(n).Healthy = false })
	unstartedMember = perNode(func(c *stubCluster, n string) { c.member(n).Name, c.member(n).Healthy = "", false })
	renamedMember   = perNode(func(c *stubCluster, n string) { c.member(n).Name = "etcd-" + n })
	cephNeeds       = perNode(func(c *stubCluster, n string) { c.ceph[n].OKToStop = false })
	cephBlames      = perNode(func(c *stubCluster, n string) { c.ceph[n].InHealthCheck = true })
	osdDown         = perNode(func(c *stubCluster, n string) { c.ceph[n].Up = false })
	noOut           = perNode(func(c *stubCluster, n string) { c.ceph[n].NoOut = true })
)

func cephWarns(c *stubCluster) {
	for _, status := range c.ceph {
		status.Healthy = false
	}
}

func noExec(c *stubCluster)            { c.gates.Inspect = nil }
func noEtcdClient(c *stubCluster)      { c.gates.Etcd = nil }
func externalEtcd(c *stubCluster)      { c.gates.ExternalEtcd = true }
func namesMembers(c *stubCluster)      { c.gates.NamesMembers = true }
func keepsControlPlane(c *stubCluster) { c.gates.KeepsControlPlane = true }
func wasCordoned(c *stubCluster)       { c.gates.WasCordoned = true }
func dryRun(c *stubCluster)            { c.run.Dry = true }
func canceled(c *stubCluster)          { c.run.Canceled = true }

// skipFaults turns off fault injection, for a long wait or a gate that tolerates a failed read.
func skipFaults(c *stubCluster) { c.skipsFaults = true }

func failCall(at int) change {
	return func(c *stubCluster) { c.calls.FailAt, c.skipsFaults = at, true }
}

// afterProbes makes a change once the node has been probed so many times.
func afterProbes(node string, probes int, apply change) change {
	return func(c *stubCluster) {
		inspect, seen := c.gates.Inspect, 0
		c.gates.Inspect = func(ctx context.Context, n lifecycle.Node) (gate.Machine, error) {
			if n.Name == node {
				if seen++; seen == probes+1 {
					apply(c)
				}
			}
			return inspect(ctx, n)
		}
	}
}

func staticPod(component string, conditions []kube.Condition) func(...string) change {
	return perNode(func(c *stubCluster, n string) {
		meta := kube.Meta{Namespace: "kube-system", Labels: map[string]string{"component": component}}
		c.pods = append(c.pods, kube.Pod{Meta: meta, Node: n, Conditions: conditions})
	})
}

// podOn adds a ready pod of a ReplicaSet.
func podOn(node string, edits ...func(*kube.Pod)) change {
	return func(c *stubCluster) {
		owners := []kube.Owner{{APIVersion: "apps/v1", Kind: "ReplicaSet", Name: "web", Controller: true}}
		meta := kube.Meta{Namespace: "shop", Name: fmt.Sprint("web-", len(c.pods)), Owners: owners, Created: time.Now()}
		pod := kube.Pod{Meta: meta, Node: node, Phase: kube.Running, Conditions: isReady}
		for _, edit := range edits {
			edit(&pod)
		}
		c.pods = append(c.pods, pod)
	}
}

func budgetAllows(disruptions int) change {
	return func(c *stubCluster) {
		meta := kube.Meta{Namespace: "shop", Name: fmt.Sprint("budget-", len(c.budgets))}
		budget := kube.PodDisruptionBudget{Meta: meta, Selector: &kube.Selector{}, Allowed: disruptions}
		c.budgets = append(c.budgets, budget)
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
	return func(c *stubCluster) { c.lockTable = string(text) }
}

func taint(key, effect string) func(...string) change {
	return perNode(func(c *stubCluster, n string) {
		c.nodes[n].Taints = append(c.nodes[n].Taints, kube.Taint{Key: key, Effect: effect})
	})
}

// respond returns the value, unless this call must fail.
func respond[T any](c *stubCluster, value T) (zero T, err error) {
	if err := c.calls.Next(); err != nil {
		return zero, err
	}
	return value, nil
}

type stubInventory struct{ *stubCluster }

func (i stubInventory) Nodes(context.Context) ([]lifecycle.Node, error) {
	return respond(i.stubCluster, slices.Clone(i.inventory))
}

func (i stubInventory) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	if err := i.calls.Next(); err != nil {
		return lifecycle.Node{}, err
	}
	return i.inventory.Node(ctx, name)
}

type stubEtcd struct {
	etcd.Cluster
	*stubCluster
}

func (e stubEtcd) Members(context.Context) ([]etcd.Member, error) {
	return respond(e.stubCluster, e.members)
}

type stubKube struct {
	kube.API
	*stubCluster
}

func (k stubKube) Node(_ context.Context, name string) (kube.Node, error) {
	if k.nodes[name] == nil {
		return kube.Node{}, lifecycle.NotFound
	}
	return respond(k.stubCluster, *k.nodes[name])
}

func (k stubKube) Nodes(context.Context) (nodes []kube.Node, err error) {
	for _, name := range slices.Sorted(maps.Keys(k.nodes)) {
		nodes = append(nodes, *k.nodes[name])
	}
	return respond(k.stubCluster, nodes)
}

func (k stubKube) Pods(_ context.Context, q kube.PodQuery) (kube.PodList, error) {
	isOther := func(p kube.Pod) bool { return p.Node != q.Node && p.Namespace != q.Namespace }
	return respond(k.stubCluster, kube.PodList{Pods: slices.DeleteFunc(slices.Clone(k.pods), isOther)})
}

func (k stubKube) Budgets(context.Context, string) ([]kube.PodDisruptionBudget, error) {
	return respond(k.stubCluster, k.budgets)
}

func (k stubKube) Objects(_ context.Context, q kube.ObjectQuery) (found []kube.Object, err error) {
	if q == disruption.Query() {
		if k.lockTableErr != nil {
			return nil, k.lockTableErr
		}
		found = append(found, kube.Object{JSON: fmt.Appendf(nil, `{"data":{"locks.json":%q}}`, k.lockTable)})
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
	return respond(k.stubCluster, found)
}
