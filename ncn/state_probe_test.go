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

// singleNodeKube has the scene's Node and the lock table. It accepts writes, and drops them.
type singleNodeKube struct {
	kube.API
	node               kube.Node
	table              disruption.Table
	nodeErr, recordErr error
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
	return []kube.Object{{Meta: kube.Meta{UID: "record"}, JSON: manifest}}, k.recordErr
}

func (singleNodeKube) UpdateObject(context.Context, kube.ObjectQuery, json.RawMessage) error {
	return nil
}

// newReadyScene returns a scene whose node is ready in Kubernetes, and has a BMC.
func newReadyScene(changes ...with) *scene {
	ready := func(s *scene) {
		s.facts.Node.BMC = "bmc"
		s.site.Kube = &singleNodeKube{node: kube.Node{
			Meta: kube.Meta{Name: "w1", UID: "old"}, Conditions: []kube.Condition{{Type: "Ready", Status: "True"}},
		}}
	}
	return newScene(append([]with{{ready}}, changes...)...)
}

func (s *scene) singleNodeKube() *singleNodeKube { return s.site.Kube.(*singleNodeKube) }

func kubeNodeNotReady(s *scene)   { s.singleNodeKube().node.Conditions = nil }
func kubeNodeCordoned(s *scene)   { s.singleNodeKube().node.Unschedulable = true }
func kubeNodeDeleted(s *scene)    { s.singleNodeKube().nodeErr = lifecycle.NotFound }
func kubeNodeUnreadable(s *scene) { s.singleNodeKube().nodeErr = noResponse }
func noKubeClient(s *scene)       { s.site.Kube = nil }
func bmcReportsOff(s *scene)      { s.site.Power = stubBMC{state: power.Off} }

func loginFailsWith(err error) func(*scene) { return func(s *scene) { s.nodeErr = err } }

func inspectPrints(line string) func(*scene) {
	return func(s *scene) { s.outputs["ncn.inspect"] += line + "\n" }
}

// cephPrints makes the node a storage node, and adds another that reports its status.
func cephPrints(status string) func(*scene) {
	return func(s *scene) {
		s.facts.Node.Role = lifecycle.Storage
		s.site.Inventory = lifecycle.StaticInventory{s.facts.Node, {Name: "s2", Role: lifecycle.Storage}}
		s.outputs["ncn.ceph-status"] = "health HEALTH_OK\n" + status + "\n"
	}
}

func (s *scene) probeState(ctx context.Context) state {
	return prober{site: s.site, node: s.facts.Node, sources: fromBMC | fromCluster | fromInstaller}.probe(ctx).state()
}

func TestProbeTellsADeadNodeFromAnUnreachableOne(t *testing.T) {
	denied, timesOut := loginFailsWith(lifecycle.Denied), loginFailsWith(lifecycle.Timeout)
	noBMC := func(s *scene) { s.facts.Node.BMC = "" }
	hasXName := func(s *scene) { s.facts.Node.XName, s.site.Platform.IdentityFile = "x1", "/etc/xname" }
	for name, tt := range map[string]struct {
		changes            with
		reach              Reachability
		serves, seemsAlive bool
	}{
		"healthy":               {nil, NodeReachable, true, false},
		"no login":              {with{unreachable}, NodeAlive, true, true},
		"no Kubernetes client":  {with{unreachable, noKubeClient}, NodeAlive, true, true},
		"not ready":             {with{unreachable, kubeNodeNotReady}, NodeUnreachable, false, false},
		"no Node":               {with{unreachable, kubeNodeDeleted}, NodeUnreachable, false, false},
		"off, but ready":        {with{unreachable, bmcReportsOff}, NodeReportedOff, false, true},
		"off":                   {with{unreachable, bmcReportsOff, kubeNodeNotReady}, NodeOff, false, false},
		"off, login timed out":  {with{timesOut, bmcReportsOff, kubeNodeNotReady}, NodeOff, false, false},
		"off, but login denied": {with{denied, bmcReportsOff, kubeNodeNotReady}, NodeDenied, false, true},
		"no BMC to report off":  {with{unreachable, bmcReportsOff, noBMC}, NodeAlive, true, true},
		"wiped":                 {with{inspectPrints("wiped run")}, NodeReachable, false, false},
		"running Ceph":          {with{inspectPrints("ceph osd")}, NodeReachable, true, false},
		"another machine":       {with{hasXName, inspectPrints("xname x2")}, NodeForeign, true, false},
		"failed first boot":     {with{hasXName, kubeNodeNotReady}, NodeUnreachable, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			now := newReadyScene(tt.changes).probeState(t.Context())
			require.Equal(t, tt.reach, now.Reachability)
			require.Equal(t, tt.serves, now.serves())
			require.Equal(t, tt.seemsAlive, now.seemsAlive())
		})
	}
}

func TestClusterListsANodeAsRunningOnlyIfItMayServe(t *testing.T) {
	replaced := func(s *scene) { s.singleNodeKube().node.UID = "new" }
	marked := func(key string) func(*scene) {
		return func(s *scene) {
			s.singleNodeKube().node.Annotations = map[string]string{"lifecycle.ncnkit.io/" + key: "true"}
		}
	}
	for name, tt := range map[string]struct {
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
	} {
		t.Run(name, func(t *testing.T) {
			s, backedUp := newReadyScene(tt.changes), kube.NodeSnapshot{UID: "old"}
			isListed, err := prober{site: s.site, node: s.facts.Node}.isListedAsRunning(t.Context(), backedUp)
			require.NoError(t, err)
			require.Equal(t, tt.want, isListed)
		})
	}
}

func TestPartiallyRebuiltNodeIsInUseIfItMayGetWork(t *testing.T) {
	runsCeph := inspectPrints("ceph osd")
	for name, tt := range map[string]struct {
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
	} {
		t.Run(name, func(t *testing.T) {
			s := newReadyScene(with{inspectPrints("files " + files.Restoring)}, tt.changes)
			require.Equal(t, tt.want, s.probeState(t.Context()).InUse)
		})
	}
}

func TestProbeSkipsTheSourcesThatTheSiteLacks(t *testing.T) {
	s := newReadyScene(with{unreachable, noInstaller})
	s.site.Backups, s.site.Power = nil, nil
	seen := prober{site: s.site, node: s.facts.Node, sources: fromStore | fromInstaller | fromBMC}.probe(t.Context())
	require.NoError(t, errors.Join(seen.storeErr, seen.installerErr, seen.powerErr))
	require.Equal(t, state{Reachability: NodeUnreachable}, seen.state())
}

func TestRestartKeepsOnlyARunningDisarmedSystem(t *testing.T) {
	for name, tt := range map[string]struct {
		changes with
		want    bool
	}{
		"healthy": {nil, true},
		"armed":   {with{func(s *scene) { s.installer.status.Next.Armed = true }}, false},
		"wiped":   {with{inspectPrints("wiped run")}, false},
		"off":     {with{unreachable, bmcReportsOff}, false},
	} {
		require.Equal(t, tt.want, newReadyScene(tt.changes).probeState(t.Context()).restartsAsItIs(), name)
	}
}
