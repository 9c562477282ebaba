// Package kubenode takes a master or worker out of Kubernetes, and returns it: drain, cordons, the
// removal of the Node object, and the services that run on workers.
package kubenode

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

const undoTimeout = 30 * time.Second

// Node is a node in Kubernetes.
type Node struct {
	API           kube.API
	Machine       machine.Machine   // its Exec may be nil
	Snapshot      kube.NodeSnapshot // the node's state to restore; without a UID if it was not in Kubernetes
	CordonedByRun string            // the ended run whose cordon this plan takes over, or ""
	// HasEnded reports whether a run is known to have ended.
	HasEnded func(ctx context.Context, run string) bool
	// IsBack checks that the node is back in service. It is nil if the site cannot run commands on
	// the node.
	IsBack step.Check
	// MayRemove refuses to remove a Node that differs from Snapshot. nil is allowed.
	MayRemove step.Check
	// IsOff proves that the node is off. nil means that no proof is possible.
	IsOff func(context.Context) (bool, error)
}

func (n Node) kubeOptions(more ...kube.Option) []kube.Option {
	if n.Machine.SitePollInterval > 0 {
		return append(more, kube.WithPollInterval(n.Machine.SitePollInterval))
	}
	return more
}

// rejoinedKey is the annotation of a Node that has got the labels and taints of its predecessor.
// Annotations are restored last.
const rejoinedKey = "lifecycle.ncnkit.io/rejoined"

// HasLostLabels reports whether the Node that had describes is missing, or was replaced by a Node
// without its labels and taints.
func HasLostLabels(now, had kube.NodeSnapshot) bool {
	return had.UID != "" && now.UID != had.UID && now.Annotations[rejoinedKey] == ""
}

// stateToRestore returns Snapshot, always with the node's name and rejoinedKey.
func (n Node) stateToRestore() kube.NodeSnapshot {
	m := n.Snapshot
	m.Node, m.Annotations = n.Machine.Node.Name, map[string]string{rejoinedKey: "true"}
	maps.Copy(m.Annotations, n.Snapshot.Annotations)
	return m
}

// DeleteNodeObjectStep deletes the Node object, while the machine is proven to be off.
func (n Node) DeleteNodeObjectStep() lifecycle.Step {
	name := n.Machine.Node.Name
	return lifecycle.Step{
		ID: "remove", Effect: lifecycle.Idempotent, Summary: "remove " + name + " from Kubernetes, while it is off",
		Help: "Check that the BMC reports the node off, and that no machine answers at its address.",
		Done: func(ctx context.Context) (bool, error) {
			if n.Snapshot.UID == "" {
				return true, nil
			}
			now, err := n.API.Node(ctx, name)
			if errors.Is(err, lifecycle.NotFound) {
				return true, nil
			}
			return err == nil && now.UID != n.Snapshot.UID, err
		},
		Precondition: func(ctx context.Context) error {
			if lifecycle.InDryRun(ctx) {
				return lifecycle.NotYet
			}
			if _, err := n.Machine.Inspect(ctx); err == nil || errors.Is(err, lifecycle.Denied) {
				return lifecycle.Precondition.Errorf("somebody has turned the node on; its Node is not removed")
			}
			return step.ChainChecks(n.MayRemove)(ctx)
		},
		Do: func(ctx context.Context) error {
			return kube.RemoveNode(ctx, n.API, n.Snapshot,
				n.kubeOptions(kube.WithTimeout(step.SettleTimeout), kube.WithPowerOffProof(n.IsOff))...)
		},
	}
}

// RejoinAndRestoreLabelsStep waits for the node, and restores its Snapshot.
func (n Node) RejoinAndRestoreLabelsStep() lifecycle.Step {
	node := n.Machine.Node.Name
	return lifecycle.Step{
		ID: "rejoin", Effect: lifecycle.Idempotent, Timeout: step.BootTimeout,
		Summary: "wait until " + node + " is back in Kubernetes and ready, and restore its labels and taints",
		Help:    "Check the node's kubelet, then run the operation post-rebuild-kube.",
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.InDryRun(ctx) {
				return false, nil
			}
			ok, _, err := kube.HasRejoined(ctx, n.API, n.stateToRestore())
			return ok, err
		},
		Do: func(ctx context.Context) error {
			return kube.AwaitAndRestoreNode(ctx, n.API, n.stateToRestore(),
				n.kubeOptions(kube.WithTimeout(step.BootTimeout))...)
		},
	}
}

// UncordonStep undoes the cordon of an ended run, and refuses other cordons (I8).
func (n Node) UncordonStep() lifecycle.Step {
	name := n.Machine.Node.Name
	return lifecycle.Step{
		ID: "uncordon", Effect: lifecycle.Idempotent, Summary: "put " + name + " back into service",
		Help: "Only the cordon of a run that has ended is undone. An administrator's cordon is kept.",
		Done: func(ctx context.Context) (bool, error) {
			now, err := n.API.Node(ctx, name)
			return err == nil && !now.Unschedulable, err
		},
		Precondition: n.checkMayUncordon,
		Do: func(ctx context.Context) error {
			return kube.Uncordon(ctx, n.API, name, kube.UncordonAnyOwner())
		},
	}
}

func (n Node) checkMayUncordon(ctx context.Context) error {
	name := n.Machine.Node.Name
	now, err := n.API.Node(ctx, name)
	if err != nil || !now.Unschedulable {
		return err
	}
	if n.Machine.Exec != nil {
		if id, err := n.Machine.Inspect(ctx); err == nil && id.Wiped != "" {
			return lifecycle.Precondition.Errorf("the node is wiped, and cannot run pods; rebuild it")
		}
	}
	by := kube.CordonedBy(now)
	switch {
	case n.HasEnded(ctx, by), kube.CordonedOutsideRun(now):
		if err := step.ChainChecks(n.IsBack)(ctx); err != nil {
			return fmt.Errorf("the node is not back: %w; repair it, or overrule this with kubectl uncordon %s", err,
				name)
		}
		return nil
	case by == "":
		return lifecycle.Precondition.Errorf(
			"somebody else cordoned the node; ask that person to uncordon it: kubectl uncordon %s", name)
	}
	return lifecycle.Precondition.Errorf("%s cordoned the node, and may not have ended: resume or cancel that run, "+
		"or, if there is no such run, kubectl uncordon %s", by, name)
}

// UndoLeftoverCordonStep undoes the cordon of an ended run, and keeps other cordons.
func (n Node) UndoLeftoverCordonStep() lifecycle.Step {
	name := n.Machine.Node.Name
	return lifecycle.Step{
		ID: "uncordon", Effect: lifecycle.Idempotent, Summary: "put " + name + " back into service",
		Help: "Check Kubernetes, then run the operation uncordon.",
		Do: func(ctx context.Context) error {
			now, err := n.API.Node(ctx, name)
			if by := kube.CordonedBy(now); err != nil || by == "" || by != n.CordonedByRun && !n.HasEnded(ctx, by) {
				return err
			}
			return kube.Uncordon(ctx, n.API, name, n.kubeOptions(kube.UncordonAnyOwner())...)
		},
	}
}

// UncordonAfterRebuildStep undoes this run's cordon, unless the node is half erased, half installed
// or not back: such a node must get no new pods.
func (n Node) UncordonAfterRebuildStep(o gate.Outage, mayBeErased func(context.Context) bool) lifecycle.Step {
	name := n.Machine.Node.Name
	return lifecycle.Step{
		ID: "uncordon", Effect: lifecycle.Idempotent, Timeout: 2*step.BootTimeout + o.BackTimeout,
		Summary: "undo this run's cordon of " + name,
		Help:    "If the node was erased and its files are not restored, keep it out of service, and rebuild it.",
		Do: func(ctx context.Context) error {
			isWiped := step.Succeeded(ctx, "wipe") || step.WasAttempted(ctx, "power-off")
			if isWiped && (!step.Succeeded(ctx, "restore") || !step.Succeeded(ctx, "rejoin")) {
				return n.cordonHalfRebuiltNode(ctx)
			}
			if isWiped && !o.IsSafeToUncordon(ctx) { // the new Node has registered without a cordon
				lifecycle.SetStepMessage(ctx,
					name+" is cordoned, because it is not back; repair the node, and uncordon it")
				return kube.Cordon(ctx, n.API, name, n.kubeOptions()...)
			}
			return lifecycle.Wait(ctx, "Kubernetes, to uncordon "+name, n.Machine.PollInterval(), step.SettleTimeout,
				func(ctx context.Context) (bool, string, error) {
					return true, "", n.uncordonUnlessErased(ctx, mayBeErased)
				})
		},
	}
}

// cordonHalfRebuiltNode cordons a node that was erased and not restored, and puts its labels and
// taints back. If the node was turned on, its new system may register itself in Kubernetes after
// the run was canceled or has failed.
func (n Node) cordonHalfRebuiltNode(ctx context.Context) error {
	node, timeout := n.Machine.Node.Name, step.BootTimeout
	if !n.mayBeBooting(ctx) {
		timeout = undoTimeout
	}
	var now kube.Node
	err := lifecycle.Wait(ctx, node+" to register in Kubernetes, so that it can be cordoned",
		n.Machine.PollInterval(), timeout,
		func(ctx context.Context) (bool, string, error) {
			err := kube.Cordon(ctx, n.API, node, n.kubeOptions()...)
			if err == nil {
				now, err = n.API.Node(ctx, node)
			}
			if errors.Is(err, lifecycle.NotFound) {
				return false, "it is not registered; cancel the run to end this wait", step.CheckInterrupted(ctx)
			}
			return err == nil, "", err
		})
	if err != nil {
		return lifecycle.KindOf(err).Errorf(
			"the node is half installed, and could not be cordoned; keep it out of service, or rebuild it: %w", err)
	}
	why := "it was erased, and its files are not restored; rebuild it"
	if step.Succeeded(ctx, "restore") {
		why = "it has not rejoined; repair it, and run the operation post-rebuild-kube"
	}
	lifecycle.SetStepMessage(ctx, node+" stays cordoned: "+why)
	if now.UID == n.Snapshot.UID { // the Node from before the erasing
		return nil
	}
	// Labels and taints need no ready node. The next plan restores what is still missing.
	_ = kube.AwaitAndRestoreNode(ctx, n.API, n.stateToRestore(), n.kubeOptions(kube.WithTimeout(time.Minute))...)
	return ctx.Err()
}

// mayBeBooting reports whether the run has turned the node on, and has not given up waiting for it.
func (n Node) mayBeBooting(ctx context.Context) bool {
	if !step.WasAttempted(ctx, "power-on") ||
		step.HasFailedPermanently(ctx, "boot-script", "boot", "host-key", "rejoin") {
		return false
	}
	off, _ := n.IsOff(ctx)
	return !off
}

func (n Node) uncordonUnlessErased(ctx context.Context, mayBeErased func(context.Context) bool) error {
	name := n.Machine.Node.Name
	switch now, err := n.API.Node(ctx, name); {
	case errors.Is(err, lifecycle.NotFound):
		return nil
	case err != nil:
		return err
	case now.UID == n.Snapshot.UID && kube.CordonedBy(now) == step.RunID(ctx) && mayBeErased(ctx):
		lifecycle.SetStepMessage(ctx,
			name+" stays cordoned: the erasing began, and the node has not come back; rebuild it")
		return nil
	}
	return kube.Uncordon(ctx, n.API, name, n.kubeOptions()...)
}
