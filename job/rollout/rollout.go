package rollout

import (
	"context"
	"strconv"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// DefaultPollInterval is the default of [Rollout.PollInterval].
const DefaultPollInterval = 10 * time.Second

// Reserved names for the first and the last of [Rollout.Hosts]. Their plans are about the job as a
// whole. BeforeJob must succeed before any other host starts, and AfterJob starts when all others
// have ended. Neither can be skipped, or is a canary, and a failure of either halts the rollout.
// Their plans need a [lifecycle.Plan].Lock, because other jobs have the same names.
const (
	BeforeJob = "before-job"
	AfterJob  = "after-job"
)

// IsJobPhase reports whether host is [BeforeJob] or [AfterJob].
func IsJobPhase(host string) bool { return host == BeforeJob || host == AfterJob }

// Rollout describes how a job runs a plan on each of many hosts, under a [Policy]. Each host is
// planned when it starts, and has its own run: see [RunID]. If another run has locked the next
// host, the job waits, and tells its observers the ID of that run.
//
// Hosts, Plan and Planner are required. The functions are called concurrently, except Unavailable,
// Reserve, Health, Admit and Conclude, which are called one at a time.
//
// Rollout is unstable: it supports custom job kinds, and may change or be removed in any minor
// release before v1.
type Rollout struct {
	// ReadOnly declares that the hosts' plans only read, so that the rollout claims no host.
	// A plan that writes still locks its host.
	ReadOnly bool
	// Hosts are the hosts in their order, and Policy limits how they run. A resumed rollout takes
	// both from the journal.
	Policy Policy
	Hosts  []string
	// Plan makes the plan of one host, in at most [lifecycle.DefaultStepTimeout]. The plan's Target
	// must be the host's name in Hosts, else the host fails as [lifecycle.Invalid]. Otherwise a
	// host with two names in Hosts could run twice. The plan's ID is replaced by that of the host's
	// run.
	Plan func(ctx context.Context, host string) (*lifecycle.Plan, error)
	// Replan makes a new plan for a host whose run has failed or was canceled, after a retry.
	// earlier has the IDs of the host's runs, oldest first. The plan gets a new run, so no name in
	// Hosts may have an underscore: see [journal.JobOfRun]. Default: the old run continues at the
	// step that failed, with the steps that Planner makes now.
	Replan func(ctx context.Context, host string, earlier []string) (*lifecycle.Plan, error)
	// IsFatal reports whether the failure of a host's run halts the rollout, whatever its failure
	// budget. Default: false.
	IsFatal func(failed journal.Status) bool
	// Blame is called for a host whose attempt has ended with err, unless the attempt was canceled.
	// runs has the IDs of the host's runs; a run may not exist. Blame must limit its own time.
	// Default: [BlameAttempt].
	Blame func(ctx context.Context, host string, runs []string, err error) Blame
	// Deferred has the hosts that are deferred without an attempt, each with its reason.
	Deferred map[string]error
	// Needs maps a group to the earlier groups without which it must not start: a deferred host in
	// one of those defers the group. [AfterJob] is a group of its own. Default, if nil:
	// Policy.After.
	Needs map[string][]string
	// CheckLeftBehind is called at the end for each host that was started, and has failed or was
	// skipped since. runs has the IDs of the host's runs; a run may not exist. An error, which
	// describes the host's state, makes the rollout end with [lifecycle.StateFailed]. Default: such
	// hosts do not keep a rollout from being done.
	CheckLeftBehind func(ctx context.Context, host string, runs []string) error
	// Required lists hosts without which the rollout is not done, such as a final action. If such a
	// host is refused or skipped, the other hosts continue, and the rollout then ends with
	// [lifecycle.StateFailed]. After a retry, the host is tried again.
	Required []string
	// KeepGoing starts the remaining hosts even after the failure budget is exceeded. The rollout
	// then ends with [lifecycle.StateFailed]. Use it for work that a failure cannot spread, such as
	// a backup. A failed canary still halts the rollout.
	KeepGoing bool
	// IsOutAfterRun tells a preview whether a host is unavailable once its run has succeeded, as it
	// is after a drain, and is not after a repair. Default: the host stays as it was.
	IsOutAfterRun func(host string) bool
	// CheckCanExecute returns an error for a host that this process must not work on, such as its
	// own machine, and does no I/O. The rollout finishes all hosts that need not wait for that
	// host. It then stops with that error, and stays open for another process. Default: this
	// process may work on all hosts.
	CheckCanExecute func(host string) error
	// Planner restores the steps of a host's interrupted run. Without Planner, an interrupted run
	// keeps the rollout open.
	Planner lifecycle.Planner
	// Group returns the group of a host, such as its rack. Default: one group for all hosts.
	Group func(host string) string
	// Unavailable returns the hosts that are out of service, and who took them out. A host that
	// this rollout is running counts only once. Unavailable is called before every start, and at
	// every poll unless the rollout is full, paused or waiting for its start time. While
	// Unavailable fails, no host is started. A host that somebody has taken out is deferred when
	// its turn comes. Default: all hosts are available.
	Unavailable func(ctx context.Context) ([]lifecycle.Disruption, error)
	// StillUnavailable replaces Unavailable at the polls of a rollout that can start no host. Only
	// the given hosts, which were out of service, need to be read. Default: Unavailable.
	StillUnavailable func(ctx context.Context, hosts []string) ([]lifecycle.Disruption, error)
	// Reserve is called for the host that would start next, once at each poll, until blocker is "".
	// A blocker tells for whom the host waits, and counts for [Policy].DisruptionDeadline. An error
	// refuses the host. Only a stop or a request ends the context. Unreserve follows when the
	// host's run has stopped, or the host is no longer the next; its context may have ended. A run
	// that is resumed relies on its [lifecycle.Plan].Reservation alone. Set both functions or
	// neither. Default: nothing is reserved.
	Reserve   func(ctx context.Context, t Turn) (blocker string, err error)
	Unreserve func(ctx context.Context, host string)

	// Skipped is called by the process in which an operator has skipped a host, after the journal
	// has recorded that. Optional.
	Skipped func(ctx context.Context, host string)

	// Health returns nil when the next wave may begin. Health is called between waves, at every
	// poll. Only a stop or a request ends its context, so Health must limit each of its checks.
	// Default: no health check.
	Health func(ctx context.Context) error
	// Admit is called before every decision, and at least once per PollInterval. Admit may set
	// NotYet on waiting hosts, so that later hosts start first. A schedule is estimated
	// without Admit. Default: hosts start in their order.
	Admit func(ctx context.Context, p Progress)
	// Conclude interprets the run of a host that has ended, before the result is recorded in p.
	// Conclude does no I/O. Default: the state of the run is the result.
	Conclude func(p Progress, run journal.Status) Conclusion
	// PlanTimeout limits one call of Plan or Replan. The time that package ncn spends transferring
	// a backup does not count. Default: [lifecycle.DefaultStepTimeout].
	PlanTimeout time.Duration
	// PollInterval is the polling interval for Unavailable, Health and the journal's requests.
	// Default: [DefaultPollInterval].
	PollInterval time.Duration
}

// Blame tells why an attempt has not succeeded, and so how the rollout continues.
//
// A host may be deferred only if the rollout has left it as it was. A deferred host uses no failure
// budget, and the next host replaces it as a canary. The rollout continues, and ends with
// [lifecycle.StateDeferred]. After a retry, the host is tried again.
type Blame int

// The results of [Rollout.Blame].
const (
	BlameAttempt Blame = iota // the host has failed, and counts for the failure budget
	BlameHost                 // the host cannot go now, and is deferred
	BlameUnknown              // as BlameHost, but three such hosts without a success between them halt the rollout
	BlameCluster              // no host can go now: the rollout halts, whatever its budget
)

// Turn is the input of [Rollout.Reserve].
type Turn struct {
	Host  string
	Runs  []string // IDs of the host's earlier runs, oldest first; a run may not exist
	Actor string   // who has submitted the job
	// Unavailable are the hosts of [Rollout.Unavailable] that the policy counts, and that do not
	// run.
	Unavailable []string
}

// Progress is the state of a rollout, as [Rollout.Admit] and [Rollout.Conclude] see it. Hosts is
// valid only during the call.
type Progress struct {
	Hosts    []HostProgress // in start order
	Paused   string         // by whom and why; empty when not paused
	Canceled string         // by whom and why; empty when not canceled
	Halted   string         // why the rollout halted; empty when it has not
}

// HostProgress is the state of one host of a rollout.
type HostProgress struct {
	Host     string
	Attempts int               // number of starts
	Outcome  lifecycle.Outcome // empty until the host has ended
	Started  bool              // false again once a failed host waits for its next attempt
	// Held is also set for waiting hosts while a repeated call tries the failed ones, so that each
	// retry does not spend the failure budget on further hosts.
	Held   bool
	NotYet bool // set by [Rollout.Admit]: the host must not start now
}

// Conclusion is the result of [Rollout.Conclude]. The zero Conclusion changes nothing.
type Conclusion struct {
	Note     string // is added to the host's message
	Skipped  bool   // the run is done, but has left the host alone; ignored for a run that failed
	Deferred string // why the host is deferred although its run is done
	Halt     string // why the rollout halts, whatever its budget
	// Permanent means that no retry can repair the run's failure, so its error is not temporary.
	Permanent bool
}

// RunID returns the ID of a host's run in a rollout: the first, or the one after the earlier runs.
func RunID(rollout, host string, earlier ...string) string {
	if len(earlier) == 0 {
		return rollout + "-" + host
	}
	return rollout + "-" + host + "_" + strconv.Itoa(len(earlier)+1)
}

// EndError is the cause of a rollout that has ended without being done.
type EndError struct {
	Message string
	// Hosts has the error of each failed or deferred host, in their order. An error of another
	// process comes from the journal: see [lifecycle.DurableError].
	Hosts []error
}

func (e *EndError) Error() string { return e.Message }

// Unwrap makes [errors.As] find the cause of a host's failure.
func (e *EndError) Unwrap() []error { return e.Hosts }
