package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/power"
)

// This file has the reads of each operation, in order. Every result goes into the facts at once,
// because a refusal and its preview show what was read until then.

// readForOp reads the facts that the operation's runbook needs. An operation without a case gets
// those that its traits imply.
func (p *planner) readForOp(ctx context.Context) (err error) {
	f, r, t := &p.facts, p.reader, p.reader.target()
	switch op := p.spec.Op; {
	case f.NotNeeded:
	case f.UpToDate:
		if f.Override, err = t.findUnrestoredOverride(ctx, f.ReplacesRun); err != nil {
			return err
		}
		f.Kube, err = t.readKube(ctx, r.endsWithPlan)
	case op == OpWipe:
		return p.readForWipe(ctx, t)
	case op.Erases():
		return p.readForRebuild(ctx, t)
	case op.has(restarts), op.servicesNode():
		return p.readForRestart(ctx, t)
	case op == OpBackup:
		return p.readForBackup(ctx, t)
	case op == OpRestore:
		return p.readForRestore(ctx, t)
	case op == OpSetBootParameters:
		return p.readForBootParameters(ctx, t)
	case op == OpPostRebuildKube:
		return p.readForRejoin(ctx)
	case op == OpValidate:
		return r.checkPoweredOn(ctx)
	case op == OpDisarm:
		return r.findInterruptedRun(ctx)
	case op == OpPrepareEtcd:
		if t.node.Role == lifecycle.Master {
			f.Etcd, err = t.etcd().ReadRemovableMember(ctx)
		}
	case op == OpUncordon:
		if f.Kube, err = t.readKube(ctx, r.endsWithPlan); err != nil {
			return err
		}
		return f.Kube.CheckMayUncordon()
	case op == OpUnlock && p.spec.Force != "":
	case op.has(returnsToService), op.has(takesOut):
		f.Kube, err = t.readKube(ctx, r.endsWithPlan)
	}
	return err
}

// readForRebuild finds out whether the node has yet to be installed, and reads on accordingly.
func (p *planner) readForRebuild(ctx context.Context, t target) (err error) {
	f := &p.facts
	if t.state.isUnreachable() {
		if err := p.reader.checkNotRebuiltByOtherJob(ctx); err != nil {
			return err
		}
	}
	if f.RollsBack {
		if f.ChosenImage, err = t.rollbackImage(); err != nil {
			return err
		}
		p.spec.Image = f.ChosenImage
		if err := p.site.checkPlatformFitsSpec(p.spec); err != nil {
			return err
		}
	}
	if f.NextBoot, err = t.readNextBoot(ctx); err != nil {
		return err
	}
	if f.Finishes, err = t.isInstalledByEarlierRun(ctx, p.spec, f.NextBoot, f.RollsBack); err != nil {
		return err
	}
	if f.Finishes {
		return p.readForFinishing(ctx, t)
	}
	return p.readForInstalling(ctx, t)
}

// readForInstalling is for a rebuild that erases the node.
func (p *planner) readForInstalling(ctx context.Context, t target) error {
	f, r := &p.facts, p.reader
	consent, err := r.readConsentToErase(ctx)
	if err != nil {
		return err
	}
	if p.spec.Image == nil {
		f.ChosenImage = t.imageToKeep()
		p.spec.Image = f.ChosenImage
	}
	disks, err := t.selectDisks(ctx, consent.Disks)
	if err != nil {
		return err
	}
	f.Selection, r.open.Disks = disks.Selection, disks.question
	if f.Override, err = t.readOverride(ctx, power.PXE); err != nil {
		return err
	}
	if f.Contents, err = t.readContents(ctx, disks.devices); err != nil {
		return err
	}
	if !consent.accepts(lossMirror) {
		f.Mirror = t.planMirror(ctx, f.Contents.Survey.Mirror, disks, p.newInstallSteps().order)
	}
	if t.node.Role == lifecycle.Storage && consent.accepts(LossOSDs) {
		if f.OSDs, err = t.findOSDs(ctx, disks.Kept); err != nil {
			return err
		}
	}
	return p.readForErasing(ctx, t, consent, disks.devices)
}

func (p *planner) readForWipe(ctx context.Context, t target) (err error) {
	f := &p.facts
	if f.Selection, err = t.selectDisksToWipe(ctx); err != nil {
		return err
	}
	if f.NextBoot, err = t.readNextBoot(ctx); err != nil {
		return err
	}
	consent, err := p.reader.readConsentToErase(ctx)
	if err != nil {
		return err
	}
	if f.Override, err = t.readOverride(ctx, power.PXE); err != nil {
		return err
	}
	return p.readForErasing(ctx, t, consent, nil)
}

// readForErasing is the common end of a wipe and a rebuild: the node's part in the cluster, its
// backup, and the permit.
func (p *planner) readForErasing(ctx context.Context, t target, consent Consent, devices []disk.Device) (err error) {
	f, r := &p.facts, p.reader
	if f.MissingPaths, err = r.findMissingPaths(ctx); err != nil {
		return err
	}
	if t.node.Role == lifecycle.Storage {
		if err := p.readStorageImage(ctx, t); err != nil {
			return err
		}
	} else {
		if f.Kube, err = t.readKube(ctx, r.endsWithPlan); err != nil {
			return err
		}
		if r.volumes, err = t.findVolumes(ctx, f.Kube.Labels, devices); err != nil {
			return err
		}
		if err := p.readNote(ctx); err != nil {
			return err
		}
	}
	if t.node.Role == lifecycle.Master {
		if f.Etcd, err = t.readMemberToReplace(ctx); err != nil {
			return err
		}
	}
	if err := r.planFilesOfNewSystem(ctx); err != nil {
		return err
	}
	if err := r.readUnsavedFiles(ctx); err != nil {
		return err
	}
	f.RevertsTo = r.findRevertTime()
	if f.HostKey, err = t.planHostKeyChange(ctx, consent); err != nil {
		return err
	}
	if err := r.checkNotJumpHost(ctx); err != nil {
		return err
	}
	return r.planPermit(ctx)
}

// readForFinishing is for a rebuild whose earlier run has installed the node. It takes over the
// choices of that run.
func (p *planner) readForFinishing(ctx context.Context, t target) error {
	f, r := &p.facts, p.reader
	f.OSDs = t.files.Last.OSDs
	if err := t.checkInstallationNotFailed(ctx, t.permit.Order()); err != nil {
		return err
	}
	consent, err := r.readConsentToErase(ctx)
	if err != nil {
		return err
	}
	if f.Override, err = t.findUnrestoredOverride(ctx, f.ReplacesRun); err != nil {
		return err
	}
	if f.Contents, err = t.readContents(ctx, nil); err != nil {
		return err
	}
	if f.InstallerErases && !consent.accepts(lossMirror) {
		f.Mirror = t.files.Last.Mirror
	}
	if t.node.Role == lifecycle.Storage {
		if err := p.readStorageImage(ctx, t); err != nil {
			return err
		}
	} else {
		if f.Kube, err = t.readKube(ctx, r.endsWithPlan); err != nil {
			return err
		}
		if err := p.readNote(ctx); err != nil {
			return err
		}
	}
	if err := r.planFilesOfNewSystem(ctx); err != nil {
		return err
	}
	return r.checkNotJumpHost(ctx)
}

// readForRestart is for reboots, maintenance and power operations.
func (p *planner) readForRestart(ctx context.Context, t target) (err error) {
	f, r, op := &p.facts, p.reader, p.spec.Op
	switch {
	case !op.servicesNode(), t.node.Role == lifecycle.Storage:
	case op != OpReboot || f.drainsForReboot():
		if f.Kube, err = t.readKube(ctx, r.endsWithPlan); err != nil {
			return err
		}
		if err := r.readWhetherBetweenOps(ctx); err != nil {
			return err
		}
	case !t.state.Armed:
		// Kubernetes may need this node in order to respond. Without a response, the return to
		// service keeps any cordon that it finds.
		if f.Kube, err = t.tryReadKube(ctx, r.endsWithPlan); err != nil {
			return err
		}
	}
	if f.rebootsByInstaller() {
		if err := p.readForNetworkBoot(ctx); err != nil {
			return err
		}
	}
	if op.isOneOf(OpReboot, OpPowerCycle, OpPowerOn) {
		return r.checkBootSparesOSDs(ctx)
	}
	return nil
}

// readForNetworkBoot is for a reboot that the installer may take over, as after a wipe.
func (p *planner) readForNetworkBoot(ctx context.Context) (err error) {
	f, r := &p.facts, p.reader
	isStorage := f.Node.Role == lifecycle.Storage
	if isStorage && f.State.isOff() {
		if err := r.detectWipedStorage(ctx); err != nil {
			return err
		}
	}
	t := r.target()
	if f.NextBoot, err = t.readNextBoot(ctx); err != nil {
		return err
	}
	if isStorage {
		if err := t.installer().checkOSDsNotArmed(ctx); err != nil {
			return err
		}
		if err := p.readStorageImage(ctx, t); err != nil {
			return err
		}
	}

	f.Finishes = f.isUnverified() && t.isInstalledByEarlierBoot(f.NextBoot)
	if f.installsSystem(OpReboot) && !f.Finishes {
		err = p.readForInstallingBoot(ctx)
	} else if order := t.earlier.lastOrder(); order != "" {
		err = t.checkInstallationNotFailed(ctx, order)
	}
	if err != nil {
		return err
	}

	switch {
	case f.OwnBoot && !t.state.Armed && !t.state.isWiped(): // the run sets no override
	case f.Finishes:
		f.Override, err = t.findUnrestoredOverride(ctx, f.ReplacesRun)
	default:
		f.Override, err = t.readOverride(ctx, f.bootDevice(OpReboot))
	}
	return err
}

// readForInstallingBoot is for the reboot that installs a wiped node.
func (p *planner) readForInstallingBoot(ctx context.Context) (err error) {
	f, r := &p.facts, p.reader
	if err := r.checkRebootHasPermit(ctx); err != nil {
		return err
	}
	if err := r.readBackupState(ctx); err != nil {
		return err
	}
	t := r.target()
	if t.isReachable() {
		if err := p.tryReadKubeAndNote(ctx, t); err != nil {
			return err
		}
		if err := r.planBackupBeforeErasingBoot(ctx); err != nil {
			return err
		}
	} else {
		f.Kube.NodeSnapshot = t.files.Last.Kube // for a Node that somebody has deleted
	}
	if f.HostKey, err = t.planHostKeyChange(ctx, p.spec.consent()); err != nil {
		return err
	}
	return r.planPermit(ctx)
}

func (p *planner) readForBackup(ctx context.Context, t target) (err error) {
	if p.facts.MissingPaths, err = p.reader.findMissingPaths(ctx); err != nil {
		return err
	}
	if err := p.tryReadKubeAndNote(ctx, t); err != nil {
		return err
	}
	if p.facts.Contents, err = t.tryReadContents(ctx); err != nil {
		return err
	}
	if err := p.reader.planBackup(ctx); err != nil {
		return err
	}
	if err := p.reader.readPodFiles(ctx); err != nil {
		return err
	}
	p.facts.Record.Unsaved.Scope = p.reader.readScanScopeOfBackup(ctx)
	return ctx.Err()
}

func (p *planner) readForRestore(ctx context.Context, t target) error {
	f, r := &p.facts, p.reader
	if !t.files.OnNode {
		f.Contents.Mounts = t.recordedMounts(ctx)
	}
	if err := r.selectBackupToRestore(ctx); err != nil {
		return err
	}
	if p.site.Kube != nil && len(t.files.Last.Paths) > 0 { // a restore also works without Kubernetes
		f.Kube.Labels = t.files.Last.Kube.Labels
		if err := r.readUnrestoredVolumes(ctx); err != nil {
			return err
		}
	}
	return r.readSavedPaths(ctx)
}

// readForRejoin reads the labels, taints, mounts and note that an installed node must get back.
func (p *planner) readForRejoin(ctx context.Context) (err error) {
	f, r := &p.facts, p.reader
	if err := r.readBackupState(ctx); err != nil {
		return err
	}
	t := r.target()
	if f.Kube, err = t.readKube(ctx, r.endsWithPlan); err != nil {
		return err
	}
	f.NewNode = f.Kube.IsLost || f.Kube.UID == ""
	f.Joins = f.NewNode || t.files.IsRebuildUnfinished()
	if f.Joins {
		f.Contents.Mounts = t.recordedMounts(ctx)
	}
	f.Kube.UID = "" // this plan removes no Node
	f.Note = t.files.Last.Note
	return r.readVolumesAwaitingRestore(ctx)
}

// readForBootParameters refuses a new image that a wiped storage node could not install.
func (p *planner) readForBootParameters(ctx context.Context, t target) error {
	if t.node.Role != lifecycle.Storage || p.site.Exec == nil || p.spec.Image == nil {
		return nil
	}
	t.id, _ = t.machine.Inspect(ctx) // the operation also works for an unreachable node
	if t.id.Wiped == "" {
		return ctx.Err()
	}
	return p.readStorageImage(ctx, t)
}

// readStorageImage reads and checks the traits of a storage node's next image.
func (p *planner) readStorageImage(ctx context.Context, t target) (err error) {
	f := &p.facts
	image := f.nextImage(p.spec.Image)
	if f.ImageTraits, err = t.readImageTraits(ctx, image); err != nil {
		return err
	}
	return t.checkImageFitsWipe(ctx, image, f.ImageTraits)
}

// tryReadKubeAndNote is for the record of a backup. A backup must also work while the cluster is
// down: the record then keeps the earlier values.
func (p *planner) tryReadKubeAndNote(ctx context.Context, t target) (err error) {
	if p.site.Kube == nil {
		return nil
	}
	if p.facts.Kube, err = t.tryReadKube(ctx, p.reader.endsWithPlan); err != nil {
		return err
	}
	if p.facts.Kube.WasRead {
		_ = callWithTimeout(ctx, p.readNote)
	}
	return ctx.Err()
}
