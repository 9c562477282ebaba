package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

// waitingLabel marks the nodes that the successor of a pod should avoid: see [Timer.RunInPod]. The
// successor removes it.
const waitingLabel = "lifecycle.ncnkit.io/waiting"

// RunInPod is [Timer.Run] for a program in the only pod of a Deployment, whose journal may end with
// the pod. The pod's node replaces Site.LocalNode.
//
// If that node needs the work, and a schedulable node does not, RunInPod starts no job. It sets the
// label lifecycle.ncnkit.io/waiting on the nodes that need the work, deletes the pod, and reports
// PodIsEnding. Give the pod a preferred node affinity against that label.
//
// If all schedulable nodes need the work, the others go first. The only schedulable node is always
// deferred, and the pod stays while its journal has an open job.
//
// Pass [lifecycle.WithWindDown] for SIGTERM, and give the pod a grace period that covers a reboot.
// RunInPod then finishes a reboot that has begun, and cancels its job, which uncordons a drained
// node. The successor waits for that.
//
// Errors: those of Run, NotFound (there is no such pod), and Invalid for [lifecycle.WithStop],
// which would abandon a reboot.
func (t Timer) RunInPod(ctx context.Context, pod kube.PodRef, opts ...lifecycle.Option) (TimerResult, error) {
	c, err := t.newCall(ctx, opts)
	if err != nil {
		return TimerResult{}, wrapRefusal(err, "")
	}
	p := &podCall{timerCall: c}
	if err := p.check(pod); err != nil {
		return TimerResult{}, wrapRefusal(err, "")
	}
	if c.result.WindowClosed {
		t.beforeJob = func(context.Context, batch) error { return errNothingToDo } // it may open now
		return t.Run(ctx, opts...)
	}

	if err := p.awaitPredecessors(ctx, pod); err != nil {
		return TimerResult{}, wrapRefusal(err, "")
	}
	if !p.pod.Deleting.IsZero() {
		return TimerResult{PodIsEnding: true}, nil
	}
	if p.hasJustMoved, err = p.labelOnly(ctx, nil); err != nil {
		return TimerResult{}, wrapRefusal(err, "")
	}

	site := *t.Site
	site.LocalNode = p.pod.Node
	t.Site, t.beforeJob = &site, p.chooseWhetherToLeave
	result, err := t.Run(ctx, opts...)

	switch {
	case c.checkNotStopped() != nil:
		result.PodIsEnding = true
		cancelErr := p.cancelOpenJob(ctx, &result)
		return result, lifecycle.Wrap(cmp.Or(cancelErr, err), "")
	case err == nil && len(p.nodesToAvoid) > 0:
		err = p.leave(ctx)
		result.PodIsEnding = err == nil
		return result, lifecycle.Wrap(err, "")
	case lifecycle.KindOf(err) == lifecycle.Deferred && p.isReadyToLeave(ctx, result):
		return result, nil
	}
	return result, err
}

// podCall is one call of Timer.RunInPod.
type podCall struct {
	*timerCall
	pod          kube.Pod
	hasJustMoved bool     // the predecessor has left its labels
	nodesToAvoid []string // set if the pod should leave
}

func (p *podCall) check(pod kube.PodRef) error {
	switch {
	case pod.Namespace == "" || pod.Name == "":
		return lifecycle.Invalid.Errorf("the pod %q needs a namespace and a name", pod)
	case p.settings.Stop != nil:
		return lifecycle.Invalid.Errorf("a pod's successor cannot resume a stopped job; use WithWindDown, not WithStop")
	}
	return p.site.requireTransports(viaKube)
}

// awaitPredecessors reads p.pod, and waits while another pod of its ReplicaSet winds down. A
// ReplicaSet replaces a deleted pod at once, so two canaries could otherwise reboot together.
func (p *podCall) awaitPredecessors(ctx context.Context, ref kube.PodRef) error {
	for {
		var list kube.PodList
		err := callWithTimeout(ctx, func(ctx context.Context) (err error) {
			list, err = p.site.Kube.Pods(ctx, kube.PodQuery{Namespace: ref.Namespace})
			return err
		})
		if err != nil {
			return err
		}

		i := slices.IndexFunc(list.Pods, func(pod kube.Pod) bool { return pod.Name == ref.Name })
		if i < 0 {
			return lifecycle.NotFound.Errorf("there is no pod %s; name the pod that this program runs in", ref)
		}
		p.pod = list.Pods[i]
		switch {
		case p.pod.ControlledBy() == nil:
			return lifecycle.Invalid.Errorf("nothing would replace the pod %s; use a Deployment", ref)
		case !p.pod.Deleting.IsZero(), !slices.ContainsFunc(list.Pods, p.isWindingDown):
			return nil
		}

		if err := cmp.Or(clock.Sleep(ctx, p.site.pollInterval()), p.checkNotStopped()); err != nil {
			return err
		}
	}
}

// isWindingDown is false after the grace period, because the pod of a dead node never disappears.
func (p *podCall) isWindingDown(other kube.Pod) bool {
	owner := other.ControlledBy()
	isSibling := owner != nil && *owner == *p.pod.ControlledBy()
	return isSibling && !other.IsFinished() && p.site.currentTime().Before(other.Deleting.Add(other.GracePeriod))
}

// chooseWhetherToLeave implements Timer.beforeJob, so nothing blocks the timer. Leaving before the
// job lets the job's canary protect this node too.
func (p *podCall) chooseWhetherToLeave(ctx context.Context, b batch) error {
	own, isWaiting := b.timer.Deferred[p.pod.Node]
	if !isWaiting {
		return nil
	}
	if p.isRefusedForOwnPod(own) {
		self := b.checkNotLocal(p.pod.Node)
		b.timer.Deferred[p.pod.Node] = deferral{Reason: lifecycle.CauseText(self), Causes: journal.CausesOf(self)}
	}

	// The scheduler may have put the pod back, for example because the free nodes are full. Leaving
	// again at once would starve all nodes.
	if p.hasJustMoved {
		return nil
	}
	canLeave, err := p.canLeave(ctx, b.spec.Hosts)
	if !canLeave {
		return err
	}
	p.nodesToAvoid = b.spec.Hosts
	return errNothingToDo
}

// isRefusedForOwnPod reports whether the drain would not evict this very pod, which is no fault.
func (p *podCall) isRefusedForOwnPod(d deferral) bool {
	refusal, ok := errors.AsType[*kube.UnevictableError](
		journal.Record{Kind: lifecycle.Deferred, Causes: d.Causes}.Err(),
	)
	return ok && slices.Contains(refusal.Pods, p.pod.Ref())
}

// canLeave reports whether a node that is not waiting accepts ordinary pods, and no open job, such
// as an operator's, would be lost with the journal.
func (p *podCall) canLeave(ctx context.Context, waiting []string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	if open, err := p.jobs.List(ctx, job.Filter{Open: true}); err != nil || len(open) > 0 {
		return false, err
	}

	nodes, err := p.site.Kube.Nodes(ctx)
	return slices.ContainsFunc(nodes, func(n kube.Node) bool {
		isReady, _ := n.Ready()
		isTainted := slices.ContainsFunc(n.Taints, gate.KeepsPodsAwayForGood) // a cordon's taint outlasts it
		return isReady && !n.Unschedulable && !isTainted && !slices.Contains(waiting, n.Name)
	}), err
}

// isReadyToLeave reports whether a job has left only the pod's node, which the next call can leave.
func (p *podCall) isReadyToLeave(ctx context.Context, r TimerResult) bool {
	if len(r.Jobs) == 0 || len(r.Waiting) != 1 || r.Waiting[0].Node != p.pod.Node || p.hasJustMoved {
		return false
	}
	canLeave, _ := p.canLeave(ctx, []string{p.pod.Node}) // after an error, the deferral is reported
	return canLeave
}

func (p *podCall) leave(ctx context.Context) error {
	if _, err := p.labelOnly(ctx, p.nodesToAvoid); err != nil {
		return err
	}
	return callWithTimeout(ctx, func(ctx context.Context) error { return p.site.Kube.DeletePod(ctx, p.pod.Ref(), nil) })
}

// labelOnly sets waitingLabel on the named nodes, and removes it from all others.
func (p *podCall) labelOnly(ctx context.Context, names []string) (hasChanged bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	nodes, err := p.site.Kube.Nodes(ctx)
	if err != nil {
		return false, err
	}

	for _, n := range nodes {
		var value *string
		if slices.Contains(names, n.Name) {
			value = new("true")
		}
		if _, hasLabel := n.Labels[waitingLabel]; hasLabel == (value != nil) {
			continue
		}
		hasChanged = true
		patch := kube.NodePatch{Labels: map[string]*string{waitingLabel: value}}
		if _, err := p.site.Kube.PatchNode(ctx, n.Name, patch); err != nil && !errors.Is(err, lifecycle.NotFound) {
			return hasChanged, err
		}
	}
	return hasChanged, nil
}

// cancelOpenJob returns a drained node to service, and updates r.Jobs. It leaves a paused job
// alone, because an operator wants its nodes to stay as they are.
func (p *podCall) cancelOpenJob(ctx context.Context, r *TimerResult) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), planTimeout)
	defer cancel()
	if err := p.readJobs(ctx); err != nil {
		return err
	}
	if len(p.open) == 0 || p.checkNotPaused() != nil {
		return nil
	}

	id := p.open[0].ID // a timer finishes one job before it submits the next
	if err := p.jobs.Cancel(ctx, id, "its pod is ending"); err != nil {
		return err
	}
	err := p.execute(ctx, id)
	r.Jobs = append(slices.DeleteFunc(r.Jobs, func(s job.Status) bool { return s.ID == id }), p.result.Jobs...)
	return err
}
