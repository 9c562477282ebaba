package computemodel

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
)

// BOSSession is a session as version 2 of the BOS API encodes it.
type BOSSession struct {
	Name       string `json:"name"`
	Operation  string `json:"operation"`
	Template   string `json:"template_name"`
	Limit      string `json:"limit"`
	Stage      bool   `json:"stage"`
	Components string `json:"components"` // xnames, after the session's setup
	Disabled   bool   `json:"include_disabled"`
	Status     struct {
		Start  string  `json:"start_time"`
		End    *string `json:"end_time"`
		Status string  `json:"status"` // pending, running, complete
		Error  *string `json:"error"`
	} `json:"status"`
}

// BOSComponent is BOS's record of a node, as the API encodes it.
type BOSComponent struct {
	ID      string `json:"id"`
	Enabled bool   `json:"enabled"` // BOS is working on the node
	Error   string `json:"error"`
	Session string `json:"session"` // the last session with this node
	Status  struct {
		Phase    string `json:"phase"`
		Status   string `json:"status"`
		Override string `json:"status_override"`
	} `json:"status"`
}

// bosSession is a session with the nodes that it has selected.
type bosSession struct {
	BOSSession
	nodes []*computeNode
}

// bosTimeFormat is BOS's format of times, without a time zone.
const bosTimeFormat = "2006-01-02T15:04:05"

// TemplateGroupsAndValidity returns the groups of a session template, and "Valid" or the reason why
// it is invalid, for HTTP servers. An unknown template is NotFound.
func (st Store) TemplateGroupsAndValidity(
	ctx context.Context, name string,
) (groups []string, verdict string, err error) {
	c := st.cluster
	err = c.env.RunCall(ctx, simenv.Call{Op: OpBOSRead}, func(*simenv.Call) error {
		verdict = cmp.Or(c.templateErrors[name], "Valid")

		var ok bool
		groups, ok = c.templates[name]
		if !ok {
			return lifecycle.NotFound.Errorf("Session template '%s' does not exist", name)
		}
		return nil
	})
	return groups, verdict, err
}

// CreateRebootSession creates a session that reboots nodes, for HTTP servers. An existing session
// of that name is a Conflict.
func (st Store) CreateRebootSession(ctx context.Context, name, template, limit string) (BOSSession, error) {
	c := st.cluster
	var created BOSSession
	err := c.env.RunCall(ctx, simenv.Call{Op: OpBOSStart, Writes: true, Detail: name}, func(*simenv.Call) error {
		if _, ok := c.templates[template]; !ok {
			return lifecycle.Invalid.Errorf("Session Template Name invalid: %s", template)
		}
		if why := c.templateErrors[template]; why != "" {
			return lifecycle.Invalid.Errorf("%s", why)
		}
		if c.sessions[name] != nil {
			return lifecycle.Conflict.Errorf("Session '%s' already exists", name)
		}

		session := &bosSession{
			BOSSession: BOSSession{Name: name, Operation: "reboot", Template: template, Limit: limit},
		}
		session.Status.Start = c.env.Now().UTC().Format(bosTimeFormat)
		session.Status.Status = "pending"
		c.sessions[name] = session
		created = session.BOSSession

		stall := max(0, c.bosStalledUntil.Sub(c.env.Now()))
		c.env.ScheduleAfter(stall+c.env.ScaleByPace(bosPollInterval), func() { c.startSession(session) })
		return nil
	})
	return created, err
}

// ListBootSessions returns all sessions, by name, for HTTP servers.
func (st Store) ListBootSessions(ctx context.Context) (all []BOSSession, err error) {
	c := st.cluster
	err = c.env.RunCall(ctx, simenv.Call{Op: OpBOSRead}, func(*simenv.Call) error {
		for _, name := range slices.Sorted(maps.Keys(c.sessions)) {
			all = append(all, c.sessions[name].BOSSession)
		}
		return nil
	})
	return all, err
}

// DeleteBootSession removes the record of a session. BOS continues with the nodes that it has begun
// (delete_v2_session in src/bos/server/controllers/v2/sessions.py).
func (st Store) DeleteBootSession(ctx context.Context, name string) error {
	c := st.cluster
	return c.env.RunCall(ctx, simenv.Call{Op: OpBOSChange, Writes: true, Detail: name}, func(*simenv.Call) error {
		if c.sessions[name] == nil {
			return lifecycle.NotFound.Errorf("Session '%s' does not exist", name)
		}
		delete(c.sessions, name)
		return nil
	})
}

// BootComponents returns BOS's records of the nodes, for HTTP servers. Unknown xnames are left out.
func (st Store) BootComponents(ctx context.Context, xnames []string) (all []BOSComponent, err error) {
	c := st.cluster
	err = c.env.RunCall(ctx, simenv.Call{Op: OpBOSRead}, func(*simenv.Call) error {
		for _, xname := range xnames {
			if n := c.byXName[xname]; n != nil {
				all = append(all, n.bos)
			}
		}
		return nil
	})
	return all, err
}

// DisableBootComponent stops BOS's work on a node, and sets the component's error to why, for HTTP
// servers. An unknown xname is NotFound.
func (st Store) DisableBootComponent(ctx context.Context, xname, why string) error {
	c := st.cluster
	return c.env.RunCall(ctx, simenv.Call{Op: OpBOSChange, Writes: true, Detail: xname}, func(*simenv.Call) error {
		n := c.byXName[xname]
		if n == nil {
			return c.unknownNodeError(xname)
		}
		n.bos.Enabled = false
		n.bos.Error = why
		return nil
	})
}
