package crus

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// JobKind is the kind of a session among [rollout.Jobs].
const JobKind = "crus"

// The deadlines of a session that sets none.
const (
	DefaultDrainTimeout = 7 * 24 * time.Hour
	DefaultBootTimeout  = 2 * time.Hour
	DefaultReadyTimeout = 10 * time.Minute
)

// Session is a rolling upgrade: a [Spec], and the transports.
type Session struct {
	// ID is a UUID. Default: a new one. [Run] resumes the session of that ID, where the journal has one.
	ID string
	Spec
	Groups Groups
	Boot   Boot
	WLM    WLM

	// Unit is the number of nodes that boot together. Default: UpgradeStepSize, and each step ends before the next begins. With a
	// smaller Unit the next nodes are drained as soon as others are back, and UpgradeStepSize bounds how many are out.
	Unit int
	// Budget is the number of steps that may have failed nodes before the session halts. Default: all. Steps have Unit nodes.
	Budget rollout.Budget
	// Windows and NotBefore say when a step may begin. Default: at any time.
	Windows   []rollout.Window
	NotBefore time.Time

	DrainTimeout time.Duration // for jobs to end; nodes that still run some are not rebooted, and count as failed
	BootTimeout  time.Duration // for the boot service to end
	ReadyTimeout time.Duration // from there until the workload manager has the nodes back
	Poll         time.Duration // polling interval. Default: [rollout.DefaultPoll]
}

// Run takes the nodes of the starting group through the upgrade, and returns when the session has ended. The error is nil when
// every step was tried, also when nodes failed: those are in the failed group. Otherwise the errors are those of
// [rollout.Rollout.Run], and those of [Session.Rollout].
func Run(ctx context.Context, s Session, opts ...lifecycle.Option) error {
	jobs := &rollout.Jobs{Journal: lifecycle.NewConfig(opts...).Journal}
	r, err := s.resumed(ctx, jobs)
	if errors.Is(err, lifecycle.NotFound) {
		a, release, err := s.reserve(ctx, jobs)
		if err != nil {
			return lifecycle.Wrap(err, "crus.Run", "")
		}
		r = s.rollout(a)
		// The journal has the session before the first event.
		r.Options = []lifecycle.Option{lifecycle.WithObserver(func(lifecycle.Event) { release() })}
		defer release()
		return r.Run(ctx, opts...)
	}
	if err != nil {
		return lifecycle.Wrap(err, "crus.Run", "")
	}
	return r.Run(ctx, opts...)
}

// resumed returns the rollout of a session that the journal knows, or NotFound.
func (s Session) resumed(ctx context.Context, jobs *rollout.Jobs) (*rollout.Rollout, error) {
	if s.ID == "" {
		return nil, lifecycle.NotFound
	}
	was, err := jobs.Get(ctx, s.ID)
	if err != nil {
		return nil, err
	}
	return s.from(was.Job)
}

// Rollout reads the groups, and returns the rollout of a new session: to preview it, or to run it. Its hosts are the steps. A
// wrong Spec is [lifecycle.Invalid] with [FieldErrors]: groups and the template must exist, the starting group must have nodes,
// and the other two must be empty.
func (s Session) Rollout(ctx context.Context) (*rollout.Rollout, error) {
	a, err := s.look(ctx)
	if err != nil {
		return nil, lifecycle.Wrap(err, "crus.Rollout", "")
	}
	return s.rollout(a), nil
}

// jobArgs is what the journal keeps of a session.
type jobArgs struct {
	Spec  Spec     `json:"spec"`
	Unit  int      `json:"unit"`
	Nodes []string `json:"nodes"`
}

// look checks the session against the site, and returns its nodes.
func (s Session) look(ctx context.Context) (jobArgs, error) {
	a := jobArgs{Spec: s.Spec, Unit: min(cmp.Or(max(0, s.Unit), s.UpgradeStepSize), s.UpgradeStepSize)}
	for name, missing := range map[string]bool{"Groups": s.Groups == nil, "Boot": s.Boot == nil, "WLM": s.WLM == nil} {
		if missing {
			return a, lifecycle.Errorf(lifecycle.Invalid, "", "", "the session has no %s: set it", name)
		}
	}
	wrong := FieldErrors{}
	if s.check(wrong); len(wrong) > 0 {
		return a, wrong.err()
	}
	for _, g := range []struct{ field, label string }{
		{"starting_label", s.StartingLabel}, {"upgrading_label", s.UpgradingLabel}, {"failed_label", s.FailedLabel},
	} {
		members, err := s.Groups.Members(ctx, g.label)
		starting := g.label == s.StartingLabel
		switch {
		case errors.Is(err, lifecycle.NotFound):
			wrong.add(g.field, fmt.Sprintf("there is no group %s: create it", g.label))
		case err != nil:
			return a, err
		case starting && len(members) == 0:
			wrong.add(g.field, fmt.Sprintf("the group %s has no nodes: add those to upgrade", g.label))
		case !starting && len(members) > 0:
			wrong.add(g.field, fmt.Sprintf("the group %s has %d nodes: empty it", g.label, len(members)))
		case starting:
			a.Nodes = members
		}
	}
	if err := s.Boot.Template(ctx, s.UpgradeTemplateID); errors.Is(err, lifecycle.NotFound) {
		wrong.add("upgrade_template_id", fmt.Sprintf("there is no boot template %s: create it", s.UpgradeTemplateID))
	} else if err != nil {
		return a, err
	}
	if len(a.Nodes) > 0 {
		nodes, err := s.WLM.Nodes(ctx, a.Nodes)
		if err != nil {
			return a, err
		}
		var unknown []string
		for _, n := range nodes {
			if n.State == "" {
				unknown = append(unknown, n.XName)
			}
		}
		if len(unknown) > 0 {
			wrong.add("starting_label", fmt.Sprintf("the workload manager does not know %s: take them out of the group %s", some(unknown), s.StartingLabel))
		}
	}
	return a, wrong.err()
}

// from returns the rollout of a session that was created before.
func (s Session) from(job rollout.Job) (*rollout.Rollout, error) {
	a, err := parseJob(job)
	if err != nil {
		return nil, err
	}
	s.Spec = a.Spec
	return s.rollout(a), nil
}

func parseJob(job rollout.Job) (a jobArgs, err error) {
	if job.Kind != JobKind {
		return a, lifecycle.Errorf(lifecycle.NotFound, "crus", "", "a job of the kind %q is no session", job.Kind)
	}
	if err := json.Unmarshal(job.Args, &a); err != nil || a.Unit < 1 {
		return a, lifecycle.Errorf(lifecycle.Internal, "crus", "", "the record of the session is damaged: %s", job.Args)
	}
	return a, nil
}

// StepNodes returns the xnames of the nodes of each step of a session, in the order of the hosts of its job.
func StepNodes(job rollout.Job) ([][]string, error) {
	a, err := parseJob(job)
	if err != nil {
		return nil, lifecycle.Wrap(err, "crus.StepNodes", "")
	}
	return slices.Collect(slices.Chunk(a.Nodes, a.Unit)), nil
}

// rollout makes the rollout of a session. Its steps are called by the starting group and a number, since no two unfinished
// sessions have the same.
func (s Session) rollout(a jobArgs) *rollout.Rollout {
	s.ID = cmp.Or(s.ID, newID())
	s.DrainTimeout = cmp.Or(s.DrainTimeout, DefaultDrainTimeout)
	s.BootTimeout = cmp.Or(s.BootTimeout, DefaultBootTimeout)
	s.ReadyTimeout = cmp.Or(s.ReadyTimeout, DefaultReadyTimeout)
	s.Poll = cmp.Or(s.Poll, rollout.DefaultPoll)
	if s.Budget == (rollout.Budget{}) {
		s.Budget.Total.Percent = 100
	}
	text, _ := json.Marshal(a) // strings and numbers
	r := &rollout.Rollout{ID: s.ID, Target: "crus-" + s.StartingLabel, Job: rollout.Job{Kind: JobKind, Args: text}, Poll: s.Poll,
		Policy: rollout.Policy{Width: s.UpgradeStepSize / a.Unit, Budget: s.Budget, Windows: s.Windows, NotBefore: s.NotBefore}}
	steps := map[string]stepArgs{}
	for nodes := range slices.Chunk(a.Nodes, a.Unit) {
		step := stepArgs{Number: len(steps), Nodes: nodes}
		host := fmt.Sprintf("%s.%d", a.Spec.StartingLabel, step.Number)
		steps[host] = step
		r.Hosts = append(r.Hosts, host)
	}
	r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
		step := steps[host]
		step.Session = r.ID
		return s.plan(host, step), nil
	}
	r.Planner = func(_ context.Context, kind string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
		var step stepArgs
		if err := json.Unmarshal(args, &step); err != nil || kind != stepKind {
			return nil, lifecycle.Errorf(lifecycle.Invalid, "crus", "", "a run of the kind %q is no step of a session", kind)
		}
		return s.plan("replaced", step), nil
	}
	return r
}

// newID returns a random UUID (RFC 9562, version 4).
func newID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// reserve returns the nodes of a new session. No other session can be created until release is called. reserve refuses a session
// that shares a group with another unfinished one.
func (s Session) reserve(ctx context.Context, jobs *rollout.Jobs) (a jobArgs, release func(), err error) {
	if release, err = jobs.Lock(ctx, "crus-creation"); err != nil {
		return a, nil, err
	}
	if err = exclusive(ctx, jobs, s.Spec); err == nil {
		a, err = s.look(ctx)
	}
	if err != nil {
		release()
	}
	return a, release, err
}

// exclusive refuses a session that shares a group with another unfinished one.
func exclusive(ctx context.Context, jobs *rollout.Jobs, spec Spec) error {
	var group string
	open, err := jobs.List(ctx, func(j rollout.Status) bool {
		var a jobArgs
		if j.Job.Kind != JobKind || j.State != lifecycle.Open || json.Unmarshal(j.Job.Args, &a) != nil {
			return false
		}
		shared := spec.shares(a.Spec)
		group = cmp.Or(group, shared)
		return shared != ""
	})
	if lifecycle.KindOf(err).Temporary() {
		return err
	}
	if len(open) == 0 { // damaged records are ignored
		return nil
	}
	held := &lifecycle.LockedError{Resource: "the group " + group, Run: open[0].Run, Owner: cmp.Or(open[0].Actor, "a session")}
	return lifecycle.Errorf(lifecycle.Conflict, "", "", "%w: wait for that session to end, or delete it", held)
}
