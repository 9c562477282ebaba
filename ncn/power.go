package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// PowerOn turns a node on, and verifies that. PowerOn does not wait for the boot. A node that would
// erase itself at this boot is refused.
//
// Errors: Precondition, Invalid, NotFound, Denied, Timeout, Unavailable.
func PowerOn(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.PowerOn", OpPowerOn, opts)
}

// PowerOff shuts a node down, and cuts its power if it is still on after 5 minutes. PowerOff refuses
// a node that has evictable pods (call [Drain] first), or that the cluster cannot spare, unless
// [Force] is given. Errors are those of [PowerOn].
func PowerOff(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.PowerOff", OpPowerOff, opts)
}

// PowerCycle is [PowerOff] and then [PowerOn].
func PowerCycle(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.PowerCycle", OpPowerCycle, opts)
}

// powerProcedure returns the procedure of a power verb. gated is false for a node that is off, and
// with Force.
func powerProcedure(verb string, role lifecycle.Role, gated bool) procedure {
	off := step(byPower|byExec|factRestart, (*work).powerOffStep).ifCanReturn()
	on := step(byPower|byExec|factRestart, (*work).powerOnStep)
	p := procedure{verb: verb, roles: []lifecycle.Role{role}}
	switch verb {
	case "ncn.power-on":
		p.steps = []part{on}
		return p
	case "ncn.power-off":
		p.steps = []part{off}
	default:
		p.steps, p.finally = []part{off, on}, []part{step(byPower, (*work).powerOnAtEnd)}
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
		before = append(before, gateStep(byKube, outage.lockStep))
		p.finally = append(p.finally, gateStep(byKube, outage.unlockStep))
	}
	p.steps = append(before, p.steps...)
	return p
}
