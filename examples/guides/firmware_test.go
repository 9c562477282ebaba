package guides

import (
	"context"
	"encoding/json"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

type biosClient interface {
	Versions(ctx context.Context, node string) (running, next string, err error)
	Stage(ctx context.Context, node, version string) error
}

type biosUpdate struct {
	bmc     biosClient
	version string
}

func (u biosUpdate) Plan(ctx context.Context, t ncn.Task) (json.RawMessage, error) {
	_, next, err := u.bmc.Versions(ctx, t.Node.Name)
	if err == nil && next == u.version {
		return nil, ncn.NotNeeded
	}
	return nil, err
}

func (u biosUpdate) Steps(t ncn.Task, _ json.RawMessage) (steps, final []lifecycle.Step) {
	stage := func(ctx context.Context) error { return u.bmc.Stage(ctx, t.Node.Name, u.version) }
	return []lifecycle.Step{{Effect: lifecycle.Idempotent, Do: stage}}, nil
}

func (u biosUpdate) isOutdated(ctx context.Context, t ncn.Task) (bool, error) {
	running, _, err := u.bmc.Versions(ctx, t.Node.Name)
	return running != u.version, err
}

func registerBIOSUpdate(s *ncn.Site, u biosUpdate) { // once, before the first job
	s.Actions = append(s.Actions, ncn.Action{Name: "bios", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: u})
	s.Conditions = append(s.Conditions, ncn.Condition{Name: "old-bios", Run: u.isOutdated})
}

func newBIOSSpec(nodes ...string) ncn.Spec {
	return ncn.Spec{Op: ncn.OpMaintain, Hosts: nodes, Actions: []ncn.Use{{Name: "bios"}}, RebootIf: "old-bios"}
}

// fakeBIOS runs version 1.0 until a node boots with another version staged.
type fakeBIOS struct {
	cluster *fakes.Cluster

	mu       sync.Mutex
	staged   map[string]string // the version, by node
	stagedAt map[string]int    // the boot count, by node
	flashed  []string          // the nodes of the calls to Stage
}

func (b *fakeBIOS) Versions(_ context.Context, node string) (running, next string, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch next = b.staged[node]; {
	case next == "":
		return "1.0", "1.0", nil
	case b.cluster.Machine(node).BootCount() == b.stagedAt[node]:
		return "1.0", next, nil
	}
	return next, next, nil
}

func (b *fakeBIOS) Stage(_ context.Context, node, version string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.staged[node], b.stagedAt[node] = version, b.cluster.Machine(node).BootCount()
	b.flashed = append(b.flashed, node)
	return nil
}

// newFakeBIOS returns a cluster in which worker1 is outdated, worker2 only awaits its reboot, and
// worker3 runs version 2.1.
func newFakeBIOS(t *testing.T) *fakeBIOS {
	return &fakeBIOS{
		cluster:  fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3}),
		staged:   map[string]string{"worker2": "2.1", "worker3": "2.1"},
		stagedAt: map[string]int{"worker2": 1},
	}
}

func TestBIOSUpdateDoesOnlyWhatEachNodeNeeds(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpMaintain, ncn.OpReboot} {
		t.Run(string(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				bios := newFakeBIOS(t)
				cluster := bios.cluster
				site := cluster.Site()
				registerBIOSUpdate(site, biosUpdate{bios, "2.1"})
				spec := newBIOSSpec("worker1", "worker2", "worker3")
				if op == ncn.OpReboot {
					spec.Op, spec.RebootIf, spec.If = op, "", "old-bios"
				}

				require.NoError(t, job.New(site.Journal, ncn.Kind(site)).Run(t.Context(), spec))

				require.Equal(t, []string{"worker1"}, bios.flashed)
				require.Equal(t, 2, cluster.Machine("worker1").BootCount())
				require.Equal(t, 2, cluster.Machine("worker2").BootCount())
				for _, call := range cluster.Calls() {
					require.NotEqual(t, "worker3", call.Host, "%s %s", call.Op, call.Name)
				}
				cluster.AssertInService(t)
			})
		})
	}
}
