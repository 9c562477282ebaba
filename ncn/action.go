package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/script"
)

// Phase is the place of an [Action] in the procedure. Every disruption follows this procedure.
// Phases are in brackets, and a question mark shows the [Moment] of a [Check]:
//
//	job        [BeforeJob]
//	plan       read the facts; may go down; can return; ?Planning
//	prepare    ?Disruption; [BeforeDisruption]
//	take out   cordon, evict, wait until the cluster can tolerate the loss of the node; ?Shutdown; [Drained]
//	save       back up, in a rebuild
//	stop       erase, in a rebuild; shut down; [Off]
//	start      boot or install; verify the host key; disarm
//	restore    in a rebuild: files; [Restored]; [Join]; rejoin; labels
//	prove      [Booted]; the node is back, and passes its tests; ?Return
//	return     uncordon
//	settle     ?NextNode
//	job        [Upgraded], in an upgrade; [AfterJob]
//
// [Maintain] leaves out stop and start. The other operations run one part; docs/actions.md lists
// their phases, and is the guide. A run that ends before "return" uncordons its node only if the
// run has made the cordon, has only evicted pods since, and has seen no check fail.
type Phase string

// The phases, in their order.
const (
	// BeforeJob runs once for a job. No node starts before its actions have succeeded.
	BeforeJob Phase = "before-job"
	// BeforeDisruption runs while the node still serves. If a run fails later and returns the node
	// unchanged, the continued job repeats the steps that are not one-shot.
	BeforeDisruption Phase = "before-disruption"
	// Drained runs while the node is up, cordoned and empty, and the cluster can tolerate the loss
	// of it. Only actions of this phase may restart the node. The restart must begin, or be
	// scheduled with shutdown(8), within 30 seconds (6 times Site.SettleTime) after the action
	// ends. A plan erases disks only in the boot in which it has listed them. So in a rebuild or
	// wipe, a restart fails the run before anything is erased, and the continued job continues
	// after the action.
	Drained Phase = "drained"
	// Off runs while the node is off, and must leave it off. The node needs a BMC. After a failed
	// action, the node stays off.
	Off Phase = "off"
	// Restored runs when a node has got its files back, in a rebuild and in [Restore]. A master or
	// storage node has not returned to Kubernetes or Ceph yet.
	Restored Phase = "restored"
	// Join runs when a new installation of a master or worker has its files, and must make the node
	// register in Kubernetes, preferably with [UnverifiedTaint]. The Node exists already, without a
	// boot ID. Package kubeadm has such an action. A plan that erases a master or worker is
	// refused without one: see [JoinsByItself].
	Join Phase = "join"
	// Booted runs when the node is up again with its files, and still cordoned. From Drained to
	// Join, the node has [UnverifiedTaint], so wait for new pods of DaemonSets only in Booted.
	Booted Phase = "booted"
	// Upgraded runs once for the storage nodes of an [Upgrade], and once for its masters and
	// workers, when these have ended. The task's node is the first storage node or master, and no
	// other run can take it down meanwhile. [PostUpgrade] runs the phase too.
	Upgraded Phase = "upgraded"
	// AfterJob runs once for a job, when all nodes have ended, unless the job has halted. A [Timer]
	// then runs the phase in its next job.
	AfterJob Phase = "after-job"
)

func allPhases() []Phase {
	return []Phase{BeforeJob, BeforeDisruption, Drained, Off, Restored, Join, Booted, Upgraded, AfterJob}
}

func (p Phase) isOfJob() bool { return p == BeforeJob || p == AfterJob }

func (p Phase) compare(other Phase) int {
	return slices.Index(allPhases(), p) - slices.Index(allPhases(), other)
}

// Applies tells which jobs have an [Action] or a [Check].
type Applies string

// The values of Applies.
const (
	Always    Applies = "always"     // every job that fits Ops
	OnRequest Applies = "on-request" // the jobs whose [Spec] names it
)

// Action is a site's own change to a node, or to the site once for a job. Register it in
// [Site.Actions].
//
// A job records the names of its actions, and a program that is missing one does not run the job.
// The actions of one phase run in the order of Site.Actions, and those on request afterwards, in
// the order of the spec. A failed action fails the run, and keeps a changed node cordoned. A
// continued job does not repeat the steps that have succeeded, except as [BeforeDisruption] and
// [lifecycle.Step].Temporary describe, and in the phase Booted after the node has booted again. A
// one-shot step without Done, such as a [Script] on the controller without Check, is not repeated
// even then.
type Action struct {
	// Name has up to 100 letters, digits, hyphens, underscores and dots, and is unique among the
	// site's actions and checks. The action's step is "action-NAME", except in [Platform].Actions.
	Name    string
	Phase   Phase   // required
	Applies Applies // required
	// Ops limits the action to some operations. OpRebuild includes upgrades, rollbacks, and the
	// operations that run a part of a rebuild. Default: all operations that have the phase.
	Ops []Op
	// Roles limits the action to some nodes. Default: all roles.
	Roles []lifecycle.Role
	// Waiver tells whether [Waive] can name the action.
	Waiver WaiverRule
	// Do is a [Func], a [Script], [Steps], or a type of your own. Required.
	Do Work
	// Losses lists what the node has, and the action would not give to its new system. A plan that
	// erases the node calls Losses, and needs consent for each [Loss]. Their IDs become
	// "action:NAME/ID", so they must be stable, and have no blank or "=". The journal keeps the
	// texts. An error refuses the node. Default: no losses.
	Losses func(ctx context.Context, t Task) ([]Loss, error)
}

// Work is what an [Action] does. Its methods are called concurrently for different nodes.
type Work interface {
	// Plan reads what the steps need, and changes nothing. Plan may be called more than once, and
	// also for a preview. The journal keeps the facts, so they must contain no secrets. The error
	// [NotNeeded] leaves the action out for this node. Any other error refuses the node before any
	// change. Once a step has begun, a continued job keeps the facts, and does not call Plan.
	Plan(ctx context.Context, t Task) (facts json.RawMessage, err error)
	// Steps makes the steps without I/O, so that a resumed run gets the same ones. In the run,
	// their IDs are "action-NAME/ID", or "action-NAME" for an empty ID. The final steps run at the
	// end of the node's run, however it ends, if one of the steps has begun. Actions of [BeforeJob]
	// cannot have final steps.
	//
	// A step must not call a single-node operation of this package for the node, which its job has
	// claimed. A single-node operation that takes another node out would wait for this run: see
	// [Limits].
	Steps(t Task, facts json.RawMessage) (steps, final []lifecycle.Step)
}

// NotNeeded is the error with which [Work].Plan says that an action has nothing to do on a node.
// Wrap it to show the reason in the plan: fmt.Errorf("%w: no such card", ncn.NotNeeded).
const NotNeeded = lifecycle.Kind("not needed")

// Task is the input of an action or a check.
type Task struct {
	Job    string // ID of the job; empty in the gates, and for a node before the job exists
	Op     Op
	Name   string // of the action or check
	Phase  Phase  // of the action; empty for a check
	Before Moment // of the check; empty for an action
	// Node is the node of the run, and Host runs commands on it. Both are zero in the phases
	// BeforeJob and AfterJob, which have the names of all nodes of the job in Hosts, as the phase
	// Upgraded does.
	Node  lifecycle.Node
	Host  Host
	Hosts []string
	// Params are those of the spec's [Use]. Numbers are [json.Number].
	Params map[string]any
	// Metadata and Dir are set for the actions of a maintenance session: its metadata, and the
	// directory of its downloads on the controller.
	Metadata map[string]any
	Dir      string

	// ChangesFirst tells Plan that a boot or another action changes the node before this action's
	// turn, so that the node's present state may not show whether the action is needed.
	ChangesFirst bool
	// Broken reports that the node did not respond at planning, or is partially rebuilt. Its repair
	// should not be refused. Broken is false in operations that take a node as it is, such as a
	// drain. A partially rebuilt node that gets work all the same is broken only in a rebuild or a
	// wipe.
	Broken bool
	// InRun reports that a run waits for the check. Planning, dry runs, the gates and the pause
	// between waves want one response instead.
	InRun bool

	// Spec is the request, narrowed to the node, and Outline tells what its plan does. In the
	// gates, they describe the work that is asked about.
	Spec    Spec
	Outline Outline

	site       *Site
	backup     files.Backup // has the machine of the plan
	laterBoots int          // see ownFacts.LaterBoots

	// For the built-in checks.
	work         workload.Baseline
	stability    *workload.Stability
	waitingSince time.Time    // start of the wait for the check, if InRun
	uptime       *gate.Uptime // nil in the gates
	report       []func(*Report)
}

// Outline tells an action or a check what the plan does to its node.
type Outline struct {
	// Reachable reports that the node responded at planning. Serves reports that others may depend
	// on it: it is not off, wiped, dead or partially rebuilt. For an exception, see [Task.Broken].
	Reachable, Serves bool
	// Erases reports that the plan erases the node, or has the boot that installs it. Boots reports
	// that it boots the node, and TurnsOff that it has the phase [Off].
	Erases, Boots, TurnsOff bool
	// UpToDate reports that the node needs no further rebuild or reboot, and is only verified.
	// Continues reports that the plan follows a failed run of its job.
	UpToDate, Continues bool
	// Restores reports that the plan puts the files of a backup back.
	Restores bool
	// From is the image that the node runs or last ran, and To that of its next boot. Each is zero
	// if the plan has not read it.
	From, To ImageRef
	// In the phase [Upgraded], the job replaces some images on the nodes of the class by the
	// Installed ones. An unknown image is zero.
	Replaced, Installed []ImageRef
	// MaxConcurrent is the number of nodes that the job may take out at once, at least 1.
	MaxConcurrent int
	// Labels are those that the Node has, or gets back after its installation.
	Labels map[string]string
	// Note is the result of [Platform].Note for the installation that last served. For that
	// function itself, Note is set only while the node is partially rebuilt, or is dead and gets no
	// wipe.
	Note json.RawMessage
}

// CheckIdentity returns Precondition if another machine responds than the one of the plan (I2).
func (t Task) CheckIdentity(ctx context.Context) error { return t.machine().CheckIdentity(ctx) }

// CheckSameBoot is CheckIdentity, and also refuses a node that has rebooted since planning.
func (t Task) CheckSameBoot(ctx context.Context) error { return t.machine().CheckSameBoot(ctx) }

// IsUnchanged reports whether the node still runs the boot of the plan, and is not wiped. Errors:
// those of CheckIdentity.
func (t Task) IsUnchanged(ctx context.Context) (bool, error) {
	m := t.machine()
	id, err := m.ReadVerifiedIdentity(ctx)
	if err != nil {
		return false, err
	}
	return id.Boot == m.BootID && id.Wiped == "", nil
}

func (t Task) machine() machine.Machine {
	if t.backup.Machine.Exec == nil { // a phase of the job has no machine
		return t.site.newMachine(t.Node)
	}
	return t.backup.Machine
}

// ReadSavedFile returns a file of a node that is missing its files, from the backup that the plan
// restores. name is relative to /. Errors: NotFound, and those of the store.
func (t Task) ReadSavedFile(ctx context.Context, name string) ([]byte, error) {
	if t.backup.Source == "" || t.backup.Source == t.backup.Prefix {
		return nil, lifecycle.NotFound.Errorf("the plan restores no earlier backup")
	}
	return t.backup.ReadFile(ctx, name)
}

// Use names an action or a check of the site in a [Spec].
type Use struct {
	Name string `json:"name"`
	// Params become [Task.Params]. The journal keeps them, so they must contain no secrets.
	Params map[string]any `json:"params,omitempty"`
}

// defaultActionTimeout is long, because firmware updates are slow.
const defaultActionTimeout = time.Hour

// Func is [Work] of one step, which has an hour. After an interruption the function is called
// again, so a second call must be harmless.
type Func func(ctx context.Context, t Task) error

// Plan reads nothing.
func (Func) Plan(context.Context, Task) (json.RawMessage, error) { return nil, nil }

// Steps returns one idempotent step.
func (f Func) Steps(t Task, _ json.RawMessage) (steps, final []lifecycle.Step) {
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Timeout: defaultActionTimeout,
		Do: func(ctx context.Context) error { return f(ctx, t) },
	}}, nil
}

// Steps is [Work] that needs no facts and no final steps. Use it for a one-shot step, whose Done
// tells after an interruption whether the change has happened.
type Steps func(t Task) []lifecycle.Step

// Plan reads nothing.
func (Steps) Plan(context.Context, Task) (json.RawMessage, error) { return nil, nil }

// Steps calls the function.
func (s Steps) Steps(t Task, _ json.RawMessage) (steps, final []lifecycle.Step) { return s(t), nil }

// JoinsByItself returns the action "self-join" of the phase [Join], for [Platform].Actions. The
// action has no steps. It declares that a new system of the roles registers in Kubernetes without
// help, as by cloud-init. Default: masters and workers.
func JoinsByItself(roles ...lifecycle.Role) Action {
	return Action{Name: selfJoinName, Phase: Join, Applies: Always, Roles: roles, Waiver: Mandatory, Do: selfJoin{}}
}

const selfJoinName = "self-join"

type selfJoin struct{}

func (selfJoin) Plan(context.Context, Task) (json.RawMessage, error) { return nil, NotNeeded }

func (selfJoin) Steps(Task, json.RawMessage) (steps, final []lifecycle.Step) { return nil, nil }

func (a Action) scope() scope {
	roles := a.Roles
	if a.Phase == Join && len(roles) == 0 {
		roles = []lifecycle.Role{lifecycle.Master, lifecycle.Worker}
	}
	return scope{name: a.Name, applies: a.Applies, ops: a.Ops, roles: roles, phase: a.Phase, waiver: a.Waiver}
}

func (a Action) validate() error {
	erasesNoNode := a.Phase.isOfJob() || a.Phase == Upgraded
	switch {
	case !slices.Contains(allPhases(), a.Phase):
		return lifecycle.Invalid.Errorf("unknown phase %.50q; use one of %v", a.Phase, allPhases())
	case a.Applies == "":
		return lifecycle.Invalid.Errorf("say whether it applies %s or %s", Always, OnRequest)
	case isNil(a.Do):
		return lifecycle.Invalid.Errorf("it does nothing; set Do")
	case a.Phase == Join && slices.Contains(a.Roles, lifecycle.Storage):
		return lifecycle.Invalid.Errorf("storage nodes have no phase %s; leave that role out", Join)
	case a.Losses != nil && erasesNoNode:
		return lifecycle.Invalid.Errorf("no node is erased in the run of the phase %s; leave Losses out", a.Phase)
	case a.Phase.isOfJob() && len(a.Roles) > 0:
		return lifecycle.Invalid.Errorf("the phase %s has no node; leave the roles out", a.Phase)
	}
	if script, ok := a.Do.(Script); ok {
		return script.validate(a.Phase)
	}
	return nil
}

func (t Task) hostOn(on string) Host { return t.site.Host(cmp.Or(on, t.Node.Name)) }

func (t Task) runnerOn(on string) script.Runner {
	if on == Controller {
		return script.RunLocally
	}
	return t.hostOn(on).Exec
}
