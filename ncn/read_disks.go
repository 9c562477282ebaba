package ncn

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// This file selects the disks of a node that only its installer erases (I3).

func (r *factReader) selectDisksForInstaller(ctx context.Context) (err error) {
	f := r.facts
	switch {
	case f.rebuildsUnreachable() && f.InstallerAsks:
		r.selectDisksOfSilentNode(ctx)
		return nil
	case f.rebuildsUnreachable():
		return nil
	case f.UUID == "" || f.Installed == "":
		return lifecycle.Precondition.Errorf("only a node with a DMI UUID and a known installation can be erased; " +
			"check /sys/class/dmi/id/product_uuid and findmnt -o UUID / on it")
	case r.inspected.Etcd != "" && r.site.Platform.EtcdPeers == nil:
		return lifecycle.Precondition.Errorf("the node has etcd.service, whose member nothing would replace; " +
			"set Platform.EtcdPeers, or move etcd to other machines")
	}
	if err := r.readDevices(ctx); err != nil {
		return err
	}
	f.Selection, err = r.selectAmongDevices()
	if choice, ok := errors.AsType[*disk.ChoiceError](err); ok {
		r.open.Disks = &Choice{Reason: choice.Reason, Candidates: choice.Candidates}
		return nil
	}
	return err
}

// readDevices asks the node for its disks, once for a plan.
func (r *factReader) readDevices(ctx context.Context) (err error) {
	if r.devices == nil {
		r.devices, err = disk.ListDevicesWithMounts(ctx, r.newMachine())
	}
	return err
}

func (r *factReader) selectAmongDevices() (disk.Selection, error) {
	if !r.facts.InstallerAsks {
		return disk.PredictForInstaller(r.devices), nil
	}
	return disk.SelectForInstaller(r.devices, r.spec.consent().Disks)
}

// selectDisksOfSilentNode takes the named disks, or those that a rebuild has just erased. Other
// earlier choices are only candidates, because those disks may have data again, or still.
func (r *factReader) selectDisksOfSilentNode(ctx context.Context) {
	f, ids := r.facts, r.spec.consent().Disks
	isRecent := r.permit.AwaitsInstallation() && time.Since(r.permit.Time) < permit.SightLifetime
	if len(ids) == 0 && (isRecent || r.ownsPermit()) {
		ids = r.listDisksErasedSinceBackup(ctx)
	}
	if len(ids) == 0 {
		r.open.Disks = &Choice{
			Reason:     "the node does not answer, so its disks cannot be listed",
			Candidates: r.permit.Disks,
		}
	}
	for _, id := range ids {
		f.System = append(f.System, disk.Disk{ID: id})
	}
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

// readMounts reads the content of the disks, and the mounts beside the system, at a site whose runs
// do not wipe. A dead node has those of its last backup. A half-built node also has the mounts that
// it has yet to get.
func (r *factReader) readMounts(ctx context.Context) error {
	f := r.facts
	if r.site.Installer == nil || len(r.site.diskLayoutOf(f.Node).SystemMounts) > 0 {
		return nil
	}
	if f.Boot == "" || r.files.IsRebuildUnfinished() {
		f.Mounts = r.listRecordedMounts(ctx)
	}
	if f.Boot == "" {
		r.survey = r.recordedSurvey(ctx)
	} else {
		if err := r.readDevices(ctx); err != nil {
			return err
		}
		r.survey = disk.NewSurvey(r.devices)
		f.Mounts = disk.MergeMounts(f.Mounts, disk.FindMountsOffRoot(r.devices))
	}
	r.hasReadMounts = true
	return nil
}

// recordedSurvey returns the survey of the last backup, without the data that are erased by now.
func (r *factReader) recordedSurvey(ctx context.Context) disk.Survey {
	s := r.files.Last.Survey
	if len(s.Data) > 0 {
		erased := r.listDisksErasedSinceBackup(ctx)
		s.Data = slices.DeleteFunc(slices.Clone(s.Data), func(c disk.Content) bool { return c.IsOn(erased) })
	}
	return s
}

// tryReadMounts is readMounts for the record of a backup, which must not fail for that.
func (r *factReader) tryReadMounts(ctx context.Context) error {
	_ = callWithTimeout(ctx, r.readMounts)
	return ctx.Err()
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
