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

// buildRollout makes the rollout of a session.
func (c Config) buildRollout(id string, m Session, f sessionFacts) (*rollout.Rollout, error) {
	if err := c.checkSessionSupported(m); err != nil {
		return nil, err
	}
	t := sessionRun{c, id, m, &downloadState{fetching: make(chan struct{}, 1)}}
	r := &rollout.Rollout{
		Hosts: t.rolloutHosts(), Group: t.actionTypeOf, Plan: t.planRolloutHost, Planner: t.restorePlan,
		PollInterval: c.Site.PollInterval,
		Policy: rollout.Policy{
			MaxConcurrent: c.MaxConcurrent, Serial: true, After: map[string][]string{ActionPost: {ActionHost}},
			NotBefore: m.StartAt.Time,
		},
	}
	if f.Masters > 1 {
		r.Policy.MaxConcurrent = 1
	}
	spec, _ := c.hostOperationForSession(m)
	r.CheckDriver = func(host string) error { return c.Site.CheckNotLocal(spec.Op, host) }
	if spec.Op == ncn.OpRebuild && c.Site.Journal != nil {
		r.ShouldRetry = func(run lifecycle.Status) bool { return !failedInBuiltinStep(run) }
		r.Replan = func(ctx context.Context, host string, _ []string) (*lifecycle.Plan, error) {
			return t.planRolloutHost(ctx, host)
		}
	}
	if c.Site.Kube != nil {
		r.Unavailable = func(ctx context.Context) ([]lifecycle.Outage, error) {
			return c.Site.UnavailableNodesFor(ctx, spec.Op)
		}
	}
	return r, nil
}

// checkSessionSupported returns an error if this program lacks a plug-in, workflow or source that
// the session needs.
func (c Config) checkSessionSupported(m Session) error {
	for _, a := range m.Actions {
		if _, known := c.Plugins[a.Plugin]; !known && !c.allowsArchivePlugin(m, a.Plugin) {
			return lifecycle.NotFound.Errorf("this program has no plug-in %q", a.Plugin)
		}
	}
	if _, known := c.Workflows[m.Workflow]; !known && m.Workflow != defaultWorkflow {
		return lifecycle.NotFound.Errorf("this program has no workflow %q", m.Workflow)
	}
	if len(m.Download) > 0 && c.Source == nil {
		return lifecycle.NotFound.Errorf("this program does not support downloads")
	}
	return nil
}

// sessionRun is the rollout of a session. Its hosts are the pre actions, the hosts of the session,
// and the post actions.
type sessionRun struct {
	Config
	ID      string
	Session Session
	local   *downloadState
}

// prePostPseudoHost returns the host name under which the rollout runs the pre or post actions. The
// session's ID makes the name unique.
func (t sessionRun) prePostPseudoHost(kind string) string { return kind + "." + t.ID }

func (t sessionRun) rolloutHosts() []string {
	all := slices.Clone(t.Session.Hosts)
	if len(t.Session.actionsOfType(ActionPre))+len(t.Session.Download) > 0 {
		all = slices.Insert(all, 0, t.prePostPseudoHost(ActionPre))
	}
	if len(t.Session.actionsOfType(ActionPost)) > 0 {
		all = append(all, t.prePostPseudoHost(ActionPost))
	}
	return all
}

func (t sessionRun) actionTypeOf(host string) string {
	switch host {
	case t.prePostPseudoHost(ActionPre):
		return ActionPre
	case t.prePostPseudoHost(ActionPost):
		return ActionPost
	}
	return ActionHost
}

func (t sessionRun) planRolloutHost(ctx context.Context, host string) (*lifecycle.Plan, error) {
	if kind := t.actionTypeOf(host); kind != ActionHost {
		return t.planPreOrPostActions(kind)
	}
	return t.planOperationWithActions(ctx, host)
}

// actionsKind is the plan kind of pre and post actions. The plan's Args are the action type.
const actionsKind = "maintenance.actions"

// restorePlan restores the plan of a run that was interrupted, or that failed and is continued. The
// session's metadata may have changed.
func (t sessionRun) restorePlan(
	ctx context.Context, kind string, args, facts json.RawMessage,
) (*lifecycle.Plan, error) {
	if kind != actionsKind {
		p, err := ncn.Planner(t.Site)(ctx, kind, args, facts)
		if err != nil {
			return nil, err
		}
		return p, t.insertActionSteps(p)
	}
	var which string
	if err := json.Unmarshal(args, &which); err != nil {
		return nil, lifecycle.OpErrorf(lifecycle.Internal, "maintenance.Make",
			"the record of the run is damaged: %w", err)
	}
	return t.planPreOrPostActions(which)
}

// planPreOrPostActions returns the plan of the pre or post actions.
func (t sessionRun) planPreOrPostActions(kind string) (*lifecycle.Plan, error) {
	args, _ := json.Marshal(kind) // cannot fail for a string
	p := &lifecycle.Plan{ID: t.ID, Kind: actionsKind, Target: t.prePostPseudoHost(kind), Args: args}
	if kind == ActionPre && len(t.Session.Download) > 0 {
		p.Steps = append(p.Steps, t.downloadStep())
	}
	for _, a := range t.Session.actionsOfType(kind) {
		steps, err := t.actionSteps(a, ncn.Host{})
		if err != nil {
			return nil, err
		}
		p.Steps = append(p.Steps, steps...)
	}
	return p, nil
}

// actionSteps returns the steps of an action whose plug-in is not an operation. The prefix of their
// IDs separates them from the steps of package ncn, which looks up some steps by ID.
func (t sessionRun) actionSteps(a Action, host ncn.Host) ([]lifecycle.Step, error) {
	p, known := t.findPlugin(a.Plugin)
	if !known || p.Steps == nil {
		return nil, lifecycle.Invalid.Errorf("this program has no plug-in %q; add it, and continue the session",
			a.Plugin)
	}
	task := Task{Session: t.ID, Host: host, Action: a, Metadata: t.Session.Metadata}
	if len(t.Session.Download) > 0 {
		task.DownloadDir = t.sessionDir(t.ID)
	}
	steps, err := p.Steps(task)
	steps = slices.Clone(steps)
	for i := range steps {
		steps[i].ID = actionPrefix + steps[i].ID
		if len(t.Session.Download) > 0 && steps[i].Do != nil {
			steps[i] = t.wrapStepToFetchDownloads(steps[i])
		}
	}
	return steps, err
}

// planOperationWithActions plans the session's operation for a host, and inserts the actions. The
// run has the kind and the facts of that operation, because package ncn reads them at the host's
// next rebuild.
func (t sessionRun) planOperationWithActions(ctx context.Context, name string) (*lifecycle.Plan, error) {
	spec, _ := t.hostOperationForSession(t.Session)
	spec.Hosts = []string{name}
	plans, err := t.Site.Plan(ctx, spec)
	if err != nil {
		return nil, err
	}
	return plans[0], t.insertActionSteps(plans[0])
}

// Steps of the operations that take a host out of service, and return it.
const (
	drainStep       = "drain"
	safeToStopStep  = "safe-to-stop"
	waitHealthyStep = "wait-healthy"
	uncordonStep    = "uncordon"
)

// insertActionSteps puts the host's actions between the gates of a plan: those before the
// operation's own plug-in right after "safe-to-stop", and the others right before "wait-healthy".
func (t sessionRun) insertActionSteps(p *lifecycle.Plan) error {
	if indexOfStep(p, safeToStopStep) < 0 || indexOfStep(p, waitHealthyStep) < 0 {
		return lifecycle.Precondition.Errorf("the host is off, wiped or armed; return it to service first")
	}
	host := t.Site.Host(p.Target)
	spec, operation := t.hostOperationForSession(t.Session)
	var first, last []lifecycle.Step
	restarter := "" // the last plug-in, if it may have restarted the host
	waitForHost := func() {
		if restarter != "" {
			last, restarter = append(last, waitForHostUpStep(host, restarter)), ""
		}
	}
	for _, a := range t.Session.actionsOfType(ActionHost) {
		if t.Plugins[a.Plugin].onHost {
			waitForHost()
		}
		if a.Plugin == operation {
			first, last = last, nil
			continue
		}
		steps, err := t.actionSteps(a, host)
		if err != nil {
			return err
		}
		last, restarter = append(last, prependDrainAndSafetyCheck(p, steps)...), a.Plugin
	}
	if operation == "" {
		if spec.Op != ncn.OpMaintain {
			waitForHost()
		}
		first, last = last, nil
	}
	first = t.skipIfDoneEarlier(first) // a new plan follows only a run that has not reached the others
	keepCordonIfOutcomeUnknown(p, slices.Concat(first, last))
	p.Steps = slices.Insert(p.Steps, indexOfStep(p, waitHealthyStep), last...)
	p.Steps = slices.Insert(p.Steps, indexOfStep(p, safeToStopStep)+1, first...)
	return nil
}

// keepCordonIfOutcomeUnknown keeps the host cordoned after an action with an unknown outcome, which
// may still be running.
func keepCordonIfOutcomeUnknown(p *lifecycle.Plan, actions []lifecycle.Step) {
	at := slices.IndexFunc(p.Finally, func(s lifecycle.Step) bool { return s.ID == uncordonStep })
	if at < 0 {
		return
	}
	p.Finally[at].Done = func(ctx context.Context) (bool, error) {
		for _, s := range actions {
			if r := lifecycle.LastRecord(ctx, s.ID); r.Kind == lifecycle.Unknown || r.Type == lifecycle.RecordIntent {
				lifecycle.SetStepMessage(ctx, p.Target+" stays cordoned, because "+s.ID+" may still be running")
				return true, nil
			}
		}
		return false, nil
	}
}

func waitForHostUpStep(host ncn.Host, plugin string) lifecycle.Step {
	return lifecycle.Step{
		ID: waitUpPrefix + plugin, Effect: lifecycle.Read, Timeout: actionTimeout,
		Summary: "wait until " + host.Name + " is up, in case " + plugin + " has restarted it",
		Do:      host.WaitUntilUp,
	}
}

// prependDrainAndSafetyCheck repeats the drain and the safety gate of p right before each effect:
// the run may have been interrupted, or its operation may have returned the host to service.
func prependDrainAndSafetyCheck(p *lifecycle.Plan, steps []lifecycle.Step) []lifecycle.Step {
	guards := slices.DeleteFunc(slices.Clone(p.Steps), func(s lifecycle.Step) bool {
		return s.ID != drainStep && s.ID != safeToStopStep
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
				if err := runStepUnlessDone(ctx, guard); err != nil {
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

func runStepUnlessDone(ctx context.Context, s lifecycle.Step) error {
	if s.Done != nil {
		if done, err := s.Done(ctx); done || err != nil {
			return err
		}
	}
	if s.Precondition != nil {
		if err := s.Precondition(ctx); err != nil {
			return err
		}
	}
	return s.Do(ctx)
}

func indexOfStep(p *lifecycle.Plan, step string) int {
	return slices.IndexFunc(p.Steps, func(s lifecycle.Step) bool { return s.ID == step })
}
