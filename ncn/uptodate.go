package ncn

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// isNodeWorkDone reports whether the job's work on a node is already done, by this job or by other
// means. earlier lists the job's failed runs on the node. The plan of such a node only verifies its
// health, so that an upgraded node is not erased again because it is briefly not ready.
func (b batch) isNodeWorkDone(ctx context.Context, host string, earlier []string) (bool, error) {
	op := b.spec.Op
	if op != OpUpgrade && (len(earlier) == 0 || !op.isOneOf(OpRebuild, OpReboot)) {
		return false, nil
	}
	node, err := b.site.findNode(ctx, host)
	if err != nil {
		return false, err
	}
	now, err := b.site.newMachine(node).ReadVerifiedIdentity(ctx)
	if err != nil {
		return false, nil //nolint:nilerr // the planner deals with a node that does not answer
	}
	wanted := b.spec.narrowToNode(node).Image
	if wanted != nil && boot.ImageFromCmdline(now.CmdLine) != boot.ImagePathFromURL(wanted.MetalServerURL("")) {
		return false, nil
	}
	// the node may run a new kernel on the old system
	if op != OpReboot && now.Mark.Image != boot.ImageFromCmdline(now.CmdLine) {
		return false, nil
	}
	if op != OpUpgrade {
		// The node already had the right image, so only a new installation or a new boot proves
		// that the work is done.
		first, err := b.site.loadRunFacts(ctx, earlier[0])
		was, is := first.Installed, now.Installed
		if op == OpReboot {
			was, is = first.Boot, now.Boot
		}
		isNewer := op == OpRebuild && first.Unreachable && now.InstalledAt().After(first.Planned)
		if err != nil || !isNewer && (was == "" || was == is) {
			return false, err
		}
	}
	states, err := b.site.NodeStates(ctx, host)
	if err != nil {
		return false, err
	}
	state := states[0]
	for _, source := range []string{"node", "bss", "kubernetes", "backups"} {
		if why := state.Errors[source]; why != "" {
			return false, lifecycle.Unavailable.Errorf("cannot tell whether the node needs the %s: %s", op, why)
		}
	}
	return len(state.Problems) == 0 &&
		(op == OpReboot || state.RunningImage != "" && state.RunningImage == state.NextImage), nil
}

// loadRunFacts returns the facts of a run in Site.Journal, and zero facts if there is no such run.
func (s *Site) loadRunFacts(ctx context.Context, run string) (f Facts, err error) {
	if isNil(s.Journal) {
		return f, nil
	}
	records, err := s.Journal.Records(ctx, run)
	if errors.Is(err, lifecycle.NotFound) {
		return f, nil
	}
	if err == nil && records[0].Plan != nil {
		err = json.Unmarshal(records[0].Plan.Facts, &f)
	}
	return f, err
}

// verifyOnlyProcedure verifies a node on which the job's work is done. The procedure also applies
// the parts of the spec that need no new system.
func (p *planner) verifyOnlyProcedure() procedure {
	proc := procedure{
		needs: p.site.transportsNeededByGates(p.facts.Node.Role), reads: []step.Check{p.reader.readDocsPackage},
	}
	// the failed run may have ended before CFS configured the node
	if p.facts.ReplacesRun != "" && p.facts.Node.Role != lifecycle.Storage {
		proc.optional = []string{viaCFS}
	}
	if p.spec.Op == OpRebuild {
		proc.optional = append(proc.optional, viaChecks)
	}
	proc.runbook = lazyRunbook(p.newNodeComponents, func(n nodeComponents) (r runbook) {
		r.addSteps(noOpStep("up-to-date", p.facts.Node.Name+" needs no further "+string(p.spec.Op)))
		if len(p.spec.GlobalData) > 0 {
			r.addSteps(n.params.SetImageAndGlobalsStep())
		}
		if n.services.UsesCFS {
			r.addSteps(n.services.WaitCFSConfiguredStep())
		}
		r.addSteps(n.docs.InstallPackageSteps()...)
		if p.spec.Op == OpRebuild { // a reboot has its own suites
			n.addGossTestStep(&r)
		}
		r.addSteps(n.outage.WaitBackInServiceStep())
		return r
	})
	return proc
}
