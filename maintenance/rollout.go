package maintenance

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// Make makes the rollout of a session, for [rollout.Jobs.Make], which calls Make for jobs of the kind [JobKind]. Another kind is
// [lifecycle.NotFound], and so is a session whose plug-ins, workflow or downloads this Service does not have: another process may
// have them.
func (s *Service) Make(_ context.Context, j rollout.Job) (*rollout.Rollout, error) {
	m, err := read(j)
	if err == nil {
		err = s.checkRegistered(m.Session)
	}
	if err != nil {
		return nil, lifecycle.Wrap(err, "maintenance.Make", "")
	}
	t := sessionRun{s, m}
	r := &rollout.Rollout{
		ID: m.ID, Hosts: t.rolloutHosts(), Group: t.kindOf, Plan: t.plan, Planner: t.planAgain, Poll: s.Site.Poll,
		Policy: rollout.Policy{Width: s.Width, Serial: true, After: map[string][]string{Post: {Host}}, NotBefore: m.Session.At.Time},
	}
	if s.Site.Kube != nil {
		r.Out = func(ctx context.Context) ([]lifecycle.Outage, error) { return s.Site.OutFor(ctx, ncn.OpMaintain) }
	}
	return r, nil
}

// checkRegistered returns an error that names what the service lacks for a session.
func (s *Service) checkRegistered(m Session) error {
	for _, a := range m.Actions {
		if _, known := s.Plugins[a.Plugin]; !known && !s.canBring(m, a.Plugin) {
			return lifecycle.Errorf(lifecycle.NotFound, "", "", "this program has no plug-in %q: register it in Service.Plugins", a.Plugin)
		}
	}
	if _, known := s.Workflows[m.Workflow]; !known && m.Workflow != defaultWorkflow {
		return lifecycle.Errorf(lifecycle.NotFound, "", "", "this program has no workflow %q: register it in Service.Workflows", m.Workflow)
	}
	if len(m.Download) > 0 && s.Source == nil {
		return lifecycle.Errorf(lifecycle.NotFound, "", "", "this program fetches no downloads: set Service.Source")
	}
	return nil
}

// sessionRun is the rollout of a session. Its hosts are the pre actions, the hosts of the session, and the post actions.
type sessionRun struct {
	*Service
	job
}

// hostFor returns the name under which the pre or post actions are a host of the rollout. The session's ID makes it unique.
func (t sessionRun) hostFor(kind string) string { return kind + "." + t.ID }

func (t sessionRun) rolloutHosts() []string {
	all := slices.Clone(t.Session.Hosts)
	if len(t.Session.actions(Pre))+len(t.Session.Download) > 0 {
		all = slices.Insert(all, 0, t.hostFor(Pre))
	}
	if len(t.Session.actions(Post)) > 0 {
		all = append(all, t.hostFor(Post))
	}
	return all
}

func (t sessionRun) kindOf(host string) string {
	switch host {
	case t.hostFor(Pre):
		return Pre
	case t.hostFor(Post):
		return Post
	}
	return Host
}

func (t sessionRun) plan(ctx context.Context, host string) (*lifecycle.Plan, error) {
	if kind := t.kindOf(host); kind != Host {
		return t.planActions(kind)
	}
	return t.planHost(ctx, host)
}

// actionsKind is that of the plans of pre and post actions. Their Args are the type.
const actionsKind = "maintenance.actions"

// planAgain makes the plan of a run that was interrupted, or that failed and is continued. The session's metadata may be new.
func (t sessionRun) planAgain(ctx context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
	if kind != actionsKind {
		return t.planHostAgain(ctx, kind, args, facts)
	}
	var which string
	if err := json.Unmarshal(args, &which); err != nil {
		return nil, lifecycle.Errorf(lifecycle.Internal, "maintenance.Make", "", "the record of the run is damaged: %w", err)
	}
	return t.planActions(which)
}

// planActions returns the plan of the pre or post actions.
func (t sessionRun) planActions(kind string) (*lifecycle.Plan, error) {
	args, _ := json.Marshal(kind) // a string always can
	p := &lifecycle.Plan{ID: t.ID, Kind: actionsKind, Target: t.hostFor(kind), Args: args}
	if kind == Pre && len(t.Session.Download) > 0 {
		p.Steps = append(p.Steps, t.downloadStep())
	}
	taken := idsOf(p.Steps)
	for _, a := range t.Session.actions(kind) {
		steps, err := t.steps(a, ncn.Host{})
		if err != nil {
			return nil, err
		}
		p.Steps = append(p.Steps, taken.renameDuplicates(steps)...)
	}
	return p, nil
}

// ids are those of the steps that are not a plug-in's.
type ids map[string]bool

func idsOf(lists ...[]lifecycle.Step) ids {
	all := ids{}
	for _, s := range slices.Concat(lists...) {
		all[s.ID] = true
	}
	return all
}

// renameDuplicates renames the steps of a plug-in that have the ID of another step, such as "drain".
func (taken ids) renameDuplicates(steps []lifecycle.Step) []lifecycle.Step {
	for i, s := range steps {
		if taken[s.ID] {
			steps[i].ID = "action-" + s.ID
		}
	}
	return steps
}

// steps returns those of an action whose plug-in is no verb.
func (t sessionRun) steps(a Action, host ncn.Host) ([]lifecycle.Step, error) {
	p, known := t.plugin(a.Plugin)
	if !known || p.Steps == nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "maintenance.Make", host.Name, "this program has no plug-in %q: register it in Service.Plugins, "+
			"and continue the session", a.Plugin)
	}
	task := Task{Session: t.ID, Host: host, Action: a, Metadata: t.Session.Metadata}
	if len(t.Session.Download) > 0 {
		task.Folder = t.folder(t.ID)
	}
	return p.Steps(task)
}

// verbPlan is what the journal keeps of the plan of a verb that is part of a host's run.
type verbPlan struct {
	Kind  string          `json:"kind"`
	Args  json.RawMessage `json:"args"`
	Facts json.RawMessage `json:"facts"`
}

// verbs is kept in the facts of a host's run, beside those of the verb that the run is built on.
type verbs struct {
	Base string              `json:"base"` // the plug-in of that verb; empty for the workflow's
	More map[string]verbPlan `json:"more"` // by plug-in
}

// factsKey is where the facts of a host's run have the verbs.
const factsKey = "maintenance"

// planHost reads what the verbs need to know of a host, and makes the plan of its run. The run has the kind and the facts of the verb
// that drains the host: package ncn looks for those in the journal when the host is rebuilt the next time.
func (t sessionRun) planHost(ctx context.Context, name string) (*lifecycle.Plan, error) {
	var base *lifecycle.Plan
	more := map[string]*lifecycle.Plan{}
	kept := verbs{More: map[string]verbPlan{}}
	for _, a := range t.Session.actions(Host) {
		plugin := t.Plugins[a.Plugin]
		if plugin.spec.Op == "" {
			continue
		}
		p, err := t.planOperation(ctx, name, plugin.spec, plugin.options)
		switch {
		case err != nil:
			return nil, err
		case base == nil && returnsHost(p):
			base, kept.Base = p, a.Plugin
		default:
			more[a.Plugin], kept.More[a.Plugin] = p, verbPlan{p.Kind, p.Args, p.Facts}
		}
	}
	if base == nil {
		var err error
		if base, err = t.planWorkflow(ctx, name); err != nil {
			return nil, err
		}
	}
	facts := map[string]json.RawMessage{}
	err := json.Unmarshal(base.Facts, &facts)
	if err == nil {
		facts[factsKey], err = json.Marshal(kept)
	}
	if err == nil {
		base.Facts, err = json.Marshal(facts)
	}
	if err != nil {
		return nil, lifecycle.Errorf(lifecycle.Internal, "maintenance.Make", name, "the facts cannot be written as JSON: %w", err)
	}
	return t.assemble(base, kept.Base, more)
}

func (t sessionRun) planHostAgain(ctx context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
	var all map[string]json.RawMessage
	var kept verbs
	err := json.Unmarshal(facts, &all)
	if err == nil {
		err = json.Unmarshal(all[factsKey], &kept)
	}
	if err != nil {
		return nil, lifecycle.Errorf(lifecycle.Internal, "maintenance.Make", "", "the record of the run is damaged: %w", err)
	}
	opts := t.workflow().Options
	if kept.Base != "" {
		opts = t.Plugins[kept.Base].options
	}
	base, err := ncn.Planner(t.Site, opts...)(ctx, kind, args, facts)
	if err != nil {
		return nil, err
	}
	more := map[string]*lifecycle.Plan{}
	for name, v := range kept.More {
		if more[name], err = ncn.Planner(t.Site, t.Plugins[name].options...)(ctx, v.Kind, v.Args, v.Facts); err != nil {
			return nil, err
		}
	}
	return t.assemble(base, kept.Base, more)
}

func (t sessionRun) workflow() Workflow {
	if w, ok := t.Workflows[t.Session.Workflow]; ok {
		return w
	}
	return Workflow{Spec: ncn.Spec{Op: ncn.OpMaintain}}
}

// planWorkflow plans the workflow's operation. A drain alone would not return the host to service.
func (t sessionRun) planWorkflow(ctx context.Context, host string) (*lifecycle.Plan, error) {
	w := t.workflow()
	if w.Spec.Op == ncn.OpDrain {
		w.Spec.Op = ncn.OpMaintain
	}
	return t.planOperation(ctx, host, w.Spec, w.Options)
}

func (t sessionRun) planOperation(ctx context.Context, host string, spec ncn.Spec, opts []ncn.Option) (*lifecycle.Plan, error) {
	spec.Hosts = []string{host}
	plans, err := t.Site.Plan(ctx, spec, opts...)
	if err != nil {
		return nil, err
	}
	return plans[0], nil
}

// Steps of the verbs that take a host out of service, and return it.
const (
	drainStep     = "drain"
	mayGoDownStep = "may-go-down"
	isBackStep    = "is-back"
	uncordonStep  = "uncordon"
)

// returnsHost reports whether a plan takes its host out of service, and returns it.
func returnsHost(p *lifecycle.Plan) bool {
	return indexOf(p, mayGoDownStep) >= 0 && indexOf(p, isBackStep) >= 0
}

// assemble puts the host's actions into the plan of a verb: those before the plug-in base right after
// the gate "may go down", the others right before the gate "is back".
func (t sessionRun) assemble(p *lifecycle.Plan, base string, more map[string]*lifecycle.Plan) (*lifecycle.Plan, error) {
	host := t.Site.Host(p.Target)
	all := [][]lifecycle.Step{p.Steps, p.Finally}
	for _, verb := range more {
		all = append(all, verb.Steps, verb.Finally)
	}
	taken := idsOf(all...)
	var first, last, finally []lifecycle.Step
	restarter := "" // the last plug-in, if it may have restarted the host
	waitForHost := func() {
		if restarter != "" {
			last, restarter = append(last, waitUpStep(host, restarter)), ""
		}
	}
	for _, a := range t.Session.actions(Host) {
		if t.Plugins[a.Plugin].onHost {
			waitForHost()
		}
		if a.Plugin == base {
			first, last = last, nil
			continue
		}
		if verb := more[a.Plugin]; verb != nil {
			last, finally = append(last, withoutOutageSteps(p, verb.Steps)...), append(finally, withoutOutageSteps(p, verb.Finally)...)
			if verb.Kind == "ncn.power-cycle" {
				restarter = a.Plugin
			}
			continue
		}
		steps, err := t.steps(a, host)
		if err != nil {
			return nil, err
		}
		last, restarter = append(last, guardSteps(p, taken.renameDuplicates(steps))...), a.Plugin
	}
	if base == "" {
		if p.Kind != "ncn.maintain" {
			waitForHost()
		}
		first, last = last, nil
	}
	keepCordonIfUnknown(p, slices.Concat(first, last))
	if len(last) > 0 {
		p.Steps = slices.Insert(p.Steps, indexOf(p, isBackStep), last...)
	}
	p.Steps = slices.Insert(p.Steps, indexOf(p, mayGoDownStep)+1, first...)
	p.Finally = append(finally, p.Finally...)
	return p, nil
}

// withoutOutageSteps leaves out the steps around an outage that p has too.
func withoutOutageSteps(p *lifecycle.Plan, steps []lifecycle.Step) []lifecycle.Step {
	has := idsOf(p.Steps, p.Finally)
	return slices.DeleteFunc(steps, func(s lifecycle.Step) bool {
		return has[s.ID] && slices.Contains([]string{"lock", drainStep, mayGoDownStep, isBackStep, uncordonStep, "unlock"}, s.ID)
	})
}

// keepCordonIfUnknown keeps the host cordoned after an action with an unknown outcome, which may
// still be running.
func keepCordonIfUnknown(p *lifecycle.Plan, actions []lifecycle.Step) {
	at := slices.IndexFunc(p.Finally, func(s lifecycle.Step) bool { return s.ID == uncordonStep })
	if at < 0 {
		return
	}
	p.Finally[at].Done = func(ctx context.Context) (bool, error) {
		for _, s := range actions {
			if r := lifecycle.LastRecord(ctx, s.ID); r.Kind == lifecycle.Unknown || r.Type == lifecycle.RecordIntent {
				lifecycle.Remark(ctx, p.Target+" stays cordoned, because "+s.ID+" may still be running")
				return true, nil
			}
		}
		return false, nil
	}
}

func waitUpStep(host ncn.Host, plugin string) lifecycle.Step {
	return lifecycle.Step{
		ID: "up-after-" + plugin, Effect: lifecycle.Read, Timeout: actionTimeout,
		Summary: "wait until " + host.Name + " is up, in case " + plugin + " has restarted it",
		Do:      host.WaitUntilUp,
	}
}

// guardSteps repeats the drain and the gate of p right before each effect: the run may have been
// interrupted, or its verb may have returned the host to service.
func guardSteps(p *lifecycle.Plan, steps []lifecycle.Step) []lifecycle.Step {
	guards := slices.DeleteFunc(slices.Clone(p.Steps), func(s lifecycle.Step) bool {
		return s.ID != drainStep && s.ID != mayGoDownStep
	})
	for i, s := range steps {
		if s.Effect == lifecycle.Read || s.Do == nil {
			continue
		}
		timeout := cmp.Or(s.Timeout, lifecycle.DefaultStepTimeout)
		steps[i].Timeout = timeout
		for _, guard := range guards {
			steps[i].Timeout += guard.Timeout
		}
		steps[i].Do = func(ctx context.Context) error {
			for _, guard := range guards {
				if err := repeatStep(ctx, guard); err != nil {
					return err
				}
			}
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			return s.Do(ctx)
		}
	}
	return steps
}

func repeatStep(ctx context.Context, s lifecycle.Step) error {
	if s.Done != nil {
		if done, err := s.Done(ctx); done || err != nil {
			return err
		}
	}
	if s.Before != nil {
		if err := s.Before(ctx); err != nil {
			return err
		}
	}
	return s.Do(ctx)
}

func indexOf(p *lifecycle.Plan, step string) int {
	return slices.IndexFunc(p.Steps, func(s lifecycle.Step) bool { return s.ID == step })
}
