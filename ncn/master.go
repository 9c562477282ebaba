package ncn

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

// listOthers returns the nodes of a role, except one.
func (s *Site) listOthers(ctx context.Context, role lifecycle.Role, except string) ([]lifecycle.Node, error) {
	nodes, err := s.Inventory.Nodes(ctx)
	return slices.DeleteFunc(slices.Clone(nodes), func(n lifecycle.Node) bool { return n.Role != role || n.Name == except }), err
}

// notFirstMaster refuses the first master, which would create a new cluster at its boot. A plan that promotes another master
// first is accepted at planning.
func (w *work) notFirstMaster(ctx context.Context) error {
	first, err := w.firstMaster(ctx)
	if err != nil || first != w.facts.Node.Name && first != "" {
		return err
	}
	if w.needs.has(promotion) {
		if _, running := lifecycle.ExecutionFrom(ctx); !running {
			return nil
		}
		if lifecycle.InDryRun(ctx) {
			return lifecycle.NotYet
		}
	}
	if first == "" {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", w.facts.Node.Name, "BSS does not name the first master: set first-master-hostname in the meta-data of Global")
	}
	return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", w.facts.Node.Name,
		"the node is the first master, and would create a new cluster at its boot; promote another master first (operation pre-rebuild)")
}

func (w *work) firstMaster(ctx context.Context) (string, error) {
	e, err := w.site.BSS.Get(ctx, bss.Global)
	first, _ := bss.GetMeta(e, "first-master-hostname")
	name, _ := first.(string)
	return name, err
}

// promoteStep makes another master the first master, if the node is the first master.
func (w *work) promoteStep() lifecycle.Step {
	node := w.facts.Node.Name
	return lifecycle.Step{
		ID: "first-master", Effect: lifecycle.Idempotent, Timeout: settleTimeout,
		Summary: "if " + node + " is the first master, promote another one",
		Done: func(ctx context.Context) (bool, error) {
			first, err := w.firstMaster(ctx)
			return err == nil && first != "" && first != node, err
		},
		Do: w.promote,
	}
}

// promote tries to promote the other masters, one after the other. The promotion's script always ends with status 0, so our
// script checks the files that it writes.
func (w *work) promote(ctx context.Context) error {
	masters, err := w.site.listOthers(ctx, lifecycle.Master, w.facts.Node.Name)
	if err != nil {
		return err
	}
	var refusals []string
	for _, m := range masters {
		err := w.checkCandidate(ctx, m)
		if err == nil {
			err = lifecycle.CheckLease(ctx)
		}
		if err == nil {
			lifecycle.Notify(ctx, "the promotion of "+m.Name, "it becomes the first master")
			_, err = w.site.Exec.Run(ctx, m, command("ncn.promote"))
		}
		if err == nil {
			return bss.Update(ctx, w.site.BSS, bss.Global, func(e *bss.Entry) error { return bss.SetMeta(e, "first-master-hostname", m.Name) })
		}
		if ctx.Err() != nil {
			return err
		}
		refusals = append(refusals, err.Error())
	}
	return lifecycle.Errorf(lifecycle.Precondition, "ncn.PreRebuild", w.facts.Node.Name,
		"no other master could be promoted; repair one of them first: %s", strings.Join(refusals, "; "))
}

// checkCandidate refuses to promote a master that is out of service, or armed: a first master that is
// installed anew creates a new cluster.
func (w *work) checkCandidate(ctx context.Context, master lifecycle.Node) error {
	e, err := w.site.BSS.Get(ctx, master.XName)
	if err != nil {
		return err
	}
	if bss.Armed(e) || resetsOverlay(e.Params) {
		return lifecycle.Errorf(lifecycle.Precondition, "", "", "the master %s would be installed anew at its next boot", master.Name)
	}
	return w.outage().gate.CheckInService(ctx, master)
}

// audiencesStep lets the API server of a rebuilt master accept the tokens of Istio. Images of CSM 1.3 and later do so already.
func (w *work) audiencesStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "api-audiences", Effect: lifecycle.Idempotent, Summary: "let the API server of " + w.facts.Node.Name + " accept Istio's tokens",
		Before: func(ctx context.Context) error {
			if lifecycle.InDryRun(ctx) {
				return lifecycle.NotYet
			}
			return w.identify(ctx)
		},
		Do: func(ctx context.Context) error {
			return w.changeNode(ctx, "ncn.api-audiences")
		},
	}
}
