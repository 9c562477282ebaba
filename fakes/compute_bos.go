package fakes

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/internal/stableid"
)

// Operations on the boot orchestration service. Call.Host is empty, because each operation is for many nodes.
const (
	BOSRead   Op = "bos.read"
	BOSStart  Op = "bos.start"
	BOSChange Op = "bos.change" // deletes a session, or disables a component
)

// BOSSession is a session in the form of version 2 of the API, for HTTP servers. A BOSSession is a plain value.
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

// BootTemplate returns the groups of a session template, and "Valid" or the reason why it is invalid, for HTTP servers. An unknown template is NotFound.
func (c *Cluster) BootTemplate(ctx context.Context, name string) (groups []string, verdict string, err error) {
	err = c.runCall(ctx, Call{Op: BOSRead}, func(*Call) error {
		var ok bool
		verdict = cmp.Or(c.compute.templateErrors[name], "Valid")
		if groups, ok = c.compute.templates[name]; !ok {
			return lifecycle.OpErrorf(lifecycle.NotFound, "fakes.BOS", "Session template '%s' does not exist", name)
		}
		return nil
	})
	return groups, verdict, err
}

// StartBoot creates a session that reboots nodes, for HTTP servers. An existing session of that name is a Conflict.
func (c *Cluster) StartBoot(ctx context.Context, name, template, limit string) (BOSSession, error) {
	var s BOSSession
	err := c.runCall(ctx, Call{Op: BOSStart, Writes: true, Detail: name}, func(*Call) error {
		w := c.compute
		if _, ok := w.templates[template]; !ok {
			return lifecycle.OpErrorf(lifecycle.Invalid, "fakes.BOS", "Session Template Name invalid: %s", template)
		}
		if why := w.templateErrors[template]; why != "" {
			return lifecycle.Invalid.Errorf("%s", why)
		}
		if w.sessions[name] != nil {
			return lifecycle.OpErrorf(lifecycle.Conflict, "fakes.BOS", "Session '%s' already exists", name)
		}
		b := &bosSession{BOSSession: BOSSession{Name: name, Operation: "reboot", Template: template, Limit: limit}}
		b.Status.Start, b.Status.Status = c.clock.Now().UTC().Format(bosTimeFormat), "pending"
		w.sessions[name], s = b, b.BOSSession
		c.clock.ScheduleAfter(max(0, w.bosStalledUntil.Sub(c.clock.Now()))+c.clock.ScaleByPace(bosPollInterval), func() { c.setUpBOSSession(b) })
		return nil
	})
	return s, err
}

// setUpBOSSession selects the session's nodes: those of the template that match the limit and are enabled in HSM.
func (c *Cluster) setUpBOSSession(b *bosSession) {
	w := c.compute
	if w.sessions[b.Name] != b { // deleted
		return
	}
	isWanted := map[string]bool{}
	for word := range strings.SplitSeq(b.Limit, ",") {
		for _, x := range append([]string{word}, w.groups[word]...) {
			isWanted[x] = true
		}
	}
	var xnames []string
	for _, label := range w.templates[b.Template] {
		for _, x := range w.groups[label] {
			n := w.byID[x]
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
		c.clock.ScheduleAfter(c.clock.ScaleByPace(bosPollInterval), func() { n.rebootByBOS(b) })
	}
	c.clock.ScheduleAfter(c.clock.ScaleByPace(bosPollInterval), func() { c.pollBOSSession(b) })
}

// pollBOSSession ends a session when BOS has finished all its nodes.
func (c *Cluster) pollBOSSession(b *bosSession) {
	if slices.ContainsFunc(b.nodes, func(n *computeNode) bool { return n.bos.Session == b.Name && n.bos.Enabled }) {
		c.clock.ScheduleAfter(c.clock.ScaleByPace(bosPollInterval), func() { c.pollBOSSession(b) })
		return
	}
	b.markComplete(c, nil)
}

func (b *bosSession) markComplete(c *Cluster, why *string) {
	at := c.clock.Now().UTC().Format(bosTimeFormat)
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
	layout := n.c.layout
	tell("powering_off", "power_off_gracefully_called")
	if n.fault == IgnoresReboot {
		n.c.clock.ScheduleAfter(layout.POST+n.bootTime, ours(func() { end("stable", "") }))
		return
	}
	n.c.clock.ScheduleAfter(n.c.clock.ScaleByPace(computeShutdown), func() {
		n.stopSystem() // a shutdown cannot be canceled
		if n.bos.Session != b.Name || !n.bos.Enabled {
			return
		}
		boots := n.boots
		tell("powering_on", "power_on_called")
		if n.fault == NeverBoots {
			n.c.clock.ScheduleAfter(n.c.clock.ScaleByPace(bosRetryLimit), ours(func() {
				end("failed", "The retry limit has been hit for this component, but no services have reported specific errors")
			}))
			return
		}
		n.c.clock.ScheduleAfter(layout.POST, func() {
			kernel := n.c.clock.EventTime()
			n.c.clock.ScheduleAfter(n.bootTime, func() {
				if n.boots != boots {
					return
				}
				n.image = b.Template
				n.finishBoot(kernel)
				tell("configuring", "configuring")
				n.c.clock.ScheduleAfter(n.c.clock.ScaleByPace(computeConfigureTime), ours(func() {
					if n.fault == NotConfigured {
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
func (c *Cluster) ListBootSessions(ctx context.Context) (all []BOSSession, err error) {
	err = c.runCall(ctx, Call{Op: BOSRead}, func(*Call) error {
		for _, name := range slices.Sorted(maps.Keys(c.compute.sessions)) {
			all = append(all, c.compute.sessions[name].BOSSession)
		}
		return nil
	})
	return all, err
}

// DeleteBootSession removes the record of a session. BOS goes on with the nodes that it has begun
// (delete_v2_session in src/bos/server/controllers/v2/sessions.py).
func (c *Cluster) DeleteBootSession(ctx context.Context, name string) error {
	return c.runCall(ctx, Call{Op: BOSChange, Writes: true, Detail: name}, func(*Call) error {
		if c.compute.sessions[name] == nil {
			return lifecycle.NotFound.Errorf("Session '%s' does not exist", name)
		}
		delete(c.compute.sessions, name)
		return nil
	})
}

// BootComponents returns BOS's records of the nodes, for HTTP servers. Unknown xnames are left out.
func (c *Cluster) BootComponents(ctx context.Context, xnames []string) (all []BOSComponent, err error) {
	err = c.runCall(ctx, Call{Op: BOSRead}, func(*Call) error {
		for _, x := range xnames {
			if n := c.compute.byID[x]; n != nil {
				all = append(all, n.bos)
			}
		}
		return nil
	})
	return all, err
}

// DisableBootComponent stops BOS's work on a node, and sets the component's error to why, for HTTP servers. An unknown xname is NotFound.
func (c *Cluster) DisableBootComponent(ctx context.Context, xname, why string) error {
	return c.runCall(ctx, Call{Op: BOSChange, Writes: true, Detail: xname}, func(*Call) error {
		n := c.compute.byID[xname]
		if n == nil {
			return c.compute.unknownNodeError(xname)
		}
		n.bos.Enabled, n.bos.Error = false, why
		return nil
	})
}

// BOS returns the cluster's boot orchestration service, which is safe for concurrent use. A reboot takes the times in [Layout],
// and up to a minute more until BOS notices the end.
func (c *Cluster) BOS() crus.Boot { return bosClient{c} }

type bosClient struct{ c *Cluster }

// Check implements [crus.Boot].
func (f bosClient) Check(ctx context.Context, template string, xnames []string) error {
	groups, verdict, err := f.c.BootTemplate(ctx, template)
	if err != nil {
		return err
	}
	if verdict != "Valid" {
		return lifecycle.Invalid.Errorf("%s", verdict)
	}
	covered := map[string]bool{}
	for _, label := range groups {
		for _, x := range f.c.Compute().Group(label) {
			covered[x] = true
		}
	}
	if i := slices.IndexFunc(xnames, func(x string) bool { return !covered[x] }); i >= 0 {
		return lifecycle.Invalid.Errorf("the template %s does not cover %s", template, xnames[i])
	}
	return nil
}

// Start implements [crus.Boot].
func (f bosClient) Start(ctx context.Context, id, template string, xnames []string) error {
	if len(xnames) == 0 {
		return lifecycle.OpErrorf(lifecycle.Invalid, "fakes.BOS", "no nodes are selected")
	}
	_, err := f.c.StartBoot(ctx, id+"-"+stableid.UUID(xnames)[:8], template, strings.Join(xnames, ","))
	if lifecycle.KindOf(err) == lifecycle.Conflict {
		return nil
	}
	return err
}

// findBOSSession returns the session of a request that has the node in its limit, or nil.
func (w *computeState) findBOSSession(id, xname string) *bosSession {
	for name, b := range w.sessions {
		if strings.HasPrefix(name, id+"-") && strings.Contains(","+b.Limit+",", ","+xname+",") {
			return b
		}
	}
	return nil
}

// Status implements [crus.Boot].
func (f bosClient) Status(ctx context.Context, id string, xnames []string) ([]crus.BootStatus, error) {
	all := make([]crus.BootStatus, len(xnames))
	return all, f.c.runCall(ctx, Call{Op: BOSRead}, func(*Call) error {
		for i, x := range xnames {
			all[i].State, all[i].Message = f.c.compute.bootStatus(id, cmp.Or(f.c.compute.byID[x], &computeNode{xname: x}))
		}
		return nil
	})
}

func (w *computeState) bootStatus(id string, n *computeNode) (crus.BootState, string) {
	switch {
	case !strings.HasPrefix(n.bos.Session, id+"-"):
	case n.bos.Enabled:
		return crus.BootRunning, n.bos.Status.Status
	case n.bos.Error == "":
		return crus.BootDone, ""
	default:
		return crus.BootFailed, n.bos.Error
	}
	switch b := w.findBOSSession(id, n.xname); {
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
func (f bosClient) Cancel(ctx context.Context, id string, xnames []string) error {
	return f.c.runCall(ctx, Call{Op: BOSChange, Writes: true}, func(*Call) error {
		w := f.c.compute
		for _, x := range xnames {
			if b := w.findBOSSession(id, x); b != nil && b.Status.Status == "pending" {
				delete(w.sessions, b.Name)
			}
			if n := w.byID[x]; n != nil && n.bos.Enabled && strings.HasPrefix(n.bos.Session, id+"-") {
				n.bos.Enabled, n.bos.Error = false, "the reboot was withdrawn"
			}
		}
		return nil
	})
}
