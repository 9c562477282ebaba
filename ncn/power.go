package ncn

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// PowerOn turns a node on, and verifies that. PowerOn does not wait for the boot. A node that would
// erase itself at this boot is refused.
//
// Errors: Precondition, Invalid, NotFound, Denied, Timeout, Unavailable.
func PowerOn(ctx context.Context, h Host, opts ...Option) error {
	return do(ctx, "ncn.PowerOn", "ncn.power-on", h, opts)
}

// PowerOff shuts a node down, and cuts its power if it is still on after 5 minutes. PowerOff refuses
// a node that has evictable pods (call [Drain] first), or that the cluster cannot spare, unless
// [Force] is given. Errors are those of [PowerOn].
func PowerOff(ctx context.Context, h Host, opts ...Option) error {
	return do(ctx, "ncn.PowerOff", "ncn.power-off", h, opts)
}

// PowerCycle is [PowerOff] and then [PowerOn].
func PowerCycle(ctx context.Context, h Host, opts ...Option) error {
	return do(ctx, "ncn.PowerCycle", "ncn.power-cycle", h, opts)
}

// Force makes [PowerOff] and [PowerCycle] cut the power at once, without asking Kubernetes, etcd or
// Ceph: pods end uncleanly, and a quorum may be lost. The journal keeps the reason. An empty reason
// forces nothing. Other verbs refuse the option.
func Force(reason string) Option {
	return option(func(r *request) { r.args.Force = strings.TrimSpace(reason) })
}

// powerProcedure returns the procedure of a power verb. gated is false for a node that is off, and
// with Force.
func powerProcedure(verb string, role lifecycle.Role, gated bool) procedure {
	off := step(viaPower|viaExec|factRestart, (*work).powerOffStep).ifCanReturn()
	on := step(viaPower|viaExec|factRestart, (*work).powerOnStep)
	p := procedure{verb: verb, roles: []lifecycle.Role{role}}
	switch verb {
	case "ncn.power-on":
		p.steps = []part{on}
		return p
	case "ncn.power-off":
		p.steps = []part{off}
	default:
		p.steps, p.finally = []part{off, on}, []part{step(viaPower, (*work).powerOnAtEnd)}
	}
	if gated {
		p = behindGate(role, p)
	}
	return p
}

// behindGate returns a procedure that does the parts of p once the node may go down. Nothing drains
// the node.
func behindGate(role lifecycle.Role, p procedure) procedure {
	before := []part{gateStep(goesDown, outage.mayGoDownStep)}
	if role != lifecycle.Worker {
		before = append(before, gateStep(viaKube, outage.lockStep))
		p.finally = append(p.finally, gateStep(viaKube, outage.unlockStep))
	}
	p.steps = append(before, p.steps...)
	return p
}
