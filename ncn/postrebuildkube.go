package ncn

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// PostRebuildKube returns a rebuilt worker to service in Kubernetes. The function waits until the node is ready, restores its
// labels and taints and its content projection, waits for its configuration and its key pods, and undoes the cordon that [Drain]
// left, if the run of that drain has ended. For a master, it waits until the node is ready, restores its labels and taints, sets
// the API server to accept Istio's tokens again, and undoes the cordon.
//
// A master's API server is restarted if it cannot read secrets. The cordon stays until [IsBack] holds.
//
// The earlier state comes from the latest [PreRebuild] or [Rebuild] in Site.Journal. Without one, nothing is restored.
//
// Errors: Precondition (the wrong role), NotFound (the node is not in Kubernetes), Timeout (names the condition that does not
// hold), Denied, Unavailable.
func PostRebuildKube(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.PostRebuildKube", OpPostRebuildKube, opts)
}

// uncordonLeftStep undoes the cordon that an ended run left.
func (w *work) uncordonLeftStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "uncordon", Effect: lifecycle.Idempotent,
		Summary: "put " + w.facts.Node.Name + " back into service",
		Do: func(ctx context.Context) error {
			n, err := w.site.Kube.Node(ctx, w.facts.Node.Name)
			if err != nil {
				return err
			}
			if left, _ := w.leftBehind(ctx, n); !left {
				return nil
			}
			return kube.Uncordon(ctx, w.site.Kube, n.Name, append(w.kubeOptions(), kube.AnyOwner())...)
		},
	}
}

// postRebuildSteps returns the steps for a worker that has come back.
func (w *work) postRebuildSteps() []lifecycle.Step {
	node := w.facts.Node
	opts := w.checkOptions()
	var steps []lifecycle.Step
	if w.counts("CPS") {
		summary := "nothing: " + node.Name + " projected no content"
		if w.facts.Projections.Had {
			summary = "let " + node.Name + " project content again"
		}
		steps = append(steps, lifecycle.Step{
			ID: "projection", Effect: lifecycle.Idempotent, Timeout: settleTimeout, Summary: summary,
			Done: func(ctx context.Context) (bool, error) {
				if lifecycle.InDryRun(ctx) && w.facts.Projections.Had {
					return false, nil
				}
				ok, _, err := services.Projected(ctx, w.site.CPS, w.facts.Projections)
				if errors.Is(err, lifecycle.NotFound) {
					return false, nil // right after its boot the service may not know the node
				}
				return ok, err
			},
			Do: func(ctx context.Context) error {
				return services.Project(ctx, w.site.CPS, w.facts.Projections, opts...)
			},
		})
	}
	if w.counts("CFS") {
		steps = append(steps, w.configuredStep())
	}
	return append(steps, lifecycle.Step{
		ID: "key-pods", Effect: lifecycle.Read, Timeout: settleTimeout,
		Summary: "wait until the key pods of " + node.Name + " have started",
		Do:      func(ctx context.Context) error { return services.KeyPods(ctx, w.site.Kube, node.Name, opts...) },
	})
}

func (w *work) removeStep() lifecycle.Step {
	node := w.facts.Node.Name
	return lifecycle.Step{
		ID: "remove", Effect: lifecycle.Idempotent, Summary: "remove " + node + " from Kubernetes, while it is off",
		Done: func(ctx context.Context) (bool, error) {
			if w.facts.Kube.UID == "" {
				return true, nil
			}
			n, err := w.site.Kube.Node(ctx, node)
			if errors.Is(err, lifecycle.NotFound) {
				return true, nil
			}
			return err == nil && n.UID != w.facts.Kube.UID, err
		},
		Do: func(ctx context.Context) error {
			return kube.Remove(ctx, w.site.Kube, w.facts.Kube, append(w.kubeOptions(), kube.WithTimeout(settleTimeout), kube.WithProof(w.seenOff))...)
		},
	}
}

func (w *work) rejoinStep() lifecycle.Step {
	node := w.facts.Node.Name
	return lifecycle.Step{
		ID: "rejoin", Effect: lifecycle.Idempotent, Timeout: bootTimeout,
		Summary: "wait until " + node + " is back in Kubernetes and ready, and restore its labels and taints",
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.InDryRun(ctx) {
				return false, nil
			}
			ok, _, err := kube.Rejoined(ctx, w.site.Kube, w.memory())
			return ok, err
		},
		Do: func(ctx context.Context) error {
			return kube.Rejoin(ctx, w.site.Kube, w.memory(), append(w.kubeOptions(), kube.WithTimeout(bootTimeout))...)
		},
	}
}

// memory returns the node's Memory, which always has the node's name.
func (w *work) memory() kube.Memory {
	m := w.facts.Kube
	m.Node = w.facts.Node.Name
	return m
}

// gatherBefore finds the node's state before its last rebuild.
func (w *work) gatherBefore(ctx context.Context) error {
	runs, err := w.site.runsOf(ctx, w.facts.Node.Name)
	if err != nil {
		return err
	}
	before := kubeHistory(runs)
	w.facts.Kube, w.facts.Projections = before.kube, services.Projections{Node: w.facts.Node.Name, Had: before.had}
	n, err := w.site.Kube.Node(ctx, w.facts.Node.Name)
	if errors.Is(err, lifecycle.NotFound) {
		return nil
	}
	if err == nil && n.UID == w.facts.Kube.UID {
		w.facts.Kube.UID = "" // the Node was not removed, and need not register again
	}
	return err
}
