package ncn

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/database"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

// The names of the built-in checks to which other code refers.
const (
	checkEtcdPods   = "etcd-pods"
	checkPostgres   = "postgres"
	checkDaemonSets = "daemonsets"
	checkWorkloads  = "workloads"
	checkValidate   = "validate"
	checkCondition  = "condition"
	checkHealthy    = "healthy"
)

// builtInChecks returns the built-in part of the table of checks, as far as the site has the
// transports. The gates that guard quorum and disks are no checks, but preconditions of their
// steps.
func (s *Site) builtInChecks() (table []Check) {
	var (
		inKubernetes = []lifecycle.Role{lifecycle.Master, lifecycle.Worker}
		services     = s.Timeouts.stepTimeouts().ForServices()
		pods         = services + s.minReady()
		hasKube      = !isNil(s.Kube)
		hasGates     = hasKube && !isNil(s.Exec)
		hasTests     = !isNil(s.Platform.Tests)
	)
	const (
		helpForPods  = "Look at the pods that the reason names with kubectl describe. Repair them, then continue the job."
		helpForTests = "Repair what the failed tests name, then continue the job."
	)
	add := func(isPossible bool, c Check, moments ...Moment) {
		if !isPossible {
			return
		}
		for _, moment := range moments {
			c.Before = moment
			table = append(table, c)
		}
	}
	add(hasKube, Check{
		Name: "kured", Roles: inKubernetes, Waiver: Waivable, Timeout: services, Run: kuredIsAbsent, ClusterWide: true,
		Summary: "the cluster does not run kured",
		Help:    "Remove kured, as docs/kubernetes.md describes. If kured cannot reboot a node now, waive this check.",
	}, Disruption)
	etcdWaiver := Waivable
	if s.databasesAreClusterWide() {
		etcdWaiver = Mandatory
	}
	add(hasKube, Check{
		Name: checkEtcdPods, Roles: inKubernetes, Waiver: etcdWaiver, Timeout: services,
		ClusterWide: s.databasesAreClusterWide(),
		Run:         databasesCanSpareNode(database.CheckEtcdPods),
		Summary:     "the etcd clusters in pods are complete",
		Help:        "Repair the pod that the reason names. If its node is dead, repair or remove that node first.",
	}, Disruption)
	add(hasKube, Check{
		Name: checkPostgres, Roles: inKubernetes, Waiver: Waivable, Timeout: services,
		ClusterWide: s.databasesAreClusterWide(),
		Run:         databasesCanSpareNode(database.CheckPostgres),
		Summary:     "the Postgres clusters are healthy: their leaders, members and lag",
		Help:        "Check the cluster that the reason names with patronictl list.",
	}, Disruption)
	add(hasTests && hasGates, Check{
		Name: "validate-before", Waiver: Waivable, Timeout: s.testTimeout(), Run: healthyNodePassesTests,
		Summary: "the node passes its tests, unless it is out of service already",
		Help:    "The node is intact. " + helpForTests + " If the job is that repair, waive this check.",
	}, Disruption)
	add(hasKube, Check{
		Name: "static-pods", Roles: inKubernetes, Waiver: Waivable, Timeout: pods, Run: staticPodsAreBack,
		Summary: "the node's static pods are stable", Help: helpForPods,
	}, Return, NextNode)
	add(hasKube, Check{
		Name: checkDaemonSets, Roles: inKubernetes, Waiver: Waivable, Timeout: pods, Run: daemonSetsAreBack,
		Summary: "the node's DaemonSet pods are stable", Help: helpForPods,
	}, Return, NextNode)
	add(hasKube, Check{
		Name: checkWorkloads, Roles: inKubernetes, Waiver: Waivable, Timeout: pods, Run: workloadsAreBack,
		Summary: "the pods that ran on the node are replaced, and ready", Help: helpForPods,
	}, NextNode)
	add(hasTests, Check{
		Name: checkValidate, Waiver: Waivable, Timeout: s.testTimeout(), Run: nodePassesTests,
		Summary: "the node passes its tests", Help: helpForTests,
	}, Return)
	add(hasTests, Check{
		Name: checkValidate, Roles: inKubernetes, Waiver: Waivable, Timeout: s.testTimeout(), Run: nodePassesTests,
		Summary: "the node also passes the tests that need pods on it", Help: helpForTests,
	}, NextNode)
	add(hasGates, Check{
		Name: checkCondition, Applies: OnRequest, Waiver: Waivable, Run: conditionHasEnded,
		Ops: []Op{OpReboot}, OpsReason: "a timer would repeat a reboot whose condition still holds",
		Summary: "the node needs no further reboot",
		Help:    "Remove what makes the condition hold, or correct its script, then continue the job.",
	}, NextNode)
	add(hasGates, Check{
		Name: checkHealthy, Waiver: Mandatory, Timeout: s.bootTimeout(), Run: nodeIsHealthy,
		Summary: "the node is healthy, by evidence that is newer than the other checks",
		Help:    "Repair the node, then continue the job.",
	}, Return, NextNode)
	return table
}

// databasesAreClusterWide reports whether the databases in pods belong to the platform, as on CSM,
// where each node needs them to boot. Elsewhere they belong to tenants, and concern only the nodes
// that run their members.
func (s *Site) databasesAreClusterWide() bool { return !isNil(s.Platform.Boot) }

// databasesCanSpareNode ignores the faults that the node itself causes, so that it can be repaired.
func databasesCanSpareNode(
	check func(context.Context, kube.API, ...database.Option) (ok bool, why string, err error),
) func(context.Context, Task) error {
	return func(ctx context.Context, t Task) error {
		node, err := t.readKubeNode(ctx)
		if isReady, _ := node.Ready(); !isReady { // the node serves no database
			return err
		}
		runCheck := func(opts ...database.Option) (bool, string, error) {
			if !t.site.databasesAreClusterWide() {
				opts = append(opts, database.OnlyClustersOn(node.Name))
			}
			return check(ctx, t.site.Kube, opts...)
		}
		ok, why, err := runCheck(database.IgnoreFaultsOf(node.Name), database.TolerateLostMember())
		switch {
		case lifecycle.KindOf(err).Temporary():
			return err
		case err != nil:
			return Permanent(err)
		case ok:
			return nil
		}

		passes := func(opts ...database.Option) bool {
			ok, _, _ := runCheck(opts...) // after an error, the first reason stands
			return ok
		}
		if passes(database.TolerateLostMember()) && !passes() { // else the fault may just have ended
			err := lifecycle.Precondition.Errorf("%w: %s", errDatabaseNeedsNode, why)
			if t.InRun && t.mayOtherNodeReturn(ctx) {
				return err
			}
			return Permanent(err)
		}
		return lifecycle.Precondition.Errorf("%s", why)
	}
}

// mayOtherNodeReturn reports whether a run is at work on the disruption of another node.
func (t Task) mayOtherNodeReturn(ctx context.Context) bool {
	table, err := disruption.Read(ctx, t.site.Kube)
	if err != nil {
		return true
	}
	return slices.ContainsFunc(table.Locks, func(e disruption.Lock) bool {
		return e.Node != t.Node.Name && table.Holder(e.Node) != nil
	})
}

// errDatabaseNeedsNode concerns only the nodes that have the other members.
const errDatabaseNeedsNode = lifecycle.Sentinel("a database on this node has lost a member")

// readKubeNode returns the zero Node for a node that is not in Kubernetes.
func (t Task) readKubeNode(ctx context.Context) (kube.Node, error) {
	if t.Node.Role == lifecycle.Storage || isNil(t.site.Kube) {
		return kube.Node{}, nil
	}
	node, err := t.site.Kube.Node(ctx, t.Node.Name)
	if errors.Is(err, lifecycle.NotFound) {
		return kube.Node{}, nil
	}
	return node, err
}

func staticPodsAreBack(ctx context.Context, t Task) error {
	return t.checkResidentPods(ctx, t.work.CheckStaticPods)
}

// daemonSetsAreBack may let a node be uncordoned before its DaemonSet pods are stable, which is the
// one exception to invariant I20. A DaemonSet may need a pod that is pinned to the node, as SPIRE's
// agent needs its server, and that pod needs the uncordon. The same check follows the uncordon, and
// cordons the node again if it fails.
func daemonSetsAreBack(ctx context.Context, t Task) error {
	err := t.checkResidentPods(ctx, t.work.CheckDaemonSets)
	if !isUnfit(err) || !t.InRun || t.Before != Return {
		return err
	}

	const maxStartTime = 5 * time.Minute // of a DaemonSet pod that needs no other pod
	gracePeriod := min(maxStartTime, t.site.Timeouts.stepTimeouts().ForServices()/2) + t.site.minReady()
	if time.Since(t.waitingSince) < gracePeriod {
		return err
	}
	if isPinned, _ := t.work.HasPinnedPod(ctx, t.site.Kube, t.Node.Name, t.stability); !isPinned {
		return err
	}
	lifecycle.SetStepMessage(ctx, "postponed until after the uncordon, because an evicted pod is pinned to the node")
	return nil
}

// checkResidentPods checks pods that run on a cordoned node, and so can prove it. But they may need
// evicted pods, such as those of DNS: if these cannot move, only the check after the uncordon
// counts.
func (t Task) checkResidentPods(
	ctx context.Context, check func(context.Context, kube.API, string, *workload.Stability) error,
) error {
	if !t.InRun {
		if err := t.stability.CatchUp(ctx, t.site.Kube, t.Node.Name); err != nil {
			return err
		}
	}
	switch {
	case !t.work.PodsCannotMove:
		return blameNode(check(ctx, t.site.Kube, t.Node.Name, t.stability))
	case t.Before == Return && t.InRun:
		lifecycle.SetStepMessage(ctx, "asked after the uncordon, because no other node takes pods")
		return nil
	}
	return check(ctx, t.site.Kube, t.Node.Name, t.stability)
}

func workloadsAreBack(ctx context.Context, t Task) error {
	return t.work.CheckEvicted(ctx, t.site.Kube, t.Node.Name, t.stability)
}

// nodeIsHealthy waits for a new heartbeat in a job, because a Node stays Ready for up to 50 s after
// its kubelet has died.
func nodeIsHealthy(ctx context.Context, t Task) error {
	gates := t.site.newSafetyGates(nil)
	if t.uptime == nil {
		return gates.IsBack(ctx, t.Node)
	}
	err := blameNode(gates.IsStillBack(ctx, t.Node, t.uptime))
	if errors.Is(err, gate.ErrRestarted) {
		return Permanent(err)
	}
	return err
}

// blameNode marks a negative response as [Unfit]. A missing response is no fault of the node.
func blameNode(err error) error {
	if lifecycle.KindOf(err) == lifecycle.Precondition {
		return Unfit(err)
	}
	return err
}
