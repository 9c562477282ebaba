package ncn

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// procedure describes how to plan one operation on one node.
type procedure struct {
	needs   []string       // required fields of Site
	reads   []step.Check   // fill in the facts at planning, in this order
	runbook func(*runbook) // makes the steps from the facts, without I/O
}

// lazyRunbook delays building the components of a node until the runbook is needed, which is after
// the facts were read.
func lazyRunbook[T any](parts func() T, write func(T, *runbook)) func(*runbook) {
	return func(r *runbook) { write(parts(), r) }
}

// selectProcedure returns the procedure of the spec's operation for the node.
func (p *planner) selectProcedure() (procedure, error) {
	if p.facts.NotNeeded {
		return p.notNeededProcedure(), nil
	}
	if p.facts.UpToDate {
		return p.upToDateProcedure(), nil
	}
	if proc := p.procedureForRole(p.facts.Node.Role); proc.runbook != nil {
		return proc, nil
	}
	var roles []string
	for _, role := range allRoles() {
		if p.procedureForRole(role).runbook != nil {
			roles = append(roles, string(role)+"s")
		}
	}
	return procedure{}, lifecycle.Precondition.Errorf("the node is a %s node, and the operation %s is for %s",
		p.facts.Node.Role, p.spec.Op, strings.Join(roles, " and "))
}

// procedureForRole returns the zero procedure if the operation is not for the role.
func (p *planner) procedureForRole(role lifecycle.Role) procedure {
	if !slices.Contains(allRoles(), role) {
		return procedure{}
	}
	if p.spec.Op == OpRebuild && p.facts.InstallerErases {
		return p.reinstallProcedure()
	}
	var proc procedure
	if role == lifecycle.Storage {
		proc = p.storageProcedure()
	} else {
		proc = p.kubeNodeProcedure(role)
	}
	if proc.runbook != nil {
		return proc
	}
	if p.spec.Op.isRestartOrPowerOp() {
		return p.restartProcedure()
	}
	return p.commonProcedure(role)
}

// commonProcedure returns the procedures that several roles share, unless a role has its own.
func (p *planner) commonProcedure(role lifecycle.Role) procedure {
	switch op, r, inKube := p.spec.Op, p.reader, role != lifecycle.Storage; {
	case op == OpBackup:
		return procedure{
			needs: []string{viaExec, viaBackups},
			reads: []step.Check{
				r.readIdentity,
				r.readBackupState,
				r.tryReadKubeAndNote,
				r.tryReadMounts,
				r.planBackup,
				r.readPodFiles,
			},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planBackup),
		}
	case op == OpRestore:
		return procedure{
			needs: []string{viaExec, viaBackups},
			reads: []step.Check{
				r.readIdentity, r.readBackupState, r.selectBackupToRestore, r.readVolumesLeftOut, r.readSavedPaths,
			},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planRestore),
		}
	case op == OpSetBootParameters:
		return procedure{
			needs:   []string{viaBoot},
			reads:   []step.Check{r.checkImageFitsWipedStorage},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planSetBootParameters),
		}
	case op == OpDisarm:
		return procedure{
			needs:   []string{viaInstaller},
			reads:   []step.Check{r.findInterruptedRun},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planDisarm),
		}
	case op == OpValidate:
		return procedure{
			reads:   []step.Check{r.checkPoweredOn},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planValidate),
		}
	case op == OpPostRebuild && inKube:
		return procedure{
			needs:   []string{viaInstaller},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planPostRebuild),
		}
	case op == OpUncordon && inKube, op == OpRelease:
		return p.releaseProcedure()
	}
	return procedure{}
}

// factReadsForRebuild returns the reads of a rebuild, with those of the node's role in the middle.
func (p *planner) factReadsForRebuild(ofRole ...step.Check) []step.Check {
	r := p.reader
	return slices.Concat([]step.Check{
		r.checkNotLocalNode, r.readIdentityAndBackupState, r.selectRollbackImage, r.readBootSettings,
		r.detectAlreadyInstalled, r.checkNotRebuiltByOtherJob, r.readConsent, r.checkNotInstalledByThisJob,
		r.skipIfAlreadyInstalled(r.keepRunningImage), r.skipIfAlreadyInstalled(r.selectDisks), r.readBootOverride,
	}, ofRole, p.lastReadsBeforeErasing())
}

func (p *planner) lastReadsBeforeErasing() []step.Check {
	r := p.reader
	return []step.Check{
		r.planBackupBeforeErasing, r.readPodFiles, r.readRestoredPodFiles, r.readUnrestoredVolumes, r.readSavedPaths,
		r.checkBackupFitsNewSystem, r.planHostKeyChange, r.checkNotJumpHost, r.planPermit,
	}
}

// factReadsForWipe is factReadsForRebuild for a wipe.
func (p *planner) factReadsForWipe(ofRole ...step.Check) []step.Check {
	r := p.reader
	return slices.Concat(
		[]step.Check{
			r.checkNotLocalNode, r.readIdentity, r.selectDisks, r.readBackupState, r.readBootSettings,
			r.checkNotRebuiltByOtherJob, r.readConsent, r.checkNotInstalledByThisJob, r.readBootOverride,
		},
		ofRole,
		p.lastReadsBeforeErasing(),
	)
}

// selectRebuildRunbook selects the runbook of a rebuild by the state of the node.
func selectRebuildRunbook[T any](
	p *planner, parts func() T, answers, unreachable, finish func(T, *runbook),
) func(*runbook) {
	return func(r *runbook) {
		switch {
		case p.facts.Unreachable:
			unreachable(parts(), r)
		case p.facts.Finishes:
			finish(parts(), r)
		default:
			answers(parts(), r)
		}
	}
}

func (p *planner) reinstallProcedure() procedure {
	r := p.reader
	proc := procedure{
		needs: slices.Concat([]string{viaExec, viaInstaller, viaBackups, viaKube}, p.facts.powerTransports()),
		runbook: selectRebuildRunbook(p, p.newReinstallRunbooks, reinstallRunbooks.planRebuild,
			reinstallRunbooks.planRebuild, reinstallRunbooks.planFinishRebuild),
	}
	reads := []step.Check{
		r.readMounts,
		p.planMirror,
		r.readKubeNode,
		r.skipIfAlreadyInstalled(r.readVolumes),
		p.readNote,
	}
	if p.facts.Node.Role == lifecycle.Master {
		reads = append(reads, r.skipIfAlreadyInstalled(r.checkNotOnlyMaster))
	}
	if p.facts.Node.Role == lifecycle.Master && !p.site.ExternalEtcd {
		proc.needs = append(proc.needs, viaEtcd)
		reads = append(reads, r.skipIfAlreadyInstalled(r.readEtcdMember))
	}
	proc.reads = p.factReadsForRebuild(reads...)
	return proc
}

// checkInstallerFitsNode refuses, without I/O, a node that the site cannot erase as the spec asks.
func (p *planner) checkInstallerFitsNode() error {
	f, s, refuse := p.facts, p.site, lifecycle.Invalid.Errorf
	asks := s.installerAsks()
	switch {
	case !p.spec.Op.Erases() || f.NotNeeded:
		return nil
	case f.Node.Transient:
		return errTransientNode()
	case f.InstallerAsks != asks:
		return refuse("the run was planned for another kind of installer; use the site that has begun it")
	case len(p.spec.consent().Disks) > 0 && !asks:
		return refuse("the site's installer cannot be told which disks to erase; leave disks out")
	case !f.InstallerErases:
		return nil
	case len(s.diskLayoutOf(f.Node).SystemMounts) > 0:
		return refuse("an installer that asks before it writes needs no wipe; remove Disks from the layout")
	case p.spec.Op == OpWipe:
		return refuse("at this site, only the installer erases nodes; use the operation rebuild")
	case f.Node.Role == lifecycle.Storage:
		return refuse("a storage node is rebuilt only with Disks in its layout; use the platform of its cluster")
	case f.Node.BMC == "" && !f.NoBMC && asks:
		err := refuse("the node has no BMC; add its address to the inventory, or, if the nodes try the network " +
			"first, set Site.NetworkFirst")
		return lifecycle.WrapOption(err, "Site.NetworkFirst")
	case f.Node.BMC == "" && !f.NoBMC:
		return refuse("the node has no BMC, which this installer needs; add its address to the inventory")
	}
	return nil
}

func errTransientNode() error {
	return lifecycle.Invalid.Errorf("a rebuild removes the Node, and kube.Inventory would forget the node; " +
		"list the nodes in another inventory, such as lifecycle.StaticInventory")
}

// hasBecomeTransient reports whether the inventory of a resumed run is known to mark its node as
// Transient. An inventory that is down must not keep an erased node from being finished.
func (p *planner) hasBecomeTransient(ctx context.Context) bool {
	var node lifecycle.Node
	err := callWithTimeout(ctx, func(ctx context.Context) (err error) {
		node, err = p.site.findNode(ctx, p.facts.Node.Name)
		return err
	})
	return err == nil && node.Transient
}

// kubeNodeProcedure returns the procedures of masters and workers.
func (p *planner) kubeNodeProcedure(role lifecycle.Role) procedure {
	r, isMaster := p.reader, role == lifecycle.Master
	erasing := []string{viaExec, viaPower, viaInstaller, viaBackups, viaKube}
	draining := []string{viaKube}
	reads := []step.Check{r.readKubeNode, r.skipIfAlreadyInstalled(r.readVolumes), p.readNote}
	if isMaster {
		erasing = append(erasing, viaEtcd, viaEtcdPeers)
		draining = p.site.transportsNeededByGates(role)
		reads = append(reads, r.skipIfAlreadyInstalled(r.readEtcdMember))
	}
	switch op := p.spec.Op; {
	case op == OpRebuild:
		return procedure{
			needs: erasing,
			reads: p.factReadsForRebuild(reads...),
			runbook: selectRebuildRunbook(p, p.newWipeRunbooks, wipeRunbooks.planRebuild,
				wipeRunbooks.planRebuildUnreachable, wipeRunbooks.planFinishRebuild),
		}
	case op == OpWipe:
		return procedure{
			needs:   erasing,
			reads:   p.factReadsForWipe(reads...),
			runbook: lazyRunbook(p.newWipeRunbooks, wipeRunbooks.planWipe),
		}
	case op == OpPreRebuild:
		return procedure{
			needs:   []string{viaExec, viaKube},
			runbook: lazyRunbook(p.newKubeNodeRunbooks, kubeNodeRunbooks.planPreRebuild),
		}
	case op == OpDrain:
		return procedure{
			needs:   draining,
			reads:   []step.Check{r.readKubeNode},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planDrain),
		}
	case op == OpPrepareEtcd && isMaster:
		return procedure{
			needs:   []string{viaExec, viaBackups, viaKube, viaEtcd, viaEtcdPeers},
			reads:   []step.Check{r.readIdentity, r.readEtcdMember},
			runbook: lazyRunbook(p.newKubeNodeRunbooks, kubeNodeRunbooks.planPrepareEtcd),
		}
	case op == OpPrepareEtcd:
		return procedure{runbook: lazyRunbook(p.newKubeNodeRunbooks, kubeNodeRunbooks.planPrepareEtcd)}
	case op == OpPostRebuildKube:
		return procedure{
			needs:   []string{viaExec, viaKube},
			reads:   []step.Check{r.readKubeStateToRestore, r.readVolumesAwaitingRestore},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planPostRebuildKube),
		}
	case op == OpPostUpgrade && isMaster:
		return p.postUpgradeProcedure()
	}
	return procedure{}
}

// restartProcedure returns the procedures of all roles that restart a node without erasing it
// first. They depend on the state that readRestartState has found.
func (p *planner) restartProcedure() procedure {
	f, op, r := p.facts, p.spec.Op, p.reader
	proc := procedure{needs: []string{viaExec}, reads: []step.Check{r.checkNotLocalNode}}
	if op != OpMaintain && (op != OpReboot || !f.NoBMC) {
		proc.needs = append(proc.needs, viaPower)
	}
	if !f.NoInstaller {
		proc.needs = append(proc.needs, viaInstaller)
	}
	if op.isRebootOrMaintain() || op != OpPowerOn && !f.Off && p.spec.Force == "" {
		proc.needs = append(proc.needs, p.site.transportsNeededByGates(f.Node.Role)...)
	}
	isTakenOut := op == OpMaintain || op == OpReboot && (f.isInService() || f.NoBMC)
	returnsNode := isTakenOut || op == OpReboot && !f.Armed
	switch {
	case f.Node.Role == lifecycle.Storage:
	case isTakenOut:
		proc.reads = append(proc.reads, r.readKubeNode, r.readWhetherBetweenVerbs)
	case returnsNode:
		proc.reads = append(proc.reads, r.tryReadKubeNode)
	}
	if op == OpReboot && !f.NoBMC && !f.NoInstaller {
		if f.Off && f.Node.Role == lifecycle.Storage && p.spec.If == "" {
			proc.reads = append(proc.reads, r.tryReadPermit)
		}
		proc.reads = append(proc.reads, r.readBootSettings, r.newInstaller().checkOSDsNotArmed,
			r.checkImageFitsWipedStorage, r.checkEarlierBootNotFailed, r.checkRebootHasPermit,
			r.planBackupBeforeErasingBoot, r.planHostKeyChange, r.planPermit)
		if !f.OwnBoot || f.Armed || f.Wiped {
			proc.reads = append(proc.reads, r.readBootOverride)
		}
	}
	if op == OpReboot || op == OpPowerCycle {
		proc.reads = append(proc.reads, r.checkBootSparesOSDs)
	}
	switch {
	case op == OpMaintain:
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planMaintain)
	case op == OpReboot && isTakenOut:
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planRebootInService)
	case op == OpReboot:
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planRebootOutOfService)
	case op == OpPowerOn:
		proc.reads = []step.Check{r.checkBootSparesOSDs}
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planPowerOn)
	case op == OpPowerOff:
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planPowerOff)
	default:
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planPowerCycle)
	}
	return proc
}

func (p *planner) postUpgradeProcedure() procedure {
	return procedure{needs: []string{viaExec}, runbook: func(r *runbook) {
		r.phase(Upgraded, nil, nil)
		if len(r.steps) == 0 {
			r.addSteps(noOpStep("idle", "no action of the phase "+string(Upgraded)+" is needed"))
		}
	}}
}

// storageProcedure returns the procedures of storage nodes.
func (p *planner) storageProcedure() procedure {
	switch r := p.reader; p.spec.Op {
	case OpRebuild:
		return procedure{
			needs: []string{viaExec, viaPower, viaInstaller, viaBackups, viaKube},
			reads: p.factReadsForRebuild(r.skipIfAlreadyInstalled(r.readOSDsToDestroy),
				r.checkImageFitsWipedStorage),
			runbook: selectRebuildRunbook(p, p.newStorageRunbooks, storageRunbooks.planRebuild,
				storageRunbooks.planRebuildUnreachable, storageRunbooks.planFinishRebuild),
		}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaInstaller, viaBackups, viaKube},
			reads:   p.factReadsForWipe(r.checkImageFitsWipedStorage),
			runbook: lazyRunbook(p.newStorageRunbooks, storageRunbooks.planWipe),
		}
	case OpPostRebuild:
		return procedure{
			needs:   []string{viaExec, viaInstaller, viaKube},
			runbook: lazyRunbook(p.newStorageRunbooks, storageRunbooks.planPostRebuild),
		}
	case OpPostUpgrade:
		return p.postUpgradeProcedure()
	}
	return procedure{}
}

// upToDateProcedure is for a node on which the job's operation is done. The procedure applies the
// parts of the spec that need no new system, proves the node, and returns it to service.
func (p *planner) upToDateProcedure() procedure {
	f, r := p.facts, p.reader
	proc := procedure{
		needs:   p.site.transportsNeededByGates(f.Node.Role),
		reads:   []step.Check{r.readRunningSystem, r.readBootOverride},
		runbook: lazyRunbook(p.newRestartRunbooks, restartRunbooks.planUpToDate),
	}
	if f.Node.Role != lifecycle.Storage {
		proc.reads = append(proc.reads, r.readKubeNode)
	}
	return proc
}

// releaseProcedure is also that of an uncordon, which ends the cordon of a drain too.
func (p *planner) releaseProcedure() procedure {
	proc := procedure{needs: []string{viaKube}, runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planRelease)}
	switch r := p.reader; {
	case p.spec.Force != "":
		proc.runbook = lazyRunbook(p.newNodeComponents, nodeComponents.planForcedRelease)
	case p.spec.Op == OpUncordon:
		proc.reads = []step.Check{r.readKubeNode, r.checkCordonIsOurs}
	case p.facts.Node.Role != lifecycle.Storage:
		proc.reads = []step.Check{r.readKubeNode}
	}
	return proc
}

func (p *planner) notNeededProcedure() procedure {
	return procedure{runbook: func(r *runbook) {
		r.addSteps(noOpStep("idle", p.facts.Node.Name+" needs no "+string(p.facts.JobOp)+" job"))
	}}
}
