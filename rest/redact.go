package rest

import (
	"encoding/json"
	"slices"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// redactJob removes what the caller may not see from a job. The query strings of download URLs are
// hidden from everyone. Only administrators see the values that the server sets, parameters,
// metadata, and the specs of custom job kinds.
func redactJob(c *apiCall, status *job.Status) {
	isAdmin := c.Caller.hasScope(Admin)
	session, err := job.SpecOf[maintenance.Session](*status)
	isSession := err == nil
	switch {
	case isSession:
		status.Spec, _ = json.Marshal(redactSession(c, session)) // the session was read from JSON
	case !isAdmin && status.Kind != (crus.Spec{}).JobKind():
		status.Spec, _ = redactSpec(status.Kind, status.Spec)
	}
	if isAdmin {
		return
	}

	var kept []job.Advice
	for _, a := range status.Advice {
		isComplete := true
		if a.Spec != nil {
			a.Spec, isComplete = redactSpec(a.Kind, a.Spec)
		}
		if isComplete { // a job without its parameters would do something else
			kept = append(kept, a)
		}
	}
	status.Advice = kept
}

// redactSpec returns an [ncn.Spec] as a caller with the read scope may see it, or nil for any other
// kind. isComplete reports whether the only values removed are those that the server sets itself.
func redactSpec(kind string, text json.RawMessage) (_ json.RawMessage, isComplete bool) {
	spec, err := job.SpecOf[ncn.Spec](job.Status{Kind: kind, Spec: text})
	if err != nil {
		return nil, false
	}

	spec = withoutServerValues(spec)
	isComplete = true
	for _, uses := range [][]ncn.Use{spec.Actions, spec.Checks} {
		for i := range uses {
			isComplete = isComplete && len(uses[i].Params) == 0
			uses[i].Params = nil
		}
	}

	text, _ = json.Marshal(spec) // the spec was read from JSON
	return text, isComplete
}

func redactSession(c *apiCall, session maintenance.Session) maintenance.Session {
	session = session.Redacted()
	if c.Caller.hasScope(Admin) {
		return session
	}

	session.Metadata = nil
	session.Actions = slices.Clone(session.Actions)
	for i := range session.Actions {
		session.Actions[i].Metadata = nil
	}
	return session
}

// restoreHiddenQueries restores the query strings of download URLs that the caller sent back in
// redacted form, using the URLs of the stored session.
func restoreHiddenQueries(session, stored maintenance.Session) maintenance.Session {
	shown := slices.Clone(stored.Redacted().Download)
	session.Download = slices.Clone(session.Download)
	for i, url := range session.Download {
		if pos := slices.Index(shown, url); pos >= 0 {
			session.Download[i] = stored.Download[pos]
			shown[pos] = session.Download[i] // so that a repeated URL matches the next download
		}
	}
	return session
}
