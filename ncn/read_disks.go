package ncn

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// This file selects the disks of a node that only its installer erases (I3).

func (r *factReader) selectDisksForInstaller(ctx context.Context) (err error) {
	f := r.facts
	switch {
	case f.Unreachable && f.InstallerAsks:
		return r.selectDisksOfSilentNode(ctx)
	case f.Unreachable:
		return r.spec.checkRiskIsAccepted("the node cannot list its disks")
	case f.UUID == "" || f.Installed == "":
		return lifecycle.Precondition.Errorf("only a node with a DMI UUID and a known installation can be erased; " +
			"check /sys/class/dmi/id/product_uuid and findmnt -o UUID / on it")
	case r.inspected.Etcd != "" && r.site.Platform.EtcdPeers == nil:
		return lifecycle.Precondition.Errorf("the node has etcd.service, whose member nothing would replace; " +
			"set Platform.EtcdPeers, or move etcd to other machines")
	}
	b := r.newBackup()
	b.Record.Paths = slices.Concat(b.Record.Paths, r.files.Last.Paths)
	f.Selection, err = listDisksForInstaller(ctx, *r.spec, f.installation, b)
	return err
}

// checkRiskIsAccepted refuses an installer that does not enforce disks, if data are at risk.
func (s Spec) checkRiskIsAccepted(atRisk string) error {
	if atRisk == "" || s.Waive.hasWaiver(waiveKeptDisks) {
		return nil
	}
	return lifecycle.Precondition.Errorf("%s, and %w; check what the installer erases (waiver: %s)",
		atRisk, ErrDisksNotEnforced, waiveKeptDisks)
}

// listDisksForInstaller asks the node of the backup for its disks.
func listDisksForInstaller(ctx context.Context, spec Spec, how installation, b files.Backup) (disk.Selection, error) {
	node := b.Machine.Node.Name
	devices, err := disk.ListDevicesWithMounts(ctx, b.Machine)
	if err != nil {
		return disk.Selection{}, err
	}
	if !how.InstallerAsks {
		selection, atRisk := disk.SurveyForInstaller(devices, b.Covers)
		return selection, spec.checkRiskIsAccepted(atRisk)
	}
	selection, err := disk.SelectForInstaller(devices, spec.Disks[node], b.Covers)
	if choice, ok := errors.AsType[*disk.ChoiceError](err); ok {
		err = lifecycle.Precondition.Errorf("%w", &DiskChoiceError{node, choice.Reason, choice.Candidates})
	}
	return selection, err
}

// selectDisksOfSilentNode takes the named disks, or those that a rebuild has just erased. Other
// earlier choices are only candidates, because those disks may have data again, or still.
func (r *factReader) selectDisksOfSilentNode(ctx context.Context) error {
	f, ids := r.facts, r.spec.Disks[r.facts.Node.Name]
	isRecent := r.permit.AwaitsInstallation() && time.Since(r.permit.Time) < permit.SightLifetime
	if len(ids) == 0 && (isRecent || r.ownsPermit()) {
		ids = r.listDisksErasedSinceBackup(ctx)
	}
	if len(ids) == 0 {
		return lifecycle.Precondition.Errorf("%w",
			&DiskChoiceError{f.Node.Name, "the node does not answer, so its disks cannot be listed", r.permit.Disks})
	}
	for _, m := range r.listRecordedMounts(ctx) {
		if m.IsOn(ids) && !m.HasOnlyState() && !r.spec.Waive.hasWaiver(waiveKeptDisks) {
			return lifecycle.Precondition.Errorf("a named disk had the data of %s at the last backup; name only "+
				"the disks of the system, unless those data may be lost (waiver: %s)", m.Target, waiveKeptDisks)
		}
	}
	for _, id := range ids {
		f.System = append(f.System, disk.Disk{ID: id})
	}
	return nil
}

// listDisksErasedSinceBackup returns the disks of the newest permit if its installer may have
// written to them, and no later backup has seen the node in service.
func (r *factReader) listDisksErasedSinceBackup(ctx context.Context) []string {
	p := r.permit
	isRecorded := p.Stage == permit.Spent && r.files.Last.Installation == p.Newest.ID
	if isRecorded || !p.MayHaveErased(r.inspected) || r.newInstaller().isRefused(ctx, p.Run) {
		return nil
	}
	return p.Disks
}

// listRecordedMounts returns the mounts of the last backup that still exist.
func (r *factReader) listRecordedMounts(ctx context.Context) []disk.Mount {
	if len(r.files.Last.Mounts) == 0 {
		return nil
	}
	erased := r.listDisksErasedSinceBackup(ctx)
	return slices.DeleteFunc(slices.Clone(r.files.Last.Mounts), func(m disk.Mount) bool { return m.IsOn(erased) })
}

// readMounts reads the mounts beside the system, at a site whose runs do not wipe. A node that is
// dead or half built has those of its last backup.
func (r *factReader) readMounts(ctx context.Context) error {
	f := r.facts
	if r.site.Installer == nil || len(r.site.diskLayoutOf(f.Node).SystemMounts) > 0 {
		return nil
	}
	if f.Boot == "" || r.files.IsRebuildUnfinished() {
		f.Mounts = r.listRecordedMounts(ctx)
	} else {
		devices, err := disk.ListDevicesWithMounts(ctx, r.newMachine())
		if err != nil {
			return err
		}
		f.Mounts = disk.FindMountsOffRoot(devices)
	}
	r.hasReadMounts = true
	return nil
}

// tryReadMounts is readMounts for the record of a backup, which must not fail for that.
func (r *factReader) tryReadMounts(ctx context.Context) error {
	_ = callWithTimeout(ctx, r.readMounts)
	return ctx.Err()
}

// checkMountsCanReturn refuses a node whose new system would lack data of a kept disk.
func (r *factReader) checkMountsCanReturn(context.Context) error {
	if r.spec.Waive.hasWaiver(waiveMounts) {
		return nil
	}
	data, state := r.facts.keptMounts()
	if at := slices.IndexFunc(state, disk.Mount.HasStateAndData); at >= 0 {
		return lifecycle.Precondition.Errorf("%s is on a kept disk, and has state of the old system, so the new "+
			"system would not mount it; move its data elsewhere (waiver: %s)", state[at].Target, waiveMounts)
	}
	if at := slices.IndexFunc(data, func(m disk.Mount) bool { return m.UUID == "" }); at >= 0 {
		return lifecycle.Precondition.Errorf("the file system at %s has no UUID, so the new system could not "+
			"mount it; unmount it, or let an action mount it (waiver: %s)", data[at].Target, waiveMounts)
	}
	return nil
}

// checkBackupFitsNewSystem refuses a backup whose restore would give the new installation the
// identity of the old one, or the UUIDs of erased file systems.
func (r *factReader) checkBackupFitsNewSystem(context.Context) error {
	b := r.newBackup()
	b.Record = r.facts.Record
	for _, file := range []string{StampFile, "/etc/fstab"} {
		if r.facts.InstallerErases && b.Covers(file) {
			return lifecycle.Precondition.Errorf("the backup would include %s, which would break the new system; "+
				"make a backup with narrower paths first (operation backup)", file)
		}
	}
	return nil
}
