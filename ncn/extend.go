package ncn

import (
	"slices"

	"github.com/ncnkit/lifecycle"
)

// extend adds to a procedure what depends on the site and not on the node's role.
func (p *planner) extend(proc procedure) procedure {
	write := proc.runbook
	if p.spec.Op.returnsNode() {
		proc.reads = append(proc.reads, p.reader.selectCommands)
	}
	proc.runbook = func() runbook {
		r := write()
		if p.spec.Op.returnsNode() && r.has("is-back") {
			r.insertBeforeOutage(p.commandSteps("before", p.facts.Commands.Before, p.site.BeforeNode)...)
			r.do(p.commandSteps("after", p.facts.Commands.After, p.site.AfterNode)...)
		}
		if p.spec.Op.Erases() {
			p.outlastOutages(r)
		}
		return r
	}
	return proc
}

func (r *runbook) has(id string) bool { return slices.Contains(stepIDs(r.steps), id) }

// insertBefore inserts steps before the first step that has one of the IDs, or else at the end.
func (r *runbook) insertBefore(ids []string, steps ...lifecycle.Step) {
	at := slices.IndexFunc(r.steps, func(s lifecycle.Step) bool { return slices.Contains(ids, s.ID) })
	if at < 0 {
		at = len(r.steps)
	}
	r.steps = slices.Insert(r.steps, at, steps...)
}

// insertBeforeOutage inserts steps before the first step that takes the node out of service.
func (r *runbook) insertBeforeOutage(steps ...lifecycle.Step) {
	r.insertBefore([]string{"drain", "osds-drain", "ceph-noout", "may-go-down", "power-off", "power-on"}, steps...)
}
