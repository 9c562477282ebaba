package crus

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
	"uuid"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/printable"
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

// The default polling interval scales with how long a boot takes.
const (
	pollsPerBoot    = 30
	minPollInterval = 2 * time.Second
)

// Session configures a rolling upgrade: a [Spec], the transports, and optional checks and timeouts.
type Session struct {
	// ID identifies the request, so that [Run] can safely be called again; see [job.WithID]. A
	// UUID appears unchanged in the drain reason, and any other ID appears as a hash. Default: a
	// new UUID.
	ID string
	Spec
	Groups Groups // needed only for a Spec with labels
	Boot   Boot
	WLM    WLM
	// Journal records the session, including which nodes it has drained, so that it can be resumed.
	// [Run] requires it. [Kind] requires a service with a journal; if Journal is set, it must be
	// that journal.
	Journal journal.Journal

	// Image returns the name of the image that a node is running. A node that already runs
	// UpgradeTemplateID and passes Health when it is selected is skipped; see Spec.RebootCurrent. A
	// node that reports any other image after its boot fails. Default: all nodes are rebooted, and
	// the result from Boot is trusted.
	Image func(ctx context.Context, node string) (string, error)
	// Health checks a node after its boot, while it is still drained. The text of the last error is
	// added to the node's reason, which every Slurm user can read. Default: no check.
	//
	// A new session or a preview also calls Health, up to 3 times in 5 min, on each node that
	// already runs the image. Such a node may be running jobs, so Health must not change anything.
	Health func(ctx context.Context, node string) error
	// HealthGrace is how long errors from Image and Health are retried before the node fails.
	// Unavailable and Timeout errors are retried for an additional ReadyTimeout. Default: 5 min.
	HealthGrace time.Duration

	// Windows restricts when nodes may be drained. Default: any time.
	Windows []rollout.Window

	// DrainTimeout is how long to wait for a node's jobs to end. After that, the node fails but
	// stays in service. Default: 7 days.
	DrainTimeout time.Duration
	// BootTimeout is how long to wait for the boot service to finish a node. Default: 2 h.
	BootTimeout time.Duration
	// ReadyTimeout is how long to wait after that for the node to register with the workload
	// manager. Default: 30 min.
	ReadyTimeout time.Duration
	// SettleTime is how long a drain or resume must hold before it is trusted, because a workload
	// manager that is killed loses its latest changes. Default: 7 s.
	SettleTime time.Duration
	// PollInterval is the time between polls. Default: 10 s until the first node has booted, then
	// 1/30 of that boot's duration, between 2 and 10 s.
	PollInterval time.Duration
}

// NodesError lists the nodes that failed or were deferred. The error from [Run] wraps it.
type NodesError struct {
	Failed   []job.HostStatus
	Deferred []job.HostStatus // dead or asleep, and not upgraded
	Err      error            // why the session ended early, or else the error from its status

	isComplete bool // the session has tried all nodes
}

// Error lists the first few nodes and their failures.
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
		text += fmt.Sprintf("; the session stopped early, in state %s", lifecycle.StateOf(e.Err))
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
	return fmt.Sprintf("%d %s %s: %s", len(nodes), noun, outcome, printable.JoinNames(texts))
}

// Unwrap returns Err.
func (e *NodesError) Unwrap() error { return e.Err }

// Run upgrades the session's nodes and returns when the session has ended. If ctx ends first, nodes
// may stay drained until the same call, with the same [Session.Journal], resumes the session.
//
// If any node failed or was deferred, the error wraps a [NodesError]. An invalid Spec is reported
// as [lifecycle.Invalid] with [FieldErrors]. Other errors come from [Check] and [job.Service.Run].
//
// Nodes that are dead or asleep are deferred; a preview lists them in advance. If no node failed,
// the error is then [lifecycle.Deferred], and calling Run again with the same [Session.ID] retries
// those nodes.
//
// # Guarantees
//
//   - A reboot is requested only immediately after the workload manager has reported the node as
//     drained and idle. If someone resumes the node afterwards, the session drains it again,
//     withdraws the reboot if a job has started, and reports this. The boot service may act before
//     the withdrawal reaches it, which kills that job; see docs/guides/slurm.md.
//   - At most UpgradeStepSize nodes boot at a time. See [Order] for how many drain.
//   - A node counts as upgraded when the boot service reports success, the node has registered with
//     a new boot time, [Session.Image] and [Session.Health] pass, and the node accepts jobs. A node
//     that someone drains after its boot fails.
//   - The session halts when MaxFailed nodes have failed. Nodes that are already booting continue.
//   - A node that fails after it was touched stays out of service, and its reboot is withdrawn. Any
//     other node that is not upgraded returns to its earlier state.
//   - A node that is dead before its turn is deferred. So is a sleeping node, unless the boot
//     service can power it on. A node that already runs the image is skipped. These nodes use
//     neither a boot slot nor the failure budget. See [Selection].
//   - A node that runs the image but fails [Session.Health] when it is selected is upgraded again,
//     no matter who has drained or resumed it.
//   - A session succeeds only if no node has failed or is deferred.
//   - A node that was drained or down, but is reachable, is upgraded last. It stays drained and
//     keeps its reason, unless that is exactly the reason left by a failed upgrade. What counts is
//     the node's state when its turn comes.
//   - A node that another session has drained fails without being touched.
//   - A service outage of up to an hour does not fail any node or count toward any timeout.
//   - The set of nodes is fixed when the session is created.
func Run(ctx context.Context, s Session, opts ...lifecycle.Option) error {
	if s.Journal == nil {
		return lifecycle.Invalid.Errorf("%w", &lifecycle.OptionError{Options: []string{"Session.Journal"}})
	}
	if err := clock.CheckNotNegative("Session", s); err != nil {
		return err
	}

	jobs := job.New(s.Journal, Kind(s)).With(opts...)
	jobs.PollInterval = s.PollInterval
	var identity []job.Option
	if s.ID != "" {
		identity = append(identity, job.WithID(s.ID))
	}

	ctx = guard.WithOperation(ctx)
	id, err := jobs.Submit(ctx, s.Spec, identity...)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	err = jobs.Join(ctx, id)
	status, readErr := jobs.Get(ctx, id)
	err = jobs.ForbidUnsafeRetry(ctx, withNodeList(err, status), s.Spec, identity...)
	return lifecycle.Wrap(cmp.Or(err, readErr, status.Err()), "")
}

// withNodeList returns a [NodesError] if nodes have failed, or if the session has ended with
// deferred nodes. Otherwise it returns err, the result of the job.
func withNodeList(err error, status job.Status) error {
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

	endedWithDeferred := hasEnded && len(listed.Deferred) > 0
	if len(listed.Failed) > 0 || endedWithDeferred {
		return listed
	}
	return err
}

// Kind returns the job kind for [Spec], using the transports and timeouts of template. The job's
// hosts are the selected nodes, and the job claims those nodes and its groups.
//
// A job is rejected as [lifecycle.Invalid] with [FieldErrors] unless the groups exist, the starting
// group has nodes, the other two groups are empty, the workload manager knows all nodes, and the
// template can boot them. [Check] must also pass. A job whose nodes are all dead or asleep is
// rejected as [lifecycle.Precondition].
//
// In a [job.Preview], Details is a [Selection] and the Spec has ExpectedNodes set. The schedule
// does not include the time that nodes spend waiting for their jobs.
//
// # Recovery
//
// Each node has its own run, whose step results are journaled so that another process can continue
// after a crash. The steps are record (the state and reason before the drain), drain (the same at
// the node's turn, and its last boot time), reboot (requested), boot (verified), verify, resume and
// cleanup. The journal also determines who drained a node. Slurm drops and replaces reasons by
// itself, so its reason is used only when someone has set a new one.
//
// # Pausing and canceling
//
// Pause and cancel affect a node only until its reboot starts: a draining node returns to service,
// and a booting node finishes its upgrade. [job.Service.Continue] retries the failed and deferred
// nodes of a halted or deferred session. If the session is done, create a new one for them.
func Kind(template Session) job.Kind {
	return job.Define(job.Definition[Spec, Selection]{
		NewID: func() string { return uuid.NewV4().String() },
		Resolve: func(ctx context.Context, spec *Spec) (Selection, error) {
			s := template
			s.Spec = *spec
			return s.resolve(ctx)
		},
		Preview: template.preview,
		Journal: template.Journal, NeedsJournal: true, RestartsFailedHosts: true,
		Rollout: func(id string, spec Spec, selection Selection) (*rollout.Rollout, error) {
			s := template
			s.ID = id
			s.Spec = spec
			if name := s.missingTransportName(); name != "" {
				return nil, lifecycle.NotFound.Errorf("this program has no %s for compute nodes", name)
			}
			if err := clock.CheckNotNegative("Session", s); err != nil {
				return nil, err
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

// adviseCancel suggests canceling an open session that has drained nodes, which returns them to
// service.
func adviseCancel(_ context.Context, s job.Status, _ Spec, _ Selection) []job.Advice {
	isRunning := func(h job.HostStatus) bool { return h.State == job.HostRunning }
	if s.State != lifecycle.StateOpen || !slices.ContainsFunc(s.Hosts, isRunning) {
		return s.Advice
	}
	const reason = "to end the job and return the drained nodes to service"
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
