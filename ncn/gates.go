package ncn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// MayGoDown returns nil if work that takes the node down could begin now, and changes nothing. The
// other nodes of its role, etcd and Ceph must be able to spare the node, and a drain must be able to
// evict its pods. Option: [Draining].
//
// Errors: Precondition (names the blocker), Invalid, NotFound, Unavailable.
func MayGoDown(ctx context.Context, h Host, opts ...Option) error {
	return h.askGate(ctx, "ncn.MayGoDown", opts, func(g gate.Cluster, node lifecycle.Node) error {
		if err := g.MayBegin(ctx, node); err != nil {
			return err
		}
		return g.CheckEvictable(ctx, node)
	})
}

// IsBack returns nil if the node works now: the machine answers, Kubernetes has it ready on this
// boot, etcd or Ceph is healthy with it, and [Site.HealthCommand] passes. A cordon is ignored.
//
// Errors: Precondition (names the condition that does not hold), Invalid, NotFound, Unavailable.
func IsBack(ctx context.Context, h Host) error {
	return h.askGate(ctx, "ncn.IsBack", nil, func(g gate.Cluster, node lifecycle.Node) error {
		return g.IsBack(ctx, node)
	})
}

// WaitUntilUp waits until the node answers, is not shutting down, and has stayed on one boot for 6
// times [Site.Poll]. Call WaitUntilUp after a command that may restart the node.
//
// Errors: Timeout (after 30 minutes), Invalid, NotFound.
func (h Host) WaitUntilUp(ctx context.Context) error {
	node, err := h.resolve(ctx)
	if err != nil && lifecycle.KindOf(err).Temporary() { // the inventory may run on the node
		err = lifecycle.Wait(ctx, "the inventory", h.site.pollInterval(), bootTimeout, func(ctx context.Context) (bool, string, error) {
			node, err = h.resolve(ctx)
			return err == nil, "", err
		})
	}
	if err == nil {
		err = fenced(h.site).newGate(nil).WaitUp(ctx, node, bootTimeout)
	}
	return lifecycle.Wrap(err, "ncn.WaitUntilUp", h.Name)
}

// resolve returns the node of a host whose site can run commands.
func (h Host) resolve(ctx context.Context) (lifecycle.Node, error) {
	if h.site == nil {
		return lifecycle.Node{}, lifecycle.Errorf(lifecycle.Invalid, "", "", "the host belongs to no site; take it from Site.Host")
	}
	if err := need("", "", transport{"Inventory", h.site.Inventory}, transport{"Exec", h.site.Exec}); err != nil {
		return lifecycle.Node{}, err
	}
	return h.site.node(ctx, h.Name)
}

func (h Host) askGate(ctx context.Context, op string, opts []Option, ask func(gate.Cluster, lifecycle.Node) error) error {
	o := newOptions(opts)
	node, err := h.resolve(ctx)
	if err == nil {
		err = o.onlyField("Draining", func(s *Spec) { s.Drain = nil })
	}
	if err == nil {
		err = need("", "", gateNeeds(h.site, node.Role).transports(h.site)...)
	}
	if err == nil {
		err = ask(fenced(h.site).newGate(o.spec.Drain), node)
	}
	return lifecycle.Wrap(err, op, h.Name)
}

// gateNeeds returns the transports of the gates. At a site with BSS, etcd runs outside Kubernetes.
func gateNeeds(s *Site, role lifecycle.Role) needs {
	if role == lifecycle.Master && !isNil(s.BSS) {
		return byKube | byEtcd
	}
	return byKube
}

// newGate returns the gates of a fenced site. drain may be nil.
func (s *Site) newGate(drain *DrainArgs) gate.Cluster {
	g := gate.Cluster{
		Inventory: s.Inventory, Kube: s.Kube, Etcd: s.Etcd, Ceph: s.cephStatus, Poll: s.pollInterval(),
		Drain:    []kube.Option{kube.WithPolicy(drain.policy()), kube.WithPoll(s.Poll), kube.SkipStrandedPods()},
		HasEnded: func(ctx context.Context, run string) bool { return s.endedKind(ctx, run) != "" },
	}
	if s.Exec != nil {
		g.Inspect = func(ctx context.Context, node lifecycle.Node) (gate.Machine, error) {
			id, err := s.inspect(ctx, node, nil)
			if err == nil {
				err = checkIdentity(&Facts{Node: node}, id)
			}
			return gate.Machine{
				BootID: id.Boot, Stopping: id.Stopping, Wiped: id.Wiped != "", RunsCeph: id.Ceph != "", EtcdStopped: id.Etcd != "",
			}, err
		}
	}
	if s.HealthCommand != "" {
		g.CheckHealth = func(ctx context.Context, node lifecycle.Node) error {
			out, err := s.Exec.Run(ctx, node, lifecycle.Command{Name: "site.health", Script: s.HealthCommand, Reads: true})
			if err != nil && len(out.Stdout) > 0 {
				return fmt.Errorf("%s: %w", oneLine(string(out.Stdout), maxMessage), err)
			}
			return err
		}
	}
	return g
}

// endedKind returns the kind of a run that has ended according to Site.Journal, or "".
func (s *Site) endedKind(ctx context.Context, run string) string {
	if run == "" || isNil(s.Journal) {
		return ""
	}
	status, err := lifecycle.StatusOf(ctx, s.Journal, run)
	if err != nil || status.State == lifecycle.Open {
		return ""
	}
	return status.Kind
}

func (s *Site) cephStatus(ctx context.Context, host string) (ceph.HostStatus, error) {
	out, err := s.runCeph(ctx, host, "ncn.ceph-look", host)
	return ceph.ParseHostStatus(out), err
}

// IDs of the steps of the gates.
const (
	stepLock      = "lock"
	stepMayGoDown = "may-go-down"
	stepIsBack    = "is-back"
)

const (
	detachTimeout  = 10 * time.Minute // Kubernetes detaches by force after 6 minutes
	recheckTimeout = time.Minute      // for temporary blockers right before an effect
)

// outage makes the steps and checks that take one node out of service, and return it.
type outage struct {
	gate        gate.Cluster
	node        lifecycle.Node
	drains      bool // the plan empties the node by itself
	backTimeout time.Duration
}

func (w *work) outage() outage {
	g := w.site.newGate(w.args.Drain)
	g.KeepsControlPlane = !w.needs.has(pods)
	return outage{g, w.facts.Node, w.needs.has(pods), w.bootTimeout()}
}

// checkPlan refuses a plan for blockers that need a person.
func (o outage) checkPlan(ctx context.Context, needsEmpty bool) error {
	check := o.gate.CanSpare
	if needsEmpty && !o.drains {
		check = o.gate.MayGoDown
	}
	if err := check(ctx, o.node); !gate.IsTemporary(err) {
		return lifecycle.Wrap(err, "ncn.MayGoDown", o.node.Name)
	}
	return nil
}

// await waits for a gate. The run can be stopped or canceled meanwhile.
func (o outage) await(ctx context.Context, what string, timeout time.Duration, check func(context.Context, lifecycle.Node) error) error {
	o.gate.Interruptible = true
	return o.gate.Wait(ctx, what, timeout, func(ctx context.Context) error { return check(ctx, o.node) })
}

func (o outage) canSpareStep() lifecycle.Step {
	timeout := settleTimeout
	if o.node.Role == lifecycle.Worker {
		timeout = roomTimeout
	}
	return lifecycle.Step{
		ID: "can-spare", Effect: lifecycle.Read, Timeout: timeout + time.Minute,
		Summary: "wait until the cluster can do without " + o.node.Name,
		Before: func(ctx context.Context) error {
			if lifecycle.InDryRun(ctx) { // shows what the run would wait for
				return o.gate.MayBegin(ctx, o.node)
			}
			return nil
		},
		Do: func(ctx context.Context) error {
			return o.await(ctx, "the cluster to be able to do without "+o.node.Name, timeout, o.gate.MayBegin)
		},
	}
}

func (o outage) mayGoDownStep() lifecycle.Step {
	return lifecycle.Step{
		ID: stepMayGoDown, Effect: lifecycle.Read, Timeout: detachTimeout + time.Minute,
		Summary: "wait until " + o.node.Name + " has no pods and no volumes, and can be spared",
		Do: func(ctx context.Context) error {
			return o.await(ctx, o.node.Name+" to be ready to go down", detachTimeout, o.checkMayGoDown)
		},
	}
}

// checkMayGoDown is the gate for a run, which must still hold the lock that it took.
func (o outage) checkMayGoDown(ctx context.Context, node lifecycle.Node) error {
	if err := o.gate.MayGoDown(ctx, node); err != nil || !succeeded(ctx, stepLock) || succeeded(ctx, "wipe") {
		return err
	}
	held, err := o.gate.HoldsLock(ctx, node)
	if err == nil && !held {
		return &gate.Blocker{Reason: "somebody has removed the lock of this run; make a new plan"}
	}
	return err
}

// recheck asks the gate again right before an effect, because the run may have been interrupted.
func (o outage) recheck(ctx context.Context) error {
	if lifecycle.InDryRun(ctx) {
		if o.drains {
			return lifecycle.NotYet
		}
		return o.gate.MayGoDown(ctx, o.node)
	}
	var last error
	err := o.gate.Wait(ctx, o.node.Name+" to be ready to go down", recheckTimeout, func(ctx context.Context) error {
		err := o.checkMayGoDown(ctx, o.node)
		if ctx.Err() == nil {
			last = err
		}
		return err
	})
	if errors.Is(err, lifecycle.Timeout) && gate.IsTemporary(last) {
		err = last // the run would retry a Timeout
	}
	return lifecycle.Wrap(err, "ncn.MayGoDown", o.node.Name)
}

func (o outage) lockStep() lifecycle.Step {
	return lifecycle.Step{
		ID: stepLock, Effect: lifecycle.Idempotent, Temporary: true,
		Summary: "keep other runs from taking a " + string(o.node.Role) + " node down",
		Before:  func(ctx context.Context) error { return o.gate.CheckLock(ctx, o.node) },
		Do: func(ctx context.Context) error {
			return o.gate.Wait(ctx, "Kubernetes, to take the lock", 5*time.Minute, func(ctx context.Context) error {
				return o.gate.Lock(ctx, o.node)
			})
		},
	}
}

func (o outage) unlockStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "unlock", Effect: lifecycle.Idempotent, Timeout: settleTimeout + time.Minute,
		Summary: "let other runs take a " + string(o.node.Role) + " node down",
		Do: func(ctx context.Context) error {
			return o.gate.Wait(ctx, "Kubernetes, to release the lock", settleTimeout, func(ctx context.Context) error {
				return o.gate.Unlock(ctx, o.node)
			})
		},
	}
}

func (o outage) isBackStep() lifecycle.Step {
	o.gate.Interruptible = true
	return lifecycle.Step{
		ID: stepIsBack, Effect: lifecycle.Read, Timeout: o.backTimeout + time.Minute,
		Summary: "wait until " + o.node.Name + " is up, and healthy in the cluster",
		Do:      func(ctx context.Context) error { return o.gate.WaitBack(ctx, o.node, o.backTimeout) },
	}
}

func (o outage) memberStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "etcd-member", Effect: lifecycle.Read, Timeout: bootTimeout,
		Summary: "wait until " + o.node.Name + " is healthy in etcd",
		Do:      func(ctx context.Context) error { return o.gate.WaitMember(ctx, o.node, bootTimeout) },
	}
}

// uncordonStep undoes the run's cordon, however the run ends, unless the node is not back (I17).
// leftBy is the failed run whose cordon this run takes over, or "".
func (o outage) uncordonStep(leftBy string) lifecycle.Step {
	return lifecycle.Step{
		ID: "uncordon", Effect: lifecycle.Idempotent, Timeout: o.backTimeout + settleTimeout + time.Minute,
		Summary: "undo this run's cordon of " + o.node.Name + ", if the node is back",
		Do: func(ctx context.Context) error {
			if !o.mayTakePods(ctx) {
				lifecycle.Remark(ctx, o.node.Name+" stays cordoned, because it is not back; repair the node, and uncordon it")
				return ctx.Err()
			}
			opts := []kube.Option{kube.WithTimeout(settleTimeout), kube.WithPoll(o.gate.Poll)}
			err := kube.Uncordon(ctx, o.gate.Kube, o.node.Name, opts...)
			if err == nil && leftBy != "" && succeeded(ctx, stepIsBack) {
				err = kube.Uncordon(ctx, o.gate.Kube, o.node.Name, append(opts, kube.WithOwner(leftBy))...)
			}
			return err
		},
	}
}

// mayTakePods reports, at the end of a run, whether the node never went down, or is back.
func (o outage) mayTakePods(ctx context.Context) bool {
	switch {
	case succeeded(ctx, stepIsBack), !succeeded(ctx, stepMayGoDown):
		return true
	case failedAt(ctx, "power-on", "boot-script", "boot", "configured", stepIsBack): // the run has waited already
		return false
	}
	timeout := o.backTimeout
	if succeeded(ctx, "boot") || lifecycle.LastRecord(ctx, stepIsBack).Type != "" { // no boot is left to wait for
		timeout = min(timeout, 2*time.Minute)
	}
	return o.gate.WaitBack(ctx, o.node, timeout) == nil
}

// checkOutage asks at planning what the steps ask again before their effects.
func (w *work) checkOutage(ctx context.Context) error {
	if w.needs.has(factRestart) {
		if err := w.mayBoot(ctx); err != nil {
			return err
		}
	}
	if w.verb == "ncn.reboot" && w.counts("CFS") {
		xname := w.facts.Node.XName
		if _, _, err := services.ConfiguredNow(ctx, w.site.CFS, xname); errors.Is(err, lifecycle.Precondition) {
			return fmt.Errorf("%w; a boot configures the node again only after: "+ // docs-csm, Reboot_NCNs.md
				"cray cfs components update %s --enabled false --error-count 0", err, xname)
		}
	}
	if check := w.outage().gate.CheckHealth; check != nil && w.verb == "ncn.reboot" && w.facts.isInService() {
		const notFound = 127 // other failures may be the reason for the reboot
		if exit, ok := errors.AsType[*lifecycle.ExitError](check(ctx, w.facts.Node)); ok && exit.Status == notFound {
			return lifecycle.Errorf(lifecycle.Invalid, "ncn.plan", "", "the node lacks the site's health command; correct or install it: %w", exit)
		}
	}
	if w.verb == "ncn.wipe" && w.facts.Node.Role == lifecycle.Master {
		if err := cmp.Or(w.outOfEtcd(ctx), w.notFirstMaster(ctx)); err != nil {
			return err
		}
	}
	if w.verb == "ncn.reboot" && !w.needs.has(spared) { // wiped or off
		return w.outage().gate.CheckNotInUse(ctx, w.facts.Node)
	}
	if !w.needs.has(spared) {
		return nil
	}
	if strings.HasPrefix(w.verb, "ncn.power-") { // a person is waiting for the answer
		return w.outage().gate.MayGoDown(ctx, w.facts.Node)
	}
	return w.outage().checkPlan(ctx, w.needs.has(goesDown))
}

// mayTurnOff is the last check before a node goes down.
func (w *work) mayTurnOff(ctx context.Context) error {
	if w.facts.OSDs != nil {
		return w.mayDestroy(ctx)
	}
	if err := w.mayBoot(ctx); err != nil || w.args.Force != "" {
		return err
	}
	if w.facts.Off {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", w.facts.Node.Name, "the node was off at planning, and is on now; make a new plan")
	}
	if w.needs.has(disks) || w.facts.WipedFor != "" && w.facts.Boot != "" {
		if err := w.noNewDisk(ctx); err != nil {
			return err
		}
	}
	if err := w.checkStillCordoned(ctx); err != nil {
		return err
	}
	return w.outage().recheck(ctx)
}

// mayBoot checks the boot parameters before the power-off, and again before the power-on.
func (w *work) mayBoot(ctx context.Context) error {
	switch f := w.facts; {
	case w.verb == "ncn.power-off":
		return nil
	case !w.installs():
		return w.checkKeepsSystem(ctx)
	case f.Node.Role == lifecycle.Storage:
		return w.keepsOSDs(ctx)
	case f.Node.Role == lifecycle.Master:
		return w.notFirstMaster(ctx)
	}
	return w.keepsDisksAtBoot(ctx)
}
