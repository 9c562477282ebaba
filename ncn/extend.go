package ncn

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
)

// addSiteSpecificSteps extends a procedure with the parts that depend on the site: the steps of
// detected features, CFS, the site's own commands, waivers, and the wait for services that are
// down.
func (p *planner) addSiteSpecificSteps(proc procedure) procedure {
	op, write := p.spec.Op, proc.runbook
	hasOutage := !p.facts.UpToDate || p.facts.hasOnlyPostBootSteps(op)
	if op.takesOutAndReturnsNode() && hasOutage || op.isOneOf(OpWipe, OpPostRebuild, OpPostRebuildKube) {
		proc.reads = append(proc.reads, p.reader.selectSiteCommands)
	}
	if p.facts.takesCSMNodeDown(op) && hasOutage {
		proc.reads = append(proc.reads, p.detectPlatformFeatures)
		proc.optional = append(proc.optional, viaCFS, viaChecks)
	}
	if op == OpWipe {
		proc.reads = append(proc.reads, p.detectPlatformFeatures)
	}
	if op.Erases() && !p.facts.UpToDate {
		proc.reads = append(proc.reads, func(ctx context.Context) error {
			return checkNotJumpHost(ctx, p.site.Exec, p.facts.Boot)
		})
	}
	if op == OpPostUpgrade && p.facts.Node.Role == lifecycle.Master && p.site.BSS != nil {
		proc.reads = append(proc.reads, p.detectCilium)
	}
	if p.spec.Configuration != "" {
		proc.needs, proc.optional = append(proc.needs, viaCFS), append(proc.optional, viaCFS)
	}
	proc.optional = slices.Compact(slices.Sorted(slices.Values(proc.optional)))
	proc.runbook = func() runbook {
		r := write()
		p.addPlatformSteps(&r)
		p.addCFSConfigurationStep(&r)
		p.addSiteCommandSteps(&r)
		p.spec.Waive.skipWaivedSteps(r)
		if op.Erases() {
			serviceWatch{p.site, p.facts}.makeStepsAwaitServices(r)
		}
		if p.facts.Unreachable {
			return r.skipDryRunChecksAfter("power-on")
		}
		return r
	}
	return proc
}

// takesCSMNodeDown reports whether the plan takes a node of a CSM site out of service, and returns
// it.
func (f Facts) takesCSMNodeDown(op Op) bool {
	return op == OpRebuild || op == OpReboot && !f.NoBSS && f.isInService()
}

// hasOnlyPostBootSteps reports whether the node has booted since the job's failed run began, so
// that only the steps after the boot are left. Unlike a rebuild, a reboot leaves no mark that those
// steps were done.
func (f Facts) hasOnlyPostBootSteps(op Op) bool { return f.Finishes || f.UpToDate && op == OpReboot }

func (p *planner) addPlatformSteps(r *runbook) {
	if at := slices.Index(stepIDs(r.steps), "networking"); at >= 0 && p.facts.Platform.Cilium {
		r.steps[at] = noOpStep("networking", "the cluster uses Cilium, and the manifests may bring Weave back")
	}
	f, op := p.facts, p.spec.Op
	restarts := f.takesCSMNodeDown(op) && (r.hasStep("power-on") || r.hasStep("reboot"))
	if restarts || op == OpWipe {
		csm := p.newPlatformNode()
		r.addPlanningChecks(csm.CheckNoExclusionLabel, csm.CheckPrerequisites)
		r.insertBeforeOutage(csm.BeforeOutageSteps()...)
	}
	if restarts {
		r.insertBefore([]string{"safe-to-stop", "power-off"}, p.newPlatformNode().WaitForServingWorkersSteps()...)
	}
	if restarts || f.takesCSMNodeDown(op) && f.hasOnlyPostBootSteps(op) {
		p.addAfterBootSteps(r)
	}
}

func (p *planner) addAfterBootSteps(r *runbook) {
	f, n, csm := p.facts, p.newNodeComponents(), p.newPlatformNode()
	// CSM does not wait for the storage nodes of 1.2.
	awaitsCFS := f.Node.Role != lifecycle.Storage || !strings.HasPrefix(csm.NextImage, boot.OldImages)
	if f.usesOptionalTransport(viaCFS) && awaitsCFS && !r.hasStep("configured") {
		r.insertBefore([]string{"docs", "validate", "wait-healthy"}, n.services.WaitCFSConfiguredStep())
	}
	finalChecks := []string{"validate", "wait-healthy"}
	r.insertBefore(finalChecks, csm.WaitForISCSITargetSteps()...)
	if f.Platform.DocsOnMaster && !r.hasStep("docs") {
		r.insertBefore(finalChecks, n.docs.InstallFromMasterStep(p.site.Inventory))
	}
	if p.spec.Op == OpReboot && n.tests != nil { // docs-csm, Reboot_NCNs.md
		n.tests.Suites = []string{"ncn-healthcheck-" + string(f.Node.Role)}
		r.insertBefore(finalChecks, n.tests.RunSuitesStep())
	}
}

func (p *planner) addCFSConfigurationStep(r *runbook) {
	if p.spec.Configuration == "" {
		return
	}
	r.addPlanningChecks(p.checkCFSConfigurationExists)
	r.insertBefore([]string{"power-on", "configured", "docs", "validate", "wait-healthy"}, p.setCFSConfigurationStep())
}

// addSiteCommandSteps puts the site's last command before the step "finish", so that a node counts
// as unfinished until all commands have succeeded.
func (p *planner) addSiteCommandSteps(r *runbook) {
	if !r.hasStep("wait-healthy") {
		return
	}
	if op := p.spec.Op; op.takesOutAndReturnsNode() && !p.facts.hasOnlyPostBootSteps(op) {
		r.addPlanningChecks(func(ctx context.Context) error { return checkCommandHostsReachable(ctx, p.site, p.facts) })
		r.insertBeforeOutage(p.siteCommandSteps("before", p.facts.Commands.Before, p.site.BeforeNode)...)
	}
	r.insertBefore([]string{"finish"}, p.siteCommandSteps("after", p.facts.Commands.After, p.site.AfterNode)...)
}

func (r *runbook) hasStep(id string) bool { return slices.Contains(stepIDs(r.steps), id) }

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
	r.insertBefore([]string{"drain", "osds-drain", "ceph-noout", "safe-to-stop", "power-off", "power-on"}, steps...)
}
