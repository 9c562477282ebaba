package ncn

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Plan returns the plan of each host of a spec, in the order of their runs, and changes nothing.
// Show a plan to a person, check it with [lifecycle.DryRun], or run it with [Site.Run]. A plan
// describes the cluster as it is now: to work on several nodes, submit the spec as a job; see
// [Kind].
//
// The only options are [Before], [After] and [WithReport]. A Policy is refused, because plans have
// none.
//
// Errors: Invalid, NotFound, and those of the operation's verb, for the first node that is refused.
func (s *Site) Plan(ctx context.Context, spec Spec, opts ...Option) ([]*lifecycle.Plan, error) {
	const op = "ncn.Plan"
	o := newOptions(opts)
	if spec.hasPolicy() {
		return nil, wrapRefusal(lifecycle.Invalid.Errorf("plans have no policy; leave it out, or submit a job"), op, "")
	}
	if err := o.rejectAllButHooks(); err != nil {
		return nil, wrapRefusal(err, op, "")
	}
	b, err := resolveBatch(ctx, s, spec, o.hooks)
	if err != nil {
		return nil, wrapRefusal(err, op, "")
	}
	var plans []*lifecycle.Plan
	for _, m := range b.members {
		p, _, err := b.planMember(ctx, m)
		if err != nil {
			return nil, wrapRefusal(err, op, m.Host)
		}
		plans = append(plans, p)
	}
	return plans, nil
}

// Planner returns a planner that rebuilds the steps of this package's plans from the journal, for
// [lifecycle.Resume]. Give the options [Before], [After] and [WithReport] of the original plan; the
// planner refuses other options. The planner reads nothing from the node or the site's services.
func Planner(site *Site, opts ...Option) lifecycle.Planner {
	return site.newResumePlanner(newOptions(opts))
}

const planTimeout = 10 * time.Minute

// planner makes the plan of one node: it reads the facts (read.go), and hands them to the runbook
// of the node's role (worker.go, master.go, storage.go, restart.go).
type planner struct {
	site   *Site // with fenced transports
	spec   Spec
	hooks  hooks
	facts  Facts
	reader *factReader // fills in facts
	width  int         // maximum number of nodes that the job takes out at once
}

func newPlanner(site *Site, spec Spec, h hooks) *planner {
	p := &planner{site: newFencedSite(site), spec: spec, hooks: h}
	p.site.waivers, p.width = &p.spec.Waive, spec.Policy.MaxConcurrent
	p.reader = &factReader{site: p.site, spec: &p.spec, facts: &p.facts}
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
	p.facts.Node, p.facts.InUpgrade, p.spec = node, p.spec.Op == OpUpgrade, p.spec.narrowToNode(node)
	if p.spec.Op.isRestartOrPowerOp() {
		p.facts.NoBMC, p.facts.NoBSS = p.site.Power == nil || node.BMC == "", p.site.BSS == nil
	}
	return err
}

// selectSupportedProcedure refuses a site that lacks a transport for the procedure.
func (p *planner) selectSupportedProcedure() (procedure, error) {
	proc, err := p.selectProcedure()
	if err != nil {
		return proc, err
	}
	return proc, p.site.requireTransports(slices.Concat(proc.needs, p.facts.OptionalTransports)...)
}

// checkSiteSupportsOp refuses, without I/O, a node on which the site cannot run the spec.
func checkSiteSupportsOp(site *Site, spec Spec, node lifecycle.Node) error {
	p := newPlanner(site, spec, hooks{})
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
	if err := p.site.checkNotJournalEtcdHost(ctx, p.spec.Op, p.facts.Node); err != nil {
		return nil, err
	}
	if p.spec.Op.isRestartOrPowerOp() {
		if err := p.reader.readRestartState(ctx); err != nil {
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
	if err := step.ChainChecks(proc.reads...)(ctx); err != nil {
		return nil, err
	}
	if err := p.spec.checkExpectedDisks(p.facts); err != nil {
		return nil, err
	}
	r := proc.runbook()
	if err := step.ChainChecks(r.checks...)(ctx); err != nil {
		return nil, err
	}
	args, badArgs := json.Marshal(p.spec)
	facts, badFacts := json.Marshal(p.facts)
	if err := cmp.Or(badArgs, badFacts); err != nil {
		return nil, lifecycle.Invalid.Errorf("the plan cannot be stored as JSON: %w", err)
	}
	return p.assemblePlan(r, args, facts)
}

func (p *planner) assemblePlan(r runbook, args, facts json.RawMessage) (*lifecycle.Plan, error) {
	plan := &lifecycle.Plan{
		ID: p.facts.Plan, Kind: p.spec.Op.Kind(), Target: p.facts.Node.Name, Args: args, Facts: facts,
		Steps: r.steps, Finally: r.finally,
		Exclusive: p.spec.Op == OpBackup, // a backup during a wipe or restore would be incomplete
	}
	if err := p.hooks.insertCustomSteps(plan); err != nil {
		return nil, err
	}
	p.blockChangesToLocalNode(plan)
	p.useSeparateDisarmLock(plan)
	return plan, nil
}

func (s *Site) newResumePlanner(o options) lifecycle.Planner {
	o.hooks.shared = true // lifecycle.Resume compares the steps
	return func(_ context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
		if err := cmp.Or(s.requireTransports(), o.rejectAllButHooks()); err != nil {
			return nil, err
		}
		if op := opOfKind(kind); op == "" || op == OpUpgrade || op == OpRollback {
			return nil, lifecycle.NotFound.Errorf(
				"there is no plan of the kind %q here; resume with the program that began it", kind)
		}
		p := newPlanner(s, Spec{}, o.hooks)
		decoder := json.NewDecoder(bytes.NewReader(args))
		decoder.UseNumber() // the version 1.10 in GlobalData must not become 1.1
		if err := cmp.Or(decoder.Decode(&p.spec), json.Unmarshal(facts, &p.facts)); err != nil {
			return nil, lifecycle.Invalid.Errorf("the plan in the journal cannot be read: %w", err)
		}
		p.spec.Op = opOfKind(kind)
		proc, err := p.selectSupportedProcedure()
		if err != nil {
			return nil, err
		}
		return p.assemblePlan(proc.runbook(), args, facts)
	}
}

// allStepIDs returns the ID of every step that a plan can have.
func allStepIDs() []string {
	var ids []string
	for _, op := range Ops() {
		for _, role := range allRoles() {
			for _, facts := range []Facts{{}, {OSDs: &OSDs{}, restartState: restartState{NoBMC: true}}} {
				facts.Node, facts.InUpgrade = lifecycle.Node{Name: m001, Role: role}, true
				facts.Source = "any"
				facts.Docs, facts.Etcd, facts.HostKey = &DocsFile{}, &Member{}, &HostKeyChange{}
				facts.OptionalTransports = []string{viaCFS, viaCPS, viaChecks}
				facts.Platform = Features{ISCSI: true, Prechecks: true, ImageCleanup: true}
				if role == lifecycle.Storage {
					facts.Node.Name = "ncn-s001"
				}
				p := newPlanner(&Site{}, Spec{Op: op}, hooks{})
				p.facts = facts
				if proc, err := p.selectProcedure(); err == nil {
					ids = append(ids, stepIDs(proc.runbook().steps)...)
				}
			}
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
