package computemodel

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
)

// BOSSession is a session in the form of version 2 of the API, for HTTP servers. A BOSSession is a
// plain value.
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

// BOSComponent is BOS's record of a node. A BOSComponent is a plain value.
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
	c := st.c
	err = c.env.RunCall(ctx, simenv.Call{Op: OpBOSRead}, func(*simenv.Call) error {
		var ok bool
		verdict = cmp.Or(c.templateErrors[name], "Valid")
		if groups, ok = c.templates[name]; !ok {
			return lifecycle.NotFound.Errorf("Session template '%s' does not exist", name)
		}
		return nil
	})
	return groups, verdict, err
}

// CreateRebootSession creates a session that reboots nodes, for HTTP servers. An existing session
// of that name is a Conflict.
func (st Store) CreateRebootSession(ctx context.Context, name, template, limit string) (BOSSession, error) {
	c := st.c
	var s BOSSession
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
		b := &bosSession{BOSSession: BOSSession{Name: name, Operation: "reboot", Template: template, Limit: limit}}
		b.Status.Start, b.Status.Status = c.env.Now().UTC().Format(bosTimeFormat), "pending"
		c.sessions[name], s = b, b.BOSSession
		c.env.ScheduleAfter(max(0, c.bosStalledUntil.Sub(c.env.Now()))+c.env.ScaleByPace(bosPollInterval),
			func() { c.setUpBOSSession(b) })
		return nil
	})
	return s, err
}

// setUpBOSSession selects the session's nodes: those of the template that match the limit and are
// enabled in HSM.
func (c *Cluster) setUpBOSSession(b *bosSession) {
	if c.sessions[b.Name] != b { // deleted
		return
	}
	isWanted := map[string]bool{}
	for word := range strings.SplitSeq(b.Limit, ",") {
		for _, x := range append([]string{word}, c.groups[word]...) {
			isWanted[x] = true
		}
	}
	var xnames []string
	for _, label := range c.templates[b.Template] {
		for _, x := range c.groups[label] {
			n := c.byID[x]
			if n == nil || b.Limit != "" && !isWanted[x] || n.fault == disabledInHSM || n.bos.Session == b.Name {
				continue
			}
			xnames, b.nodes = append(xnames, x), append(b.nodes, n)
			n.bos = BOSComponent{ID: x, Enabled: true, Session: b.Name}
			n.bos.Status.Status = "stable" // until BOS begins with the node
		}
	}
	if len(xnames) == 0 {
		why := "No nodes were found to act upon."
		b.markComplete(c, &why)
		return
	}
	b.Components, b.Status.Status = strings.Join(xnames, ","), "running"
	for _, n := range b.nodes {
		c.env.ScheduleAfter(c.env.ScaleByPace(bosPollInterval), func() { n.rebootByBOS(b) })
	}
	c.env.ScheduleAfter(c.env.ScaleByPace(bosPollInterval), func() { c.completeSessionWhenNodesDone(b) })
}

// completeSessionWhenNodesDone ends a session when BOS has finished all its nodes.
func (c *Cluster) completeSessionWhenNodesDone(b *bosSession) {
	if slices.ContainsFunc(b.nodes, func(n *computeNode) bool { return n.bos.Session == b.Name && n.bos.Enabled }) {
		c.env.ScheduleAfter(c.env.ScaleByPace(bosPollInterval), func() { c.completeSessionWhenNodesDone(b) })
		return
	}
	b.markComplete(c, nil)
}

func (b *bosSession) markComplete(c *Cluster, why *string) {
	at := c.env.Now().UTC().Format(bosTimeFormat)
	b.Status.Status, b.Status.End, b.Status.Error = "complete", &at, why
}

// rebootByBOS simulates BOS's reboot of one node.
func (n *computeNode) rebootByBOS(b *bosSession) {
	if n.bos.Session != b.Name || !n.bos.Enabled {
		return
	}
	ours := func(f func()) func() {
		return func() {
			if n.bos.Session == b.Name && n.bos.Enabled {
				f()
			}
		}
	}
	tell := func(phase, status string) { n.bos.Status.Phase, n.bos.Status.Status = phase, status }
	end := func(status, why string) {
		n.bos.Enabled, n.bos.Error = false, why
		tell("", status)
	}
	cfg := n.c.cfg
	tell("powering_off", "power_off_gracefully_called")
	if n.fault == memcompute.IgnoresReboot {
		n.c.env.ScheduleAfter(cfg.POST+n.bootTime, ours(func() { end("stable", "") }))
		return
	}
	n.c.env.ScheduleAfter(n.c.env.ScaleByPace(computeShutdown), func() {
		n.shutDownAndKillJob() // a shutdown cannot be canceled
		if n.bos.Session != b.Name || !n.bos.Enabled {
			return
		}
		life := n.life
		tell("powering_on", "power_on_called")
		if n.fault == memcompute.NeverBoots {
			n.c.env.ScheduleAfter(n.c.env.ScaleByPace(bosRetryLimit), ours(func() {
				end("failed",
					"The retry limit has been hit for this component, but no services have reported specific errors")
			}))
			return
		}
		n.c.env.ScheduleAfter(cfg.POST, func() {
			kernel := n.c.env.EventTime()
			n.c.env.ScheduleAfter(n.bootTime, func() {
				if n.life != life {
					return
				}
				n.image = b.Template
				n.finishBoot(kernel)
				tell("configuring", "configuring")
				n.c.env.ScheduleAfter(n.c.env.ScaleByPace(computeConfigureTime), ours(func() {
					if n.fault == memcompute.NotConfigured {
						end("failed", "cfs configuration failed")
						return
					}
					end("stable", "")
				}))
			})
		})
	})
}

// ListBootSessions returns all sessions, by name, for HTTP servers.
func (st Store) ListBootSessions(ctx context.Context) (all []BOSSession, err error) {
	c := st.c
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
	c := st.c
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
	c := st.c
	err = c.env.RunCall(ctx, simenv.Call{Op: OpBOSRead}, func(*simenv.Call) error {
		for _, x := range xnames {
			if n := c.byID[x]; n != nil {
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
	c := st.c
	return c.env.RunCall(ctx, simenv.Call{Op: OpBOSChange, Writes: true, Detail: xname}, func(*simenv.Call) error {
		n := c.byID[xname]
		if n == nil {
			return c.unknownNodeError(xname)
		}
		n.bos.Enabled, n.bos.Error = false, why
		return nil
	})
}

// BOS returns the client that fakes.Cluster.BOS describes.
func (c *Cluster) BOS() crus.Boot { return bosClient{c} }

type bosClient struct{ c *Cluster }

// Traits implements [crus.Boot].
func (bosClient) Traits() crus.BootTraits { return crus.BootTraits{PowersOn: true, Queues: true} }

// CheckCanBoot implements [crus.Boot].
func (c bosClient) CheckCanBoot(ctx context.Context, template string, xnames []string) error {
	groups, verdict, err := c.c.Store().TemplateGroupsAndValidity(ctx, template)
	if err != nil {
		return err
	}
	if verdict != "Valid" {
		return lifecycle.Invalid.Errorf("%s", verdict)
	}
	covered := map[string]bool{}
	for _, label := range groups {
		for _, x := range c.c.Admin().GroupMembers(label) {
			covered[x] = true
		}
	}
	if missing := slices.DeleteFunc(slices.Clone(xnames), func(x string) bool { return covered[x] }); len(missing) > 0 {
		return lifecycle.Invalid.Errorf("%w", &crus.UncoveredError{Template: template, Nodes: missing, Groups: groups})
	}
	return nil
}

// Start implements [crus.Boot].
func (c bosClient) Start(ctx context.Context, id, template string, xnames []string) error {
	if len(xnames) == 0 {
		return lifecycle.Invalid.Errorf("no nodes are selected")
	}
	_, err := c.c.Store().CreateRebootSession(ctx, id+"-"+stableid.UUID(xnames)[:8], template,
		strings.Join(xnames, ","))
	if lifecycle.KindOf(err) == lifecycle.Conflict {
		return nil
	}
	return err
}

// findBOSSession returns the session of a request that has the node in its limit, or nil.
func (c *Cluster) findBOSSession(id, xname string) *bosSession {
	for name, b := range c.sessions {
		if strings.HasPrefix(name, id+"-") && strings.Contains(","+b.Limit+",", ","+xname+",") {
			return b
		}
	}
	return nil
}

// Status implements [crus.Boot].
func (c bosClient) Status(ctx context.Context, id string, xnames []string) ([]crus.BootStatus, error) {
	all := make([]crus.BootStatus, len(xnames))
	return all, c.c.env.RunCall(ctx, simenv.Call{Op: OpBOSRead}, func(*simenv.Call) error {
		for i, x := range xnames {
			all[i].State, all[i].Message = c.c.bootStatus(id, cmp.Or(c.c.byID[x], &computeNode{xname: x}))
		}
		return nil
	})
}

func (c *Cluster) bootStatus(id string, n *computeNode) (crus.BootState, string) {
	switch {
	case !strings.HasPrefix(n.bos.Session, id+"-"):
	case n.bos.Enabled:
		return crus.BootRunning, n.bos.Status.Status
	case n.bos.Error == "":
		return crus.BootDone, ""
	default:
		return crus.BootFailed, n.bos.Error
	}
	switch b := c.findBOSSession(id, n.xname); {
	case b == nil:
		return crus.BootNone, "no session"
	case b.Status.Status == "pending":
		return crus.BootRunning, "pending"
	case slices.Contains(b.nodes, n):
		return crus.BootFailed, "taken over by " + n.bos.Session
	}
	return crus.BootSkipped, "left out"
}

// Cancel implements [crus.Boot].
func (c bosClient) Cancel(ctx context.Context, id string, xnames []string) error {
	return c.c.env.RunCall(ctx, simenv.Call{Op: OpBOSChange, Writes: true}, func(*simenv.Call) error {
		for _, x := range xnames {
			if b := c.c.findBOSSession(id, x); b != nil && b.Status.Status == "pending" {
				delete(c.c.sessions, b.Name)
			}
			if n := c.c.byID[x]; n != nil && n.bos.Enabled && strings.HasPrefix(n.bos.Session, id+"-") {
				n.bos.Enabled, n.bos.Error = false, "the reboot was withdrawn"
			}
		}
		return nil
	})
}
