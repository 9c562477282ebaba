package maintenance

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// typeOfPhase returns the Fenix action type for a phase.
func typeOfPhase(phase ncn.Phase) string {
	switch phase {
	case ncn.BeforeJob:
		return ActionPre
	case ncn.AfterJob:
		return ActionPost
	default:
		return ActionHost
	}
}

// phaseOfType returns the phase of a plug-in from an archive.
func phaseOfType(kind string) ncn.Phase {
	switch kind {
	case ActionPre:
		return ncn.BeforeJob
	case ActionPost:
		return ncn.AfterJob
	default:
		return ncn.Drained
	}
}

// findAction returns the site's action that a session names as a plug-in.
func (c Config) findAction(plugin string) (ncn.Action, bool) {
	i := slices.IndexFunc(c.Site.Actions, func(a ncn.Action) bool { return a.Name == plugin })
	if i < 0 {
		return ncn.Action{}, false
	}
	return c.Site.Actions[i], true
}

// toSpec translates a session whose hosts are the given nodes.
func (c Config) toSpec(m Session, nodes []lifecycle.Node) ncn.Spec {
	spec, isRegistered := c.Workflows[m.Workflow]
	if !isRegistered {
		spec = ncn.Spec{Op: ncn.OpMaintain}
	}
	spec.Hosts = m.Hosts
	spec.Policy.NotBefore = m.StartAt.Time
	if !slices.ContainsFunc(nodes, func(n lifecycle.Node) bool { return n.Role == lifecycle.Master }) {
		spec.Policy.MaxConcurrent = c.MaxConcurrent
	}
	spec.Actions = slices.Clone(spec.Actions)
	for _, kind := range []string{ActionPre, ActionHost, ActionPost} {
		for _, a := range m.actionsOfType(kind) {
			use := ncn.Use{Name: a.Plugin, Params: a.Metadata}
			if _, isKnown := c.findAction(a.Plugin); !isKnown {
				use.Name = a.nameInArchive()
			}
			spec.Actions = append(spec.Actions, use)
		}
	}
	return spec
}

// sessionRun is this process's state for one session.
type sessionRun struct {
	Config
	ID      string // empty until the session is submitted
	Session Session
	local   *downloadState
}

// siteForSession returns a copy of the site whose actions receive the session's metadata and
// downloads. The copy also includes the download action and the plug-ins from archives.
func (c Config) siteForSession(id string, m Session) *ncn.Site {
	if c.Site == nil {
		return nil
	}
	t := sessionRun{c, id, m, &downloadState{fetching: make(chan struct{}, 1)}}
	site := *c.Site
	site.Actions = nil
	if len(m.Download) > 0 && c.Source != nil {
		site.Actions = append(site.Actions, t.downloadAction())
	}
	for _, a := range slices.Concat(c.Site.Actions, t.archiveActions()) {
		if a.Do != nil {
			a.Do = sessionWork{t, a.Do}
		}
		site.Actions = append(site.Actions, a)
	}
	return &site
}

// sessionWork wraps an action's work for use in a session.
type sessionWork struct {
	run sessionRun
	own ncn.Work
}

func (w sessionWork) completeTask(t ncn.Task) ncn.Task {
	t.Metadata = w.run.Session.Metadata
	if len(w.run.Session.Download) > 0 {
		t.Dir = w.run.sessionDir(w.run.ID)
	}
	return t
}

// Plan fetches any missing downloads before planning the action. If the session's download step has
// not run yet, it sets ChangesFirst instead.
func (w sessionWork) Plan(ctx context.Context, t ncn.Task) (json.RawMessage, error) {
	if len(w.run.Session.Download) > 0 {
		recorded, err := w.run.readRecordedChecksums(ctx)
		if err == nil && len(recorded) > 0 {
			err = w.run.fetchMissingDownloads(ctx)
		}
		if err != nil {
			return nil, err
		}
		t.ChangesFirst = t.ChangesFirst || len(recorded) == 0
	}
	return w.own.Plan(ctx, w.completeTask(t))
}

// Steps wraps each step so that it first fetches any downloads that this controller is missing.
func (w sessionWork) Steps(t ncn.Task, facts json.RawMessage) (steps, final []lifecycle.Step) {
	steps, final = w.own.Steps(w.completeTask(t), facts)
	steps, final = slices.Clone(steps), slices.Clone(final)
	for _, list := range [][]lifecycle.Step{steps, final} {
		for i, s := range list {
			if len(w.run.Session.Download) > 0 && s.Do != nil {
				list[i] = w.run.wrapStepToFetchDownloads(s)
			}
		}
	}
	return steps, final
}
