package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Plan returns the plan of each host of a spec, in the order of their runs, and changes nothing.
// Show a plan to a person, or check it with [job.Service.DryRun]. To do the work, run the spec as a
// job, which plans each node when its turn comes: see [Kind].
//
// A Policy is refused, because plans have none.
//
// Errors: Invalid, NotFound, and those of the operation's verb, for the first node that is refused.
func (s *Site) Plan(ctx context.Context, spec Spec) ([]*lifecycle.Plan, error) {
	if spec.hasPolicy() {
		return nil, wrapRefusal(lifecycle.Invalid.Errorf("plans have no policy; leave it out, or submit a job"), "")
	}
	b, err := resolveBatch(ctx, s, spec)
	if err != nil {
		return nil, wrapRefusal(err, "")
	}
	var plans []*lifecycle.Plan
	for _, m := range b.members {
		p, _, err := b.planMember(ctx, m, nil)
		if err != nil {
			return nil, wrapRefusal(err, m.Host)
		}
		plans = append(plans, p)
	}
	return plans, nil
}

const planTimeout = 10 * time.Minute

// planner makes the plan of one node: it reads the facts (read.go), and hands them to the runbook
// of the node's role (worker.go, master.go, storage.go, restart.go).
type planner struct {
	site   *Site // with fenced transports
	spec   Spec
	report []func(*Report)
	facts  planFacts
	reader *factReader // fills in facts
	drains bool        // the plan evicts pods

	selection selection // the job's actions and checks
	earlier   history   // the job's failed runs on the node

	guard *permit.Guard // of the newest runbook
}

func newPlanner(site *Site, spec Spec) *planner {
	p := &planner{site: newFencedSite(site), spec: spec}
	p.site.waivers = &p.spec.Waive
	p.facts.Width = spec.Policy.MaxConcurrent
	p.facts.JobOp = spec.Op
	p.reader = &factReader{site: p.site, spec: &p.spec, facts: &p.facts, runner: p.site.Exec, readNote: p.readNote}
	return p
}

func (p *planner) findAndSetNode(ctx context.Context, name string) error {
	node, err := p.site.findNode(ctx, name)
	if err != nil {
		return err
	}
	return p.setNode(node)
}

// setNode narrows the spec to one node.
func (p *planner) setNode(node lifecycle.Node) error {
	err := p.spec.checkNodeRole(node)
	p.facts.RollsBack = p.spec.Op == OpRollback
	p.facts.Node = node
	p.spec = p.spec.narrowToNode(node)
	if p.spec.Op.isRestartOrPowerOp() {
		p.facts.NoBMC = p.site.Power == nil || node.BMC == ""
		p.facts.OwnBoot = p.site.Platform.Boot == nil
		p.facts.NoInstaller = p.facts.OwnBoot && p.site.Installer == nil
	}
	if p.spec.Op.Erases() {
		p.facts.setInstallation(p.site)
	}
	return err
}

// selectSupportedProcedure refuses a site that lacks a transport for the procedure.
func (p *planner) selectSupportedProcedure() (procedure, error) {
	proc, err := p.selectProcedure()
	if err != nil {
		return proc, err
	}
	missing := p.site.requireTransports(slices.Concat(proc.needs, p.facts.OptionalTransports)...)
	if missing != nil && isNil(p.site.Installer) {
		return proc, missing
	}
	return proc, cmp.Or(p.checkInstallerFitsNode(), missing) // no transport helps a node that does not fit
}

// checkSiteSupportsOp refuses, without I/O, a node on which the site cannot run the spec.
func checkSiteSupportsOp(site *Site, spec Spec, node lifecycle.Node) error {
	p := newPlanner(site, spec)
	if err := p.setNode(node); err != nil {
		return err
	}
	_, err := p.selectSupportedProcedure()
	return err
}

// buildPlan reads the facts, runs the planning checks, and returns a plan with the given ID.
func (p *planner) buildPlan(ctx context.Context, host, id string) (*lifecycle.Plan, error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	if err := p.findAndSetNode(ctx, host); err != nil {
		return nil, err
	}
	if err := p.askCondition(ctx); err != nil {
		return nil, err
	}
	if p.facts.NotNeeded {
		return p.buildNotNeededPlan(id)
	}
	if err := p.site.checkNotJournalEtcdHost(ctx, p.spec.Op, p.facts.Node); err != nil {
		return nil, err
	}
	if p.spec.Op.isRestartOrPowerOp() {
		if err := cmp.Or(p.reader.readRestartState(ctx), p.checkConditionalBootKeepsSystem()); err != nil {
			return nil, err
		}
	}
	proc, err := p.selectSupportedProcedure()
	if err != nil {
		return nil, err
	}
	p.facts.Planned, p.facts.Plan = p.site.currentTime(), id
	p.facts.OptionalTransports = slices.DeleteFunc(proc.optional, func(field string) bool {
		return p.site.requireTransports(field) != nil
	})
	if p.usesBackupStore(proc) {
		proc.reads = slices.Insert(proc.reads, 0, p.reader.readPermit)
	}
	if err := step.ChainChecks(proc.reads...)(ctx); err != nil {
		return nil, err
	}
	if p.reader.member.HasLaterConsent && (p.facts.Unreachable || p.spec.destroysOSDs() || len(p.spec.Disks) > 0) {
		p.spec.ExpectedDisks = nil
	}
	if err := p.spec.checkExpectedDisks(p.facts); err != nil {
		return nil, err
	}
	if err := p.planOwnActionsAndChecks(ctx, proc); err != nil {
		return nil, err
	}
	if err := p.planPowerSwitch(ctx, p.writeRunbook(proc.runbook)); err != nil {
		return nil, err
	}
	r := p.writeRunbook(proc.runbook)
	if err := r.dropOmitted(&p.facts.ownFacts, p.spec.Waive); err != nil {
		return nil, err
	}
	if err := p.inheritDebts(ctx); err != nil {
		return nil, err
	}
	if err := p.planPlatformParts(ctx, slices.Concat(r.placed, r.placedForPlatform)); err != nil {
		return nil, err
	}
	if err := p.checkHasTests(); err != nil {
		return nil, err
	}
	if err := p.readWorkloads(ctx, r.drains); err != nil {
		return nil, err
	}
	r = p.writeRunbook(proc.runbook) // as a resumed run will, from the final facts
	if err := step.ChainChecks(r.checks...)(ctx); err != nil {
		return nil, err
	}
	p.facts.Changes, p.drains = r.changeIDs(), r.drains
	return p.assemblePlan(r)
}

func (p *planner) newRunbook() *runbook {
	p.guard = p.newPermitGuard()
	return &runbook{planner: p, guard: p.guard}
}

// writeRunbook makes the steps from the facts, without I/O.
func (p *planner) writeRunbook(write func(*runbook)) *runbook {
	r := p.newRunbook()
	if r.guard != nil {
		r.addHarmlessSteps(r.guard.AdoptSteps()...)
	}
	write(r)
	r.addFinalStepsOfActions()
	p.spec.Waive.skipWaivedSteps(r)
	if p.spec.Op.Erases() && !Phase(p.facts.Node.Name).isOfJob() {
		serviceWatch{p.site, p.facts}.makeStepsAwaitServices(r)
	}
	r.applyDeferredDryRunChecks()
	return r
}

func (p *planner) assemblePlan(r *runbook) (*lifecycle.Plan, error) {
	args, badArgs := json.Marshal(p.spec)
	facts, badFacts := json.Marshal(p.facts)
	if err := cmp.Or(badArgs, badFacts); err != nil {
		return nil, lifecycle.Invalid.Errorf("the plan cannot be stored as JSON: %w", err)
	}
	plan := &lifecycle.Plan{
		ID: p.facts.Plan, Kind: p.spec.Op.runKind(), Target: p.facts.Node.Name, Args: args, Facts: facts,
		Steps: r.steps, Finally: r.finally,
		Exclusive: p.spec.Op == OpBackup, // a backup during a wipe or restore would be incomplete
	}
	p.blockChangesToLocalNode(plan)
	p.useSeparateDisarmLock(plan)
	return plan, nil
}

// restorePlan is the [lifecycle.Planner] of the job's runs. It reads no facts. If the site lacks
// a run's actions, checks or backup store, the run is restored only in order to be canceled.
func (b batch) restorePlan(ctx context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
	if err := b.site.requireTransports(); err != nil {
		return nil, err
	}
	op, isJobPhase := opOfKind(kind), Phase(strings.TrimPrefix(kind, kindPrefix)).isOfJob()
	if !isJobPhase && (op == "" || op == OpUpgrade || op == OpRollback) {
		return nil, lifecycle.NotFound.Errorf(
			"there is no plan of the kind %q here; resume with the program that began it", kind)
	}
	p := b.newPlanner(nil)
	p.spec, p.facts = Spec{}, planFacts{}
	if err := cmp.Or(decodeKeepingNumbers(args, &p.spec), decodeKeepingNumbers(facts, &p.facts)); err != nil {
		return nil, lifecycle.Invalid.Errorf("the plan in the journal cannot be read: %w", err)
	}
	if err := p.checkMayResume(ctx); err != nil && !b.isCanceled(ctx) {
		return nil, err
	}
	if isJobPhase {
		return p.assembleJobPhasePlan()
	}
	p.spec.Op = op
	proc, err := p.selectSupportedProcedure()
	if err != nil {
		return nil, err
	}
	return p.assemblePlan(p.writeRunbook(proc.runbook))
}

// checkMayResume refuses a site at which the run could only fail. The steps deal with a store that
// does not answer.
func (p *planner) checkMayResume(ctx context.Context) error {
	if err := p.site.checkHasAll(p.facts.selection(), p.spec.Waive); err != nil || p.facts.Permits == nil {
		return err
	}
	err := callWithTimeout(ctx, func(ctx context.Context) error {
		_, err := p.site.checkBackupStore(ctx, p.facts.Permits.Store)
		return err
	})
	if kind := lifecycle.KindOf(err); kind == lifecycle.Precondition || kind == lifecycle.Invalid {
		return err
	}
	return nil
}
