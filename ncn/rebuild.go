package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

// Rebuild reinstalls a node. The cluster's services are prepared to do without the node. The node is backed up, drained, erased,
// and booted from the network. Then it is disarmed, returned to Kubernetes with its labels and taints, and its files are
// restored. Rebuild installs the documentation that [DocsPackage] names, and the node's tests must pass ([Validate]) where the
// site has Checks.
//
// The Node object is removed only while the node is proven to be off, because a running kubelet could cause duplicate pods of a
// StatefulSet. Labels, annotations, taints and an administrator's cordon are restored as they were at planning.
//
// A master is removed from etcd right before its disks are erased, and added again right before it is turned on.
//
// If an earlier run in Site.Journal erased the node and did not restore its files, Rebuild makes no new backup. It keeps and restores
// the one from before the erasing, and refuses if that backup is unreadable: then call [Restore] with another one first.
//
// A storage node gets a new system and keeps its OSDs (see [Wipe]), unless [DestroyOSDs] is given.
//
// Nothing is erased unless the node passes [CanReturn].
//
// The option [Role] is required.
func Rebuild(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.Rebuild", OpRebuild, opts)
}

// whileArmed makes a step refuse a node that was disarmed since the wipe, because the node would boot without its erased disks.
func (w *work) whileArmed(s lifecycle.Step) lifecycle.Step {
	before := s.Before
	s.Before = func(ctx context.Context) error {
		if lifecycle.InDryRun(ctx) {
			return lifecycle.NotYet
		}
		armed, err := false, error(nil)
		for look := 0; look < 6 && !armed && err == nil; look++ { // an answer may be older than the arming
			if look > 0 {
				err = pause(ctx, w.site.pollInterval())
			}
			var e bss.Entry
			if err == nil {
				e, err = w.site.BSS.Get(ctx, w.facts.Node.XName)
				armed = bss.Armed(e)
			}
		}
		if err == nil && !armed {
			err = lifecycle.Errorf(lifecycle.Precondition, "ncn.Rebuild", w.facts.Node.Name,
				"the node was erased and disarmed (metal.no-wipe=1) before its boot: rebuild it again, with a new plan")
		}
		if err != nil || before == nil {
			return err
		}
		return before(ctx)
	}
	return s
}
