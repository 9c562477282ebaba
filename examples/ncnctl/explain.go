package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

type explainCmd struct {
	What string `arg:"" help:"A run, a node (its latest run), a step such as backup, a kind of error such as precondition, or a state such as needs-human."`
}

// Run explains a word that this program prints, or the state of a run.
func (c *explainCmd) Run(ctx context.Context, a *app) error {
	if text, ok := glossary()[slug(strings.ToLower(c.What))]; ok {
		if a.Output != "table" {
			return a.data(map[string]string{"word": c.What, "meaning": text})
		}
		fmt.Fprintln(a.stdout, text)
		return nil
	}
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	records, err := find(ctx, s, c.What)
	if err != nil {
		return failed("explain "+c.What, err, a.command("status"))
	}
	e, err := a.explain(records, rolloutOf(ctx, s, lifecycle.Summarize(records)))
	if err != nil {
		return failed("explain "+c.What, err)
	}
	if a.Output != "table" {
		return a.data(e)
	}
	e.show(a)
	return nil
}

// find returns the records of the run with the ID what, or of the latest run of the node what.
// An open run that holds the node goes before later runs that only read.
func find(ctx context.Context, s *site.Site, what string) ([]lifecycle.Record, error) {
	records, err := s.Journal.Records(ctx, what)
	if !errors.Is(err, lifecycle.NotFound) && !errors.Is(err, lifecycle.Invalid) {
		return records, err
	}
	runs, err := s.Journal.Find(ctx, lifecycle.Query{Target: what})
	if err != nil {
		return nil, err
	}
	var found []lifecycle.Record
	for _, h := range runs {
		records, err := s.Journal.Records(ctx, h.Run)
		status := lifecycle.Summarize(records)
		if err != nil || status.Target != what {
			continue
		}
		if found == nil || !status.ReadOnly && status.State == lifecycle.Open {
			found = records
		}
		if !status.ReadOnly {
			break
		}
	}
	if found != nil {
		return found, nil
	}
	return nil, lifecycle.Errorf(lifecycle.NotFound, "ncnctl.explain", "", "%q is not a run, a node with a run, a step, a kind of error or a state", what)
}

// explanation says how far a run has come, in what state the node is, and what the user can do next.
type explanation struct {
	Run     string          `json:"run"`
	Kind    string          `json:"kind"`
	Node    string          `json:"node"`
	Actor   string          `json:"actor,omitempty"`
	State   lifecycle.State `json:"state"`
	Means   string          `json:"means"`
	Done    []string        `json:"done"`             // steps
	At      string          `json:"at,omitempty"`     // the step that an open run is at
	AtText  string          `json:"atText,omitempty"` // what that step does, and since when
	Failed  string          `json:"failed,omitempty"` // the step that failed
	Left    []string        `json:"left"`             // steps that were not done
	OnNode  []string        `json:"onNode,omitempty"` // what holds for the node by the records
	Message string          `json:"message,omitempty"`
	Next    []string        `json:"next"`
}

// explain returns the explanation of a run's records. in is the rollout that the run is part of, if any.
func (a *app) explain(records []lifecycle.Record, in lifecycle.Status) (explanation, error) {
	status := lifecycle.Summarize(records)
	e := explanation{
		Run: status.Run, Kind: status.Kind, Node: status.Target, Actor: status.Actor, State: status.State,
		Means: glossary()[string(status.State)], Message: status.Message, Done: []string{}, Left: []string{},
	}
	if records[0].Plan == nil {
		return e, lifecycle.Errorf(lifecycle.Internal, "ncnctl.explain", "", "the first record of run %s is no plan", status.Run)
	}
	var facts ncn.Facts
	_ = json.Unmarshal(records[0].Plan.Facts, &facts) // another program's plan has other facts
	for _, step := range status.Steps {
		e.take(step)
	}
	if lifecycle.IsJob(status.Kind) {
		e.takeHosts(status)
		var args struct{ Job rollout.Job }
		_ = json.Unmarshal(records[0].Plan.Args, &args)
		e.Next = a.afterRollout(status, args.Job.Kind)
		return e, nil
	}
	half := halfOf(status)
	e.OnNode = half.text(facts)
	e.Next = a.after(status, in, half, facts)
	return e, nil
}

// take adds a step to the explanation.
func (e *explanation) take(step lifecycle.StepStatus) {
	switch {
	case finished(step):
		e.Done = append(e.Done, step.ID)
		return
	case step.Outcome == lifecycle.OutcomeFailed:
		e.Failed = step.ID
		e.Message = cmp.Or(e.Message, step.Message)
	case e.At == "" && e.Failed == "" && e.State == lifecycle.Open:
		e.At, e.AtText = step.ID, step.Summary
		if step.Begun {
			e.AtText += fmt.Sprintf(" (begun %s; it may or may not have happened: resume looks before it acts)", stamp(step.Time))
		}
	}
	e.Left = append(e.Left, step.ID)
}

// takeHosts describes a rollout by its hosts: several can be under way.
func (e *explanation) takeHosts(rollout lifecycle.Status) {
	var all, begun []string
	for _, host := range rollout.Steps {
		all = append(all, host.ID)
		if host.Begun && rollout.State == lifecycle.Open {
			begun = append(begun, host.ID)
		}
	}
	e.Node, e.At, e.AtText = some(all), some(begun), ""
}

// half says which steps of a run were begun and done. The state of the node follows from them.
type half struct {
	begun map[string]bool // steps that were begun
	done  map[string]bool // and done
	is    map[string]bool // steps of the plan
}

func halfOf(s lifecycle.Status) half {
	h := half{map[string]bool{}, map[string]bool{}, map[string]bool{}}
	for _, step := range s.Steps {
		h.is[step.ID] = true
		h.done[step.ID] = finished(step)
		h.begun[step.ID] = step.Begun || step.Outcome != ""
	}
	return h
}

func (h half) armed() bool {
	return h.begun["arm"] && !h.done["disarm"] && !h.done["disarm-at-last"]
}

// upAtEnd reports whether the run was canceled while the node booted, and then waited until the node was up.
func (h half) upAtEnd() bool {
	return h.done["boot-script"] && !h.begun["boot"] && h.done["host-key-at-end"]
}

func (h half) restoreLeft() bool { return h.is["restore"] && h.begun["wipe"] && !h.done["restore"] }

// text returns lines about the state of the node, as far as the records tell.
func (h half) text(f ncn.Facts) []string {
	var out []string
	say := func(on bool, format string, args ...any) {
		if on {
			out = append(out, fmt.Sprintf(format, args...))
		}
	}
	say(h.is["wipe"] && !h.begun["wipe"], "its disks were not touched")
	say(h.done["drain"] && !h.done["uncordon"] && !h.begun["remove"], "its pods are evicted, and it is cordoned")
	say(h.begun["wipe"] && !h.done["wipe"], "the wipe of its disks has started, and may not have finished")
	say(h.done["wipe"], "its disks are erased")
	say(h.done["backup"] && f.Backup != "", "its files are kept in %s", f.Backup)
	say(h.armed(), "it is armed, or may be: its next boot erases its disks")
	say(h.begun["power-off"] && !h.done["power-off"], "it may have been turned off")
	say(h.is["boot"] && h.done["power-off"] && !h.done["boot"] && !h.upAtEnd(), "it was turned off, and has not booted since")
	say(h.upAtEnd(), "it has booted since, and can be reached")
	say(h.done["boot"], "it has booted again")
	say(h.begun["remove"] && !h.done["rejoin"], "it was removed from Kubernetes, and has not rejoined")
	say(h.done["rejoin"], "it is back in Kubernetes")
	say(h.done["boot"] && h.restoreLeft(), "its files are not restored yet")
	say(h.done["restore"], "its files are restored")
	return out
}

// after returns the commands that the user can type next. in is the rollout that the run is part of, if any.
func (a *app) after(s, in lifecycle.Status, h half, f ncn.Facts) []string {
	next := []string{}
	add := func(note string, args ...string) {
		line := a.command(args...)
		if note != "" {
			line += "   # " + note
		}
		next = append(next, line)
	}
	if s.State == lifecycle.Open {
		if in.State == lifecycle.Open {
			add("continues the rollout of this run, or shows which process runs it", "rollout", "resume", in.Run)
		} else {
			add("continues the run, or shows which process runs it", "resume", s.Run)
		}
		add("or end it", "cancel", s.Run, "--because", "TEXT")
		return next
	}
	if h.armed() {
		add("it keeps its disks at its next boot then", "disarm", s.Target)
	}
	switch {
	case s.State == lifecycle.Done && s.Kind == "ncn.drain" && !h.done["uncordon"]:
		add("returns it to service", "uncordon", s.Target)
	case s.State == lifecycle.Done:
	case in.State == lifecycle.Open:
		add("its rollout has not ended; retry the rollout afterwards", "jobs", "watch", in.Run)
	case in.State != "" && in.State != lifecycle.Done:
		add("after you have corrected the cause: continues at the step that failed", "jobs", "retry", in.Run)
	case strings.HasPrefix(s.Kind, powerKind):
		add("after you have corrected the cause", "power", strings.TrimPrefix(s.Kind, powerKind), s.Target)
	case s.Kind != "ncn.rebuild":
		add("after you have corrected the cause", strings.TrimSuffix(strings.TrimPrefix(s.Kind, "ncn."), "-kube"), s.Target)
	case h.done["boot"] && h.restoreLeft():
		add("restore its files", "restore", s.Target, "--from", f.Backup)
		add("then wait for its services", "post-rebuild", s.Target)
	case h.done["restore"]:
		add("after you have corrected the cause", "post-rebuild", s.Target)
	case h.begun["wipe"]:
		add("after you have corrected the cause", "rebuild", s.Target)
		add("afterwards: this backup has the files from before the wipe, and the latest has not", "restore", s.Target, "--from", f.Backup)
	default:
		add("after you have corrected the cause", "plan", s.Target)
	}
	return next
}

// rolloutOf returns the rollout that a run is part of. The State is "" if there is none, or if the rollout was deleted.
func rolloutOf(ctx context.Context, s *site.Site, run lifecycle.Status) lifecycle.Status {
	id, ok := strings.CutSuffix(run.Run, rollout.RunID("", run.Target))
	if !ok {
		return lifecycle.Status{}
	}
	job, _ := (&rollout.Jobs{Journal: s.Journal}).Get(ctx, id) // the zero Status with an error
	return job.Status
}

// afterRollout returns the commands that the user can type next, for a rollout. Without a kind, only the program that began it can
// drive it.
func (a *app) afterRollout(s lifecycle.Status, kind string) []string {
	next := []string{a.command("jobs", "show", s.Run)}
	if s.State == lifecycle.Open {
		resume := a.command("rollout", "resume", s.Run) + "   # continues the rollout, or shows which process runs it"
		if kind == "" {
			resume = "run the program again that began the rollout, with the ID " + s.Run
		}
		return append(next, resume, a.command("jobs", "cancel", s.Run, "--because", "TEXT")+"   # or end it")
	}
	for _, host := range s.Steps {
		if host.Outcome == lifecycle.OutcomeFailed {
			next = append(next, a.command("explain", rollout.RunID(s.Run, host.ID)))
		}
	}
	if s.State != lifecycle.Done {
		next = append(next, a.command("jobs", "retry", s.Run)+"   # after you have corrected the cause")
	}
	return next
}

// show prints the explanation for people.
func (e *explanation) show(a *app) {
	line := func(head, text string) {
		if text != "" {
			fmt.Fprintf(a.stdout, "%-9s %s\n", head, clean(text))
		}
	}
	line("Run", strings.TrimSuffix(fmt.Sprintf("%s: %s of %s for %s", e.Run, e.Kind, e.Node, e.Actor), " for "))
	line("State", fmt.Sprintf("%s. %s", e.State, e.Means))
	line("Why", e.Message)
	line("Done", cmp.Or(strings.Join(e.Done, ", "), "no step"))
	line("Now at", strings.TrimSuffix(e.At+": "+e.AtText, ": "))
	line("Failed", e.Failed)
	line("Not done", strings.Join(e.Left, ", "))
	line("The node", strings.Join(e.OnNode, "; "))
	for _, n := range e.Next {
		fmt.Fprintf(a.stdout, "next: %s\n", n)
	}
}
