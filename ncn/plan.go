package ncn

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Plan returns the plan of each host of a spec, in the order of their runs, and changes nothing. Show
// a plan to a person, check it with [lifecycle.DryRun], or run it with [Site.Run]. A plan describes
// the cluster as it is now: to work on several nodes, submit the spec as a job; see [Kind].
//
// The only options are [Before], [After] and [Reporting]. A Policy is refused, because plans have none.
//
// Errors: Invalid, NotFound, and those of the operation's verb, for the first node that is refused.
func (s *Site) Plan(ctx context.Context, spec Spec, opts ...Option) ([]*lifecycle.Plan, error) {
	const op = "ncn.Plan"
	o := newOptions(opts)
	if spec.hasPolicy() {
		return nil, refused(lifecycle.Invalid.Errorf("plans have no policy; leave it out, or submit a job"), op, "")
	}
	if err := o.onlyHooks(); err != nil {
		return nil, refused(err, op, "")
	}
	b, err := resolve(ctx, s, spec, o.hooks)
	if err != nil {
		return nil, refused(err, op, "")
	}
	var plans []*lifecycle.Plan
	for _, m := range b.members {
		p, _, err := b.plan(ctx, m)
		if err != nil {
			return nil, refused(err, op, m.Host)
		}
		plans = append(plans, p)
	}
	return plans, nil
}

// work is a plan in the making, with everything that its steps need.
type work struct {
	verb   string
	needs  needs // of its procedure
	site   *Site
	run    string
	args   Spec
	facts  Facts
	hooks  hooks
	report []func(*Report)
	seen   seen

	inspected identity // the answer at planning; zero without one, and after a resume
}

func newPlanner(site *Site, spec Spec, h hooks) *work {
	return &work{verb: spec.Op.Kind(), site: fenced(site), args: spec, hooks: h, report: h.report}
}

// checkProcedure refuses a node for which the spec has no procedure, and a site that lacks a transport.
func checkProcedure(site *Site, spec Spec, node lifecycle.Node) error {
	w := newPlanner(site, spec.forNode(node), hooks{})
	w.facts.Node = node
	w.facts.NoBMC, w.facts.NoBSS = w.site.Power == nil || node.BMC == "", w.site.BSS == nil
	p, err := procedureOf(w.verb, node.Role)
	if err = cmp.Or(spec.checkNode(node), err); err == nil {
		_, err = w.selectProcedure(p)
	}
	return err
}

// allStepIDs returns the steps of all operations.
func allStepIDs() []string {
	var ids []string
	for _, p := range append(procedures(), rebootProcedure(lifecycle.Worker, restart{NoBMC: true})) {
		for _, osds := range []*OSDs{nil, {}} {
			facts := Facts{
				Node: lifecycle.Node{Name: m001, Role: p.roles[0]}, Docs: &DocsFile{}, Etcd: &Member{}, HostKey: &HostKeyChange{},
				OSDs: osds, InUpgrade: true, Optional: []string{"CFS", "CPS", "Checks"},
			}
			steps, _ := p.make(&work{verb: p.verb, needs: p.needs(), site: &Site{}, facts: facts})
			ids = append(ids, stepIDs(steps)...)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

func (w *work) plan(ctx context.Context, name, id string) (*lifecycle.Plan, error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	var err error
	if w.facts.Node, err = w.site.node(ctx, name); err != nil {
		return nil, err
	}
	if err := w.args.checkNode(w.facts.Node); err != nil {
		return nil, err
	}
	w.run, w.facts.InUpgrade, w.args = id, w.args.Op == OpUpgrade, w.args.forNode(w.facts.Node)
	w.verb = w.args.Op.Kind()
	procedure, err := procedureOf(w.verb, w.facts.Node.Role)
	if err != nil {
		return nil, err
	}
	if procedure.needs().has(factRestart) {
		if err := w.gatherRestart(ctx); err != nil {
			return nil, err
		}
	}
	if procedure, err = w.selectProcedure(procedure); err != nil {
		return nil, err
	}
	if err := w.gather(ctx, w.run); err != nil {
		return nil, err
	}
	if err := w.args.checkExpectedDisks(w.facts); err != nil {
		return nil, err
	}
	if err := w.checkOutage(ctx); err != nil {
		return nil, err
	}
	if err := w.canReturn(ctx); err != nil {
		return nil, err
	}
	if w.facts.HostKey, err = planHostKeyChange(ctx, w); err != nil {
		return nil, err
	}
	args, err := json.Marshal(w.args)
	if err != nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "ncn.plan", "", "the arguments: %w", err)
	}
	facts, err := json.Marshal(w.facts)
	if err != nil {
		return nil, fmt.Errorf("the facts: %w", err)
	}
	p := &lifecycle.Plan{ID: w.run, Kind: w.verb, Target: w.facts.Node.Name, Args: args, Facts: facts}
	p.Exclusive = w.verb == "ncn.backup" // a backup during a wipe or restore would be incomplete
	p.Steps, p.Finally = procedure.make(w)
	if err := w.hooks.insertInto(p); err != nil {
		return nil, err
	}
	return p, nil
}

// Planner returns a planner that makes the steps of this package's plans again from the journal, for
// [lifecycle.Resume]. Give the options [Before], [After] and [Reporting] of the plan; the planner
// refuses others. The planner reads nothing from the node or the site's services.
func Planner(site *Site, opts ...Option) lifecycle.Planner { return site.replanner(newOptions(opts)) }

func (s *Site) replanner(o options) lifecycle.Planner {
	o.hooks.shared = true // lifecycle.Resume compares the steps
	return func(_ context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
		const op = "ncn.Planner"
		if err := cmp.Or(s.need(), o.onlyHooks()); err != nil {
			return nil, err
		}
		w := newPlanner(s, Spec{}, o.hooks)
		w.verb = kind
		decoder := json.NewDecoder(bytes.NewReader(args))
		decoder.UseNumber() // the version 1.10 in GlobalData must not become 1.1
		if err := decoder.Decode(&w.args); err != nil {
			return nil, lifecycle.Errorf(lifecycle.Invalid, op, "", "the arguments in the journal: %w", err)
		}
		if err := json.Unmarshal(facts, &w.facts); err != nil {
			return nil, lifecycle.Errorf(lifecycle.Invalid, op, "", "the facts in the journal: %w", err)
		}
		procedure, err := procedureOf(kind, w.facts.Node.Role)
		if err != nil {
			return nil, err
		}
		if procedure, err = w.selectProcedure(procedure); err != nil {
			return nil, err
		}
		if err := w.needOptional(op); err != nil {
			return nil, err
		}
		p := &lifecycle.Plan{Kind: kind, Target: w.facts.Node.Name, Args: args, Facts: facts}
		p.Steps, p.Finally = procedure.make(w)
		return p, o.hooks.insertInto(p)
	}
}

// Timeouts of steps.
const (
	planTimeout   = 10 * time.Minute
	wipeTimeout   = 30 * time.Minute
	backupTimeout = 30 * time.Minute
	powerTimeout  = 10 * time.Minute
	bootTimeout   = 30 * time.Minute
	drainTimeout  = 15 * time.Minute
	roomTimeout   = time.Hour // until another worker can take pods: the time of the longest rebuild
	settleTimeout = 20 * time.Minute
	undoTimeout   = 30 * time.Second
)
