package maintenance

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// sessionRun is this process's state for one session.
type sessionRun struct {
	Config
	ID      string // empty until the session is submitted
	Session Session
	local   *downloadState
}

// siteForSession returns a copy of the site whose actions receive the session's metadata and
// downloads. The copy also includes the download action and the plug-ins from archives.
func (c Config) siteForSession(id string, session Session) *ncn.Site {
	if c.Site == nil {
		return nil
	}

	run := sessionRun{Config: c, ID: id, Session: session, local: &downloadState{fetching: make(chan struct{}, 1)}}
	site := *c.Site
	site.Actions = nil
	if len(session.Download) > 0 && c.Source != nil {
		site.Actions = append(site.Actions, run.downloadAction())
	}
	for _, a := range slices.Concat(c.Site.Actions, run.archiveActions()) {
		if a.Do != nil {
			a.Do = sessionWork{run: run, inner: a.Do}
		}
		site.Actions = append(site.Actions, a)
	}
	return &site
}

// sessionWork wraps an action's work for use in a session.
type sessionWork struct {
	run   sessionRun
	inner ncn.Work
}

// completeTask adds the session's metadata and download directory to a task.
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
		if err != nil {
			return nil, err
		}
		if len(recorded) == 0 {
			t.ChangesFirst = true
		} else if err := w.run.fetchMissingDownloads(ctx); err != nil {
			return nil, err
		}
	}

	return w.inner.Plan(ctx, w.completeTask(t))
}

// Steps wraps each step so that it first fetches any downloads that this controller is missing.
func (w sessionWork) Steps(t ncn.Task, facts json.RawMessage) (steps, final []lifecycle.Step) {
	steps, final = w.inner.Steps(w.completeTask(t), facts)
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
