package ncn

import (
	"context"
	"errors"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/kube"
)

// mayLoseMaster refuses to take a master out of service that the cluster needs: the first master, and any master while another
// one is out of service or has an open run. For other nodes it does nothing.
func (w *work) mayLoseMaster(ctx context.Context) error {
	if w.facts.Node.Role != lifecycle.Master {
		return nil
	}
	masters, err := w.others(ctx)
	if err == nil {
		err = w.noOpenRun(ctx, masters) // first: the other checks then see what a run that has just ended left
	}
	if err == nil {
		err = w.notFirstMaster(ctx)
	}
	for _, n := range masters {
		if err == nil {
			err = w.inService(ctx, n)
		}
	}
	return err
}

// mayTurnOff is the last check before the power-off. An erased master has left etcd, and is not checked.
func (w *work) mayTurnOff(ctx context.Context) error {
	if w.facts.OSDs != nil {
		return w.mayDestroy(ctx)
	}
	if err := w.mayBoot(ctx); err != nil {
		return err
	}
	switch role := w.facts.Node.Role; {
	case role == lifecycle.Storage && w.needs.has(disks):
		return w.noNewDisk(ctx)
	case role == lifecycle.Storage:
		if w.facts.WipedFor != "" && w.facts.Boot != "" {
			if err := w.noNewDisk(ctx); err != nil {
				return err
			}
		}
		return w.mayLoseStorage(ctx)
	case w.needs.has(disks):
		if err := w.stillDrained(ctx); err != nil { // somebody may have booted the node since its wipe
			return err
		}
		if err := w.noNewDisk(ctx); err != nil || role == lifecycle.Worker {
			return err
		}
		return w.notFirstMaster(ctx)
	case role == lifecycle.Worker:
		return nil
	}
	if err := w.mayLoseMaster(ctx); err != nil {
		return err
	}
	members, err := w.site.Etcd.Members(ctx)
	if err != nil {
		return err
	}
	return etcd.MayLeave(members, w.member())
}

// others returns the other nodes of the node's role.
func (w *work) others(ctx context.Context) ([]lifecycle.Node, error) {
	nodes, err := w.site.Inventory.Nodes(ctx)
	var others []lifecycle.Node
	for _, n := range nodes {
		if n.Role == w.facts.Node.Role && n.Name != w.facts.Node.Name {
			others = append(others, n)
		}
	}
	return others, err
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
		"the node is the first master, and would create a new cluster at its boot; promote another master first (ncn.PreRebuild)")
}

func (w *work) firstMaster(ctx context.Context) (string, error) {
	e, err := w.site.BSS.Get(ctx, bss.Global)
	first, _ := bss.GetMeta(e, "first-master-hostname")
	name, _ := first.(string)
	return name, err
}

// inService refuses unless the other master is ready and not cordoned, and answers. Kubernetes reports a node as ready for 40 s
// after it went off.
func (w *work) inService(ctx context.Context, master lifecycle.Node) error {
	n, err := w.site.Kube.Node(ctx, master.Name)
	missing := errors.Is(err, lifecycle.NotFound)
	if err != nil && !missing {
		return err
	}
	ready, why := n.Ready()
	switch {
	case missing:
		why = "not in Kubernetes"
	case !ready:
	case n.Unschedulable:
		ready, why = false, "cordoned"
		if by := kube.CordonedBy(n); by != "" {
			why += " by " + by
		}
	default:
		if _, err := w.site.inspect(ctx, master, nil); err != nil {
			ready, why = false, "no answer: "+err.Error()
		}
	}
	if !ready {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", w.facts.Node.Name,
			"the master %s is not in service (%s), and etcd needs the others; bring it back first", master.Name, why)
	}
	return nil
}

// noOpenRun refuses while a run is open for one of the nodes. A run records its plan before this check, so that of two runs
// that begin together, at least one sees the other. A run that cordons its node ignores others that do, because each sees the
// other's cordon, and those that never take a master down.
func (w *work) noOpenRun(ctx context.Context, nodes []lifecycle.Node) error {
	if len(nodes) == 0 || isNil(w.site.Journal) {
		return nil
	}
	busy := map[string]bool{}
	for _, n := range nodes {
		busy[n.Name] = true
	}
	runs, err := w.site.Journal.Runs(ctx)
	if err != nil {
		return err
	}
	for _, id := range runs {
		s, err := lifecycle.StatusOf(ctx, w.site.Journal, id)
		if errors.Is(err, lifecycle.NotFound) { // pruned meanwhile
			continue
		}
		if err != nil { // the run may be at work on one of the nodes
			return err
		}
		if s.State == lifecycle.Open && !s.ReadOnly && busy[s.Target] && (!w.needs.has(pods) || downsUnseen(s.Kind)) {
			return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", w.facts.Node.Name,
				"run %s (%s) is at work on %s; wait for its end, or cancel it", id, s.Kind, s.Target)
		}
	}
	return nil
}

// downsUnseen reports whether a run of that kind may take a master down without a cordon.
func downsUnseen(kind string) bool {
	p, err := procedureOf(kind, lifecycle.Master)
	return err != nil || p.needs().has(quorum) && !p.needs().has(pods)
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
	masters, err := w.others(ctx)
	if err != nil {
		return err
	}
	var refusals []string
	for _, m := range masters {
		err := w.noOpenRun(ctx, []lifecycle.Node{m}) // a reboot may be turning m off, after it saw that m is not the first master
		if err == nil {
			err = w.inService(ctx, m)
		}
		if err == nil {
			err = lifecycle.StillDriving(ctx)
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
