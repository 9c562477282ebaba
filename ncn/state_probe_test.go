package ncn

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/power"
)

// singleNodeKube has the fixture's Node and the lock table. It accepts writes, and drops them.
type singleNodeKube struct {
	kube.API
	node              kube.Node
	table             disruption.Table
	nodeErr, tableErr error
}

func (k singleNodeKube) Node(context.Context, string) (kube.Node, error) {
	if k.nodeErr != nil {
		return kube.Node{}, k.nodeErr
	}
	return k.node, nil
}

func (k singleNodeKube) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) {
	record, _ := json.Marshal(k.table)
	manifest := fmt.Appendf(nil, `{"data":{"locks.json":%q}}`, record)
	return []kube.Object{{Meta: kube.Meta{UID: "record"}, JSON: manifest}}, k.tableErr
}

func (singleNodeKube) UpdateObject(context.Context, kube.ObjectQuery, json.RawMessage) error {
	return nil
}

// newReadyFixture returns a fixture whose node is ready in Kubernetes, and has a BMC.
func newReadyFixture(changes ...with) *fixture {
	ready := func(f *fixture) {
		f.facts.Node.BMC = "bmc"
		f.site.Kube = &singleNodeKube{node: kube.Node{
			Meta: kube.Meta{Name: "w1", UID: "old"}, Conditions: []kube.Condition{{Type: "Ready", Status: "True"}},
		}}
	}
	return newFixture(append([]with{{ready}}, changes...)...)
}

func (f *fixture) singleNodeKube() *singleNodeKube { return f.site.Kube.(*singleNodeKube) }

func kubeNodeNotReady(f *fixture)   { f.singleNodeKube().node.Conditions = nil }
func kubeNodeCordoned(f *fixture)   { f.singleNodeKube().node.Unschedulable = true }
func kubeNodeDeleted(f *fixture)    { f.singleNodeKube().nodeErr = lifecycle.NotFound }
func kubeNodeUnreadable(f *fixture) { f.singleNodeKube().nodeErr = noResponse }
func noKubeClient(f *fixture)       { f.site.Kube = nil }
func bmcReportsOff(f *fixture)      { f.site.Power = stubBMC{state: power.Off} }

func loginFailsWith(err error) func(*fixture) { return func(f *fixture) { f.nodeErr = err } }

func inspectPrints(line string) func(*fixture) {
	return func(f *fixture) { f.outputs["ncn.inspect"] += line + "\n" }
}

// cephPrints makes the node a storage node, and adds another that reports its status.
func cephPrints(status string) func(*fixture) {
	return func(f *fixture) {
		f.facts.Node.Role = lifecycle.Storage
		f.site.Inventory = lifecycle.StaticInventory{f.facts.Node, {Name: "s2", Role: lifecycle.Storage}}
		f.outputs["ncn.ceph-status"] = "health HEALTH_OK\n" + status + "\n"
	}
}

func (f *fixture) probeState(ctx context.Context) state {
	return prober{site: f.site, node: f.facts.Node, sources: fromBMC | fromCluster | fromInstaller}.probe(ctx).state()
}

func TestProbeTellsADeadNodeFromAnUnreachableOne(t *testing.T) {
	denied, timesOut := loginFailsWith(lifecycle.Denied), loginFailsWith(lifecycle.Timeout)
	noBMC := func(f *fixture) { f.facts.Node.BMC = "" }
	hasXName := func(f *fixture) { f.facts.Node.XName, f.site.Platform.IdentityFile = "x1", "/etc/xname" }
	tests := map[string]struct {
		changes            with
		reach              Reachability
		serves, seemsAlive bool
	}{
		"healthy":  {reach: NodeReachable, serves: true},
		"no login": {changes: with{unreachable}, reach: NodeAlive, serves: true, seemsAlive: true},
		"no Kubernetes client": {
			changes:    with{unreachable, noKubeClient},
			reach:      NodeAlive,
			serves:     true,
			seemsAlive: true,
		},
		"not ready":            {changes: with{unreachable, kubeNodeNotReady}, reach: NodeUnreachable},
		"no Node":              {changes: with{unreachable, kubeNodeDeleted}, reach: NodeUnreachable},
		"off, but ready":       {changes: with{unreachable, bmcReportsOff}, reach: NodeReportedOff, seemsAlive: true},
		"off":                  {changes: with{unreachable, bmcReportsOff, kubeNodeNotReady}, reach: NodeOff},
		"off, login timed out": {changes: with{timesOut, bmcReportsOff, kubeNodeNotReady}, reach: NodeOff},
		"off, but login denied": {
			changes:    with{denied, bmcReportsOff, kubeNodeNotReady},
			reach:      NodeDenied,
			seemsAlive: true,
		},
		"no BMC to report off": {
			changes:    with{unreachable, bmcReportsOff, noBMC},
			reach:      NodeAlive,
			serves:     true,
			seemsAlive: true,
		},
		"wiped":             {changes: with{inspectPrints("wiped run")}, reach: NodeReachable},
		"running Ceph":      {changes: with{inspectPrints("ceph osd")}, reach: NodeReachable, serves: true},
		"another machine":   {changes: with{hasXName, inspectPrints("xname x2")}, reach: NodeForeign, serves: true},
		"failed first boot": {changes: with{hasXName, kubeNodeNotReady}, reach: NodeUnreachable},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			state := newReadyFixture(tt.changes).probeState(t.Context())

			require.Equal(t, tt.reach, state.Reachability)
			require.Equal(t, tt.serves, state.mayBeInService())
			require.Equal(t, tt.seemsAlive, state.seemsAlive())
		})
	}
}

func TestClusterListsANodeAsRunningOnlyIfItMayServe(t *testing.T) {
	replaced := func(f *fixture) { f.singleNodeKube().node.UID = "new" }
	marked := func(key string) func(*fixture) {
		return func(f *fixture) {
			f.singleNodeKube().node.Annotations = map[string]string{"lifecycle.ncnkit.io/" + key: "true"}
		}
	}
	tests := map[string]struct {
		changes with
		want    bool
	}{
		"ready":                         {nil, true},
		"cordoned":                      {with{kubeNodeCordoned}, true},
		"created by a new kubelet":      {with{replaced}, false},
		"rejoined":                      {with{replaced, marked("rejoined"), kubeNodeCordoned}, true},
		"partially rebuilt":             {with{replaced, marked("recreated"), kubeNodeCordoned}, false},
		"partially rebuilt, uncordoned": {with{replaced, marked("recreated")}, true},
		"partially rebuilt, not ready":  {with{replaced, marked("recreated"), kubeNodeNotReady}, false},
		"OSDs are up":                   {with{cephPrints("osds 1\nup")}, true},
		"OSDs are down":                 {with{cephPrints("osds 1")}, false},
		"no OSDs":                       {with{cephPrints("osds\nup")}, false},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f := newReadyFixture(tt.changes)
			backedUp := kube.NodeSnapshot{UID: "old"}

			isListed, err := prober{site: f.site, node: f.facts.Node}.isListedAsRunning(t.Context(), backedUp)

			require.NoError(t, err)
			require.Equal(t, tt.want, isListed)
		})
	}
}

func TestPartiallyRebuiltNodeIsInUseIfItMayGetWork(t *testing.T) {
	runsCeph := inspectPrints("ceph osd")
	tests := map[string]struct {
		changes with
		want    bool
	}{
		"schedulable":          {nil, true},
		"cordoned":             {with{kubeNodeCordoned}, false},
		"not ready":            {with{kubeNodeNotReady}, false},
		"no Node":              {with{kubeNodeDeleted}, false},
		"unreadable Node":      {with{kubeNodeUnreadable}, true},
		"no Kubernetes client": {with{noKubeClient}, false},
		"wiped":                {with{inspectPrints("wiped run")}, false},
		"rebuild complete":     {with{inspectPrints("files " + files.Restored)}, false},
		"files restored":       {with{inspectPrints("files " + files.Returning)}, true},
		"storage without Ceph": {with{inRole(lifecycle.Storage)}, false},
		"storage with Ceph":    {with{inRole(lifecycle.Storage), runsCeph}, true},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f := newReadyFixture(with{inspectPrints("files " + files.Restoring)}, tt.changes)
			require.Equal(t, tt.want, f.probeState(t.Context()).InUse)
		})
	}
}

func TestProbeSkipsTheSourcesThatTheSiteLacks(t *testing.T) {
	f := newReadyFixture(with{unreachable, noInstaller})
	f.site.Backups, f.site.Power = nil, nil

	seen := prober{site: f.site, node: f.facts.Node, sources: fromStore | fromInstaller | fromBMC}.probe(t.Context())

	require.NoError(t, errors.Join(seen.storeErr, seen.installerErr, seen.powerErr))
	require.Equal(t, state{Reachability: NodeUnreachable}, seen.state())
}

func TestRestartKeepsOnlyARunningDisarmedSystem(t *testing.T) {
	tests := map[string]struct {
		changes with
		want    bool
	}{
		"healthy": {nil, true},
		"armed":   {with{func(f *fixture) { f.installer.status.Next.Armed = true }}, false},
		"wiped":   {with{inspectPrints("wiped run")}, false},
		"off":     {with{unreachable, bmcReportsOff}, false},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tt.want, newReadyFixture(tt.changes).probeState(t.Context()).rebootKeepsSystem())
		})
	}
}
