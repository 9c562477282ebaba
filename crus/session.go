package crus

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// JobKind is the kind of a session in a [job.Service].
const JobKind = "crus"

// The default timeouts of a session.
const (
	DefaultDrainTimeout = 7 * 24 * time.Hour
	DefaultBootTimeout  = 2 * time.Hour
	DefaultReadyTimeout = 30 * time.Minute
	DefaultSettle       = 7 * time.Second // slurmctld saves its state within 5 seconds
)

// Session is a rolling upgrade: a [Spec], and the transports.
type Session struct {
	// ID is a UUID. Default: a new one. [Run] resumes the session of that ID, if the journal has
	// one.
	ID string
	Spec
	Groups Groups // needed only for a Spec with labels
	Boot   Boot
	WLM    WLM

	// Image returns the name of the image that a node runs. After the boot, any name other than
	// UpgradeTemplateID fails the node. Default: the result of Boot is trusted.
	Image func(ctx context.Context, node string) (string, error)
	// Health checks a node after its boot, while the node is still drained. An error fails the
	// node; Unavailable and Timeout are retried for ReadyTimeout, as for Image. Default: no check.
	Health func(ctx context.Context, node string) error

	// Windows and NotBefore say when nodes may be drained. Default: at any time.
	Windows   []rollout.Window
	NotBefore time.Time

	DrainTimeout time.Duration // for a node's jobs to end; then the node fails, and stays in service. Default: 7 days
	BootTimeout  time.Duration // for the boot service to finish a node. Default: 2 h
	ReadyTimeout time.Duration // from then until the node has registered with the workload manager. Default: 30 min
	// how long a drain or resume must last, because a killed WLM loses recent changes. Default: 7 s
	SettleTime   time.Duration
	PollInterval time.Duration // polling interval. Default: [rollout.DefaultPollInterval]
}

// NodesError lists the nodes that failed, in the error of [Run].
type NodesError struct {
	Failed []job.HostStatus
	Err    error // why the session ended early, or else the failure of the first node

	isComplete bool // the session has tried all nodes
}

// Error names the first nodes and their failures.
func (e *NodesError) Error() string {
	text := fmt.Sprintf("%d nodes failed: %s", len(e.Failed), describeFailures(e.Failed))
	if !e.isComplete {
		text += fmt.Sprintf("; the session has stopped early, in the state %s", lifecycle.StateOf(e.Err))
	}
	return text
}

// Unwrap returns Err.
func (e *NodesError) Unwrap() error { return e.Err }

// Run upgrades the nodes of a session, and returns when the session has ended. Without a journal
// the session cannot be resumed. The error is nil only if no node failed; else it has a
// [NodesError]. A wrong Spec is [lifecycle.Invalid] with [FieldErrors]. Other errors are those of
// [job.Service.Run].
func Run(ctx context.Context, s Session, opts ...lifecycle.Option) error {
	const op = "crus.Run"
	var config lifecycle.Config // without the defaults, so that Journal can be nil
	for _, o := range opts {
		o(&config)
	}
	jobs := job.New(config.Journal, Kind(s)).With(opts...)
	jobs.PollInterval = s.PollInterval
	id, err := jobs.Submit(ctx, s.Spec, job.WithID(s.ID))
	if err != nil {
		return lifecycle.WrapOp(err, op)
	}
	err = jobs.Run(ctx, s.Spec, job.WithID(id))
	status, unread := jobs.Get(ctx, id)
	if failed := filterHosts(status.Hosts, hasHostFailed); len(failed) > 0 {
		err = &NodesError{Failed: failed, Err: cmp.Or(err, status.Err()), isComplete: err == nil}
	}
	return lifecycle.WrapOp(cmp.Or(err, unread, status.Err()), op)
}

// resolvedNodes is stored in the journal beside the Spec.
type resolvedNodes struct {
	Nodes []string `json:"nodes"`
}

// Kind returns the kind of job whose specs are [Spec], with the transports and times of template.
// The hosts of such a job are its nodes. A job claims its nodes and its groups.
//
// A job is refused as [lifecycle.Invalid] with [FieldErrors] unless the groups exist, the starting
// group has nodes, the other two are empty, the workload manager knows all nodes, and the template
// can boot them.
func Kind(template Session) job.Kind {
	return job.Define(job.Definition[Spec, resolvedNodes]{
		NewID: job.NewUUID,
		Resolve: func(ctx context.Context, spec *Spec) (resolvedNodes, error) {
			s := template
			s.Spec = *spec
			nodes, err := s.validateAndResolveNodes(ctx)
			return resolvedNodes{nodes}, err
		},
		Rollout: func(id string, spec Spec, f resolvedNodes) (*rollout.Rollout, error) {
			s := template
			s.ID, s.Spec = id, spec
			if name := s.missingTransportName(); name != "" {
				return nil, lifecycle.NotFound.Errorf("this program has no %s for compute nodes", name)
			}
			return s.buildRollout(f.Nodes), nil
		},
		Claims: func(spec Spec, f resolvedNodes) (claims []string) {
			for _, l := range spec.groupLabels() {
				if l.label != "" {
					claims = append(claims, "the group "+l.label)
				}
			}
			return append(claims, f.Nodes...)
		},
	})
}

func (s Session) missingTransportName() string {
	switch {
	case s.WLM == nil:
		return "WLM"
	case s.Boot == nil:
		return "Boot"
	case s.Groups == nil && s.usesGroups():
		return "Groups"
	}
	return ""
}

// validateAndResolveNodes checks the session against the site, and returns its nodes.
func (s Session) validateAndResolveNodes(ctx context.Context) ([]string, error) {
	wrong := FieldErrors{}
	if s.validateFields(wrong); s.Image != nil && s.UpgradeTemplateID == "" {
		wrong.addProblem("upgrade_template_id", "want the name of the image that the nodes must run")
	}
	if len(wrong) > 0 {
		return nil, wrong.errOrNil()
	}
	if name := s.missingTransportName(); name != "" {
		return nil, lifecycle.Invalid.Errorf("the session has no %s: set it", name)
	}
	field, nodes, err := s.selectNodes(ctx, wrong)
	if err != nil {
		return nil, err
	}
	states, err := s.WLM.NodeStates(ctx, nodes)
	if err != nil {
		return nil, err
	}
	var unknown []string
	for _, n := range states {
		if n.State == "" {
			unknown = append(unknown, n.Name)
		}
	}
	if len(unknown) > 0 {
		wrong.addProblem(field, fmt.Sprintf("the workload manager does not know %s: leave them out",
			abbreviateList(unknown)))
	}
	switch err := s.Boot.CheckCanBoot(ctx, s.UpgradeTemplateID, nodes); lifecycle.KindOf(err) {
	case "":
	case lifecycle.NotFound:
		wrong.addProblem("upgrade_template_id",
			fmt.Sprintf("there is no boot template %q: create it", s.UpgradeTemplateID))
	case lifecycle.Invalid:
		wrong.addProblem("upgrade_template_id", err.Error())
	default:
		return nil, err
	}
	return nodes, wrong.errOrNil()
}

// selectNodes returns the nodes of the Spec, and the field that selects them.
func (s Session) selectNodes(ctx context.Context, wrong FieldErrors) (field string, nodes []string, err error) {
	switch {
	case s.Nodes != "":
		if nodes, err = lifecycle.ExpandHosts(s.Nodes); err != nil {
			wrong.addProblem("nodes", err.Error())
		}
		return "nodes", nodes, nil
	case s.Partition != "":
		if nodes, err = s.WLM.PartitionNodes(ctx, s.Partition); errors.Is(err, lifecycle.NotFound) {
			wrong.addProblem("partition", err.Error())
			err = nil
		}
		return "partition", nodes, err
	}
	for _, g := range s.groupLabels() {
		members, err := s.Groups.Members(ctx, g.label)
		isStarting := g.label == s.StartingLabel
		switch {
		case errors.Is(err, lifecycle.NotFound):
			wrong.addProblem(g.field, fmt.Sprintf("there is no group %s: create it", g.label))
		case err != nil:
			return "", nil, err
		case isStarting && len(members) == 0:
			wrong.addProblem(g.field, fmt.Sprintf("the group %s has no nodes: add those to upgrade", g.label))
		case !isStarting && len(members) > 0:
			wrong.addProblem(g.field, fmt.Sprintf("the group %s has %d nodes: empty it", g.label, len(members)))
		case isStarting:
			nodes = members
		}
	}
	return "starting_label", nodes, nil
}

// sessionDriver has the state that the runs of a session's nodes share in one process.
type sessionDriver struct {
	Session
	scheduler *scheduler
	batcher   *batcher
	requestID string // for Boot; new in each driver, so that a retried node gets a new reboot
}

func (s Session) buildRollout(nodes []string) *rollout.Rollout {
	s.DrainTimeout = cmp.Or(s.DrainTimeout, DefaultDrainTimeout)
	s.BootTimeout = cmp.Or(s.BootTimeout, DefaultBootTimeout)
	s.ReadyTimeout = cmp.Or(s.ReadyTimeout, DefaultReadyTimeout)
	s.SettleTime = cmp.Or(s.SettleTime, DefaultSettle)
	s.PollInterval = cmp.Or(s.PollInterval, rollout.DefaultPollInterval)
	d := &sessionDriver{
		Session: s, scheduler: newScheduler(s, nodes), batcher: newBatcher(min(s.PollInterval/10, maxLinger)),
		requestID: "crus-" + strings.ToLower(rand.Text()[:12]),
	}
	policy := rollout.Policy{MaxConcurrent: s.UpgradeStepSize, Windows: s.Windows, NotBefore: s.NotBefore}
	policy.Budget.Total.Count = s.maxFailed() - 1
	if s.Order == AsFree {
		policy.MaxConcurrent += cmp.Or(s.MaxDraining, len(nodes))
	} else {
		policy.Waves.First.Count = s.UpgradeStepSize
	}
	return &rollout.Rollout{
		Hosts: slices.Clone(nodes), Policy: policy, PollInterval: s.PollInterval, Admit: d.scheduler.admitNodes,
		Plan: func(_ context.Context, name string) (*lifecycle.Plan, error) { return d.buildNodePlan(name), nil },
		Planner: func(_ context.Context, kind string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
			var name string
			if err := json.Unmarshal(args, &name); err != nil || kind != nodeKind {
				return nil, lifecycle.Invalid.Errorf("a run of the kind %q is not an upgrade of a compute node", kind)
			}
			return d.buildNodePlan(name), nil
		},
	}
}

// abbreviateList joins the first few items of a list, and counts the rest.
func abbreviateList(list []string) string {
	if len(list) <= 4 {
		return strings.Join(list, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(list[:3], ", "), len(list)-3)
}
