package ncn

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
)

// addSiteSteps extends a procedure with the parts that depend on the site: the steps of detected features, CFS, the site's own commands, waivers, and the wait for services that are down.
func (p *planner) addSiteSteps(proc procedure) procedure {
	op, write := p.spec.Op, proc.runbook
	hasOutage := !p.facts.UpToDate || p.facts.isPastBoot(op)
	if op.returnsNodeToService() && hasOutage || op.isOneOf(OpWipe, OpPostRebuild, OpPostRebuildKube) {
		proc.reads = append(proc.reads, p.reader.selectCommands)
	}
	if p.facts.isCSMOutage(op) && hasOutage {
		proc.reads = append(proc.reads, p.detectPlatform)
		proc.optional = append(proc.optional, viaCFS, viaChecks)
	}
	if op == OpWipe {
		proc.reads = append(proc.reads, p.detectPlatform)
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
		p.addConfigurationStep(&r)
		p.addCommandSteps(&r)
		p.spec.Waive.skipWaivedSteps(r)
		if op.Erases() {
			serviceWatch{p.site, p.facts}.addOutageRecovery(r)
		}
		if p.facts.Unreachable {
			return r.withoutDryRunAfter("power-on")
		}
		return r
	}
	return proc
}

// isCSMOutage reports whether the plan takes a node of a CSM site out of service, and returns it.
func (f Facts) isCSMOutage(op Op) bool {
	return op == OpRebuild || op == OpReboot && !f.NoBSS && f.isInService()
}

// isPastBoot reports whether the node has booted since the job's failed run began, so that only the steps after the boot are left. Unlike a rebuild, a reboot leaves no mark that those steps were done.
func (f Facts) isPastBoot(op Op) bool { return f.Finishes || f.UpToDate && op == OpReboot }

func (p *planner) addPlatformSteps(r *runbook) {
	if at := slices.Index(stepIDs(r.steps), "networking"); at >= 0 && p.facts.Platform.Cilium {
		r.steps[at] = noOpStep("networking", "the cluster uses Cilium, and the manifests may bring Weave back")
	}
	f, op := p.facts, p.spec.Op
	restarts := f.isCSMOutage(op) && (r.hasStep("power-on") || r.hasStep("reboot"))
	if restarts || op == OpWipe {
		csm := p.newPlatform()
		r.checkAtPlanning(csm.CheckNotExcluded, csm.CheckPrerequisites)
		r.insertBeforeOutage(csm.BeforeOutageSteps()...)
	}
	if restarts {
		r.insertBefore([]string{"safe-to-stop", "power-off"}, p.newPlatform().AfterDrainSteps()...)
	}
	if restarts || f.isCSMOutage(op) && f.isPastBoot(op) {
		p.addAfterBootSteps(r)
	}
}

func (p *planner) addAfterBootSteps(r *runbook) {
	f, n, csm := p.facts, p.newNode(), p.newPlatform()
	// CSM does not wait for the storage nodes of 1.2.
	awaitsCFS := f.Node.Role != lifecycle.Storage || !strings.HasPrefix(csm.NextImage, boot.OldImages)
	if f.usesTransport(viaCFS) && awaitsCFS && !r.hasStep("configured") {
		r.insertBefore([]string{"docs", "validate", "wait-healthy"}, n.services.ConfiguredStep())
	}
	finalChecks := []string{"validate", "wait-healthy"}
	r.insertBefore(finalChecks, csm.AfterBootSteps()...)
	if f.Platform.DocsOnMaster && !r.hasStep("docs") {
		r.insertBefore(finalChecks, n.docs.CopyStep(p.site.Inventory))
	}
	if p.spec.Op == OpReboot && n.tests != nil { // docs-csm, Reboot_NCNs.md
		n.tests.Suites = []string{"ncn-healthcheck-" + string(f.Node.Role)}
		r.insertBefore(finalChecks, n.tests.Step())
	}
}

func (p *planner) addConfigurationStep(r *runbook) {
	if p.spec.Configuration == "" {
		return
	}
	r.checkAtPlanning(p.checkConfigurationExists)
	r.insertBefore([]string{"power-on", "configured", "docs", "validate", "wait-healthy"}, p.desiredConfigurationStep())
}

// addCommandSteps puts the site's last command before the step "finish", so that a node counts as
// unfinished until all commands have succeeded.
func (p *planner) addCommandSteps(r *runbook) {
	if !r.hasStep("wait-healthy") {
		return
	}
	if op := p.spec.Op; op.returnsNodeToService() && !p.facts.isPastBoot(op) {
		r.checkAtPlanning(func(ctx context.Context) error { return checkCommandHosts(ctx, p.site, p.facts) })
		r.insertBeforeOutage(p.commandSteps("before", p.facts.Commands.Before, p.site.BeforeNode)...)
	}
	r.insertBefore([]string{"finish"}, p.commandSteps("after", p.facts.Commands.After, p.site.AfterNode)...)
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
