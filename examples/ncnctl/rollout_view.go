package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// rolloutView is the state of a rollout, in the form that the commands print.
type rolloutView struct {
	Cluster  string          `json:"cluster"`
	Rollout  string          `json:"rollout"`
	Kind     string          `json:"kind,omitempty"`
	State    lifecycle.State `json:"state"`
	Actor    string          `json:"actor,omitempty"`
	Began    time.Time       `json:"began"`
	Last     time.Time       `json:"last"` // of the rollout's last record
	Message  string          `json:"message,omitempty"`
	Paused   string          `json:"paused,omitempty"`   // by whom and why
	Canceled string          `json:"canceled,omitempty"` // by whom and why
	Halted   string          `json:"halted,omitempty"`   // why
	Asked    []asked         `json:"asked"`              // of it, oldest first
	Waits    []string        `json:"waits"`              // what keeps hosts from being begun
	Ready    []string        `json:"ready"`              // hosts that nothing keeps from it
	Policy   rollout.Policy  `json:"policy"`
	Counts   counts          `json:"counts"`
	Hosts    []rolloutHost   `json:"hosts"`

	job  rollout.Job
	more []string // lines that are drawn below the hosts under way
}

// asked is a request to the rollout.
type asked lifecycle.Request

func (r asked) String() string {
	return strings.TrimSuffix(fmt.Sprintf("%s by %s at %s: %s", r.Action, cmp.Or(r.Actor, "somebody"), stamp(r.Time), r.Because), ": ")
}

// counts has the numbers of hosts by their states.
type counts struct {
	Hosts   int `json:"hosts"`
	Done    int `json:"done"`
	Failed  int `json:"failed"`
	Skipped int `json:"skipped"`
	Open    int `json:"open"`
	Waiting int `json:"waiting"`
}

// rolloutHost is the state of one host of a rollout.
type rolloutHost struct {
	plannedHost
	Run     string     `json:"run,omitempty"`
	Tries   int        `json:"tries"` // how many times it was begun or retried
	Done    int        `json:"done"`  // steps
	Total   int        `json:"total"` // steps
	Seconds float64    `json:"seconds"`
	State   string     `json:"state"` // waits, held, out, open, done, skipped, or how its run failed
	What    string     `json:"what,omitempty"`
	Steps   []stepView `json:"steps,omitempty"` // those that were begun
	ended   bool
}

// stepView is the state of one step of a host's run.
type stepView struct {
	Step  string    `json:"step"`
	State string    `json:"state"` // begun, or its outcome
	Tries int       `json:"tries"`
	Began time.Time `json:"began"` // the last try
	Last  time.Time `json:"last"`
	What  string    `json:"what,omitempty"` // the last error, or what the step does
}

// stepsOf returns the steps that were begun.
func stepsOf(status lifecycle.Status, records []lifecycle.Record) (steps []stepView) {
	for _, step := range status.Steps {
		one := stepView{Step: step.ID, State: cmp.Or(string(step.Outcome), "waits"), Last: step.Time, What: cmp.Or(step.Message, step.Summary)}
		if step.Begun {
			one.State = "begun"
		}
		intent := false
		for _, rec := range records {
			if rec.Step != step.ID {
				continue
			}
			if !intent { // a step that only reads has no intent
				one.Tries++
				one.Began = rec.Time
			}
			intent = rec.Type == lifecycle.RecordIntent
		}
		if one.Tries > 0 {
			steps = append(steps, one)
		}
	}
	return steps
}

// viewRollout reads the state of a rollout. For hosts that had ended in the view before, viewRollout takes the state from that
// view. before may be nil.
func viewRollout(ctx context.Context, s *site.Site, id string, before *rolloutView) (*rolloutView, error) {
	status, err := (&rollout.Jobs{Journal: s.Journal}).Get(ctx, id)
	if err != nil {
		return nil, err
	}
	policy, state := status.Policy, status.Hosts
	v := &rolloutView{
		Cluster: s.File.Cluster, Rollout: id, Kind: status.Job.Kind, State: status.State, Actor: status.Actor, Began: status.Began, Last: status.Last,
		Message: status.Message, Paused: state.Paused, Canceled: state.Canceled, Halted: state.Halted, Policy: policy,
		Asked: []asked{}, Waits: []string{}, Ready: []string{}, job: status.Job,
	}
	requests, err := lifecycle.Signals(ctx, s.Journal, id)
	if err != nil {
		return nil, err
	}
	for _, r := range requests {
		v.Asked = append(v.Asked, asked(r))
	}
	if v.State == lifecycle.Open {
		r, err := s.Jobs().Make(ctx, status.Job)
		if err != nil { // another program's
			r = &rollout.Rollout{Out: s.NCN.Out}
		}
		r.ID = id
		r.LookOut(ctx, &state)
		state.Healthy = len(state.Hosts) // there is no gate
		d := rollout.Decide(policy, state, time.Now())
		v.Ready = append(v.Ready, d.Start...)
		for _, b := range d.Why {
			v.Waits = append(v.Waits, b.String())
		}
	}
	return v, v.addHosts(ctx, s, state, before)
}

func (v *rolloutView) addHosts(ctx context.Context, s *site.Site, state rollout.State, before *rolloutView) error {
	r := &rollout.Rollout{Policy: v.Policy}
	groups := map[string]string{}
	for _, h := range state.Hosts {
		r.Hosts = append(r.Hosts, h.Host)
		groups[h.Host] = h.Group
	}
	r.Group = func(host string) string { return groups[host] }
	slots, err := order(r)
	if err != nil {
		return err
	}
	for i, h := range state.Hosts {
		name := strings.TrimSuffix(h.Host, "."+v.Rollout) // the pre and post actions of a maintenance session
		one := rolloutHost{plannedHost: plannedHost{name, h.Group, slots[i].Wave}}
		if was := before.host(name); was.ended && was.Tries == h.Attempts {
			one = was
		} else if err := one.look(ctx, s, v.Rollout, h); err != nil {
			return err
		}
		v.Hosts = append(v.Hosts, one)
		v.Counts.add(h)
	}
	return nil
}

// host returns the state of a host; the zero rolloutHost if v is nil or lacks the host.
func (v *rolloutView) host(name string) rolloutHost {
	if v != nil {
		for _, h := range v.Hosts {
			if h.Node == name {
				return h
			}
		}
	}
	return rolloutHost{}
}

func (c *counts) add(h rollout.HostState) {
	c.Hosts++
	switch {
	case h.Outcome == lifecycle.OutcomeFailed:
		c.Failed++
	case h.Outcome == lifecycle.OutcomeSkipped:
		c.Skipped++
	case h.Outcome != "":
		c.Done++
	case !h.Started.IsZero():
		c.Open++
	default:
		c.Waiting++
	}
}

func (c counts) String() string {
	var parts []string
	for _, one := range []struct {
		n    int
		what string
	}{{c.Done, "done"}, {c.Failed, "failed"}, {c.Skipped, "skipped"}, {c.Open, "open"}, {c.Waiting, "waiting"}} {
		if one.n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", one.n, one.what))
		}
	}
	return fmt.Sprintf("%d hosts: %s", c.Hosts, strings.Join(parts, ", "))
}

// look reads the state of a host.
func (o *rolloutHost) look(ctx context.Context, s *site.Site, id string, h rollout.HostState) error {
	o.State, o.What, o.Tries, o.ended = string(h.Outcome), h.Message, h.Attempts, h.Outcome != ""
	switch {
	case h.Outcome != "":
	case !h.Started.IsZero():
		o.State = string(lifecycle.Open)
	case h.Held != "":
		o.State, o.What = "held", h.Held
	case h.Out != nil && h.Out.By != "":
		o.State, o.What = "out", strings.TrimSpace(h.Out.Why+" by "+h.Out.By)
	default:
		o.State = "waits"
	}
	if h.Started.IsZero() {
		return nil
	}
	records, err := s.Journal.Records(ctx, rollout.RunID(id, h.Host))
	if errors.Is(err, lifecycle.NotFound) {
		if !o.ended {
			o.What = "is being planned"
			open, _ := site.OpenRuns(ctx, s.Journal, nil)
			for _, other := range open {
				if other.Target == h.Host && !other.ReadOnly {
					o.What = "waits until run " + other.Run + " leaves the node"
				}
			}
		}
		return nil
	}
	if err != nil {
		return err
	}
	status := lifecycle.Summarize(records)
	o.Steps = stepsOf(status, records)
	o.Run, o.Seconds = status.Run, status.Last.Sub(status.Began).Seconds()
	o.Done, o.Total = count(status)
	switch {
	case !o.ended:
		o.What = at(status)
	case h.Outcome == lifecycle.OutcomeFailed && status.State != lifecycle.Done && status.State != lifecycle.Open:
		o.State = string(status.State)
		o.What = cmp.Or(status.Message, o.What)
		if status.State == lifecycle.Failed {
			o.What = cmp.Or(failedAt(status), o.What)
		}
	}
	return nil
}

// failedAt returns the first step that failed, with the reason, or "" when no step failed.
func failedAt(s lifecycle.Status) string {
	for _, step := range s.Steps {
		if step.Outcome == lifecycle.OutcomeFailed {
			return step.ID + ": " + step.Message
		}
	}
	return ""
}

// at returns the step that an open run is at.
func at(s lifecycle.Status) string {
	for _, step := range s.Steps {
		if !finished(step) {
			return step.ID + ": " + step.Summary
		}
	}
	return ""
}

// show prints the view for people.
func (v *rolloutView) show(a *app) error {
	if a.Output != "table" {
		return a.data(v)
	}
	line := func(head, text string) {
		if text != "" {
			fmt.Fprintf(a.stdout, "%s: %s\n", head, clean(text))
		}
	}
	line("Rollout "+clean(v.Rollout), fmt.Sprintf("%s, for %s", v.State, cmp.Or(v.Actor, "-")))
	line("Began", fmt.Sprintf("%s, last record %s", stamp(v.Began), stamp(v.Last)))
	fmt.Fprintln(a.stdout, v.Counts)
	line("Paused", v.Paused)
	line("Canceled", v.Canceled)
	line("Halted", v.Halted)
	for _, r := range v.Asked {
		line("Requested", r.String())
	}
	for _, w := range v.Waits {
		line("No new host starts", w)
	}
	if len(v.Ready) > 0 {
		line("Ready to start", strings.Join(v.Ready, ", ")+"; if they do not start, no process runs the rollout")
	}
	fmt.Fprintln(a.stdout)
	rows := [][]string{{"NODE", "GROUP", "WAVE", "STATE", "TRIES", "STEPS", "TIME", "WHAT"}}
	for _, h := range v.Hosts {
		rows = append(rows, h.row())
	}
	table(a.stdout, rows, a.states)
	v.showSteps(a)
	return nil
}

// showSteps prints the steps that are under way, that failed, or that took more than one try.
func (v *rolloutView) showSteps(a *app) {
	rows := [][]string{{"NODE", "STEP", "STATE", "TRIES", "BEGAN", "WHAT"}}
	for _, h := range v.Hosts {
		for _, s := range h.Steps {
			if s.Tries > 1 || s.State == "begun" || s.State == string(lifecycle.OutcomeFailed) {
				rows = append(rows, []string{h.Node, s.Step, s.State, strconv.Itoa(s.Tries), stamp(s.Began), s.What})
			}
		}
	}
	if len(rows) > 1 {
		fmt.Fprintln(a.stdout)
		table(a.stdout, rows, a.states)
	}
}

func (o rolloutHost) row() []string {
	steps, time1 := "-", "-"
	if o.Run != "" {
		steps, time1 = fmt.Sprintf("%d/%d", o.Done, o.Total), took(time.Duration(o.Seconds*float64(time.Second)))
	}
	return []string{o.Node, cmp.Or(o.Group, "-"), strconv.Itoa(o.Wave), o.State, strconv.Itoa(o.Tries), steps, time1, cmp.Or(o.What, "-")}
}

// endRollout prints the state of a rollout that has ended or stopped, and returns the error of the whole command.
func (a *app) endRollout(ctx context.Context, s *site.Site, id, what string, err error) error {
	v, lookErr := viewRollout(context.WithoutCancel(ctx), s, id, nil)
	switch {
	case id == "" || errors.Is(lookErr, lifecycle.NotFound): // it was not started
		return failed(what, err)
	case lookErr != nil:
		return failed(what, cmp.Or(err, lookErr))
	}
	if showErr := v.show(a); showErr != nil {
		return showErr
	}
	return v.failure(a, what, err)
}

// failure returns the error of a rollout, with the commands to type next and the exit code.
func (v *rolloutView) failure(a *app, what string, err error) error {
	if err == nil && v.Counts.Failed > 0 {
		err = lifecycle.Errorf(lifecycle.Internal, "ncnctl", "", "%d of %d hosts failed, as many as the policy accepts", v.Counts.Failed, v.Counts.Hosts)
	}
	if err == nil {
		return nil
	}
	f := &failure{what: what, err: err}
	if v.State == lifecycle.Open {
		f.next = append(f.next, a.command("rollout", "resume", v.Rollout))
	}
	for _, h := range v.Hosts {
		switch lifecycle.State(h.State) {
		case lifecycle.NeedsHuman, lifecycle.Undecided:
			f.code = exitPerson
		case lifecycle.Failed, lifecycle.Refused, lifecycle.CanceledBy:
		default:
			continue
		}
		if h.Run != "" && len(f.next) < 5 {
			f.next = append(f.next, a.command("explain", h.Run))
		}
	}
	if v.State != lifecycle.Open && v.State != lifecycle.Done {
		f.next = append(f.next, a.command("jobs", "retry", v.Rollout))
	}
	if len(f.next) == 0 {
		f.next = append(f.next, a.command("jobs", "show", v.Rollout))
	}
	if v.Counts.Done > 0 {
		f.code = exitPartly
	}
	return f
}
