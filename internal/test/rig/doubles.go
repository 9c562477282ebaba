package rig

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// FlagInstaller is a custom installer that, like Foreman, only has a build flag for each node. It
// erases disks without waiting for admission.
type FlagInstaller struct {
	Cluster      *fakes.Cluster
	Refusal      error            // the result of Check
	IgnoresImage bool             // install Debian 12, whatever was ordered
	StaysArmed   bool             // keep reporting the node as armed after the first Arm
	Order        ncn.InstallOrder // the argument of the last Arm
}

func (i *FlagInstaller) Check(context.Context, ncn.InstallOrder) error { return i.Refusal }

func (i *FlagInstaller) Arm(ctx context.Context, o ncn.InstallOrder) error {
	i.Order = o

	image := ncn.ImageRef{Path: "debian", Version: "12"}
	if o.Image != nil && !i.IgnoresImage {
		image = *o.Image
	}
	return i.Cluster.SetBuildFlag(ctx, o.Node.Name, image)
}

func (i *FlagInstaller) Disarm(ctx context.Context, n lifecycle.Node) error {
	return i.Cluster.ClearBuildFlag(ctx, n.Name)
}

func (*FlagInstaller) RequiresAdmission() bool { return false }

func (*FlagInstaller) Admit(context.Context, ncn.InstallOrder) error { return errors.ErrUnsupported }

func (i *FlagInstaller) Status(ctx context.Context, n lifecycle.Node) (ncn.InstallStatus, error) {
	next, err := i.Cluster.BuildFlag(ctx, n.Name)
	if i.StaysArmed && i.Order.ID != "" {
		next.Armed = true
	}
	return ncn.InstallStatus{Next: next}, err
}

// CustomWork is a [ncn.Work] made of functions. OnPlan may be nil.
type CustomWork struct {
	OnPlan  func(ncn.Task) (json.RawMessage, error)
	OnSteps func(ncn.Task, json.RawMessage) (steps, final []lifecycle.Step)
}

func (w CustomWork) Plan(_ context.Context, task ncn.Task) (json.RawMessage, error) {
	if w.OnPlan == nil {
		return nil, nil
	}
	return w.OnPlan(task)
}

func (w CustomWork) Steps(task ncn.Task, facts json.RawMessage) (steps, final []lifecycle.Step) {
	return w.OnSteps(task, facts)
}

// ExecFunc adapts a function to [lifecycle.Runner].
type ExecFunc func(context.Context, lifecycle.Node, lifecycle.Command) (lifecycle.Result, error)

func (f ExecFunc) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	return f(ctx, n, c)
}

func (ExecFunc) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }

func (ExecFunc) JumpHostBootIDs(context.Context) []string { return nil }

// ACLRunner reports Samba's ACL, which backups do not keep, on a file, as GNU tar 1.34 does in
// changed-files.sh.
type ACLRunner struct {
	lifecycle.Runner
	File string // empty means none
}

func (r ACLRunner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if cmd.Name == "ncn.changed-files" && r.File != "" {
		fmt.Fprintf(cmd.Stdout, "-rw-rw----* 0/0 4 2026-01-02 03:04 %q\n  x: 44 security.NTACL\n", r.File[1:])
	}
	return r.Runner.Run(ctx, node, cmd)
}

// ForeignOption is an [ncn.Option] that package ncn does not know.
type ForeignOption struct{}

func (ForeignOption) NodeOption() {}

// WithoutUUID is a power controller whose BMCs report no system UUID.
type WithoutUUID struct{ power.Controller }

func (WithoutUUID) SystemUUID(context.Context, power.BMC) (string, error) { return "", nil }

// AliasRunner sends the commands for the host Alias to the machine of the host Of.
type AliasRunner struct {
	lifecycle.Runner
	Alias, Of string
}

func (a AliasRunner) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if n.Name == a.Alias {
		n = lifecycle.Node{Name: a.Of, Role: n.Role}
	}
	return a.Runner.Run(ctx, n, c)
}

// JumpingRunner reports a machine as its SSH jump host.
type JumpingRunner struct {
	lifecycle.Runner
	Through *fakes.Machine
}

func (j JumpingRunner) JumpHostBootIDs(context.Context) []string { return []string{j.Through.BootID()} }

// JournalInEtcd is a journal that reports being stored on the given etcd member.
type JournalInEtcd struct {
	journal.Journal
	Member journal.Member
	Err    error
}

func (j JournalInEtcd) Members(context.Context) ([]journal.Member, error) {
	return []journal.Member{j.Member}, j.Err
}

// SwappedBMCs is a power controller for a node that has the BMC address of another machine: every
// call goes to Other. It reports no system UUID, which would reveal the mistake during planning.
type SwappedBMCs struct {
	power.Controller
	Other power.BMC
}

func (c SwappedBMCs) State(ctx context.Context, _ power.BMC) (power.State, error) {
	return c.Controller.State(ctx, c.Other)
}

func (c SwappedBMCs) Do(ctx context.Context, _ power.BMC, a power.Action) error {
	return c.Controller.Do(ctx, c.Other, a)
}

func (c SwappedBMCs) BootOverride(ctx context.Context, _ power.BMC) (power.Boot, error) {
	return c.Controller.BootOverride(ctx, c.Other)
}

func (c SwappedBMCs) SetBoot(ctx context.Context, _ power.BMC, b power.Boot) error {
	return c.Controller.SetBoot(ctx, c.Other, b)
}

func (SwappedBMCs) SystemUUID(context.Context, power.BMC) (string, error) { return "", nil }

// FixedSteps returns work for an action that always consists of the given steps.
func FixedSteps(steps []lifecycle.Step, final ...lifecycle.Step) CustomWork {
	return CustomWork{OnSteps: func(ncn.Task, json.RawMessage) (_, _ []lifecycle.Step) { return steps, final }}
}

// AlwaysAction returns an action that runs without being requested.
func AlwaysAction(name string, phase ncn.Phase, work ncn.Work) ncn.Action {
	return ncn.Action{Name: name, Phase: phase, Applies: ncn.Always, Do: work}
}
