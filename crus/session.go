package crus

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus/internal/slots"
	"github.com/ncnkit/lifecycle/internal/randid"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// The default timeouts of a session.
const (
	defaultDrainTimeout = 7 * 24 * time.Hour
	defaultBootTimeout  = 2 * time.Hour
	defaultReadyTimeout = 30 * time.Minute
	defaultHealthGrace  = 5 * time.Minute
	defaultSettle       = 7 * time.Second // slurmctld saves its state within 5 seconds
)

// The default polling interval follows the time of a boot.
const (
	pollsPerBoot    = 30
	minPollInterval = 2 * time.Second
)

// Session is a rolling upgrade: a [Spec], and the transports.
type Session struct {
	// ID identifies the request, so that [Run] can be repeated: see [job.WithID]. An ID needs a
	// Journal. The reason of a drain shows a UUID as it is, and a hash of any other ID. Default:
	// a new UUID.
	ID string
	Spec
	Groups Groups // needed only for a Spec with labels
	Boot   Boot
	WLM    WLM
	// Journal records the session, so that it can be resumed. Default for [Run]: memory; for
	// [Kind]: the journal of the service, which must otherwise be this one.
	Journal journal.Journal

	// Image returns the name of the image that a node runs. A node that runs UpgradeTemplateID and
	// passes Health when it is selected is left alone: see Spec.RebootCurrent. After the boot, any
	// other name fails the node. Default: all nodes are rebooted, and the result of Boot is
	// trusted.
	Image func(ctx context.Context, node string) (string, error)
	// Health checks a node after its boot, while the node is still drained. The text of its last
	// error goes into the node's reason, which all users of Slurm can read. Default: no check.
	//
	// A new session and a preview also call Health, up to 3 times in 5 min, for each node that runs
	// the image already. Such a node may run jobs, so Health must change nothing.
	Health func(ctx context.Context, node string) error
	// HealthGrace is how long errors of Image and Health are retried before they fail the node.
	// Unavailable and Timeout are retried for ReadyTimeout longer. Default: 5 min.
	HealthGrace time.Duration

	// Windows say when nodes may be drained. Default: at any time.
	Windows []rollout.Window

	DrainTimeout time.Duration // for a node's jobs to end; then the node fails, and stays in service. Default: 7 days
	BootTimeout  time.Duration // for the boot service to finish a node. Default: 2 h
	ReadyTimeout time.Duration // from then until the node has registered with the workload manager. Default: 30 min
	// how long a drain or resume must last, because a killed WLM loses recent changes. Default: 7 s
	SettleTime time.Duration
	// polling interval. Default: 10 s; after the first boot 1/30 of its time, from 2 to 10 s
	PollInterval time.Duration
}

// NodesError lists the nodes that failed or are deferred, in the error of [Run].
type NodesError struct {
	Failed   []job.HostStatus
	Deferred []job.HostStatus // dead or asleep, and not upgraded
	Err      error            // why the session ended early, or else the error of its status

	isComplete bool // the session has tried all nodes
}

// Error names the first nodes and their failures.
func (e *NodesError) Error() string {
	var parts []string
	if len(e.Failed) > 0 {
		parts = append(parts, describeNodes(e.Failed, "failed"))
	}
	if len(e.Deferred) > 0 {
		parts = append(parts, describeNodes(e.Deferred, "deferred"))
	}
	text := strings.Join(parts, "; ")
	if !e.isComplete {
		text += fmt.Sprintf("; the session has stopped early, in the state %s", lifecycle.StateOf(e.Err))
	}
	return text
}

func describeNodes(nodes []job.HostStatus, outcome string) string {
	texts := make([]string, len(nodes))
	for i, h := range nodes {
		texts[i] = h.Name + " (" + h.Message + ")"
	}
	noun := "nodes"
	if len(nodes) == 1 {
		noun = "node"
	}
	return fmt.Sprintf("%d %s %s: %s", len(nodes), noun, outcome, abbreviateList(texts))
}

// Unwrap returns Err.
func (e *NodesError) Unwrap() error { return e.Err }

// Run upgrades the nodes of a session, and returns when the session has ended. Without a journal
// the session cannot be resumed. The error is nil only if no node failed or is deferred; else it
// has a [NodesError]. A wrong Spec is [lifecycle.Invalid] with [FieldErrors]. Other errors are
// those of [Check] and [job.Service.Run].
//
// Dead and sleeping nodes are deferred; a preview lists them beforehand. If no node has failed, the
// error is then [lifecycle.Deferred]. A call with the same [Session.ID] tries those nodes again.
//
// # Guarantees
//
//   - A reboot is requested only when the workload manager says, right before, that the node is
//     drained and has no job. If somebody resumes the node afterwards, the session drains it again,
//     withdraws the reboot if a job has begun, and reports that. A boot service can be faster than
//     the withdrawal: see docs/slurm.md.
//   - At most UpgradeStepSize nodes boot at a time. See [Order] for the nodes that drain.
//   - A node is upgraded when the boot service says so, the node has registered with a new boot
//     time, [Session.Image] and [Session.Health] agree, and the node takes jobs. A drain that
//     somebody sets after the boot is a failure.
//   - The session halts when MaxFailed nodes have failed. Nodes that boot then continue.
//   - A node that fails after it was touched stays out of service, and its reboot is withdrawn. Any
//     other node that is not upgraded returns to its earlier state.
//   - A node that is dead before its turn is deferred. So is a sleeping node, unless the boot
//     service can turn it on. A node that runs the image already is skipped. These nodes use
//     neither a boot slot nor the failure budget. See [Selection].
//   - A node that runs the image, but fails [Session.Health] when it is selected, is upgraded
//     again, whoever has drained or resumed the node.
//   - A session succeeds only if no node has failed or is deferred.
//   - A node that was drained or down, and responds, is upgraded last. It stays drained with its
//     reason, unless the reason is exactly that of a failed upgrade. Its state at its turn counts.
//   - A node that another session has drained fails, and is not touched.
//   - An outage of a service of up to an hour fails no node, and counts towards no timeout.
//   - The nodes are those that were selected when the session was created.
func Run(ctx context.Context, s Session, opts ...lifecycle.Option) error {
	jobs := job.New(s.Journal, Kind(s)).With(opts...)
	jobs.PollInterval = s.PollInterval
	var identity []job.Option
	if s.ID != "" {
		if s.Journal == nil {
			return lifecycle.Invalid.Errorf("only a journal remembers Session.ID; set Session.Journal")
		}
		identity = append(identity, job.WithID(s.ID))
	}
	id, err := jobs.Submit(ctx, s.Spec, identity...)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	err = jobs.Join(ctx, id)
	status, unread := jobs.Get(ctx, id)
	hasEnded := err == nil || lifecycle.StateOf(err) == lifecycle.StateDeferred
	listed := &NodesError{Err: err, isComplete: hasEnded}
	if hasEnded {
		listed.Err = cmp.Or(status.Err(), err)
	}
	for _, h := range status.Hosts {
		switch {
		case h.State == job.HostDeferred:
			listed.Deferred = append(listed.Deferred, h)
		case h.State.IsFailure() && h.State != job.HostCanceled:
			listed.Failed = append(listed.Failed, h)
		}
	}
	if len(listed.Failed) > 0 || len(listed.Deferred) > 0 && hasEnded {
		err = listed
	}
	if lifecycle.KindOf(err).Temporary() && !s.isRetrySafe(ctx, jobs, id) {
		err = lifecycle.Incomplete.Errorf("%w", err)
	}
	return lifecycle.Wrap(cmp.Or(err, unread, status.Err()), "")
}

// isRetrySafe reports whether repeating [Run] reboots no node again. Without an ID, the call may
// start a new session, which would also take further nodes down.
func (s Session) isRetrySafe(ctx context.Context, jobs *job.Service, id string) bool {
	status, err := jobs.Get(ctx, id, job.WithSteps)
	if err != nil {
		return s.ID != ""
	}
	return !slices.ContainsFunc(status.Hosts, func(h job.HostStatus) bool {
		if s.ID == "" {
			return h.State.IsFailure() || HasBegunReboot(h)
		}
		return h.State.IsFailure() && HasBegunReboot(h)
	})
}

// Kind returns the kind of job whose specs are [Spec], with the transports and times of template.
// The hosts of such a job are its nodes. A job claims its nodes and its groups.
//
// A job is refused as [lifecycle.Invalid] with [FieldErrors] unless the groups exist, the starting
// group has nodes, the other two are empty, the workload manager knows all nodes, and the template
// can boot them. [Check] must pass too. A job whose nodes would all be deferred as dead or asleep
// is refused as [lifecycle.Precondition].
//
// The Details of a [job.Preview] is a [Selection], and its Spec has ExpectedNodes. Its schedule
// leaves out the time that nodes wait for their jobs.
//
// # The record of a node
//
// Each node is a host of the job, and has a run of its own. The results of its steps are durable:
// record (state and reason before the drain), drain (the same at its turn, and the last boot time),
// reboot (requested), boot (verified), verify, resume, cleanup. Another process continues from
// there after a crash. The record says whose drain a node has. Slurm's reason counts only when
// somebody has given a new one, because Slurm itself drops and replaces reasons.
//
// Pause and cancel take effect until a node's reboot begins: a node that drains returns to service,
// and a node that boots is finished. [job.Service.Continue] tries the failed and deferred nodes of
// a halted or deferred session again. After a session that is done, create a new one for them.
func Kind(template Session) job.Kind {
	return job.Define(job.Definition[Spec, Selection]{
		NewID: randid.UUID,
		Resolve: func(ctx context.Context, spec *Spec) (Selection, error) {
			s := template
			s.Spec = *spec
			return s.resolve(ctx)
		},
		Preview: template.preview,
		Journal: template.Journal,
		Rollout: func(id string, spec Spec, selection Selection) (*rollout.Rollout, error) {
			s := template
			s.ID, s.Spec = id, spec
			if name := s.missingTransportName(); name != "" {
				return nil, lifecycle.NotFound.Errorf("this program has no %s for compute nodes", name)
			}
			return s.buildRollout(selection), nil
		},
		Claims: func(spec Spec, selection Selection) (claims []string) {
			for _, l := range spec.groupLabels() {
				if l.label != "" {
					claims = append(claims, "the group "+l.label)
				}
			}
			return append(claims, selection.Hosts()...)
		},
		Advise: adviseCancel,
		Image:  func(spec Spec) string { return spec.UpgradeTemplateID },
	})
}

// adviseCancel offers the way out of a session that has drained nodes.
func adviseCancel(_ context.Context, s job.Status, _ Spec, _ Selection) []job.Advice {
	isRunning := func(h job.HostStatus) bool { return h.State == job.HostRunning }
	if s.State != lifecycle.StateOpen || !slices.ContainsFunc(s.Hosts, isRunning) {
		return s.Advice
	}
	const reason = "returns the drained nodes to service"
	return append(s.Advice, job.Advice{Remedy: job.RemedyCancel, Reason: reason, Alternative: true})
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

// sessionExecutor has the state that the runs of a session's nodes share in one process.
type sessionExecutor struct {
	Session
	scheduler *scheduler
	batcher   *batcher
	starts    slots.Pool           // see BootTraits.Slots
	left      map[string]Exception // the nodes that the selection leaves alone
	requestID string               // for Boot; new in each owner, so that a retried node gets a new reboot
	firstBoot atomic.Int64         // duration of the first boot that this owner has seen

	starting sync.Map // by node: the context of the step that waits for Boot.Start
}

// pollInterval returns Session.PollInterval, or its default. A node loses about one interval: half
// when its jobs end, and half when it has booted.
func (d *sessionExecutor) pollInterval() time.Duration {
	boot := time.Duration(d.firstBoot.Load())
	if d.PollInterval > 0 || boot == 0 {
		return cmp.Or(d.PollInterval, rollout.DefaultPollInterval)
	}
	return min(max(minPollInterval, (boot/pollsPerBoot).Truncate(time.Second)), rollout.DefaultPollInterval)
}

// linger returns how long a call of a service waits for other nodes to join.
func (d *sessionExecutor) linger() time.Duration { return min(d.pollInterval()/10, maxLinger) }

func (s Session) newExecutor(selection Selection) *sessionExecutor {
	s.DrainTimeout = cmp.Or(s.DrainTimeout, defaultDrainTimeout)
	s.BootTimeout = cmp.Or(s.BootTimeout, defaultBootTimeout)
	s.ReadyTimeout = cmp.Or(s.ReadyTimeout, defaultReadyTimeout)
	s.HealthGrace = cmp.Or(s.HealthGrace, defaultHealthGrace)
	s.SettleTime = cmp.Or(s.SettleTime, defaultSettle)
	d := &sessionExecutor{
		Session: s, scheduler: newScheduler(s, selection), left: map[string]Exception{},
		requestID: "crus-" + strings.ToLower(rand.Text()[:12]),
	}
	d.batcher = newBatcher(d.linger)
	if s.Boot != nil {
		d.starts = s.Boot.Traits().Slots
	}
	for _, e := range selection.Exceptions {
		if e.IsLeft {
			d.left[e.Node] = e
		}
	}
	return d
}

func (s Session) buildRollout(selection Selection) *rollout.Rollout {
	d := s.newExecutor(selection)
	policy := rollout.Policy{MaxConcurrent: s.UpgradeStepSize, Windows: s.Windows}
	policy.Budget.Total.Count = s.maxFailed() - 1
	if s.Order == AsFree {
		policy.MaxConcurrent += len(selection.Nodes) // the scheduler has the limits
	}
	return &rollout.Rollout{
		Hosts: selection.Hosts(), Policy: policy, PollInterval: s.PollInterval,
		Admit: d.scheduler.admitNodes, Conclude: d.concludeNode,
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
