package maintenance

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/rollout"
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
		r.Out = s.Site.Out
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
	host := t.Site.Host(name)
	var base *lifecycle.Plan
	more := map[string]*lifecycle.Plan{}
	kept := verbs{More: map[string]verbPlan{}}
	for _, a := range t.Session.actions(Host) {
		plugin := t.Plugins[a.Plugin]
		if plugin.verb == nil {
			continue
		}
		p, err := ncn.Plan(ctx, plugin.verb, host, plugin.options...)
		switch {
		case err != nil:
			return nil, err
		case base == nil && indexOf(p, drainStep) >= 0:
			base, kept.Base = p, a.Plugin
		default:
			more[a.Plugin], kept.More[a.Plugin] = p, verbPlan{p.Kind, p.Args, p.Facts}
		}
	}
	if base == nil {
		w := t.workflow()
		var err error
		if base, err = ncn.Plan(ctx, w.Verb, host, w.Options...); err != nil {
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
	return Workflow{Verb: ncn.Drain}
}

// drainStep is the step of verbs that cordons and drains a host.
const drainStep = "drain"

// assemble puts the host's actions into the plan of a verb: those before the plug-in base right after the drain, the others at the
// end.
func (t sessionRun) assemble(p *lifecycle.Plan, base string, more map[string]*lifecycle.Plan) (*lifecycle.Plan, error) {
	var first, last []lifecycle.Step
	var finally []lifecycle.Step
	all := [][]lifecycle.Step{p.Steps, p.Finally, {t.verify(p.Target), t.uncordon(p.Target)}}
	for _, verb := range more {
		all = append(all, verb.Steps, verb.Finally)
	}
	taken := idsOf(all...)
	for _, a := range t.Session.actions(Host) {
		if a.Plugin == base {
			first, last = last, nil
			continue
		}
		if verb := more[a.Plugin]; verb != nil {
			last, finally = append(last, verb.Steps...), append(finally, verb.Finally...)
			continue
		}
		steps, err := t.steps(a, t.Site.Host(p.Target))
		if err != nil {
			return nil, err
		}
		last = append(last, taken.renameDuplicates(steps)...)
	}
	if base == "" {
		first, last = last, nil
	}
	drained := indexOf(p, drainStep)
	if base != "" && drained >= 0 {
		drainAgain(first, p.Steps[drained])
		drainAgain(last, p.Steps[drained])
	}
	p.Steps = append(slices.Insert(p.Steps, drained+1, first...), last...)
	p.Finally = append(p.Finally, finally...)
	if drained >= 0 && indexOf(&lifecycle.Plan{Steps: p.Finally}, uncordonStep) < 0 {
		p.Steps[drained].Temporary = true
		p.Steps = append(p.Steps, t.verify(p.Target))
		p.Finally = append(p.Finally, t.uncordon(p.Target))
	}
	return p, nil
}

// drainAgain makes each step drain the host first, if the verb or a failed attempt has returned the host to service.
func drainAgain(steps []lifecycle.Step, drain lifecycle.Step) {
	for i, s := range steps {
		if s.Effect == lifecycle.Read {
			continue
		}
		steps[i].Timeout = cmp.Or(s.Timeout, lifecycle.DefaultStepTimeout) + drain.Timeout
		steps[i].Do = func(ctx context.Context) error {
			empty, err := drain.Done(ctx)
			if err == nil && !empty {
				err = drain.Do(ctx)
			}
			if err != nil {
				return err
			}
			return s.Do(ctx)
		}
	}
}

func indexOf(p *lifecycle.Plan, step string) int {
	return slices.IndexFunc(p.Steps, func(s lifecycle.Step) bool { return s.ID == step })
}

// How long a host may take to be ready, and Kubernetes to answer.
const (
	readyTimeout    = 30 * time.Minute
	uncordonTimeout = 20 * time.Minute
)

func (t sessionRun) verify(host string) lifecycle.Step {
	return lifecycle.Step{
		ID: "verify", Effect: lifecycle.Read, Timeout: readyTimeout + time.Minute,
		Summary: "wait until " + host + " is ready",
		Do: func(ctx context.Context) error {
			return kube.Ready(ctx, t.Site.Kube, host, kube.WithTimeout(readyTimeout), kube.WithPoll(t.Site.Poll))
		},
	}
}

const uncordonStep = "uncordon"

// uncordon takes the run's own cordon back, however the run ends.
func (t sessionRun) uncordon(host string) lifecycle.Step {
	return lifecycle.Step{
		ID: uncordonStep, Effect: lifecycle.Idempotent, Timeout: uncordonTimeout + time.Minute,
		Summary: "put " + host + " back into service",
		Do: func(ctx context.Context) error {
			return kube.Uncordon(ctx, t.Site.Kube, host, kube.WithTimeout(uncordonTimeout), kube.WithPoll(t.Site.Poll))
		},
	}
}
