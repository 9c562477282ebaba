package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/services"
	"github.com/ncnkit/lifecycle/power"
)

// DrainArgs configures the drain of a node. The journal keeps it as JSON.
type DrainArgs struct {
	kube.Policy
	// Seconds limits the time of the drain. Default: 15 minutes.
	Seconds int `json:"seconds,omitempty"`
}

// Drain evicts the pods of a worker or master, and leaves the node cordoned. While Drain waits, it reports the pods that block
// the node. At the deadline, it returns an error that names the remaining pods, and uncordons the node. A cordon by somebody else
// is kept. [kube.Drain] documents which pods are evicted.
//
// A node that is not in Kubernetes counts as drained. A master is drained only while every other master is in service, and if
// etcd keeps its quorum without it.
//
// Errors: Invalid (the role, the policy), Precondition (a pod may not be evicted: named, nothing changed), Timeout (wraps a
// [kube.StuckError]), Denied, Unavailable.
func Drain(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.Drain", OpDrain, opts)
}

// PredictDrain tells what a drain would do with each pod of the node, and what would block the drain now. PredictDrain changes
// nothing.
func PredictDrain(ctx context.Context, h Host, opts ...Option) (*kube.Prediction, error) {
	const op = "ncn.PredictDrain"
	if h.site == nil {
		return nil, refused(lifecycle.Errorf(lifecycle.Invalid, "ncn.Site", "", "the host belongs to no site; take it from Site.Host"), op, h.Name)
	}
	if err := need("ncn.Site", "", transport{"Inventory", h.site.Inventory}, transport{"Kube", h.site.Kube}); err != nil {
		return nil, refused(err, op, h.Name)
	}
	node, err := h.site.node(ctx, h.Name)
	if err != nil {
		return nil, refused(err, op, h.Name)
	}
	o := newOptions(opts)
	o.spec.Op = OpDrain
	w := &work{site: h.site, args: o.spec}
	err = o.onlyField("Draining and a role", func(s *Spec) { s.Op, s.Role, s.Drain = "", "", nil })
	if err := cmp.Or(err, checkProcedure(h.site, o.spec, node)); err != nil {
		return nil, refused(err, op, node.Name)
	}
	p, err := kube.Predict(ctx, h.site.Kube, node.Name, w.drainOptions()...)
	return p, refused(err, op, node.Name)
}

// Uncordon returns a node to service that this module has cordoned and left so, for example after [Drain], or after [kube.Drain]
// outside a run. An administrator's cordon is a Precondition error: ask that person to uncordon the node. So is the cordon of a run
// that has not ended, or that Site.Journal does not have.
func Uncordon(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.Uncordon", OpUncordon, opts)
}

func (w *work) drainStep() lifecycle.Step {
	node := w.facts.Node.Name
	return lifecycle.Step{
		ID: "drain", Effect: lifecycle.Idempotent, Timeout: 3*settleTimeout + roomTimeout + w.drainTimeout() + time.Minute,
		Summary: "cordon " + node + ", and evict its pods",
		Done:    w.drained,
		Before: func(ctx context.Context) error {
			if err := w.outage().checkPlan(ctx, false); err != nil {
				return err
			}
			return w.drainable(ctx)
		},
		Do: w.drain,
	}
}

// drain cordons the node while another worker can take its pods, and evicts them. After a failure it uncordons the node.
func (w *work) drain(ctx context.Context) error {
	node := w.facts.Node.Name
	err := w.servicesHold(ctx)
	if err == nil {
		err = w.cordon(ctx)
	}
	if err == nil && w.needs.has(factDatabases) {
		err = services.MovePostgresLeaders(ctx, w.worker(), w.checkOptions()...)
	}
	if err == nil {
		err = kube.Drain(ctx, w.site.Kube, node, w.drainOptions()...)
	}
	if err == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	return errors.Join(err, kube.Uncordon(ctx, w.site.Kube, node, w.kubeOptions()...))
}

// servicesHold repeats the checks from before the backup, because that may be long ago, and other nodes may have been drained
// since. Once the node's own drain has begun, the checks are skipped: the drain itself may make them fail.
func (w *work) servicesHold(ctx context.Context) error {
	if !w.needs.has(factDatabases) {
		return nil
	}
	n, err := w.site.Kube.Node(ctx, w.facts.Node.Name)
	if err != nil {
		return err
	}
	ready, _ := n.Ready() // a node that is not ready serves no database
	if e, _ := lifecycle.ExecutionFrom(ctx); kube.CordonedBy(n) == e.Run || !ready {
		return nil
	}
	if err := services.EtcdPods(ctx, w.site.Kube, w.checkOptions()...); err != nil {
		return err
	}
	return services.Postgres(ctx, w.site.Kube, w.checkOptions()...)
}

// cordon cordons the node. Two workers that are drained at the same time must not wait for each other for ever. So if no worker
// is left to take the pods, cordon uncordons the node again, and waits. The node whose name comes first tries again first.
func (w *work) cordon(ctx context.Context) error {
	for {
		if err := w.waitForRoom(ctx); err != nil {
			return err
		}
		if err := kube.Cordon(ctx, w.site.Kube, w.facts.Node.Name, w.kubeOptions()...); err != nil {
			return err
		}
		if err := w.foreseen(ctx); err != nil {
			return err
		}
		if err := w.outage().gate.CanSpare(ctx, w.facts.Node); !errors.As(err, new(*gate.Blocker)) {
			return err
		}
		nodes, err := w.site.Kube.Nodes(ctx)
		if err != nil {
			return err
		}
		if err := kube.Uncordon(ctx, w.site.Kube, w.facts.Node.Name, w.kubeOptions()...); err != nil {
			return err
		}
		if slices.ContainsFunc(nodes, func(n kube.Node) bool { return kube.CordonedBy(n) != "" && n.Name < w.facts.Node.Name }) {
			lifecycle.Notify(ctx, w.roomName(), "another node is drained first")
			if err := pause(ctx, 2*w.site.pollInterval()); err != nil {
				return err
			}
		}
	}
}

// foreseen refuses if somebody else has cordoned the node since planning: the cordon would be lost with the Node object.
func (w *work) foreseen(ctx context.Context) error {
	if !w.needs.has(returns) {
		return nil
	}
	n, err := w.site.Kube.Node(ctx, w.facts.Node.Name)
	e, _ := lifecycle.ExecutionFrom(ctx)
	by := kube.CordonedBy(n)
	if err == nil && n.Unschedulable && by != e.Run && (by == "" || by != w.facts.LeftBy) && !w.facts.Kube.Cordoned {
		err = lifecycle.Errorf(lifecycle.Precondition, "ncn.Drain", n.Name,
			"somebody cordoned the node after the plan was made, and the cordon would be lost; ask why, and make a new plan")
	}
	return err
}

// waitForRoom waits until the cluster can do without the node.
func (w *work) waitForRoom(ctx context.Context) error {
	return lifecycle.Wait(ctx, w.roomName(), w.site.pollInterval(), roomTimeout, func(ctx context.Context) (bool, string, error) {
		err := w.outage().gate.CanSpare(ctx, w.facts.Node)
		if errors.As(err, new(*gate.Blocker)) {
			return false, err.Error(), lifecycle.SafePoint(ctx)
		}
		return err == nil, "", err
	})
}

func (w *work) roomName() string {
	if w.facts.Node.Role == lifecycle.Master {
		return "every other master to be in service before " + w.facts.Node.Name + " is drained"
	}
	return "another worker to take the pods of " + w.facts.Node.Name
}

// drained reports whether the node is cordoned and empty. A node that is not in Kubernetes counts as drained.
func (w *work) drained(ctx context.Context) (bool, error) {
	return w.found(ctx, func(p *kube.Prediction) bool { return p.Cordoned && p.Empty() })
}

// found calls as with the current prediction of a drain. A node that was not in Kubernetes at planning may still be missing.
func (w *work) found(ctx context.Context, as func(*kube.Prediction) bool) (bool, error) {
	p, err := kube.Predict(ctx, w.site.Kube, w.facts.Node.Name, w.drainOptions()...)
	switch {
	case errors.Is(err, lifecycle.NotFound) && w.facts.Kube.UID == "":
		return true, nil
	case errors.Is(err, lifecycle.NotFound):
		return false, lifecycle.Errorf(lifecycle.Precondition, "ncn.Drain", w.facts.Node.Name,
			"the node was in Kubernetes when the plan was made, and is not any more; check that this is the right cluster, and make a new plan")
	}
	if err != nil || !as(p) {
		return false, err
	}
	return true, w.foreseen(ctx)
}

// checkStillCordoned refuses a node that somebody has uncordoned since its drain.
func (w *work) checkStillCordoned(ctx context.Context) error {
	if !w.needs.has(pods) || lifecycle.InDryRun(ctx) {
		return nil
	}
	cordoned, err := w.found(ctx, func(p *kube.Prediction) bool { return p.Cordoned })
	if err == nil && !cordoned {
		err = lifecycle.Errorf(lifecycle.Precondition, "ncn.Drain", w.facts.Node.Name,
			"the node was drained, but is no longer cordoned: find out who uses it, and make a new plan")
	}
	return err
}

func (w *work) drainTimeout() time.Duration {
	if w.args.Drain == nil {
		return drainTimeout
	}
	return or(time.Duration(w.args.Drain.Seconds)*time.Second, drainTimeout)
}

// policy returns the default policy for a nil d.
func (d *DrainArgs) policy() kube.Policy {
	if d == nil {
		return kube.Policy{EmptyDir: true}
	}
	return d.Policy
}

func (w *work) drainOptions() []kube.Option {
	opts := append(w.kubeOptions(), kube.WithPolicy(w.args.Drain.policy()), kube.WithTimeout(w.drainTimeout()))
	if w.needs.has(goesDown) { // pods that no kubelet can end go down with the node
		opts = append(opts, kube.SkipStrandedPods())
	}
	if w.site.Power != nil && w.facts.Node.BMC != "" {
		opts = append(opts, kube.WithProof(w.seenOff))
	}
	return opts
}

func (w *work) kubeOptions() []kube.Option {
	if w.site.Poll > 0 {
		return []kube.Option{kube.WithPoll(w.site.Poll)}
	}
	return nil
}

// seenOff proves that the node is off, so that none of its pods can be running, whatever Kubernetes reports. The BMC must report
// the node off before and after the node did not answer. The BMC's word alone is not enough.
func (w *work) seenOff(ctx context.Context) (bool, error) {
	saysOff := w.is(w.bmc(), power.Off)
	if off, err := saysOff(ctx); err != nil || !off {
		return false, err
	}
	if w.site.Exec == nil {
		return false, nil
	}
	if _, err := w.site.inspect(ctx, w.facts.Node, nil); !errors.Is(err, lifecycle.Unavailable) {
		return false, nil // some machine has answered
	}
	return saysOff(ctx)
}

func (w *work) uncordonStep() lifecycle.Step {
	node := w.facts.Node.Name
	return lifecycle.Step{
		ID: "uncordon", Effect: lifecycle.Idempotent, Summary: "put " + node + " back into service",
		Done: func(ctx context.Context) (bool, error) {
			n, err := w.site.Kube.Node(ctx, node)
			return err == nil && !n.Unschedulable, err
		},
		Before: func(ctx context.Context) error {
			n, err := w.site.Kube.Node(ctx, node)
			if err != nil || !n.Unschedulable {
				return err
			}
			if w.site.Exec != nil {
				if id, err := w.site.inspect(ctx, w.facts.Node, nil); err == nil && id.Wiped != "" {
					return lifecycle.Errorf(lifecycle.Precondition, "ncn.Uncordon", node, "the node is wiped, and cannot run pods; rebuild it")
				}
			}
			left, by := w.leftBehind(ctx, n)
			switch {
			case left, kube.CordonedOutsideRun(n):
				return nil
			case by == "":
				return lifecycle.Errorf(lifecycle.Precondition, "ncn.Uncordon", node,
					"somebody else cordoned the node; ask that person to uncordon it: kubectl uncordon %s", node)
			}
			return lifecycle.Errorf(lifecycle.Precondition, "ncn.Uncordon", node,
				"%s cordoned the node, and may not have ended: resume or cancel that run, or, if there is no such run, kubectl uncordon %s", by, node)
		},
		Do: func(ctx context.Context) error {
			return kube.Uncordon(ctx, w.site.Kube, node, kube.AnyOwner())
		},
	}
}

// leftBehind reports whether a run that has ended has left the cordon, and returns the cordon's owner, or "" if somebody else
// made it. The runs are known from Site.Journal.
func (w *work) leftBehind(ctx context.Context, n kube.Node) (left bool, by string) {
	by = kube.CordonedBy(n)
	return w.site.endedKind(ctx, by) != "", by
}

// uncordonAtLast undoes this run's cordon, unless the node is half erased, half installed or not back:
// such a node must get no new pods.
func (w *work) uncordonAtLast() lifecycle.Step {
	node := w.facts.Node.Name
	return lifecycle.Step{
		ID: "uncordon", Effect: lifecycle.Idempotent, Summary: "undo this run's cordon of " + node,
		Do: func(ctx context.Context) error {
			if succeeded(ctx, "wipe") && (!succeeded(ctx, "restore") || !succeeded(ctx, "rejoin")) {
				return w.keepOut(ctx)
			}
			if succeeded(ctx, "wipe") && !w.outage().mayTakePods(ctx) { // the new Node has registered without a cordon
				lifecycle.Remark(ctx, node+" is cordoned, because it is not back; repair the node, and uncordon it")
				return kube.Cordon(ctx, w.site.Kube, node, w.kubeOptions()...)
			}
			return lifecycle.Wait(ctx, "Kubernetes, to take the cordon of "+node+" back", w.site.pollInterval(), settleTimeout,
				func(ctx context.Context) (bool, string, error) { return true, "", w.takeBack(ctx) })
		},
		Timeout: 2*bootTimeout + w.bootTimeout(),
	}
}

// keepOut cordons a node that was erased and not restored, and puts its labels and taints back. If the node was turned on, its new
// system may register itself in Kubernetes after the run was canceled or has failed.
func (w *work) keepOut(ctx context.Context) error {
	node, timeout := w.facts.Node.Name, bootTimeout
	if lifecycle.LastRecord(ctx, "power-on").Type == "" {
		timeout = undoTimeout
	}
	var n kube.Node
	err := lifecycle.Wait(ctx, node+" to register in Kubernetes, so that it can be cordoned", w.site.pollInterval(), timeout,
		func(ctx context.Context) (bool, string, error) {
			err := kube.Cordon(ctx, w.site.Kube, node, w.kubeOptions()...)
			if err == nil {
				n, err = w.site.Kube.Node(ctx, node)
			}
			if errors.Is(err, lifecycle.NotFound) {
				return false, "it is not registered", nil
			}
			return err == nil, "", err
		})
	if err != nil {
		return lifecycle.Errorf(lifecycle.KindOf(err), "ncn.Rebuild", node,
			"the node is half installed, and could not be cordoned; keep it out of service, or rebuild it: %w", err)
	}
	why := "it was erased, and its files are not restored; rebuild it"
	if succeeded(ctx, "restore") {
		why = "it has not rejoined; repair it, and run the operation post-rebuild-kube"
	}
	lifecycle.Remark(ctx, node+" stays cordoned: "+why)
	if n.UID == w.facts.Kube.UID { // the Node from before the erasing
		return nil
	}
	failed := failedAt(ctx, "boot-script", "boot", "host-key", "rejoin")
	if failed { // the run has waited for the node, and says what is wrong with it
		timeout = time.Minute
	}
	err = kube.Rejoin(ctx, w.site.Kube, w.memory(), append(w.kubeOptions(), kube.WithTimeout(timeout))...)
	if failed && ctx.Err() == nil {
		return nil
	}
	return err
}

func (w *work) takeBack(ctx context.Context) error {
	node := w.facts.Node.Name
	n, err := w.site.Kube.Node(ctx, node)
	e, _ := lifecycle.ExecutionFrom(ctx)
	switch {
	case errors.Is(err, lifecycle.NotFound):
		return nil
	case err != nil:
		return err
	case n.UID == w.facts.Kube.UID && kube.CordonedBy(n) == e.Run && w.mayBeErased(ctx):
		lifecycle.Remark(ctx, node+" stays cordoned: the erasing began, and the node has not come back; rebuild it")
		return nil
	}
	return kube.Uncordon(ctx, w.site.Kube, node, w.kubeOptions()...)
}

// mayBeErased reports whether this run's wipe has begun to write on the node's disks. A node that cannot be asked may be erased.
func (w *work) mayBeErased(ctx context.Context) bool {
	l, err := w.look(ctx, w.token(ctx))
	stopped := l.state == "absent" || l.state == "refused" || l.state == "failed"
	return err != nil || l.boot != w.facts.Boot || l.writes || !stopped
}

// drainable refuses at planning what the drain would refuse.
func (w *work) drainable(ctx context.Context) error {
	if err := w.outage().gate.CheckEvictable(ctx, w.facts.Node); !gate.IsTemporary(err) {
		return err
	}
	return nil
}
