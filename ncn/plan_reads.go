package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
	"github.com/ncnkit/lifecycle/ncn/internal/unsaved"
	"github.com/ncnkit/lifecycle/ncn/internal/volume"
	"github.com/ncnkit/lifecycle/power"
)

// This file assembles the facts. It first lists the reads of each operation, and then stores the
// result of each subject. The functions in read*.go do the reading, and return values.
//
// The order of the reads decides which refusal an operator sees. Every result is stored
// immediately, even after an error, because a refusal and its preview show what was read until
// then.

// target returns the node as planning has found it so far. Reading the state, the permit, the lock
// or the backups changes the result, so do not keep it across those reads.
func (p *planner) target() target {
	t := p.newTarget()
	t.id, t.files, t.permit, t.earlier = p.inspected, p.files, p.permit, p.earlier
	return t
}

// evidence returns a copy of everything that has been read so far.
func (p *planner) evidence() evidence {
	return evidence{target: p.target(), spec: p.spec, facts: p.facts, member: p.member, lossInputs: p.lossInputs}
}

// readPermitAndState reads the permit first, because the permit may admit a new host key. It tries
// again afterwards, because only the state shows whether a reboot depends on the backup store.
func (p *planner) readPermitAndState(ctx context.Context) error {
	if err := p.readPermitIfNeeded(ctx); err != nil {
		return err
	}
	if err := p.readState(ctx); err != nil {
		return err
	}
	if err := p.checkConditionalBootKeepsSystem(); err != nil {
		return err
	}
	return p.readPermitIfNeeded(ctx)
}

// readFacts reads everything that follows the node's state. It stops early if an operator has to
// answer a question first.
func (p *planner) readFacts(ctx context.Context) error {
	if err := p.readLock(ctx); err != nil {
		return err
	}
	p.inheritServiceBaseline()
	if err := p.readForOp(ctx); err != nil {
		return err
	}
	if err := p.readBootID(ctx); err != nil {
		return err
	}
	if p.open.hasQuestion() {
		return nil
	}

	p.facts.LeftDisrupted = p.earlier.hasLeftDisrupted(p.facts)
	if err := p.planOwnActionsAndChecks(ctx); err != nil {
		return err
	}
	if err := p.readLossesOfActions(ctx); err != nil {
		return err
	}
	return p.planPowerSwitch(ctx, p.writeRunbook(p.listSteps))
}

// inheritServiceBaseline takes over the first baseline of the node's disruption. A new one would
// omit the services that the update has broken.
func (p *planner) inheritServiceBaseline() {
	f := &p.facts
	f.ServiceBaseline = p.earlier.firstServiceBaseline()
	if f.Lock != nil {
		f.ServiceBaseline = cmp.Or(f.Lock.Services, f.ServiceBaseline)
	}
}

// readForOp reads the facts that the operation's runbook needs. For an operation without its own
// case, they follow from its traits.
func (p *planner) readForOp(ctx context.Context) (err error) {
	f := &p.facts
	switch op := p.spec.Op; {
	case f.NotNeeded:
	case f.UpToDate:
		f.Override, err = p.target().findUnrestoredOverride(ctx, f.ReplacesRun)
		if err != nil {
			return err
		}
		f.Kube, err = p.target().readKube(ctx)
	case op == OpWipe:
		return p.readForWipe(ctx)
	case op.Erases():
		return p.readForRebuild(ctx)
	case op.has(restarts) || op.servicesNode():
		return p.readForRestart(ctx)
	case op == OpBackup:
		return p.readForBackup(ctx)
	case op == OpRestore:
		return p.readForRestore(ctx)
	case op == OpSetBootParameters:
		return p.readForBootParameters(ctx)
	case op == OpPostRebuildKube:
		return p.readForRejoin(ctx)
	case op == OpPostRebuild && f.Node.Role == lifecycle.Storage:
		return p.readForStorageReturn(ctx)
	case op == OpValidate:
		return p.target().checkPoweredOn()
	case op == OpDisarm:
		f.HeldBy, err = p.target().findInterruptedRun(ctx)
	case op == OpPrepareEtcd:
		if f.Node.Role == lifecycle.Master {
			f.Etcd, err = p.target().etcd().ReadRemovableMember(ctx)
		}
	case op == OpUncordon:
		f.Kube, err = p.target().readKube(ctx)
		if err != nil {
			return err
		}
		return f.Kube.CheckMayUncordon()
	case op == OpUnlock && p.spec.Force != "":
	case op.has(returnsToService) || op.has(takesOut):
		f.Kube, err = p.target().readKube(ctx)
	}
	return err
}

// readForRebuild determines whether the node still has to be installed and continues accordingly.
func (p *planner) readForRebuild(ctx context.Context) (err error) {
	f := &p.facts
	if f.State.isUnreachable() {
		if err := p.evidence().checkNotRebuiltByOtherJob(); err != nil {
			return err
		}
	}

	if f.RollsBack {
		f.ChosenImage, err = p.target().rollbackImage()
		if err != nil {
			return err
		}
		p.spec.Image = f.ChosenImage
		if err := p.site.checkPlatformFitsSpec(p.spec); err != nil {
			return err
		}
	}

	f.NextBoot, err = p.target().readNextBoot(ctx)
	if err != nil {
		return err
	}
	f.Finishes, err = p.target().isInstalledByEarlierRun(ctx, p.spec, f.NextBoot, f.RollsBack)
	if err != nil {
		return err
	}

	if f.Finishes {
		return p.readForFinishing(ctx)
	}
	return p.readForInstalling(ctx)
}

// readForInstalling reads the facts for a rebuild that erases the node.
func (p *planner) readForInstalling(ctx context.Context) error {
	f := &p.facts
	consent, err := p.readConsentToErase(ctx)
	if err != nil {
		return err
	}
	if p.spec.Image == nil {
		f.ChosenImage = p.target().imageToKeep()
		p.spec.Image = f.ChosenImage
	}

	disks, err := p.target().selectDisks(ctx, consent.Disks)
	if err != nil {
		return err
	}
	f.Selection, p.open.Disks = disks.Selection, disks.question
	f.Override, err = p.target().readOverride(ctx, power.PXE)
	if err != nil {
		return err
	}

	f.Contents, err = p.target().readContents(ctx, disks.devices)
	if err != nil {
		return err
	}
	if !consent.accepts(lossMirror) {
		f.Mirror = p.target().planMirror(ctx, f.Contents.Survey.Mirror, disks, p.newInstallSteps().order)
	}
	if f.Node.Role == lifecycle.Storage && consent.accepts(LossOSDs) {
		f.OSDs, err = p.target().findOSDs(ctx, disks.Kept)
		if err != nil {
			return err
		}
	}

	return p.readForErasing(ctx, consent, disks.devices)
}

func (p *planner) readForWipe(ctx context.Context) (err error) {
	f := &p.facts
	f.Selection, err = p.target().selectDisksToWipe(ctx)
	if err != nil {
		return err
	}
	f.NextBoot, err = p.target().readNextBoot(ctx)
	if err != nil {
		return err
	}
	consent, err := p.readConsentToErase(ctx)
	if err != nil {
		return err
	}
	f.Override, err = p.target().readOverride(ctx, power.PXE)
	if err != nil {
		return err
	}
	return p.readForErasing(ctx, consent, nil)
}

// readForErasing reads the facts that a wipe and a rebuild share: the node's place in the cluster,
// its backup, and the permit.
func (p *planner) readForErasing(ctx context.Context, consent Consent, devices []disk.Device) (err error) {
	f := &p.facts
	f.MissingPaths, err = p.target().findMissingPaths(ctx)
	if err != nil {
		return err
	}

	if f.Node.Role == lifecycle.Storage {
		if err := p.readStorageImage(ctx, p.target()); err != nil {
			return err
		}
	} else {
		f.Kube, err = p.target().readKube(ctx)
		if err != nil {
			return err
		}
		p.volumes, err = p.target().findVolumes(ctx, f.Kube.Labels, devices)
		if err != nil {
			return err
		}
		if err := p.readNote(ctx); err != nil {
			return err
		}
	}
	if f.Node.Role == lifecycle.Master {
		f.Etcd, err = p.target().readMemberToReplace(ctx)
		if err != nil {
			return err
		}
	}

	if err := p.planFilesOfNewSystem(ctx); err != nil {
		return err
	}
	if err := p.readUnsavedFiles(ctx); err != nil {
		return err
	}
	f.RevertsTo = p.evidence().findRevertTime()

	f.HostKey, err = p.target().planHostKeyChange(ctx, consent)
	if err != nil {
		return err
	}
	if err := p.target().checkNotJumpHost(ctx, p.runner); err != nil {
		return err
	}
	return p.planPermit(ctx)
}

// readForFinishing reads the facts for a rebuild whose earlier run has already installed the node.
// It reuses that run's choices.
func (p *planner) readForFinishing(ctx context.Context) error {
	f := &p.facts
	f.OSDs = p.files.Last.OSDs
	if err := p.target().checkInstallationNotFailed(ctx, p.permit.Order()); err != nil {
		return err
	}
	consent, err := p.readConsentToErase(ctx)
	if err != nil {
		return err
	}

	f.Override, err = p.target().findUnrestoredOverride(ctx, f.ReplacesRun)
	if err != nil {
		return err
	}

	f.Contents, err = p.target().readContents(ctx, nil)
	if err != nil {
		return err
	}
	if f.InstallerErases && !consent.accepts(lossMirror) {
		f.Mirror = p.files.Last.Mirror
	}

	if f.Node.Role == lifecycle.Storage {
		if err := p.readStorageImage(ctx, p.target()); err != nil {
			return err
		}
	} else {
		f.Kube, err = p.target().readKube(ctx)
		if err != nil {
			return err
		}
		if err := p.readNote(ctx); err != nil {
			return err
		}
	}

	if err := p.planFilesOfNewSystem(ctx); err != nil {
		return err
	}
	return p.target().checkNotJumpHost(ctx, p.runner)
}

// readForRestart reads the facts for reboots, maintenance and power operations.
func (p *planner) readForRestart(ctx context.Context) (err error) {
	f, op := &p.facts, p.spec.Op
	switch {
	case !op.servicesNode() || !f.Node.Role.InKubernetes():
	case op != OpReboot || f.drainsForReboot():
		f.Kube, err = p.target().readKube(ctx)
		if err != nil {
			return err
		}
		f.AwaitsLaterOperation = p.target().awaitsLaterOperation(ctx, f.Kube.Cordoned)
		if err := ctx.Err(); err != nil {
			return err
		}
	case !f.State.Armed:
		// The API server may be down because this node is. If it does not respond, the node
		// keeps any cordon that it has when it returns to service.
		f.Kube, err = p.target().tryReadKube(ctx)
		if err != nil {
			return err
		}
	}

	if f.rebootsByInstaller() {
		if err := p.readForNetworkBoot(ctx); err != nil {
			return err
		}
	}

	if op.isOneOf(OpReboot, OpPowerCycle, OpPowerOn) {
		return p.checkBootPreservesOSDs(ctx)
	}
	return nil
}

// readForNetworkBoot reads the facts for a reboot that the installer may take over, for example
// after a wipe.
func (p *planner) readForNetworkBoot(ctx context.Context) (err error) {
	f := &p.facts
	isStorage := f.Node.Role == lifecycle.Storage
	if isStorage && f.State.isOff() {
		if err := p.detectWipedStorage(ctx); err != nil {
			return err
		}
	}
	f.NextBoot, err = p.target().readNextBoot(ctx)
	if err != nil {
		return err
	}
	if isStorage {
		if err := p.target().installer().checkOSDsNotArmed(ctx); err != nil {
			return err
		}
		if err := p.readStorageImage(ctx, p.target()); err != nil {
			return err
		}
	}

	f.Finishes = f.isUnverified() && p.target().isInstalledByEarlierBoot(f.NextBoot)
	if f.installsSystem(OpReboot) && !f.Finishes {
		err = p.readForInstallingBoot(ctx)
	} else if order := p.earlier.lastOrder(); order != "" {
		err = p.target().checkInstallationNotFailed(ctx, order)
	}
	if err != nil {
		return err
	}

	switch {
	case f.OwnBoot && !f.State.Armed && !f.State.isWiped(): // The run sets no override.
	case f.Finishes:
		f.Override, err = p.target().findUnrestoredOverride(ctx, f.ReplacesRun)
	default:
		f.Override, err = p.target().readOverride(ctx, f.bootDevice(OpReboot))
	}
	return err
}

// readForInstallingBoot reads the facts for the reboot that installs a wiped node.
func (p *planner) readForInstallingBoot(ctx context.Context) (err error) {
	f := &p.facts
	if err := p.evidence().checkRebootHasPermit(); err != nil {
		return err
	}
	if err := p.readBackupState(ctx); err != nil {
		return err
	}

	if p.target().isReachable() {
		if err := p.tryReadKubeAndNote(ctx); err != nil {
			return err
		}
		if err := p.readHostServices(ctx); err != nil {
			return err
		}
		plan, err := p.newBackupPlanner().planBeforeErasingBoot(ctx)
		p.setBackupPlan(plan)
		if err != nil {
			return err
		}
	} else {
		f.Kube.NodeSnapshot = p.files.Last.Kube // Someone may have deleted the Node.
	}

	f.HostKey, err = p.target().planHostKeyChange(ctx, p.spec.consent())
	if err != nil {
		return err
	}
	return p.planPermit(ctx)
}

func (p *planner) readForBackup(ctx context.Context) (err error) {
	p.facts.MissingPaths, err = p.target().findMissingPaths(ctx)
	if err != nil {
		return err
	}
	if err := p.tryReadKubeAndNote(ctx); err != nil {
		return err
	}
	p.facts.Contents, err = p.target().tryReadContents(ctx)
	if err != nil {
		return err
	}
	if err := p.readHostServices(ctx); err != nil {
		return err
	}

	plan, err := p.newBackupPlanner().planRoutine(ctx)
	p.setBackupPlan(plan)
	if err != nil {
		return err
	}
	if err := p.readPodFiles(ctx); err != nil {
		return err
	}

	var scope unsaved.Scope
	if ofSite := p.site.newScanScope(); !ofSite.SkipsEverything() {
		volumes := p.target().tryFindVolumes(ctx, p.facts.Kube)
		scope = ofSite
		scope.Covered = p.evidence().listCoveredPaths(p.facts.Record.Paths, volumes)
	}
	p.facts.Record.Unsaved.Scope = scope
	return ctx.Err()
}

func (p *planner) readForRestore(ctx context.Context) error {
	f := &p.facts
	if !p.files.OnNode {
		f.Contents.Mounts = p.target().recordedMounts(ctx)
	}
	if err := p.readHostServices(ctx); err != nil {
		return err
	}
	if err := p.selectBackupToRestore(ctx); err != nil {
		return err
	}
	if err := p.continueRestoreOfServices(ctx); err != nil {
		return err
	}
	if err := p.readInconsistentCopies(ctx); err != nil {
		return err
	}
	if p.site.Kube != nil && len(p.files.Last.Paths) > 0 { // A restore also works without Kubernetes.
		f.Kube.Labels = p.files.Last.Kube.Labels
		if err := p.readUnrestoredVolumes(ctx); err != nil {
			return err
		}
	}
	return p.readSavedPaths(ctx)
}

// continueRestoreOfServices takes over from an earlier restore, which may have left the services
// stopped.
func (p *planner) continueRestoreOfServices(ctx context.Context) error {
	f := &p.facts
	if len(f.Services) == 0 {
		return nil
	}
	for _, run := range p.earlier {
		addRunningUnits(f.Services, run.facts.Services)

		// Restoring again would undo the repair of a service that has failed its check.
		if p.files.OnNode && run.facts.Source == f.Source && (history{run}).hasSucceeded(stepid.Restore) {
			f.Source = CurrentFiles
		}
	}

	if len(f.Contents.Mounts) == 0 {
		return nil
	}
	kept, _ := f.keptMounts()
	missing, err := findMissingMounts(ctx, p.target().machine, kept)
	f.HasKeptMounts = len(missing) == 0
	return err
}

// readForRejoin reads the labels, taints, mounts and note that an installed node must get back.
func (p *planner) readForRejoin(ctx context.Context) (err error) {
	f := &p.facts
	if err := p.readBackupState(ctx); err != nil {
		return err
	}
	f.Kube, err = p.target().readKube(ctx)
	if err != nil {
		return err
	}
	f.NewNode = f.Kube.IsLost || f.Kube.UID == ""
	f.Joins = f.NewNode || p.files.IsRebuildUnfinished()
	if f.Joins {
		f.Contents.Mounts = p.target().recordedMounts(ctx)
	}
	f.Kube.UID = "" // This plan does not delete the Node.
	f.Note = p.files.Last.Note
	if err := p.readHostServices(ctx); err != nil {
		return err
	}
	return p.readVolumesAwaitingRestore(ctx)
}

// readForStorageReturn reads which host services a rebuilt storage node must run.
func (p *planner) readForStorageReturn(ctx context.Context) error {
	if len(p.site.BackupServices) == 0 {
		return nil
	}
	if err := p.readBackupState(ctx); err != nil {
		return err
	}
	return p.readHostServices(ctx)
}

// readHostServices stores the node's declared services. Call it after readBackupState.
func (p *planner) readHostServices(ctx context.Context) (err error) {
	p.facts.WasUnfinished = p.files.IsRebuildUnfinished()
	p.facts.Services, err = p.target().readHostServices(ctx)
	return err
}

// readForBootParameters rejects a new image that a wiped storage node could not install.
func (p *planner) readForBootParameters(ctx context.Context) error {
	if p.facts.Node.Role != lifecycle.Storage || p.site.Exec == nil || p.spec.Image == nil {
		return nil
	}
	t := p.target()
	t.id, _ = t.machine.Inspect(ctx) // The operation also works for an unreachable node.
	if t.id.Wiped == "" {
		return ctx.Err()
	}
	return p.readStorageImage(ctx, t)
}

// readStorageImage reads and checks the traits of a storage node's next image.
func (p *planner) readStorageImage(ctx context.Context, t target) (err error) {
	f := &p.facts
	image := f.nextImage(p.spec.Image)
	f.ImageTraits, err = t.readImageTraits(ctx, image)
	if err != nil {
		return err
	}
	return t.checkImageFitsWipe(ctx, image, f.ImageTraits)
}

// tryReadKubeAndNote reads the Node and the note for a backup's record. A backup must also work
// while the cluster is down, in which case the record keeps its earlier values.
func (p *planner) tryReadKubeAndNote(ctx context.Context) (err error) {
	if p.site.Kube == nil {
		return nil
	}
	p.facts.Kube, err = p.target().tryReadKube(ctx)
	if err != nil {
		return err
	}
	if p.facts.Kube.WasRead {
		_ = callWithTimeout(ctx, p.readNote)
	}
	return ctx.Err()
}

func (p *planner) readPermitIfNeeded(ctx context.Context) error {
	if p.facts.Permits != nil || !p.usesBackupStore() {
		return nil
	}
	return p.readPermit(ctx)
}

// readPermit stores the node's newest permit and trusts the new host key that it vouches for.
func (p *planner) readPermit(ctx context.Context) (err error) {
	f := &p.facts
	p.permit, f.Permits, err = p.target().readPermit(ctx, p.store)
	if err != nil {
		return err
	}
	if f.Permits.NewKey != "" {
		p.trustNewKey(f.Permits.NewKey)
	}
	return nil
}

// trustNewKey makes the plan's Exec accept a host key that no run has stored yet.
func (p *planner) trustNewKey(key string) {
	p.site.Exec = newKeyRunner{p.runner, p.facts.Node.Name, key}
}

// tryReadPermit is readPermit for a plan that must work without the backup store. It keeps the
// permit only if isRelevant returns true and reports whether it did.
func (p *planner) tryReadPermit(ctx context.Context, isRelevant func() bool) bool {
	if p.site.Backups == nil || p.facts.Permits != nil {
		return false
	}
	if err := callWithTimeout(ctx, p.readPermit); err == nil && isRelevant() {
		return true
	}
	p.permit, p.facts.Permits = permit.State{}, nil
	return false
}

// readState stores the node's state. It returns an error if the operation does not accept that
// state.
func (p *planner) readState(ctx context.Context) error {
	demand, queried := planProbe(p.spec, p.facts)
	if demand == notAsked {
		return nil
	}
	if queried&fromStore != 0 {
		if err := p.target().checkConfiguredPaths(); err != nil {
			return err
		}
	}

	pr := prober{site: p.site, node: p.facts.Node, sources: queried, isBrief: demand == anyState}
	seen := pr.probe(ctx)
	if step.IsRunnerFailure(seen.nodeErr) && !p.spec.skipsGates() {
		return seen.nodeErr
	}
	if demand == anyState {
		p.facts.State, p.facts.SeenBoot = seen.state(), seen.id.Boot
		return ctx.Err()
	}

	isDenied := errors.Is(p.target().checkReachability(p.spec, demand, seen), lifecycle.Denied)
	admitsNewKey := func() bool { return p.facts.Permits.NewKey != "" }
	if isDenied && p.tryReadPermit(ctx, admitsNewKey) {
		seen = pr.probe(ctx)
	}
	p.setObservation(seen)

	reachErr := p.target().checkReachability(p.spec, demand, seen)
	return cmp.Or(seen.installerErr, reachErr, ctx.Err(), seen.storeErr)
}

// setObservation binds the plan to the machine and the boot that responded.
func (p *planner) setObservation(seen observation) {
	f, id := &p.facts, seen.id
	f.State = seen.state()
	f.UUID, f.Boot, f.Installed = id.UUID, id.Boot, id.Installed
	f.RunningImage, f.RunningSystem = ImageRef(id.Booted.Image), id.Booted.System
	f.FromDisk = f.State.isReachable() && !id.Booted.FromNetwork
	p.inspected, p.loginErr = id, seen.nodeErr
	p.files = seen.filesOrOnNode()
}

// detectWipedStorage completes the state of a storage node that is off. Such a node is never armed,
// so only its permit shows that it was wiped.
func (p *planner) detectWipedStorage(ctx context.Context) error {
	isWiped := func() bool { return p.permit.HasNothingToLose() }
	if p.spec.If == "" {
		p.tryReadPermit(ctx, isWiped)
	}
	if isWiped() {
		p.facts.State.System = SystemWiped
	}
	return ctx.Err()
}

// probeNode reads only the facts that the checks before a disruption depend on.
func (p *planner) probeNode(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	f := &p.facts
	p.setObservation(prober{site: p.site, node: f.Node, sources: fromBMC | fromCluster}.probe(ctx))
	if p.loginErr != nil && !lifecycle.KindOf(p.loginErr).Temporary() {
		return p.loginErr
	}
	if !p.spec.Op.Erases() {
		return nil
	}
	f.NextBoot, err = p.target().readNextBoot(ctx)
	return err
}

// readNote sets planFacts.Note. A partially rebuilt node has lost whatever its last note describes,
// so Platform.Note gets that note as input.
func (p *planner) readNote(ctx context.Context) (err error) {
	f := &p.facts
	if p.site.Platform.Note == nil {
		return nil
	}
	f.Note = nil
	isDead := f.rebuildsUnreachable() && f.InstallerErases
	if isDead || f.Kube.IsLost || p.files.IsRebuildUnfinished() || p.inspected.Wiped != "" {
		f.Note = p.files.Last.Note
	}
	f.Note, err = p.site.Platform.Note(ctx, p.newTask(selected{}))
	p.hasReadNote = err == nil
	return err
}

// readBackupState stores where the node's files are.
func (p *planner) readBackupState(ctx context.Context) (err error) {
	if err := p.target().checkConfiguredPaths(); err != nil {
		return err
	}
	p.files, err = p.target().locateFiles(ctx)
	return err
}

func (p *planner) newBackupPlanner() backupPlanner {
	f := p.facts
	return backupPlanner{
		target: p.target(), spec: p.spec, planned: f.Planned, finishes: f.Finishes,
		nextImage: f.NextBoot.Image, kube: f.Kube, contents: f.Contents, osds: f.OSDs, mirror: f.Mirror,
		services: f.Services, note: f.Note, hasNote: p.hasReadNote,
	}
}

func (p *planner) setBackupPlan(plan backupPlan) {
	f := &p.facts
	f.Backup, f.Newest, f.Record = plan.prefix, plan.newest, plan.record
	f.Source, f.SourceIsChosen, f.NeedsRestore = plan.source, plan.isChosen, plan.needsRestore
	p.files = plan.files
	if plan.question != nil {
		p.open.Backup = plan.question
	}
}

func (p *planner) planBackupBeforeErasing(ctx context.Context) error {
	plan, err := p.newBackupPlanner().planBeforeErasing(ctx, p.spec.consent().Backup)
	p.setBackupPlan(plan)
	return err
}

func (p *planner) selectBackupToRestore(ctx context.Context) error {
	plan, err := p.newBackupPlanner().planRestore(ctx)
	p.setBackupPlan(plan)
	return err
}

// planFilesOfNewSystem plans the backup of a wipe or a rebuild, and what is restored afterwards.
func (p *planner) planFilesOfNewSystem(ctx context.Context) (err error) {
	f := &p.facts
	if err := p.readHostServices(ctx); err != nil {
		return err
	}
	if err := p.planBackupBeforeErasing(ctx); err != nil {
		return err
	}

	if err := p.readPodFiles(ctx); err != nil {
		return err
	}
	f.RestoredPods, err = p.target().readRestoredPodFiles(ctx, f.recoveryFacts)
	if err != nil {
		return err
	}

	if err := p.readUnrestoredVolumes(ctx); err != nil {
		return err
	}
	if err := p.readSavedPaths(ctx); err != nil {
		return err
	}
	if err := p.readInconsistentCopies(ctx); err != nil {
		return err
	}
	return p.target().checkBackupFitsNewSystem(f.Record)
}

// readPodFiles adds the static pods to the record of the plan's backup. An unreachable node keeps
// those of its last backup.
func (p *planner) readPodFiles(ctx context.Context) error {
	f, t := &p.facts, p.target()
	if !p.site.keepsPodFiles(f.Node) || f.rebuildsUnreachable() || f.Finishes {
		return nil
	}
	earlier, err := t.readEarlierPodFiles(ctx)
	if err != nil {
		return err
	}
	f.Record.StaticPods, err = t.findPodFiles(ctx, f.Record.Paths, earlier)
	return err
}

// readUnsavedFiles scans a node that the plan erases. For an unreachable node, it uses the scan
// result in the last backup.
func (p *planner) readUnsavedFiles(ctx context.Context) error {
	f, t := &p.facts, p.target()
	if !t.isReachable() {
		f.Record.Unsaved = t.recordedScan(ctx, f.Lock != nil && f.Lock.Rebuilds)
	}
	scope := p.site.newScanScope()
	if scope.SkipsEverything() {
		return nil
	}

	restored, err := t.listRestoredPaths(ctx, f.recoveryFacts)
	if err != nil {
		return err
	}
	scope.Covered = p.evidence().listCoveredPaths(restored, p.volumes)
	if !t.isReachable() {
		f.Unsaved = new(f.Record.Unsaved.Rescope(scope))
		return nil
	}

	report, err := unsaved.Scan(ctx, t.machine, scope)
	if err != nil {
		return err
	}
	f.Unsaved = &report
	f.Record.Unsaved = unsaved.Report{Scope: scope}
	return nil
}

// planPermit stores the permit of a plan that erases the node. It must follow all other reads.
func (p *planner) planPermit(ctx context.Context) (err error) {
	f := &p.facts
	if !f.installsSystem(p.spec.Op) || f.Finishes {
		return nil
	}
	f.Permits.Grant, err = p.target().newGrant(ctx, *f, p.spec.Image, p.member.ConsentAt)
	return err
}

func (p *planner) readLock(ctx context.Context) (err error) {
	f := &p.facts
	f.disruptionFacts, err = p.target().readLock(ctx, p.requester, p.site.needOf(p.spec, f.Node.Role))
	if err != nil {
		return err
	}
	f.HasUnknownPending, err = p.target().findUnknownPending(ctx, p.spec, f.LockTableUnread)
	return err
}

func (p *planner) readBootID(ctx context.Context) error {
	pending := p.facts.pendingItems()
	p.bootID = p.target().readBootID(ctx, pending)
	p.facts.RestartedByHand = hasItemOfOtherBoot(pending, p.bootID)
	return ctx.Err()
}

// checkBootPreservesOSDs skips a boot that installs the node, which checkDisksWereListed covers.
func (p *planner) checkBootPreservesOSDs(ctx context.Context) error {
	if p.facts.installsSystem(p.spec.Op) {
		return nil
	}
	return p.target().checkBootPreservesOSDs(ctx, p.spec.Force != "")
}

// readUnrestoredVolumes stores the volumes that are only in the backup of a partially rebuilt node,
// if an operator has chosen other files for that node.
func (p *planner) readUnrestoredVolumes(ctx context.Context) (err error) {
	f, t := &p.facts, p.target()
	hasOtherFiles := f.SourceIsChosen && f.Source != t.files.Source
	if !hasOtherFiles || !t.isReachable() || t.files.OnNode || f.Node.Role == lifecycle.Storage {
		return nil
	}
	p.unrestored, err = t.findUnrestoredVolumes(ctx, f.Kube.Labels, t.plannedBackup(f.recoveryFacts))
	p.volumes = slices.DeleteFunc(p.volumes, func(v volume.Volume) bool {
		return slices.ContainsFunc(p.unrestored, func(u volume.Volume) bool { return u.Name == v.Name })
	})
	return err
}

func (p *planner) readVolumesAwaitingRestore(ctx context.Context) (err error) {
	f, t := &p.facts, p.target()
	p.unrestored, err = t.findVolumesAwaitingRestore(ctx, f.Kube.Labels, t.plannedBackup(f.recoveryFacts))
	return err
}

// readSavedPaths stores the paths in the older backup that the plan restores.
func (p *planner) readSavedPaths(ctx context.Context) (err error) {
	if p.evidence().needsSavedPaths() {
		p.savedPaths, err = p.target().newBackup().ListPaths(ctx, p.facts.Source)
	}
	return err
}

// readInconsistentCopies stores the directories that the plan restores from a copy that was taken
// while they were in use.
func (p *planner) readInconsistentCopies(ctx context.Context) (err error) {
	f, b := &p.facts, p.newBackup()
	if f.Source == f.Backup {
		return nil
	}
	f.Inconsistent, err = b.ReadRecordedUse(ctx, f.Source)
	if len(f.Inconsistent) > 0 {
		f.LastConsistent = b.FindConsistent(ctx, p.files.BackupPrefixes(), f.Inconsistent)
	}
	return err
}

// readConsentToErase returns the consent that still holds. It returns an error if the job must not
// erase the node again.
func (p *planner) readConsentToErase(ctx context.Context) (Consent, error) {
	if err := p.evidence().checkNotRebuiltByOtherJob(); err != nil {
		return Consent{}, err
	}
	if err := p.readConsent(ctx); err != nil {
		return Consent{}, err
	}
	return p.spec.consent(), p.evidence().checkNotInstalledByThisJob()
}

// readConsent must precede the reads that depend on consent. A missing decision does not stop those
// reads, so that a single refusal can list all decisions.
func (p *planner) readConsent(ctx context.Context) (err error) {
	f, t := &p.facts, p.target()
	needsConsent := t.needsUnreachableConsent(ctx)
	usesConsent := f.rebuildsUnreachable() && p.spec.consent().Unreachable
	isIntactUntilBoot := f.InstallerErases && !f.Finishes
	if usesConsent || isIntactUntilBoot {
		f.Service, err = p.site.readServiceMark(ctx, f.Node)
		if err != nil {
			return err
		}
	}
	if usesConsent {
		p.mayHaveRun, err = t.mayHaveRunSince(ctx, p.member.unreachableBasis, f.Service)
		if err != nil {
			return err
		}
	}

	verdict := p.evidence().judgeConsent()
	p.spec.setConsent(verdict.holds)
	p.open.Expired = append(p.open.Expired, verdict.expired...)
	if needsConsent && !verdict.holds.Unreachable {
		p.open.Unreachable, p.open.Err = t.newUnreachableQuestion(), p.loginErr
	}

	switch {
	case verdict.isChoiceOvertaken:
		return lifecycle.Precondition.Errorf(
			"%w, and may have saved newer files than the chosen ones; skip the node, or submit a new job for it",
			&erasedMeanwhileError{job: p.permit.Job})
	case verdict.isChoiceForUnreachableNode:
		p.open.Backup = t.newRecoveredNodeQuestion(ctx, p.spec)
	}
	return nil
}

// settleConsent stores the node's losses and the consent that still holds. It returns an error
// unless that consent is complete. readErr is the error that ended the reads early, or nil.
func (p *planner) settleConsent(readErr error) error {
	e := p.evidence()
	losses, verdict := e.reviewLosses()
	p.facts.Losses = losses
	p.spec.setConsent(verdict.holds)
	return e.checkConsent(losses, verdict, readErr)
}
