package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// Maintain takes a node of any role out of service, and returns it. Insert the work in between with
// [After] the step "may-go-down"; the work may restart the node. Package maintenance does so, and
// also asks the gate again before each action.
//
// Maintain waits until the cluster can spare the node, moves Postgres leaders away, and drains the
// node. Afterwards it waits for [IsBack] with new evidence, and undoes its cordon. A node that is not
// back stays cordoned. The node that this program runs on is refused.
// Options: [Draining], [WithBootTimeout].
//
// Errors: Precondition (see [MayGoDown]; a restart would erase the node), Timeout (names the
// condition), Invalid, NotFound, Unavailable.
func Maintain(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.Maintain", OpMaintain, opts)
}

// aroundOutage returns a procedure that takes a node out of service, does the parts of p, and
// returns the node to service.
func aroundOutage(role lifecycle.Role, p procedure) procedure {
	drain := step(pods|factDatabases, func(w *work) lifecycle.Step {
		s := w.drainStep()
		s.Temporary = true
		if w.facts.LeftBy != "" {
			s.Done = nil // only a run with an effect has its final steps, which undo that cordon
		}
		return s
	})
	mayGoDown := step(goesDown|factRestart, func(w *work) lifecycle.Step {
		s := w.outage().mayGoDownStep()
		s.Before = w.checkKeepsSystem
		return s
	}).ifCanReturn()
	uncordon := step(inKube, func(w *work) lifecycle.Step { return w.outage().uncordonStep(w.facts.LeftBy) })
	canSpare, isBack := gateStep(spared, outage.canSpareStep), gateStep(byExec, outage.isBackStep)
	lock, unlock := gateStep(byKube, outage.lockStep), gateStep(byKube, outage.unlockStep)

	var before, finally []part
	switch role {
	case lifecycle.Worker:
		before, finally = []part{canSpare, drain, mayGoDown}, []part{uncordon}
	case lifecycle.Master:
		before, finally = []part{canSpare, lock, drain, mayGoDown}, []part{uncordon, unlock}
	default:
		before, finally = []part{canSpare, lock, mayGoDown}, []part{unlock}
	}
	p.roles = []lifecycle.Role{role}
	p.steps = append(append(before, p.steps...), isBack)
	p.finally = append(p.finally, finally...)
	return p
}

func gateStep(n needs, f func(outage) lifecycle.Step) part {
	return step(n, func(w *work) lifecycle.Step { return f(w.outage()) })
}

// configuredStep waits until CFS has configured a node that has booted.
func (w *work) configuredStep() lifecycle.Step {
	node := w.facts.Node
	return lifecycle.Step{
		ID: "configured", Effect: lifecycle.Read, Timeout: settleTimeout,
		Summary: "wait until " + node.Name + " is configured",
		Do: func(ctx context.Context) error {
			return services.Reconfigured(ctx, w.site.CFS, node.XName, w.checkOptions()...)
		},
	}
}
