package ncn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// PreRebuild makes sure that the cluster's services can do without a worker: the other workers have Nexus's images, the pods of
// every etcd run, every Postgres is healthy, and the worker's own configuration is settled. The journal records whether the
// worker projects content, so that [PostRebuildKube] can restore that.
//
// If a master is the first master of the cluster, another one is promoted. A storage node is refused (Precondition).
//
// Errors: Precondition, Timeout (names the condition that does not hold), NotFound (a missing config map), Denied, Unavailable.
func PreRebuild(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.PreRebuild", OpPreRebuild, opts)
}

func (w *work) worker() services.Worker {
	return services.Worker{
		API: w.site.Kube, Exec: fencedRunner{w.site.Exec}, Inventory: w.site.Inventory, Node: w.facts.Node,
	}
}

func (w *work) checkOptions() []services.Option {
	return []services.Option{services.WithPoll(w.site.Poll), services.Without(w.facts.Node.Name)}
}

// preRebuildSteps returns the checks before the drain of a worker.
func (w *work) preRebuildSteps() []lifecycle.Step {
	node := w.facts.Node
	opts := w.checkOptions()
	steps := []lifecycle.Step{
		{
			ID: "nexus-images", Effect: lifecycle.Idempotent, Timeout: 2*roomTimeout + time.Minute,
			Summary: fmt.Sprintf("pull %d images on the other workers, so that Nexus can start on any", len(w.facts.Images)),
			Do:      w.pullImages,
		},
		{
			ID: "etcd-pods", Effect: lifecycle.Read, Timeout: settleTimeout,
			Summary: "wait until the pods of every etcd run",
			Do:      func(ctx context.Context) error { return services.EtcdPods(ctx, w.site.Kube, opts...) },
		},
		{
			ID: "postgres", Effect: lifecycle.Read, Timeout: settleTimeout,
			Summary: "wait until every Postgres is healthy: its leader, its members, their lag",
			Do:      func(ctx context.Context) error { return services.Postgres(ctx, w.site.Kube, opts...) },
		},
	}
	if w.counts("CFS") {
		steps = append(steps, lifecycle.Step{
			ID: "configuration", Effect: lifecycle.Read, Timeout: settleTimeout,
			Summary: "wait until the configuration of " + node.Name + " has settled",
			Do:      func(ctx context.Context) error { return services.Configured(ctx, w.site.CFS, node.XName, opts...) },
		})
	}
	return steps
}

// pullImages retries when a worker did not answer, or showed an unknown host key. Such a worker may be in a rebuild itself: it is
// skipped once Kubernetes reports it as not ready, and answers after its rebuild.
func (w *work) pullImages(ctx context.Context) error {
	if err := w.waitForRoom(ctx); err != nil {
		return err
	}
	return lifecycle.Wait(ctx, "Nexus's images on the other workers", 12*w.site.pollInterval(), roomTimeout, func(ctx context.Context) (bool, string, error) {
		err := services.PullImages(ctx, w.worker(), w.facts.Images)
		if err != nil && unanswered(err) {
			return false, err.Error(), nil
		}
		return err == nil, "", err
	})
}

// unanswered reports whether all errors mean that nodes were not reached.
func unanswered(err error) bool {
	temporary := []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Timeout, lifecycle.Unknown, lifecycle.Denied}
	var all *multierror.Error
	if !errors.As(err, &all) {
		return lifecycle.KindOf(err) == lifecycle.Unavailable
	}
	return !slices.ContainsFunc(all.Errors, func(err error) bool { return !slices.Contains(temporary, lifecycle.KindOf(err)) })
}

// remember stores the node's state in Kubernetes, and its earlier state if a rebuild removed the node and did not bring it back.
// A cordon that an earlier run of this module left is not stored, because a rebuild returns the node to service.
func (w *work) remember(ctx context.Context) error {
	m, err := kube.Remember(ctx, w.site.Kube, w.facts.Node.Name, kube.WithOwner(w.run))
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return err
	}
	if err == nil {
		n, err := w.site.Kube.Node(ctx, w.facts.Node.Name)
		if err != nil {
			return err
		}
		if by := kube.CordonedBy(n); takesCordonOver(w.verb, w.site.endedKind(ctx, by)) {
			m.Cordoned, m.CordonedBy, w.facts.LeftBy = false, "", by
		}
	}
	w.facts.Kube = m
	if !w.needs.has(returns) {
		return nil
	}
	runs, err := w.site.runsOf(ctx, w.facts.Node.Name)
	if err != nil {
		return err
	}
	before := kubeHistory(runs)
	if before.nodeDeleted {
		w.facts.Kube = withBefore(m, before.kube)
	}
	w.facts.Projections.Had = before.had
	return nil
}

// gatherKube reads the node's state in Kubernetes. The node may be missing, if an earlier rebuild stopped after removing it.
func (w *work) gatherKube(ctx context.Context) error {
	node := w.facts.Node
	if err := w.remember(ctx); err != nil {
		return err
	}
	if w.needs.has(pods) {
		if err := w.drainable(ctx); err != nil {
			return err
		}
	}
	if !w.needs.has(factServices) {
		return nil
	}
	var err error
	if w.facts.Images, err = services.NexusImages(ctx, w.site.Kube); err != nil {
		return err
	}
	if w.counts("CPS") {
		had := w.facts.Projections.Had
		w.facts.Projections, err = services.RememberProjections(ctx, w.site.CPS, node.Name)
		w.facts.Projections.Had = w.facts.Projections.Had || had
	}
	return err
}

// takesCordonOver reports whether a run of one kind undoes the cordon that an ended run of another
// kind has left. A reboot keeps the cordon of a drain, and that of a half rebuilt node.
func takesCordonOver(kind, endedKind string) bool {
	return endedKind != "" && (!restartsInPlace(kind) || restartsInPlace(endedKind))
}

func restartsInPlace(kind string) bool { return opOfKind(kind).restartsInPlace() }
