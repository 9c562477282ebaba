package jobs_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// incident is a cluster with one broken node, and an operator who only ever follows the first
// recommendation.
type incident struct {
	*rig.Fixture
	node  string   // the broken node
	peers []string // the other nodes of its role
	// correct removes the cause of the failure. It is nil if the operator cannot do that.
	correct   func()
	isRetired bool
	// isRunStale permits one failure: a resumed run stops if its node may have been in service
	// since.
	isRunStale bool
	commands   int // the recommendations that the operator has followed
}

// maxCommands is the number of recommendations within which the cluster must recover.
const maxCommands = 5

// IDs of the jobs in an incident.
const (
	failedJob  = "j"    // breaks the node
	blockedJob = "next" // comes later, and is blocked by the broken node
)

func newIncident(f *rig.Fixture, node string) *incident {
	in := &incident{Fixture: f, node: node}
	for _, m := range f.Machines() {
		if m.Name() != node && f.RoleOf(m.Name()) == f.RoleOf(node) {
			in.peers = append(in.peers, m.Name())
		}
	}
	return in
}

func (in *incident) run(id string, spec ncn.Spec) error {
	return in.Jobs().Run(in.T.Context(), spec, job.WithID(id))
}

func (in *incident) adviceOn(id string) []job.Advice {
	status, err := in.Jobs().Get(in.T.Context(), id, job.WithSteps)
	require.NoError(in.T, err)
	return status.Advice
}

// firstRecommendation returns the first recommended step that changes something.
func firstRecommendation(list []job.Advice) (first job.Advice, ok bool) {
	onlyInforms := []job.Remedy{job.RemedyCheck, job.RemedyDetail, job.RemedyReadRun, job.RemedySetOption}
	for _, a := range list {
		if a.Alternative {
			break
		}
		if !slices.Contains(onlyInforms, a.Remedy) || a.Job != "" {
			return a, true
		}
	}
	return job.Advice{}, false
}

// follow takes the first recommendation for a job until there is none.
func (in *incident) follow(id string) {
	for {
		advice, ok := firstRecommendation(in.adviceOn(id))
		if !ok {
			return
		}
		if advice.Remedy == job.RemedyDetail {
			in.follow(advice.Job)
			continue
		}

		in.commands++
		in.T.Logf("job %s: %s %s %s %s # %s", id, advice.Remedy, advice.Job, advice.Host, advice.Spec, advice.Reason)
		require.LessOrEqual(in.T, in.commands, maxCommands)

		if advice.Conditional && in.correct != nil {
			in.correct()
		}
		if err := in.take(id, advice); err != nil {
			require.True(in.T, in.isRunStale, "the recommended step has failed: %v", err)
			in.isRunStale = false
		}
		in.Wait(15 * time.Minute) // a power-on does not wait for the boot
	}
}

// take carries out one recommendation, and fills in its placeholders as an operator would.
func (in *incident) take(id string, advice job.Advice) error {
	ctx := in.T.Context()
	jobs := in.Jobs()
	var spec ncn.Spec
	if advice.Spec != nil {
		require.NoError(in.T, json.Unmarshal(rig.WithReasons(advice), &spec))
	}
	if consent := spec.Consent[in.node]; slices.Equal(consent.Disks, []string{"ID"}) {
		consent.Disks[0] = "wwn-" + in.Machine(in.node).BlockDevice("/dev/sda").WWN
	}
	if advice.Job != "" {
		id = advice.Job
	}

	switch advice.Remedy {
	case job.RemedySubmit:
		isForcedUnlock := spec.Op == ncn.OpUnlock && spec.Force != ""
		require.False(in.T, isForcedUnlock && !in.isRetired, "a forced unlock of a node of the inventory")
		return jobs.Run(ctx, spec, job.Confirmed())
	case job.RemedyCancel:
		require.NoError(in.T, jobs.Cancel(ctx, id, "as advised"))
		_ = jobs.Execute(ctx, id) // returns the job's failure
		return nil
	case job.RemedySkip:
		require.NoError(in.T, jobs.Skip(ctx, id, advice.Host, advice.Reason))
		require.NoError(in.T, jobs.Continue(ctx, id))
	case job.RemedyUpdate:
		require.NoError(in.T, jobs.ContinueWith(ctx, id, spec))
	case job.RemedyContinue:
		require.NoError(in.T, jobs.Continue(ctx, id))
	default:
		require.Fail(in.T, "the operator cannot follow this advice", "%+v", advice)
	}
	return jobs.Execute(ctx, id)
}

// requireRecovery follows the advice on a job, and checks that the cluster is usable afterwards.
func (in *incident) requireRecovery(id string) {
	generations := map[string]int{}
	for _, m := range in.Machines() {
		if m.Name() != in.node && m.IsUp() {
			generations[m.Name()] = m.Generation()
		}
	}

	in.follow(id)

	states, err := in.Site.NodeStates(in.T.Context())
	require.NoError(in.T, err)
	for _, n := range states {
		require.Empty(in.T, n.Problems, n.Node)
		require.NoError(in.T, ncn.CheckHealthy(in.T.Context(), in.Site.Host(n.Node)))
	}
	for name, generation := range generations {
		require.Equal(in.T, generation, in.Machine(name).Generation(), "%s was erased", name)
	}
	require.Empty(in.T, in.MaintenanceLocks())
	require.NoError(in.T, in.Reboot(in.otherWorker()))
}

func (in *incident) otherWorker() string {
	if in.HasCSM {
		return "ncn-w003"
	}
	return "worker3"
}

func (in *incident) runningImage() ncn.ImageRef {
	states, err := in.Site.NodeStates(in.T.Context(), in.node)
	require.NoError(in.T, err)
	path, version, _ := strings.CutLast(states[0].RunningImage, "/")
	return ncn.ImageRef{Path: path, Version: version}
}

// upgradeSpec upgrades the node and then its peers.
func (in *incident) upgradeSpec() ncn.Spec {
	if !in.HasCSM { // the first system does not name its image
		in.RunAll(in.node, ncn.OpRebuild)
	}
	return in.NewSpec(ncn.OpUpgrade, append([]string{in.node}, in.peers...)...)
}

// failWithBadImage leaves failedJob failed at a node whose new image does not boot.
func (in *incident) failWithBadImage(spec ncn.Spec) {
	in.BreakBootImage(spec.ForRole(in.RoleOf(in.node)).Image.String())
	require.Error(in.T, in.run(failedJob, spec))
	require.False(in.T, in.Machine(in.node).IsUp())
}

// interruptAtBadImage stops failedJob while it waits for a node whose new image does not boot.
func (in *incident) interruptAtBadImage() {
	spec := in.upgradeSpec()
	in.BreakBootImage(spec.ForRole(in.RoleOf(in.node)).Image.String())

	ctx, stop := context.WithCancel(in.T.Context())
	defer stop()
	in.After("power-on", sync.OnceFunc(func() { time.AfterFunc(20*time.Minute, stop) }))
	err := in.Jobs().Run(ctx, spec, job.WithID(failedJob))
	require.Equal(in.T, lifecycle.StateOpen, lifecycle.StateOf(err), err)
	in.Wait(2 * time.Hour)
}

// continueAndFail continues the failed job, which must fail again.
func (in *incident) continueAndFail() {
	require.Error(in.T, in.take(failedJob, job.Advice{Remedy: job.RemedyContinue}))
}

func (in *incident) rollBack(opts ...ncn.Option) {
	require.NoError(in.T, ncn.Rollback(in.T.Context(), in.Site.Host(in.node), append(opts, in.RoleOf(in.node))...))
}

// breakPowerOn makes the node's BMC refuse to turn the node on, until the cause is corrected.
func (in *incident) breakPowerOn() {
	var isCorrected atomic.Bool
	in.correct = func() { isCorrected.Store(true) }
	in.OnCall(func(c fakes.Call) error {
		isPowerOn := c.Op == fakes.PowerSet && c.Host == in.node && c.Detail == "on"
		if isPowerOn && !isCorrected.Load() {
			return lifecycle.Denied.Errorf("the BMC refuses the command")
		}
		return nil
	}, nil)
}

// blockDrainAfterAnEviction gives the node two pods that cannot move. Their PodDisruptionBudget
// allows one eviction, so the drain begins and is then abandoned.
func (in *incident) blockDrainAfterAnEviction() {
	k := in.Kubernetes()
	k.AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "tenant", Name: "db", Replicas: 2, On: []string{in.node}, Pinned: true,
	})
	k.AddBudget(kube.PodDisruptionBudget{
		Meta:     kube.Meta{Namespace: "tenant", Name: "db"},
		Selector: &kube.Selector{}, MaxUnavailable: "1",
	})
	in.correct = func() { k.RemoveBudget("tenant", "db") }
}

// inventoryWithout is an inventory from which an administrator has removed a node.
type inventoryWithout struct {
	lifecycle.Inventory
	retired string
}

func (i inventoryWithout) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	if name == i.retired {
		return lifecycle.Node{}, lifecycle.NotFound.Errorf("there is no node %s", name)
	}
	return i.Inventory.Node(ctx, name)
}

func (i inventoryWithout) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	nodes, err := i.Inventory.Nodes(ctx)
	return slices.DeleteFunc(nodes, func(n lifecycle.Node) bool { return n.Name == i.retired }), err
}

// failAndRetire lets the node die in failedJob, and removes the node from the cluster.
func (in *incident) failAndRetire(spec ncn.Spec) {
	in.After("boot", sync.OnceFunc(in.Machine(in.node).Crash))
	require.Error(in.T, in.run(failedJob, spec))
	in.retire()
}

// retire removes the node from Kubernetes and the inventory.
func (in *incident) retire() {
	in.Machine(in.node).Crash()
	in.Kubernetes().RemoveNode(in.node)
	in.Site.Inventory = inventoryWithout{in.Site.Inventory, in.node}
	in.isRetired = true
	in.Wait(time.Hour)
}
