// Package kubenode takes a master or worker out of Kubernetes, and returns it: drain, cordons, and
// the removal of the Node object.
package kubenode

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/kube"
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
	// MayRemove refuses to remove a Node that differs from Snapshot. nil is allowed.
	MayRemove step.Check
	// IsOff proves that the node is off. nil means that no proof is possible.
	IsOff func(context.Context) (bool, error)
	// AwaitsJoin reports that the machine has a new installation that nothing has told to register.
	// nil means that an installation registers by itself.
	AwaitsJoin func(context.Context) bool
	// JoinSteps are the IDs of the steps that tell a new installation to register.
	JoinSteps []string
}

// JoinTaint is ncn.JoinTaint.
const JoinTaint = "lifecycle.ncnkit.io/joining"

func hasJoinTaint(n kube.Node) bool {
	return slices.ContainsFunc(n.Taints, func(t kube.Taint) bool { return t.Key == JoinTaint })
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

// stateToRestore returns Snapshot, always with the node's name and rejoinedKey. A Node gets its
// labels and taints back only once, because a person may have removed some since.
func (n Node) stateToRestore(ctx context.Context) kube.NodeSnapshot {
	m := n.Snapshot
	if now, err := n.API.Node(ctx, n.Machine.Node.Name); err == nil && now.Annotations[rejoinedKey] != "" {
		m.Labels, m.Taints = nil, nil
	}
	m.Node, m.Annotations = n.Machine.Node.Name, map[string]string{rejoinedKey: "true"}
	maps.Copy(m.Annotations, n.Snapshot.Annotations)
	return m
}

// DeleteNodeObjectStep deletes the Node object, while the machine is proven to be off.
func (n Node) DeleteNodeObjectStep() lifecycle.Step {
	name := n.Machine.Node.Name
	return lifecycle.Step{
		ID: stepid.Remove, Effect: lifecycle.Idempotent,
		Summary: "remove " + name + " from Kubernetes, while it is off",
		Help:    "Check that the BMC reports the node off, and that no machine answers at its address.",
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

// RejoinAndRestoreLabelsStep waits for the node, and restores its Snapshot. With cordons, the step
// also cordons the Node as soon as it exists.
func (n Node) RejoinAndRestoreLabelsStep(cordons bool) lifecycle.Step {
	node := n.Machine.Node.Name
	return lifecycle.Step{
		ID: stepid.Rejoin, Effect: lifecycle.Idempotent, Timeout: step.BootTimeout,
		Summary: "wait until " + node + " is back in Kubernetes and ready, and restore its labels and taints",
		Help:    "Check the node's kubelet, then continue the job.",
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.InDryRun(ctx) {
				return false, nil
			}
			ok, _, err := kube.HasRejoined(ctx, n.API, n.stateToRestore(ctx))
			if !ok {
				return false, err
			}
			now, err := n.API.Node(ctx, node)
			return err == nil && !hasJoinTaint(now) && (now.Unschedulable || !cordons), err
		},
		Do: func(ctx context.Context) error {
			if now, _ := n.API.Node(ctx, node); cordons || hasJoinTaint(now) {
				if err := n.waitToCordonNewNode(ctx, step.BootTimeout); err != nil {
					return err
				}
			}
			return kube.AwaitAndRestoreNode(ctx, n.API, n.stateToRestore(ctx),
				n.kubeOptions(kube.WithTimeout(step.BootTimeout))...)
		},
	}
}

// cordonNewNode cordons the Node of a new installation, which registers without a cordon, and
// then removes JoinTaint. The
// Snapshot comes first, because it may have an administrator's cordon.
func (n Node) cordonNewNode(ctx context.Context) error {
	if err := kube.RestoreNode(ctx, n.API, n.stateToRestore(ctx), n.kubeOptions()...); err != nil {
		return err
	}
	if err := kube.Cordon(ctx, n.API, n.Machine.Node.Name, n.kubeOptions()...); err != nil {
		return err
	}
	return kube.RemoveTaint(ctx, n.API, n.Machine.Node.Name, JoinTaint, n.kubeOptions()...)
}

func (n Node) waitToCordonNewNode(ctx context.Context, timeout time.Duration) error {
	what := n.Machine.Node.Name + " to register in Kubernetes, so that it can be cordoned"
	return lifecycle.Wait(ctx, what, n.Machine.PollInterval(), timeout,
		func(ctx context.Context) (bool, string, error) {
			err := n.cordonNewNode(ctx)
			if errors.Is(err, lifecycle.NotFound) {
				return false, "it is not registered; cancel the job to end this wait", step.CheckInterrupted(ctx)
			}
			return err == nil, "", err
		})
}

// NewEarlyCordon returns a function for each poll while the node boots. The function tries to
// cordon the Node until that has succeeded once. Failures are left to a later step, because
// Kubernetes may need the node to come back.
func (n Node) NewEarlyCordon() func(context.Context) {
	isCordoned := false
	return func(ctx context.Context) {
		if isCordoned {
			return
		}
		ctx, cancel := context.WithTimeout(ctx, undoTimeout)
		defer cancel()
		isCordoned = n.cordonNewNode(ctx) == nil
	}
}

// TryCordonStep cordons a node that is off, so that the node gets no pods before its checks. A
// Kubernetes that does not answer is accepted, because it may need this node.
func (n Node) TryCordonStep() lifecycle.Step {
	s := n.CordonStep()
	s.ID = "early-cordon"
	s.Summary += ", if Kubernetes answers"
	s.Done = nil
	s.Do = func(ctx context.Context) error {
		err := kube.Cordon(ctx, n.API, n.Machine.Node.Name, n.kubeOptions(kube.WithTimeout(undoTimeout))...)
		if err != nil && ctx.Err() == nil {
			lifecycle.SetStepWarning(ctx, "not cordoned yet: "+err.Error())
		}
		return ctx.Err()
	}
	return s
}

// CordonStep cordons a node that was not drained, and waits for Kubernetes to answer.
func (n Node) CordonStep() lifecycle.Step {
	name := n.Machine.Node.Name
	return lifecycle.Step{
		ID: "cordon", Effect: lifecycle.Idempotent, Timeout: step.SettleTimeout + time.Minute,
		Summary: "cordon " + name + " until its checks have passed",
		Help:    "Check Kubernetes, then continue the job.",
		Do: func(ctx context.Context) error {
			return kube.Cordon(ctx, n.API, name, n.kubeOptions(kube.WithTimeout(step.SettleTimeout))...)
		},
	}
}

// CordonAgainStep is the final step for a node that has failed a check after its uncordon.
func (n Node) CordonAgainStep() lifecycle.Step {
	name, s := n.Machine.Node.Name, n.CordonStep()
	cordon := s.Do
	s.ID = "final-recordon"
	s.Summary = "only if " + name + " has failed a check of its own after the uncordon, cordon it again"
	s.Help = "Run kubectl cordon " + name + "."
	s.Do = func(ctx context.Context) error {
		lifecycle.SetStepWarning(ctx, name+" is cordoned again, and keeps its pods: repair it, then continue the job")
		return cordon(ctx)
	}
	return s
}
