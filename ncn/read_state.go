package ncn

import (
	"cmp"
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
)

// readState sets planFacts.State, and refuses a state that the operation does not accept.
func (r *factReader) readState(ctx context.Context) error {
	demand, asked := r.planLook()
	if demand == notAsked {
		return nil
	}
	if asked&askStore != 0 {
		if err := r.checkConfiguredPaths(); err != nil {
			return err
		}
	}
	l := prober{site: r.site, node: r.facts.Node, sources: asked, isBrief: demand == anyState}
	seen := l.look(ctx)
	if demand == anyState {
		r.facts.State = seen.state()
		return ctx.Err()
	}
	if errors.Is(r.checkReach(demand, seen), lifecycle.Denied) && r.tryReadPermit(ctx, r.admitsNewKey) {
		seen = l.look(ctx)
	}
	r.adopt(seen)
	return cmp.Or(seen.installerErr, r.checkReach(demand, seen), ctx.Err(), seen.storeErr)
}

// planLook returns the states that the plan accepts, and the sources that it may depend on.
func (r *factReader) planLook() (demand nodeDemand, asked sources) {
	f, op := r.facts, r.spec.Op
	switch demand = op.row().node; {
	case f.NotNeeded:
		return mustBeReachable, 0
	case op == OpPrepareEtcd && f.Node.Role != lifecycle.Master, r.spec.Force != "" && demand == anyState:
		return notAsked, 0
	case r.skipsGates(): // must work while the cluster is down
		return demand, 0
	case f.UpToDate:
		demand = mustBeReachable
	case op.has(usesStore):
		asked |= askStore
	}
	if demand != mustBeReachable {
		asked |= askBMC | askCluster
	}
	if f.rebootsByInstaller() {
		asked |= askInstaller
	}
	return demand, asked
}

func (r *factReader) skipsGates() bool { return r.spec.Force != "" || r.spec.Op == OpPowerOn }

// adopt binds the plan to the machine and the boot that have responded.
func (r *factReader) adopt(seen observation) {
	f, id := r.facts, seen.id
	f.State = seen.state()
	f.UUID, f.Boot, f.Installed = id.UUID, id.Boot, id.Installed
	f.RunningImage, f.RunningSystem = ImageRef(id.Booted.Image), id.Booted.System
	f.FromDisk = f.State.isReachable() && !id.Booted.FromNetwork
	r.inspected, r.loginErr = id, seen.nodeErr
	r.files = seen.filesOrOnNode()
}

// checkReach returns the node's error, unless the plan can do without the node's response.
func (r *factReader) checkReach(demand nodeDemand, seen observation) error {
	switch {
	case r.skipsGates(), demand == mayBeDead && !seen.isForeign:
		return nil
	case demand != mayBeDown || !seen.hasNoReply():
		return seen.nodeErr
	case !r.spec.Op.switchesPower(): // an action may repair the node from outside
		return nil
	case r.facts.NoBMC:
		return seen.nodeErr
	}
	return seen.powerErr
}
