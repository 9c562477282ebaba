package ncn

import (
	"cmp"
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

// MayGoDown returns nil if work that takes the node down could begin now, and changes nothing. The
// other nodes of its role, etcd and Ceph must be able to spare the node, a drain must be able to
// evict its pods, and the site's checks before the [Outage] of a maintenance must pass. Option:
// [Spec.Drain].
//
// Errors: Precondition (names the blocker), Invalid, NotFound, Unavailable.
func MayGoDown(ctx context.Context, h Host, opts ...Option) error {
	spec, refusal := newLimitedSpec(opts, "Spec.Drain", func(s *Spec) { s.Drain = nil })
	gates, node, err := h.resolveGatesAndNode(ctx, spec.Drain)
	if err = cmp.Or(err, refusal); err == nil {
		err = gates.CheckCanStartMaintenance(ctx, node)
	}
	if err == nil {
		err = gates.CheckEvictable(ctx, node)
	}
	if err == nil {
		err = h.site.askChecksOfMaintenance(ctx, Outage, node)
	}
	return lifecycle.Wrap(err, h.Name)
}

// CanReturn returns nil if the node could boot a new system now, and changes nothing. [Image] names
// the image, and is the only option. Default: the image that the node is set to boot.
//
// The BMC must not be locked, must accept the login, and must have a boot override. The
// [Installer] must accept the order; docs/csm.md lists what that of CSM checks.
//
// Every verb that erases a node makes these checks at planning, and again before the erasing. The
// verb also tries a boot override, because only a write reveals a read-only BMC account.
//
// Errors: Precondition, Unavailable, Invalid (also for a missing transport), NotFound (unknown
// node), and the BMC's refusals.
func CanReturn(ctx context.Context, h Host, opts ...Option) error {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	return lifecycle.Wrap(canReturn(ctx, h, opts), h.Name)
}

func canReturn(ctx context.Context, h Host, opts []Option) error {
	spec, err := newLimitedSpec(opts, "an image", func(s *Spec) { s.Image = nil })
	if err := cmp.Or(err, h.checkSiteHasInventory(), h.site.requireTransports(viaExec, viaInstaller)); err != nil {
		return err
	}
	spec.Op = OpRebuild
	if err := h.site.checkPlatformFitsSpec(spec); err != nil {
		return err
	}
	p := newPlanner(h.site, spec)
	if err := p.findAndSetNode(ctx, h.Name); err != nil {
		return err
	}
	if err := cmp.Or(h.site.requireTransports(p.facts.powerTransports()...), p.checkInstallerFitsNode()); err != nil {
		return err
	}
	if id, err := p.facts.newMachine(p.site).Inspect(ctx); err == nil {
		p.facts.Boot = id.Boot
		p.facts.RunningImage = ImageRef(id.Booted.Image)
	}
	p.reader.files.OnNode = true
	if err := p.reader.keepRunningImage(ctx); err != nil {
		return err
	}
	return p.newInstallSteps().canReinstall(ctx)
}

// IsBack returns nil if the node works now: the machine answers, Kubernetes has it ready on this
// boot, etcd or Ceph is healthy with it, and the site's checks before the [Return] from a
// maintenance pass. A cordon is ignored.
//
// Errors: Precondition (names the condition that does not hold), Invalid, NotFound, Unavailable.
func IsBack(ctx context.Context, h Host) error {
	gates, node, err := h.resolveGatesAndNode(ctx, nil)
	if err == nil {
		err = gates.IsBack(ctx, node)
	}
	if err == nil {
		err = h.site.askChecksOfMaintenance(ctx, Return, node)
	}
	return lifecycle.Wrap(err, h.Name)
}

func (s *Site) askChecksOfMaintenance(ctx context.Context, moment Moment, node lifecycle.Node) error {
	own, err := s.selectForSpec(Spec{Op: OpMaintain}, []lifecycle.Role{node.Role})
	if err != nil {
		return err
	}
	return s.askChecksOnce(ctx, own.Checks, moment, node, Task{Op: OpMaintain})
}

// WaitUntilUp waits until the node answers, is not shutting down, and has stayed on one boot for 6
// times [Site.SettleTime]. Call WaitUntilUp after a command that may restart the node.
//
// Errors: Timeout (after [Timeouts.Boot]), Invalid, NotFound.
func (h Host) WaitUntilUp(ctx context.Context) error {
	node, err := h.resolveNode(ctx)
	if err != nil && lifecycle.KindOf(err).Temporary() { // the inventory may run on the node
		err = lifecycle.Wait(ctx, "the inventory", h.site.pollInterval(), h.site.Timeouts.bootTimeout(),
			func(ctx context.Context) (bool, string, error) {
				node, err = h.resolveNode(ctx)
				return err == nil, "", err
			})
	}
	if err == nil {
		err = newFencedSite(h.site).newSafetyGates(nil).WaitNodeStablyUp(ctx, node, h.site.Timeouts.bootTimeout())
	}
	return lifecycle.Wrap(err, h.Name)
}

// resolveNode returns the node of a host whose site can run commands.
func (h Host) resolveNode(ctx context.Context) (lifecycle.Node, error) {
	if err := cmp.Or(h.checkSiteHasInventory(), h.site.requireTransports(viaExec)); err != nil {
		return lifecycle.Node{}, err
	}
	return h.site.findNode(ctx, h.Name)
}

func (h Host) resolveGatesAndNode(ctx context.Context, drain *DrainArgs) (gate.Cluster, lifecycle.Node, error) {
	node, err := h.resolveNode(ctx)
	if err == nil {
		err = h.site.requireTransports(h.site.transportsNeededByGates(node.Role)...)
	}
	if err != nil {
		return gate.Cluster{}, node, err
	}
	return newFencedSite(h.site).newSafetyGates(drain), node, nil
}

// transportsNeededByGates returns the transports that the gates need.
func (s *Site) transportsNeededByGates(role lifecycle.Role) []string {
	if role == lifecycle.Master && s.Platform.EtcdPeers != nil {
		return []string{viaExec, viaKube, viaEtcd}
	}
	return []string{viaExec, viaKube}
}

// newSafetyGates returns the gates of a fenced site. drain may be nil.
func (s *Site) newSafetyGates(drain *DrainArgs) gate.Cluster {
	g := gate.Cluster{
		Inventory: s.Inventory, Kube: s.Kube, Etcd: s.Etcd, PollInterval: s.pollInterval(),
		MinUptime: 6 * s.settleTime(), ExternalEtcd: s.ExternalEtcd, NamesMembers: s.Platform.EtcdPeers != nil,
		Drain: []kube.Option{
			kube.WithPolicy(drain.policyOrDefault()), kube.WithPollInterval(s.PollInterval), kube.SkipStrandedPods(),
		},
		Ceph: s.newCephClient().HostStatus, HasEnded: s.hasRunEnded, Timeouts: s.Timeouts.stepTimeouts(),
	}
	if s.Exec != nil {
		g.Inspect = func(ctx context.Context, node lifecycle.Node) (gate.Machine, error) {
			id, err := s.newMachine(node).ReadVerifiedIdentity(ctx)
			return gate.Machine{
				BootID: id.Boot, Stopping: id.Stopping, Wiped: id.Wiped != "", RunsCeph: id.Ceph != "",
				EtcdRuns: id.Etcd == "running", EtcdStopped: id.Etcd == "stopped",
			}, err
		}
	}
	return g
}

// kindOfEndedRun returns the kind of a run that has ended according to Site.Journal, or "".
func (s *Site) kindOfEndedRun(ctx context.Context, run string) string {
	if run == "" || isNil(s.Journal) {
		return ""
	}
	status, err := journal.ReadStatus(ctx, s.Journal, run)
	if err != nil || status.State == lifecycle.StateOpen {
		return ""
	}
	return status.Kind
}

func (s *Site) hasRunEnded(ctx context.Context, run string) bool {
	return s.kindOfEndedRun(ctx, run) != ""
}

func (s *Site) isRestartOutcomeUnknown(ctx context.Context, run string) bool {
	status, err := journal.ReadStatus(ctx, s.Journal, run)
	return err != nil || status.State == lifecycle.StateUnknown && opOfKind(status.Kind).isRebootOrMaintain()
}
