package ncn

import (
	"cmp"
	"context"
	"regexp"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// Kind returns the kind of job that runs a [Spec] on the site:
//
//	jobs := job.New(site.Journal, ncn.Kind(site))
//	err := jobs.Run(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: hosts})
//
// The service must have the site's journal. Observers and the actor are those of
// [job.Service.With]. The options [Before], [After] and [WithReport] apply to every job; other
// options refuse each job.
//
// Each node is planned when its turn comes. A job claims its nodes, unless it disarms, uncordons or
// validates. Only one master or storage node can be out of service, so these nodes run one at a
// time. A rebuild of several roles takes them in the order of [Upgrade].
//
// When a job is continued, a node that failed or was canceled gets a new plan and a new run. If the
// node was rebuilt or rebooted meanwhile, runs the right image and has no [Problem], that plan only
// validates the node. A job that would take down the node of this program does all other nodes, and
// stays open for a program on another node: see [Site.CheckNotLocal].
//
// A job that rebuilds, upgrades, reboots, maintains or drains counts the nodes of
// [Site.UnavailableNodesFor] as unavailable, and waits for a node that somebody else has cordoned.
// A job of one node without a policy does not, and so behaves like the verb. After each wave of a
// job that takes nodes down and returns them, the finished nodes must pass [IsBack].
func Kind(site *Site, opts ...Option) job.Kind { return newJobKind(site, newOptions(opts)) }

func newJobKind(site *Site, o options) job.Kind {
	o.hooks.shared = true
	var journal lifecycle.Journal
	if site.requireTransports(viaJournal) == nil {
		journal = site.Journal
	}
	return job.Define(job.Definition[Spec, jobFacts]{
		Resolve: func(ctx context.Context, spec *Spec) (jobFacts, error) {
			if err := o.rejectAllButHooks(); err != nil {
				return jobFacts{}, wrapRefusal(err, "ncn.Kind", "")
			}
			b, err := resolveBatch(ctx, site, *spec, o.hooks)
			if err == nil && b.checksHealthBetweenWaves() {
				err = site.requireTransports(viaJournal)
			}
			if err == nil && spec.Op == OpDisarm {
				err = site.checkNoActiveRun(ctx, b.spec.Hosts)
			}
			*spec = b.spec
			return jobFacts{b.members}, wrapRefusal(err, "ncn.Kind", "")
		},
		Rollout: func(id string, spec Spec, facts jobFacts) (*rollout.Rollout, error) {
			if err := cmp.Or(site.requireTransports(viaInventory), o.rejectAllButHooks()); err != nil {
				return nil, err
			}
			return batch{
				site: site, spec: spec, members: facts.Members, hooks: o.hooks, job: id, inJob: true,
			}.newRollout(), nil
		},
		Claims: func(spec Spec, facts jobFacts) []string {
			if spec.Op.isDisarmOrUncordon() {
				return nil
			}
			return hostsOf(facts.Members)
		},
		Planner: site.newResumePlanner(o), Journal: journal,
		IgnoresOpenRuns: func(spec Spec) bool { return spec.Op == OpDisarm },
	})
}

// jobFacts are read when a job is submitted. The journal keeps them as JSON.
type jobFacts struct {
	Members []batchMember `json:"members"`
}

// batchMember is one host of a job: a node, or a post-upgrade.
type batchMember struct {
	Host  string         `json:"host"`
	Role  lifecycle.Role `json:"role"`
	Group string         `json:"group"`
	// Post marks the post-upgrade for the nodes of the role.
	Post bool `json:"post,omitempty"`
}

func hostsOf(members []batchMember) []string {
	hosts := make([]string, len(members))
	for i, m := range members {
		hosts[i] = m.Host
	}
	return hosts
}

// batch is a spec whose hosts were resolved in the inventory.
type batch struct {
	site    *Site
	spec    Spec          // with the inventory's names
	members []batchMember // in the order of their runs
	hooks   hooks
	job     string // ID; empty outside a job
	inJob   bool   // the plans are for a job, which may not exist yet
}

// resolveBatch looks up the hosts of a spec, and refuses a spec that could never run.
func resolveBatch(ctx context.Context, site *Site, spec Spec, h hooks) (batch, error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	h.shared = h.shared || spec.Op == OpUpgrade
	if err := cmp.Or(spec.Check(), h.checkApplicableToOp(spec.Op)); err != nil {
		return batch{}, err
	}
	nodes, err := site.findNodes(ctx, spec.Hosts)
	if err != nil {
		return batch{}, err
	}
	if spec, err = withInventoryNames(spec, nodes); err != nil {
		return batch{}, err
	}
	if err := cmp.Or(checkDrainPolicyApplies(spec, nodes),
		site.checkNotJournalEtcdHost(ctx, spec.Op, nodes...)); err != nil {
		return batch{}, err
	}
	b := batch{site: site, spec: spec, hooks: h}
	for _, node := range nodes {
		if err := b.checkNodeFitsJob(node, nodes[0]); err != nil {
			return batch{}, lifecycle.WrapHost(err, node.Name)
		}
		b.members = append(b.members, batchMember{Host: node.Name, Role: node.Role, Group: cabinetOf(node.XName)})
	}
	if spec.Op == OpUpgrade {
		b.members, err = orderUpgradeHosts(ctx, site, spec, nodes)
		return b, err
	}
	if spec.Op.Rebuilds() {
		orderByRole(b.members)
	}
	// The local node goes last: as a canary, it would block all other nodes.
	if i := slices.IndexFunc(b.members, func(m batchMember) bool { return b.checkNotLocal(m.Host) != nil }); i >= 0 {
		b.members = slices.Concat(b.members[:i], b.members[i+1:], b.members[i:i+1])
	}
	return b, nil
}

// checkDrainPolicyApplies refuses a drain policy that none of the nodes uses.
func checkDrainPolicyApplies(spec Spec, nodes []lifecycle.Node) error {
	if spec.Drain != nil && !slices.ContainsFunc(nodes, func(n lifecycle.Node) bool {
		return n.Role != lifecycle.Storage
	}) {
		return lifecycle.Invalid.Errorf("storage nodes have no pods; leave drain out")
	}
	return nil
}

// withInventoryNames replaces the aliases in a spec by inventory names. nodes corresponds to
// spec.Hosts.
func withInventoryNames(spec Spec, nodes []lifecycle.Node) (Spec, error) {
	given, expected := spec.Hosts, spec.ExpectedDisks
	spec.Hosts, spec.ExpectedDisks = nil, map[string][]string{}
	for i, node := range nodes {
		spec.Hosts = append(spec.Hosts, node.Name)
		for _, name := range []string{given[i], node.Name} {
			if ids, ok := expected[name]; ok {
				spec.ExpectedDisks[node.Name] = ids
			}
		}
	}
	if len(spec.ExpectedDisks) != len(expected) {
		return spec, lifecycle.Invalid.Errorf("expectedDisks names a node that is not in hosts, or names a node twice")
	}
	return spec, nil
}

func (b batch) checkNodeFitsJob(node, first lifecycle.Node) error {
	op, isStorage := b.spec.Op, node.Role == lifecycle.Storage
	if err := checkSiteSupportsOp(b.site, b.spec, node); err != nil {
		return err
	}
	switch {
	case op == OpUpgrade:
	case b.spec.Policy.MaxConcurrent > 1 && op.takesNodeOutOfService() && b.spec.Force == "" &&
		node.Role != lifecycle.Worker:
		return lifecycle.Invalid.Errorf(
			"maxConcurrent is %d, but only one %s at a time can be out of service: set it to 1",
			b.spec.Policy.MaxConcurrent, node.Role)
	case b.spec.Image != nil && isStorage != (first.Role == lifecycle.Storage):
		return lifecycle.Invalid.Errorf("the node is a %s node, and cannot boot the image of the %s node %s; "+
			"make a job for each role, or an upgrade", node.Role, first.Role, first.Name)
	}
	return nil
}

func (b batch) checkNotLocal(host string) error { return b.site.CheckNotLocal(b.spec.Op, host) }

var cabinetPattern = regexp.MustCompile(`^x\d+`)

// cabinetOf returns the cabinet of an xname: x3000 for x3000c0s2b0n0.
func cabinetOf(xname string) string { return cmp.Or(cabinetPattern.FindString(xname), xname) }

// planMember builds the plan of one member. It returns the facts that it has read, even after a
// refusal. earlier lists the job's failed runs on the member.
func (b batch) planMember(ctx context.Context, m batchMember, earlier ...string) (*lifecycle.Plan, Facts, error) {
	id := b.site.newRunID
	if b.job != "" {
		id = func() string { return rollout.RunID(b.job, m.Host, earlier...) }
	}
	if m.Post {
		p, err := b.planPostUpgrade(ctx, m, id())
		return p, Facts{}, err
	}
	planner := newPlanner(b.site, b.spec, b.hooks)
	planner.reader.inJob = b.inJob
	if len(earlier) > 0 {
		planner.facts.ReplacesRun = earlier[len(earlier)-1]
	}
	isUpToDate, err := b.isNodeWorkDone(ctx, m.Host, earlier)
	if err != nil {
		return nil, Facts{}, err
	}
	if planner.facts.UpToDate = isUpToDate; isUpToDate {
		planner.spec.ExpectedDisks = nil
	}
	p, err := planner.buildPlan(ctx, m.Host, id())
	if err == nil {
		err = b.checkLaterRolesPrerequisites(ctx, m, planner.facts)
	}
	if err != nil {
		return nil, planner.facts, err
	}
	return p, planner.facts, nil
}

func (b batch) newRollout() *rollout.Rollout {
	op, byHost := b.spec.Op, map[string]batchMember{}
	var posts []string
	for _, m := range b.members {
		if byHost[m.Host] = m; m.Post {
			posts = append(posts, m.Host)
		}
	}
	plan := func(ctx context.Context, host string, earlier []string) (*lifecycle.Plan, error) {
		p, _, err := b.planMember(ctx, byHost[host], earlier...)
		return p, wrapRefusal(err, "ncn.Plan", host)
	}
	r := &rollout.Rollout{
		Hosts: hostsOf(b.members), Policy: b.spec.Policy, ReadOnly: op == OpValidate, PollInterval: b.site.PollInterval,
		Group:  func(host string) string { return byHost[host].Group },
		Plan:   func(ctx context.Context, host string) (*lifecycle.Plan, error) { return plan(ctx, host, nil) },
		Replan: plan, Planner: b.site.newResumePlanner(options{hooks: b.hooks}), Required: posts,
		CheckDriver: b.checkNotLocal,
	}
	if op == OpUpgrade {
		r.Policy = policyWithUpgradeOrder(r.Policy)
	}
	// Other operations expect their nodes to be cordoned or off, and would wait for them forever.
	if (op.takesOutAndReturnsNode() || op == OpDrain) && (len(b.members) > 1 || b.spec.hasPolicy()) {
		r.Unavailable = func(ctx context.Context) ([]lifecycle.Outage, error) {
			return b.site.UnavailableNodesFor(ctx, op)
		}
	}
	if b.checksHealthBetweenWaves() {
		r.Health = b.newWaveHealthCheck(byHost)
	}
	return r
}

func (b batch) checksHealthBetweenWaves() bool {
	hasWaves := b.spec.Policy.Canary > 0 || b.spec.Policy.Waves != rollout.Waves{}
	return hasWaves && (b.spec.Op.takesOutAndReturnsNode() || b.spec.Op == OpPowerCycle)
}

// newWaveHealthCheck returns the check between two waves: all nodes that finished since the last
// successful check must pass [IsBack].
func (b batch) newWaveHealthCheck(byHost map[string]batchMember) func(context.Context) error {
	passed := map[string]bool{}
	return func(ctx context.Context) error {
		done, err := b.listDoneHosts(ctx)
		if err != nil {
			return err
		}
		done = slices.DeleteFunc(done, func(host string) bool { return passed[host] || byHost[host].Post })
		site := b.site.withWaivers(&b.spec.Waive)
		errs := mapParallel(done, func(host string) error { return IsBack(ctx, site.Host(host)) })
		if err := cmp.Or(errs...); err != nil {
			return err
		}
		for _, host := range done {
			passed[host] = true
		}
		return nil
	}
}

// listDoneHosts reads the job from Site.Journal.
func (b batch) listDoneHosts(ctx context.Context) (hosts []string, err error) {
	if err := b.site.requireTransports(viaJournal); err != nil {
		return nil, err
	}
	status, err := rollout.Load(ctx, b.site.Journal, b.job)
	for _, h := range status.Hosts.Hosts {
		if h.Outcome == lifecycle.OutcomeDone {
			hosts = append(hosts, h.Host)
		}
	}
	return hosts, err
}
