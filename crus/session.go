package crus

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// JobKind is the kind of a session among the jobs of a [job.Service].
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

// Run upgrades the nodes of a session, and returns when the session has ended. The errors are those
// of [job.Service.Run]. Nodes that failed are in the failed group.
func Run(ctx context.Context, s Session, opts ...lifecycle.Option) error {
	var config lifecycle.Config // without the defaults, so that Journal can be nil
	for _, o := range opts {
		o(&config)
	}
	return job.New(config.Journal, Kind(s)).With(opts...).Run(ctx, s.Spec, job.WithID(s.ID))
}

// jobArgs is what the journal keeps beside the Spec.
type jobArgs struct {
	Unit  int      `json:"unit"`
	Nodes []string `json:"nodes"`
}

// JobKind returns [JobKind].
func (Spec) JobKind() string { return JobKind }

// Kind returns the kind of job whose specs are [Spec], with the transports and times of template. A
// job claims its nodes and its groups. A wrong Spec is [lifecycle.Invalid] with [FieldErrors].
func Kind(template Session) job.Kind {
	return job.Define(job.Definition[Spec, jobArgs]{
		NewID: job.NewUUID,
		Resolve: func(ctx context.Context, spec *Spec) (jobArgs, error) {
			s := template
			s.Spec = *spec
			return s.look(ctx)
		},
		Rollout: func(id string, spec Spec, a jobArgs) (*rollout.Rollout, error) {
			s := template
			s.ID, s.Spec = id, spec
			return s.rollout(a), nil
		},
		Claims: func(s Spec, a jobArgs) []string {
			const group = "the group "
			return append([]string{group + s.StartingLabel, group + s.UpgradingLabel, group + s.FailedLabel}, a.Nodes...)
		},
	})
}

// look checks the session against the site, and returns its nodes.
func (s Session) look(ctx context.Context) (jobArgs, error) {
	a := jobArgs{Unit: min(cmp.Or(max(0, s.Unit), s.UpgradeStepSize), s.UpgradeStepSize)}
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

// rollout makes the rollout of a session. Its steps are called by the starting group and a number, since no two unfinished
// sessions have the same.
func (s Session) rollout(a jobArgs) *rollout.Rollout {
	s.DrainTimeout = cmp.Or(s.DrainTimeout, DefaultDrainTimeout)
	s.BootTimeout = cmp.Or(s.BootTimeout, DefaultBootTimeout)
	s.ReadyTimeout = cmp.Or(s.ReadyTimeout, DefaultReadyTimeout)
	s.Poll = cmp.Or(s.Poll, rollout.DefaultPoll)
	if s.Budget == (rollout.Budget{}) {
		s.Budget.Total.Percent = 100
	}
	r := &rollout.Rollout{ID: s.ID, Poll: s.Poll,
		Policy: rollout.Policy{Width: s.UpgradeStepSize / a.Unit, Budget: s.Budget, Windows: s.Windows, NotBefore: s.NotBefore}}
	steps := map[string]stepArgs{}
	for nodes := range slices.Chunk(a.Nodes, a.Unit) {
		step := stepArgs{Number: len(steps), Nodes: nodes}
		host := fmt.Sprintf("%s.%d", s.StartingLabel, step.Number)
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
