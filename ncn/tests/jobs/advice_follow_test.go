package jobs_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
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
	// isRunStale permits one failure: a resumed run stops if its node may have served unseen.
	isRunStale bool
	commands   int
}

const maxCommands = 5

func playIncident(t *testing.T, name, node string, scene func(*incident)) {
	rig.Subtest(t, name+"/"+node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
		in := &incident{Fixture: f, node: node}
		for _, m := range f.Machines() {
			if m.Name() != node && f.RoleOf(m.Name()) == f.RoleOf(node) {
				in.peers = append(in.peers, m.Name())
			}
		}
		scene(in)
	})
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

func (in *incident) take(id string, advice job.Advice) error {
	ctx, jobs := in.T.Context(), in.Jobs()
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
	require.Empty(in.T, in.Disruptions())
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
	image := states[0].RunningImage
	at := strings.LastIndex(image, "/")
	return ncn.ImageRef{Path: image[:at], Version: image[at+1:]}
}

// upgradeSpec upgrades the node and then its peers.
func (in *incident) upgradeSpec() ncn.Spec {
	if !in.HasCSM { // the first system does not name its image
		in.RunAll(in.node, ncn.OpRebuild)
	}
	return in.NewSpec(ncn.OpUpgrade, append([]string{in.node}, in.peers...)...)
}

// failWithBadImage leaves the job "j" failed at a node whose new image does not boot.
func (in *incident) failWithBadImage(spec ncn.Spec) {
	in.BreakBootImage(spec.ImageFor(in.RoleOf(in.node)).String())
	require.Error(in.T, in.run("j", spec))
	require.False(in.T, in.Machine(in.node).IsUp())
}

// interruptAtBadImage stops the job "j" while it waits for a node whose new image does not boot.
func (in *incident) interruptAtBadImage() {
	spec := in.upgradeSpec()
	in.BreakBootImage(spec.ImageFor(in.RoleOf(in.node)).String())
	ctx, stop := context.WithCancel(in.T.Context())
	defer stop()
	in.After("power-on", sync.OnceFunc(func() { time.AfterFunc(20*time.Minute, stop) }))
	err := in.Jobs().Run(ctx, spec, job.WithID("j"))
	require.Equal(in.T, lifecycle.StateOpen, lifecycle.StateOf(err), err)
	in.Wait(2 * time.Hour)
}

func (in *incident) continueInVain() {
	require.Error(in.T, in.take("j", job.Advice{Remedy: job.RemedyContinue}))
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

// failAndRetire lets the node die in the job "j", and removes the node from the cluster.
func (in *incident) failAndRetire(spec ncn.Spec) {
	in.After("boot", sync.OnceFunc(in.Machine(in.node).Crash))
	require.Error(in.T, in.run("j", spec))
	in.retire()
}

func (in *incident) retire() {
	in.Machine(in.node).Crash()
	in.Kubernetes().RemoveNode(in.node)
	in.Site.Inventory = inventoryWithout{in.Site.Inventory, in.node}
	in.isRetired = true
	in.Wait(time.Hour)
}

func TestFirstRecommendationLeadsToAUsableCluster(t *testing.T) {
	workers := []string{"worker1", "ncn-w001"}
	kubeNodes := []string{"worker1", "ncn-w001", "master1", "ncn-m002"}
	allRoles := append([]string{"ncn-s001"}, kubeNodes...)
	type row struct {
		name  string
		nodes []string
		// arrange returns the job whose advice the operator reads.
		arrange func(*incident) string
	}
	rows := []row{
		{"bad image", allRoles, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			return "j"
		}},
		{"bad image, interrupted", workers, func(in *incident) string {
			in.interruptAtBadImage()
			return "j"
		}},
		{"bad image, interrupted, blocks another job", workers, func(in *incident) string {
			in.interruptAtBadImage()
			master := map[bool]string{true: "ncn-m003", false: "master3"}[in.HasCSM]
			require.Error(in.T, in.Reboot(master, ncn.WithID("next")))
			return "next"
		}},
		{"bad image, step by step", []string{"ncn-w001"}, func(in *incident) string {
			in.BreakBootImage(in.NewSpec(ncn.OpSetBootParameters, in.node).Image.String())
			flow := in.FlowOf(in.node)
			in.RunAll(in.node, flow[:slices.Index(flow, ncn.OpReboot)]...)
			require.Error(in.T, in.run("j", in.NewSpec(ncn.OpReboot, in.node)))
			return "j"
		}},
		{"drained node blocks a job", workers, func(in *incident) string {
			in.RunAll(in.node, ncn.OpDrain)
			require.Error(in.T, in.run("next", in.NewSpec(ncn.OpReboot, in.peers...)))
			return "next"
		}},
		{"powered-off node blocks a reboot", workers, func(in *incident) string {
			in.RunAll(in.node, ncn.OpDrain, ncn.OpPowerOff)
			require.Error(in.T, in.Reboot(in.otherWorker(), ncn.WithID("next")))
			return "next"
		}},
		{"bad image, continued twice", kubeNodes, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.continueInVain()
			in.continueInVain()
			return "j"
		}},
		{"bad image, installed again", workers, func(in *incident) string {
			spec := in.upgradeSpec()
			in.failWithBadImage(spec)
			in.continueInVain()
			again := job.SubmitAdvice(spec.WithConsent(rig.ConsentToUnreachable(in.node)), "", "")
			again.Remedy = job.RemedyUpdate
			require.Error(in.T, in.take("j", again))
			return "j"
		}},
		{"bad image, canceled", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			require.NoError(in.T, in.Jobs().Cancel(in.T.Context(), "j", "the image is bad"))
			return "j"
		}},
		{"bad image, the next day", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.Wait(24 * time.Hour)
			return "j"
		}},
		{"bad image, turned off", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			rig.CutPower(in.Cluster, in.node)
			return "j"
		}},
		{"bad image, earlier image unknown", []string{"worker1"}, func(in *incident) string {
			in.failWithBadImage(in.NewSpec(ncn.OpUpgrade, "worker1", "worker2"))
			return "j"
		}},
		{"bad image in a rebuild", workers, func(in *incident) string {
			spec := in.upgradeSpec()
			spec.Op = ncn.OpRebuild
			in.failWithBadImage(spec)
			return "j"
		}},
		{"bad image blocks another job", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			require.Error(in.T, in.Reboot(in.otherWorker(), ncn.WithID("next")))
			return "next"
		}},
		{"bad image on two nodes at once", workers, func(in *incident) string {
			spec := in.upgradeSpec()
			spec.Policy.MaxConcurrent = 2
			in.failWithBadImage(spec)
			return "j"
		}},
		{"rolled back", kubeNodes, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.rollBack(ncn.Unreachable())
			return "j"
		}},
		{"rolled back after a continue", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.continueInVain()
			in.rollBack(ncn.Unreachable())
			return "j"
		}},
		{"rolled back after a skip", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			require.NoError(in.T, in.Jobs().Skip(in.T.Context(), "j", in.node, "it does not boot"))
			in.rollBack(ncn.Unreachable())
			return "j"
		}},
		{"rolled back in a pause", workers, func(in *incident) string {
			spec := in.upgradeSpec()
			in.After("uncordon", func() { _ = in.Jobs().Pause(in.T.Context(), "j", "the node is slow") })
			ctx, stop := context.WithTimeout(in.T.Context(), 3*time.Hour)
			defer stop()
			require.Error(in.T, in.Jobs().Run(ctx, spec, job.WithID("j")))
			in.rollBack()
			return "j"
		}},
		{"rebuilt with the old image", workers, func(in *incident) string {
			spec := in.upgradeSpec()
			old := in.runningImage()
			in.failWithBadImage(spec)
			host, role := in.Site.Host(in.node), in.RoleOf(in.node)
			require.NoError(in.T, ncn.Rebuild(in.T.Context(), host, role, rig.WithImage(old), ncn.Unreachable()))
			return "j"
		}},
		{"rebuilt by another job", workers, func(in *incident) string {
			in.breakPowerOn()
			require.Error(in.T, in.run("j", in.NewSpec(ncn.OpRebuild, in.node)))
			in.correct()
			in.RunAll(in.node, ncn.OpPowerOn, ncn.OpRebuild)
			return "j"
		}},
		{"blocked drain", workers, func(in *incident) string {
			in.blockDrainAfterAnEviction()
			require.Error(in.T, in.run("j", in.NewSpec(ncn.OpReboot, in.node, in.peers[0])))
			return "j"
		}},
		{"failed rollback", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.breakPowerOn()
			require.Error(in.T, ncn.Rollback(in.T.Context(), in.Site.Host(in.node), ncn.Worker, ncn.Unreachable()))
			return "j"
		}},
		{"failed power-on", allRoles, func(in *incident) string {
			in.breakPowerOn()
			require.Error(in.T, in.run("j", in.NewSpec(ncn.OpRebuild, in.node)))
			return "j"
		}},
		{"failed power-on, the next day", kubeNodes, func(in *incident) string {
			in.breakPowerOn()
			require.Error(in.T, in.run("j", in.NewSpec(ncn.OpRebuild, in.node)))
			in.Wait(24 * time.Hour)
			return "j"
		}},
		{"failed power-on, step by step", []string{"ncn-w001", "ncn-m002", "ncn-s001"}, func(in *incident) string {
			flow := in.FlowOf(in.node)
			in.RunAll(in.node, flow[:slices.Index(flow, ncn.OpReboot)]...)
			in.breakPowerOn()
			require.Error(in.T, in.run("j", in.NewSpec(ncn.OpReboot, in.node)))
			return "j"
		}},
		{"failed power-on, step by step, the next day", []string{"ncn-w001"}, func(in *incident) string {
			flow := in.FlowOf(in.node)
			in.RunAll(in.node, flow[:slices.Index(flow, ncn.OpReboot)]...)
			in.breakPowerOn()
			require.Error(in.T, in.run("j", in.NewSpec(ncn.OpReboot, in.node)))
			in.Wait(24 * time.Hour)
			return "j"
		}},
		{"retired", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node))
			return "j"
		}},
		{"retired in a job of several nodes", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node, in.peers[0]))
			return "j"
		}},
		{"retired in a rebuild", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpRebuild, in.node))
			return "j"
		}},
		{"retired node blocks a single-node operation", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node))
			require.Error(in.T, in.Reboot(in.otherWorker(), ncn.WithID("next")))
			return "next"
		}},
		{"retired node blocks a job", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node))
			in.Site.Limits.DisruptionDeadline = 10 * time.Minute
			require.Error(in.T, in.run("next", in.NewSpec(ncn.OpReboot, in.peers...)))
			return "next"
		}},
		{"retired node keeps a job waiting", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node))
			ctx, stop := context.WithTimeout(in.T.Context(), 10*time.Minute)
			defer stop()
			require.Error(in.T, in.Jobs().Run(ctx, in.NewSpec(ncn.OpReboot, in.peers...), job.WithID("next")))
			return "next"
		}},
		{"retired after a bad image", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.retire()
			return "j"
		}},
		{"retired after a kill", workers, func(in *incident) string {
			require.Error(in.T, in.InterruptAfter("boot", ncn.OpReboot, in.node))
			in.retire()
			return "j"
		}},
	}
	killed := func(op ncn.Op, step string, nodes []string, wait time.Duration) row {
		return row{"killed " + string(op) + " after " + step + " " + wait.String(), nodes, func(in *incident) string {
			require.Error(in.T, in.InterruptAfter(step, op, in.node))
			in.Wait(wait)
			in.isRunStale = wait > time.Hour
			return "j"
		}}
	}
	for _, step := range []string{"drain", "boot"} {
		rows = append(rows, killed(ncn.OpReboot, step, kubeNodes, time.Hour))
	}
	for _, step := range []string{"drain", "permit", "arm", "power-off", "power-on", "boot", "restore"} {
		rows = append(rows, killed(ncn.OpRebuild, step, kubeNodes, time.Hour))
		rows = append(rows, killed(ncn.OpRebuild, step, workers, 24*time.Hour))
	}

	for i, r := range level.SampleEvery(3, rows) {
		turn := i % len(r.nodes)
		for _, node := range level.Sample(r.nodes[turn:turn+1], r.nodes) {
			playIncident(t, r.name, node, func(in *incident) { in.requireRecovery(r.arrange(in)) })
		}
	}
}

func TestAdviceAfterARollbackSparesTheOtherNodes(t *testing.T) {
	for _, node := range []string{"worker1", "ncn-w001"} {
		playIncident(t, "upgrade", node, func(in *incident) {
			in.failWithBadImage(in.upgradeSpec())
			in.continueInVain()
			in.rollBack(ncn.Unreachable())

			for _, detail := range []job.Detail{job.WithSteps, job.WithOverview} {
				status, err := in.Jobs().Get(in.T.Context(), "j", detail)
				require.NoError(in.T, err)
				require.Equal(in.T, job.RemedyCancel, status.Advice[0].Remedy)
				_, hasFurtherStep := firstRecommendation(status.Advice[1:])
				require.False(in.T, hasFurtherStep)
			}

			require.NoError(in.T, in.Jobs().Cancel(in.T.Context(), "j", "the image is bad"))
			_, hasStep := firstRecommendation(in.adviceOn("j"))
			require.False(in.T, hasStep, "nothing undoes the cancel")
		})
	}
}

func TestAdviceOfABlockedJobDoesNotContinueAnUpgradeThatWasRolledBack(t *testing.T) {
	playIncident(t, "interrupted", "worker1", func(in *incident) {
		spec := in.upgradeSpec()
		ctx, stop := context.WithCancel(in.T.Context())
		in.Site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult && e.Step == "drain" && e.Node == "worker2" {
				stop()
			}
		}
		require.Error(in.T, in.Jobs().Run(ctx, spec, job.WithID("j")))
		in.rollBack(ncn.Spec{Policy: rollout.Policy{MaxConcurrent: 2}})
		require.Error(in.T, in.Reboot("master1", ncn.WithID("next")))

		in.follow("next")

		require.Equal(in.T, 1, in.Machine("worker2").Generation())
	})
}

func TestRollbackDuringARunningUpgradeRecommendsACancel(t *testing.T) {
	playIncident(t, "waiting", "ncn-w001", func(in *incident) {
		spec := in.upgradeSpec()
		in.After("uncordon", sync.OnceFunc(func() { in.Kubernetes().Cordon("ncn-m003", "operator") }))
		ended := make(chan error)
		go func() { ended <- in.run("j", spec) }()
		in.Wait(2 * time.Hour)
		in.rollBack()

		first, _ := firstRecommendation(in.adviceOn("j"))

		require.NoError(in.T, in.Jobs().Cancel(in.T.Context(), "j", "the image is bad"))
		require.ErrorIs(in.T, <-ended, lifecycle.Canceled)
		require.Equal(in.T, job.RemedyCancel, first.Remedy)
	})
}

func TestOverviewDoesNotRecommendAContinueThatMustFail(t *testing.T) {
	for name, arrange := range map[string]func(*incident){
		"bad image": func(in *incident) { in.failWithBadImage(in.upgradeSpec()) },
		"retired":   func(in *incident) { in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node)) },
	} {
		playIncident(t, name, "ncn-w001", func(in *incident) {
			arrange(in)

			status, err := in.Jobs().Get(in.T.Context(), "j", job.WithOverview)

			require.NoError(in.T, err)
			require.Equal(in.T, job.RemedyDetail, status.Advice[0].Remedy)
			_, hasStep := firstRecommendation(status.Advice)
			require.False(in.T, hasStep)
		})
	}
}

func TestRetriesDoNotEvictPodsForever(t *testing.T) {
	for name, tt := range map[string]struct {
		opts  []ncn.Option
		calls int
	}{"without an ID": {nil, 1}, "with an ID": {[]ncn.Option{ncn.WithID("j")}, 4}} {
		playIncident(t, name, "worker1", func(in *incident) {
			in.blockDrainAfterAnEviction()
			calls := 1
			for calls < 10 && lifecycle.KindOf(in.Reboot(in.node, tt.opts...)).Temporary() {
				calls++
				in.Wait(5 * time.Minute)
			}
			require.Equal(in.T, tt.calls, calls)
		})
	}
}

func TestAdviceOffersARollbackOfAnImageThatDoesNotBoot(t *testing.T) {
	for _, node := range []string{"worker1", "ncn-w001"} {
		playIncident(t, "upgrade", node, func(in *incident) {
			in.failWithBadImage(in.upgradeSpec())
			for range 3 {
				onJob := in.adviceOn("j")
				require.Equal(in.T, job.RemedyCancel, onJob[0].Remedy)
				for _, list := range [][]job.Advice{onJob[1:], adviceForNode(in.T, in.Site, node)} {
					first, _ := firstRecommendation(list)
					require.Contains(in.T, string(first.Spec), `"op":"rollback"`)
					require.True(in.T, first.Conditional, "the node may only be slow")
				}
				in.continueInVain()
			}
		})
	}
}

func TestAdviceEndsTheLockOfARetiredNode(t *testing.T) {
	playIncident(t, "inventory of Nodes", "worker1", func(in *incident) {
		in.Site = rig.PlainSite(in.Cluster)
		in.Site.Inventory = kube.Inventory{API: in.Kube()}
		in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node))
		require.Error(in.T, in.Reboot("worker2", ncn.WithID("next")))
		in.requireRecovery("next")
	})
	playIncident(t, "timer", "worker1", func(in *incident) {
		in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node))
		timer := ncn.Timer{Site: in.Site, Name: "nightly", Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: in.peers}}
		_, err := timer.Run(in.T.Context())
		var blocked *ncn.TimerBlockedError
		require.ErrorAs(in.T, err, &blocked)
		require.NoError(in.T, in.take("", blocked.Advice[0]))
		_, err = timer.Run(in.T.Context())
		require.NoError(in.T, err)
	})
}

func TestTimerDoesNotAdviseContinuingAJobOfAnotherJournal(t *testing.T) {
	playIncident(t, "failed action", "worker1", func(in *incident) {
		in.BreakFirmware(in.node)
		timer := ncn.Timer{Site: in.Elsewhere(), Name: "nightly", Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: in.peers}}
		_, err := timer.Run(in.T.Context())
		var blocked *ncn.TimerBlockedError
		require.ErrorAs(in.T, err, &blocked)
		for _, a := range blocked.Advice {
			require.NotEqual(in.T, job.RemedyContinue, a.Remedy, "%+v", a)
		}
	})
}

func TestNodeThatBootsFromItsDisksDoesNotGetTheInstallersImage(t *testing.T) {
	playIncident(t, "kubeadm", "worker1", func(in *incident) {
		details, err := rig.ReadPreviewDetails(in.T.Context(), in.Site, in.NewSpec(ncn.OpReboot, in.node))
		require.NoError(in.T, err)
		require.Empty(in.T, details.Nodes[0].NextImage, "the first system does not name its image")

		in.RunAll(in.node, ncn.OpUpgrade)
		in.Machine(in.node).Crash()
		states, err := in.Site.NodeStates(in.T.Context(), in.node)
		require.NoError(in.T, err)
		require.Empty(in.T, states[0].NextImage)
	})
}
