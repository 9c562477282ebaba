package kubenode

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Return decides whether a node gets work again (I20).
type Return struct {
	Node Node
	// NeedsProof reports whether the run has done more to the node than to evict its pods, or has
	// seen it fail a check.
	NeedsProof func(context.Context) bool
	// IsDrain reports whether a run is known to be a drain, whose cordon a person has asked for.
	IsDrain func(ctx context.Context, run string) bool
	// Reinstalls means that the plan removes the Node object, and its cordon with it.
	Reinstalls bool
}

// ProvenStep returns the node to service. The step must follow all actions and checks, so that a
// run reaches it only if all of them have succeeded.
func (r Return) ProvenStep() lifecycle.Step {
	return lifecycle.Step{
		ID: stepid.Uncordon, Effect: lifecycle.Idempotent, Timeout: 3 * step.SettleTimeout,
		Summary: "put " + r.Node.Machine.Node.Name + " back into service",
		Help:    "Check Kubernetes, then continue the job. A cordon that a person has asked for is kept.",
		Do:      func(ctx context.Context) error { return r.returnToService(ctx, true) },
	}
}

// FinalStep is the final step of a plan with a drain, for a run that ends before ProvenStep.
func (r Return) FinalStep() lifecycle.Step {
	name := r.Node.Machine.Node.Name
	return lifecycle.Step{
		ID: "final-cordon", Effect: lifecycle.Idempotent, Timeout: 2 * step.BootTimeout,
		Summary: "if the run ends early, uncordon " + name + " only if it was not changed",
		Help:    "Check Kubernetes, and keep the node cordoned until the job is continued.",
		Done:    func(ctx context.Context) (bool, error) { return step.Succeeded(ctx, stepid.Uncordon), nil },
		Do:      func(ctx context.Context) error { return r.returnToService(ctx, false) },
	}
}

// returnToService uncordons a node that is proven, or that the run has only drained. Every other
// node stays cordoned.
func (r Return) returnToService(ctx context.Context, isProven bool) error {
	switch {
	case isProven:
		return r.uncordonProvenNode(ctx)
	case !r.NeedsProof(ctx):
		return r.undoOwnCordon(ctx)
	}
	return r.keepOutOfService(ctx)
}

func (r Return) uncordon(ctx context.Context, opts ...kube.Option) error {
	opts = r.Node.kubeOptions(append(opts, kube.WithTimeout(step.SettleTimeout))...)
	return kube.Uncordon(ctx, r.Node.API, r.Node.Machine.Node.Name, opts...)
}

// undoOwnCordon warns of a cordon that stays, because a person or an earlier run has made it.
func (r Return) undoOwnCordon(ctx context.Context) error {
	if err := r.uncordon(ctx); err != nil {
		return err
	}
	name := r.Node.Machine.Node.Name
	if now, unread := r.Node.API.Node(ctx, name); unread == nil && now.Unschedulable {
		lifecycle.SetStepWarning(ctx, name+" stays cordoned: this run has not made the cordon")
	}
	return nil
}

// uncordonProvenNode undoes the run's own cordon, or the one that the plan has taken over (I8). A
// cordon that stays is an error, unless a person has asked for it.
func (r Return) uncordonProvenNode(ctx context.Context) error {
	name := r.Node.Machine.Node.Name
	if err := r.uncordon(ctx); err != nil {
		return err
	}
	var now kube.Node
	err := lifecycle.Wait(ctx, "Kubernetes, to uncordon "+name, r.Node.Machine.PollInterval(), step.SettleTimeout,
		func(ctx context.Context) (_ bool, _ string, err error) {
			now, err = r.Node.API.Node(ctx, name)
			return err == nil, "", err
		})
	switch owner := kube.CordonedBy(now); {
	case err != nil, !now.Unschedulable:
		return err
	case owner != "" && owner == r.Node.CordonedByRun:
		return r.uncordon(ctx, kube.UncordonAnyOwner())
	case !kube.CordonedInRun(now), r.IsDrain(ctx, owner):
		lifecycle.SetStepWarning(ctx, name+" stays cordoned, as a person has asked")
		return nil
	default:
		return lifecycle.Precondition.Errorf(
			"the node stays cordoned, because run %s has not finished its work on it; continue that run's job", owner)
	}
}

// keepOutOfService makes sure that a changed node is cordoned. Only the Node of a new installation
// can lack the cordon.
func (r Return) keepOutOfService(ctx context.Context) error {
	n := r.Node
	why := "it has not passed its checks; continue the job"
	if r.Reinstalls && step.WasAttempted(ctx, stepid.Remove) && !step.Succeeded(ctx, stepid.Rejoin) {
		if err := n.cordonHalfRebuiltNode(ctx); err != nil {
			return err
		}
		why = "its rebuild is not finished; continue the job"
	}
	lifecycle.SetStepWarning(ctx, n.Machine.Node.Name+" stays cordoned: "+why)
	return nil
}

// cordonHalfRebuiltNode cordons a node whose Node may have been removed, and puts its labels and
// taints back. If the node was turned on, its new system may register itself in Kubernetes after
// the run was canceled or has failed.
func (n Node) cordonHalfRebuiltNode(ctx context.Context) error {
	name := n.Machine.Node.Name
	now, err := n.API.Node(ctx, name)
	if err == nil && now.UID == n.Snapshot.UID && now.Unschedulable { // the Node from before the erasing
		return nil
	}
	if errors.Is(err, lifecycle.NotFound) && n.AwaitsJoin != nil && n.AwaitsJoin(ctx) {
		return nil
	}
	timeout := undoTimeout
	if n.mayBeBooting(ctx) && !n.hasJoinFailed(ctx) || n.runsRefusedSystem(ctx) {
		timeout = step.BootTimeout
	}
	if err := n.waitToCordonNewNode(ctx, timeout); err != nil {
		return lifecycle.KindOf(err).Errorf(
			"the node is half installed, and could not be cordoned; keep it out of service, or rebuild it: %w", err)
	}
	// Annotations need a ready node. The next plan restores what is still missing.
	err = kube.AwaitAndRestoreNode(ctx, n.API, n.stateToRestore(ctx), n.kubeOptions(kube.WithTimeout(time.Minute))...)
	if errors.Is(err, lifecycle.Canceled) {
		return err
	}
	return nil
}

// hasJoinFailed reports whether a join has ended badly. After a lost connection, it may still run.
func (n Node) hasJoinFailed(ctx context.Context) bool {
	return slices.ContainsFunc(n.JoinSteps, func(id string) bool {
		kind := journal.LastRecord(ctx, id).Kind
		return step.AnyFailed(ctx, id) && kind != lifecycle.Unknown && kind != lifecycle.Unavailable
	})
}

// runsRefusedSystem reports whether the node is up with a system that the run has refused, and that
// is about to register by itself.
func (n Node) runsRefusedSystem(ctx context.Context) bool {
	if len(n.JoinSteps) > 0 || journal.LastRecord(ctx, stepid.Boot).Kind != lifecycle.Precondition {
		return false
	}
	id, err := n.Machine.Inspect(ctx)
	return err == nil && id.Wiped == ""
}

// mayBeBooting reports whether the run has turned the node on, and has not given up waiting for it.
func (n Node) mayBeBooting(ctx context.Context) bool {
	isTurnedOn := step.WasAttempted(ctx, stepid.PowerOn) || step.MayHaveBooted(ctx)
	if !isTurnedOn || step.HasFailedPermanently(ctx, stepid.BootScript, stepid.Admit, stepid.Install,
		stepid.Boot, stepid.HostKey, stepid.Rejoin) {
		return false
	}
	if n.IsOff == nil {
		return true
	}
	off, _ := n.IsOff(ctx)
	return !off
}
