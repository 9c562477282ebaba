package ncn

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Kind returns the kind of job that runs a [Spec] on the site:
//
//	jobs := job.New(site.Journal, ncn.Kind(site))
//	err := jobs.Run(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: hosts})
//
// The service must have the site's journal, and gets the site's Observer and Actor.
//
// A job records the names of its actions and checks. A program whose site lacks one of them neither
// drives nor reopens the job (NotFound), but can pause and cancel it. A driver also runs the
// actions and checks for nodes that always apply at its own site.
//
// Each node is planned when its turn comes. A job claims its nodes, unless it disarms, uncordons or
// validates. Only one master or storage node can be out of service, so these nodes run one at a
// time. A rebuild of several roles takes them in the order of [Upgrade]. Without [Platform].Boot, a
// reboot or a maintenance finishes the masters first, and MaxConcurrent is for the workers.
//
// When a job is continued, a node that failed or was canceled gets a new plan and a new run. If the
// node was rebuilt or rebooted meanwhile, runs the right image and has no [Problem], that plan only
// runs the remaining actions, proves the node, and returns it. A job that has left a skipped or
// failed node out of service ends failed, whatever its failure budget. A job that would take down
// the node of this program does all other nodes, and stays open for a program on another node: see
// [Site.CheckNotLocal].
//
// A job that rebuilds, upgrades, reboots, maintains or drains counts the nodes of
// [Site.UnavailableNodes] as unavailable, and waits for a node that somebody else has cordoned.
// A job of one node without a policy does not, and so behaves like the verb. After each wave of a
// job that takes nodes down and returns them, the finished nodes must pass [IsBack].
func Kind(site *Site) job.Kind { return job.Define(Definition(site)) }

// Definition returns the parts of [Kind], for a kind whose specs are translated to a [Spec], as
// those of package maintenance are.
func Definition(site *Site) job.Definition[Spec, JobFacts] { return newDefinition(site, nil) }

func newDefinition(site *Site, report []func(*Report)) job.Definition[Spec, JobFacts] {
	d := job.Definition[Spec, JobFacts]{
		Resolve: func(ctx context.Context, spec *Spec) (JobFacts, error) {
			b, err := resolveJob(ctx, site, *spec)
			if err != nil {
				return JobFacts{}, wrapRefusal(err, "")
			}
			*spec = b.spec
			return JobFacts{jobFacts{b.members, b.store, b.isIdle, b.selection}}, nil
		},
		Update: func(ctx context.Context, old job.Status, spec *Spec, f JobFacts) (JobFacts, error) {
			updated, err := updateConsent(ctx, site, old, spec, f.facts)
			return JobFacts{updated}, wrapRefusal(err, "")
		},
		Rollout: func(id string, spec Spec, f JobFacts) (*rollout.Rollout, error) {
			if err := site.requireTransports(viaInventory); err != nil {
				return nil, err
			}
			b := f.facts.newBatch(site, id, spec)
			b.report = report
			return b.newRollout(), nil
		},
		Claims: func(spec Spec, f JobFacts) []string {
			if spec.Op.isDisarmOrUncordon() {
				return nil
			}
			return slices.DeleteFunc(hostsOf(f.facts.Members), rollout.IsJobPhase)
		},
		Operation:       func(spec Spec) string { return string(spec.Op) },
		Image:           Spec.describeImages,
		IgnoresOpenRuns: func(spec Spec) bool { return spec.Op == OpDisarm },
	}
	if site == nil {
		return d
	}
	d.CheckDriver = func(spec Spec, f JobFacts) error {
		return cmp.Or(site.checkHasAll(f.facts.selection, spec.Waive), site.checkHasCondition(spec))
	}
	d.Advise = func(ctx context.Context, s job.Status, spec Spec, f JobFacts) []job.Advice {
		return f.facts.newBatch(site, s.ID, spec).advise(ctx, s)
	}
	d.Options = func() []lifecycle.Option {
		return []lifecycle.Option{lifecycle.WithObserver(site.Observer), lifecycle.WithActor(site.Actor)}
	}
	d.NewID = site.newRunID
	if !isNil(site.Journal) {
		d.Journal = site.Journal
	}
	return d
}

// resolveJob is resolveBatch for a spec that is submitted.
func resolveJob(ctx context.Context, site *Site, spec Spec) (batch, error) {
	b, err := resolveBatch(ctx, site, spec)
	if err == nil && (b.checksHealthBetweenWaves() || len(b.selection.Actions)+len(b.selection.Checks) > 0) {
		err = site.requireTransports(viaJournal) // later plans read the job's runs
	}
	if err == nil && spec.Op == OpDisarm {
		err = site.checkNoActiveRun(ctx, b.spec.Hosts)
	}
	if err == nil {
		b.members, b.isIdle = b.withoutIdleNodes(ctx)
	}
	return b, err
}

// JobFacts are read when a job is submitted. The journal keeps them as JSON. Their content is not
// part of the API.
type JobFacts struct{ facts jobFacts }

// MarshalJSON returns the facts as the journal keeps them.
func (f JobFacts) MarshalJSON() ([]byte, error) { return json.Marshal(f.facts) }

// UnmarshalJSON refuses unknown fields, which a driver would ignore.
func (f *JobFacts) UnmarshalJSON(text []byte) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber() // the parameter 1.10 must not become 1.1
	d.DisallowUnknownFields()
	return d.Decode(&f.facts)
}

type jobFacts struct {
	Members []batchMember `json:"members"`
	Store   string        `json:"store,omitempty"` // ID of the backup store, if the operation needs one
	Idle    bool          `json:"idle,omitempty"`
	selection
}

func (f jobFacts) newBatch(site *Site, job string, spec Spec) batch {
	return batch{
		site:      site,
		spec:      spec,
		members:   f.Members,
		selection: f.selection,
		store:     f.Store,
		job:       job,
		inJob:     true,
		isIdle:    f.Idle,
	}
}

// batchMember is one host of a job: a node, a post-upgrade, or a phase of the job.
type batchMember struct {
	Host  string         `json:"host"`
	Role  lifecycle.Role `json:"role"`
	Group string         `json:"group"`
	// Post marks the post-upgrade for the nodes of the role.
	Post bool `json:"post,omitempty"`

	consentBasis
	// Untouched means that the change which a rollback undoes has not reached the node.
	Untouched bool `json:"untouched,omitempty"`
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
	site      *Site
	spec      Spec          // with the inventory's names
	members   []batchMember // in the order of their runs
	selection selection
	store     string // ID of the backup store, or ""
	report    []func(*Report)
	job       string // ID; empty outside a job
	inJob     bool   // the plans are for a job, which may not exist yet
	isIdle    bool   // no node needed anything when the job was submitted
}

// resolveBatch looks up the hosts of a spec, and refuses a spec that could never run.
func resolveBatch(ctx context.Context, site *Site, spec Spec) (batch, error) {
	return resolveBatchInStore(ctx, site, spec, "")
}

// resolveBatchInStore is resolveBatch for a job that may have recorded its backup store.
func resolveBatchInStore(ctx context.Context, site *Site, spec Spec, store string) (batch, error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	b, err := resolveNodes(ctx, site, spec)
	if err != nil {
		return b, err
	}
	b.store = store
	var roles []lifecycle.Role
	for _, m := range b.nodes() {
		roles = append(roles, m.Role)
	}
	if spec.Force == "" {
		if b.selection, err = site.selectForSpec(spec, roles); err != nil {
			return b, err
		}
	}
	if b.selection.hasPhase(BeforeJob) {
		b.members = slices.Insert(b.members, 0, batchMember{Host: rollout.BeforeJob})
	}
	if b.selection.hasPhase(AfterJob) {
		b.members = append(b.members, batchMember{Host: rollout.AfterJob})
	}
	if err := site.checkHasCondition(spec); err != nil {
		return b, lifecycle.Invalid.Errorf("%s", err.Error())
	}
	err = step.ChainChecks(b.checkWaivedNames, b.recordBackupStore, b.recordSilentNodes, b.markUntouchedNodes,
		b.dropNeedlessPostUpgrades)(ctx)
	return b, err
}

// nodes returns the members that are nodes.
func (b batch) nodes() []batchMember {
	return slices.DeleteFunc(slices.Clone(b.members), func(m batchMember) bool { return !m.isNode() })
}

func (m batchMember) isNode() bool { return m.Role != "" && !m.Post }

// resolveNodes returns the batch of the spec's nodes and post-upgrades, in their order.
func resolveNodes(ctx context.Context, site *Site, spec Spec) (batch, error) {
	if err := spec.Check(); err != nil {
		return batch{}, err
	}
	nodes, err := site.findNodes(ctx, spec.Hosts)
	if err != nil {
		return batch{}, err
	}
	if err := site.checkPlatformFitsSpec(spec); err != nil {
		return batch{}, err
	}
	if spec, err = withInventoryNames(spec, nodes); err != nil {
		return batch{}, err
	}
	if err := site.checkNotJournalEtcdHost(ctx, spec.Op, nodes...); err != nil {
		return batch{}, err
	}
	b := batch{site: site, spec: spec}
	isOrdered := putsControlPlaneFirst(site, spec.Op, nodes)
	for _, node := range nodes {
		if err := b.checkNodeFitsJob(node, nodes[0], isOrdered); err != nil {
			return batch{}, lifecycle.Wrap(err, node.Name)
		}
		b.members = append(b.members, batchMember{Host: node.Name, Role: node.Role, Group: cabinetOf(node.XName)})
	}
	if err := checkDrainPolicyApplies(spec, nodes); err != nil {
		return batch{}, err
	}
	if spec.Op == OpUpgrade {
		b.members, err = orderUpgradeHosts(site, spec, nodes)
		return b, err
	}
	if spec.Op.Rebuilds() {
		b.orderByRole(nodes)
	}
	// The local node goes last: as a canary, it would block all other nodes.
	if i := slices.IndexFunc(b.members, func(m batchMember) bool { return b.checkNotLocal(m.Host) != nil }); i >= 0 {
		b.members = slices.Concat(b.members[:i], b.members[i+1:], b.members[i:i+1])
	}
	if err := b.groupByZone(ctx); err != nil {
		return batch{}, err
	}
	if isOrdered {
		b.orderControlPlaneFirst()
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
	nameOf := func(host string) string {
		if i := max(slices.Index(given, host), slices.Index(spec.Hosts, host)); i >= 0 {
			return spec.Hosts[i]
		}
		return ""
	}
	for _, host := range spec.hostsWithDecisions() {
		if nameOf(host) == "" {
			return spec, lifecycle.Invalid.Errorf(
				"unreachable, disks, destroyOSDs or backup names %.100q, which is not in hosts; correct the name", host)
		}
	}
	renamed := spec.withDecisionsRenamed(nameOf)
	if len(renamed.Backup) != len(spec.Backup) || len(renamed.Disks) != len(spec.Disks) {
		return spec, lifecycle.Invalid.Errorf("backup or disks names a node twice; name it once")
	}
	return renamed, nil
}

// checkNodeFitsJob refuses a node. isOrdered means that the job takes its masters one at a time.
func (b batch) checkNodeFitsJob(node, first lifecycle.Node, isOrdered bool) error {
	op, isStorage := b.spec.Op, node.Role == lifecycle.Storage
	if err := checkSiteSupportsOp(b.site, b.spec, node); err != nil {
		return err
	}
	switch {
	case rollout.IsJobPhase(node.Name):
		return lifecycle.Invalid.Errorf("the name is reserved; rename the node")
	case op == OpUpgrade, isOrdered && !isStorage:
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

func (b batch) newPlanner(earlier history) *planner {
	p := newPlanner(b.site, b.spec)
	p.selection, p.earlier, p.report = b.selection, earlier, b.report
	p.facts.Job = b.job
	p.reader.inJob = b.inJob
	p.reader.store = b.store
	p.reader.earlier = earlier
	return p
}

// planMember builds the plan of one member. The planner has the facts that were read, even after a
// refusal. earlierRuns lists the job's failed runs on the member.
func (b batch) planMember(ctx context.Context, m batchMember, earlierRuns []string) (*lifecycle.Plan, *planner, error) {
	id := rollout.RunID(b.job, m.Host, earlierRuns...)
	if b.job == "" {
		id = b.site.newRunID()
	}
	earlier, err := b.site.loadRuns(ctx, earlierRuns...)
	p := b.newPlanner(earlier)
	if err != nil {
		return nil, p, err
	}
	var plan *lifecycle.Plan
	switch {
	case m.Post:
		plan, err = b.planPostUpgrade(ctx, p, m, id)
	case !m.isNode():
		plan, err = b.planJobPhase(ctx, Phase(m.Host), id, earlier)
	default:
		p.facts.NotNeeded = b.isIdle || m.Untouched
		if len(earlierRuns) > 0 {
			p.facts.ReplacesRun = earlierRuns[len(earlierRuns)-1]
		}
		plan, err = b.planNode(ctx, p, m, id)
	}
	return plan, p, err
}

func (b batch) planNode(ctx context.Context, p *planner, m batchMember, id string) (_ *lifecycle.Plan, err error) {
	p.reader.member = m
	if p.facts.UpToDate, err = b.isNodeWorkDone(ctx, m, p.earlier); err != nil {
		return nil, err
	}
	if p.facts.UpToDate {
		p.spec.ExpectedDisks = nil
	}
	plan, err := p.buildPlan(ctx, m.Host, id)
	if err == nil {
		err = b.checkLaterRolesPrerequisites(ctx, m, p.facts)
	}
	if err != nil {
		return nil, err
	}
	return plan, nil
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
		p, _, err := b.planMember(ctx, byHost[host], earlier)
		return p, wrapRefusal(err, host)
	}
	r := &rollout.Rollout{
		Hosts: hostsOf(b.members), Policy: b.spec.Policy, ReadOnly: op == OpValidate, PollInterval: b.site.PollInterval,
		Group:  func(host string) string { return byHost[host].Group },
		Plan:   func(ctx context.Context, host string) (*lifecycle.Plan, error) { return plan(ctx, host, nil) },
		Replan: plan, Planner: b.restorePlan, Required: posts,
		CheckDriver: b.checkNotLocal, IsFatal: hasFailedToSettle,
	}
	if op.takesOutAndReturnsNode() {
		r.CheckLeftBehind = func(ctx context.Context, host string, runs []string) error {
			return b.checkInService(ctx, byHost[host], runs)
		}
	}
	if op == OpUpgrade {
		r.Policy = policyWithUpgradeOrder(r.Policy)
	}
	r.Policy = b.policyWithControlPlaneFirst(r.Policy)
	if b.countsOutages() {
		r.Unavailable = func(ctx context.Context) ([]lifecycle.Outage, error) {
			return b.site.unavailableNodesFor(ctx, op)
		}
	}
	if b.checksHealthBetweenWaves() {
		r.Health = b.newWaveHealthCheck(byHost)
	}
	b.liftLimitsIfIdle(r)
	return r
}

// countsOutages reports whether the job waits for nodes that are out of service. Other operations
// expect their nodes to be cordoned or off, and would wait for them forever.
func (b batch) countsOutages() bool {
	op := b.spec.Op
	return (op.takesOutAndReturnsNode() || op == OpDrain) && (len(b.spec.Hosts) > 1 || b.spec.hasPolicy())
}

// checkInService returns an error if a node that the job has not finished is out of service or half
// built. The node is asked, because a person may have repaired it. A node that the job has only
// refused is not the job's concern.
func (b batch) checkInService(ctx context.Context, m batchMember, runIDs []string) error {
	if !m.isNode() {
		return nil
	}
	runs, err := b.site.loadRuns(ctx, runIDs...)
	if err != nil {
		return err
	}
	hasActed := func(run pastRun) bool { return run.State != lifecycle.StateRefused }
	if !isNil(b.site.Journal) && !slices.ContainsFunc(runs, hasActed) {
		return nil
	}
	states, err := b.site.NodeStates(ctx, m.Host)
	if err != nil {
		return err
	}
	if problems := states[0].Problems; len(problems) > 0 {
		return lifecycle.Precondition.Errorf("%s; repair it, then continue the job", problems[0].Description)
	}
	if err := b.checkIsBack(ctx, m.Host); err != nil {
		return fmt.Errorf("it is not in service (%s); repair it, then continue the job", lifecycle.CauseText(err))
	}
	return nil
}

// checkIsBack is [IsBack] with the job's checks and waivers.
func (b batch) checkIsBack(ctx context.Context, host string) error {
	site := b.site.withWaivers(&b.spec.Waive)
	gates, node, err := site.Host(host).resolveGatesAndNode(ctx, nil)
	if err == nil {
		err = gates.IsBack(ctx, node)
	}
	if err == nil {
		err = site.askChecksOnce(ctx, b.selection.Checks, Return, node, Task{Job: b.job, Op: b.spec.Op})
	}
	return lifecycle.Wrap(err, host)
}

// isCanceled reports whether Site.Journal has a request to cancel the job.
func (b batch) isCanceled(ctx context.Context) bool {
	if isNil(b.site.Journal) {
		return false
	}
	status, err := job.New(b.site.Journal).Get(ctx, b.job)
	return err == nil && status.Canceled != ""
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
		done = slices.DeleteFunc(done, func(host string) bool { return passed[host] || !byHost[host].isNode() })
		errs := mapParallel(done, func(host string) error {
			return guard.Call("a check", func() error { return b.checkIsBack(ctx, host) })
		})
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
	status, err := job.New(b.site.Journal).Get(ctx, b.job)
	for _, h := range status.Hosts {
		if h.State == job.HostDone {
			hosts = append(hosts, h.Name)
		}
	}
	return hosts, err
}
