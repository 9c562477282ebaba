package ceph

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// OSDDestroyer provides the steps of a rebuild that destroys the OSDs in Host.Destroyed. The OSDs
// are erased by the node's next boot, which is armed (set to reinstall the node).
type OSDDestroyer struct {
	Host  Host
	Wiper disk.Wiper
	// IsOff reports whether the node is verified to be powered off.
	IsOff func(context.Context) (bool, error)
}

// CheckNoUnplannedOSDs returns an error if the disks hold an OSD that is not in the plan.
func (d OSDDestroyer) CheckNoUnplannedOSDs(ctx context.Context) error {
	if !d.Host.Machine.WasReachable() {
		return d.Host.Machine.CheckUnreachable(ctx)
	}
	if err := step.ChainChecks(d.Host.Machine.CheckSameBoot, d.Wiper.CheckDisksUnchanged)(ctx); err != nil {
		return err
	}

	osds, err := d.Host.osdsOnDisks(ctx, d.Wiper.Selection.Kept, d.Host.Destroyed.FSID)
	if err != nil {
		return err
	}
	isUnplanned := func(osd int) bool { return !slices.Contains(d.Host.Destroyed.All, osd) }
	if slices.ContainsFunc(osds, isUnplanned) {
		return lifecycle.Precondition.Errorf("the disks have the OSDs %v, but had %v when the plan was made; "+
			"make a new plan", osds, d.Host.Destroyed.All)
	}
	return nil
}

// CheckSafeToDestroy returns an error while destroying the OSDs would lose data.
func (d OSDDestroyer) CheckSafeToDestroy(ctx context.Context) error {
	if lifecycle.InDryRun(ctx) {
		return lifecycle.NotYet
	}
	if d.Host.Destroyed.ReducesRedundancy {
		return d.checkLostOSDsNotNeeded(ctx)
	}

	why, err := d.Host.Client.whyUnsafeToDestroy(ctx, d.Host.Machine.Node.Name, d.Host.Destroyed.All)
	switch {
	case err != nil:
		return err
	case why == "":
		return nil
	case strings.Contains(why, "EAGAIN"):
		// Ceph has not yet noticed that the OSDs were stopped, so let the step retry.
		return lifecycle.Unavailable.Errorf("Ceph cannot yet determine whether the node's OSDs are empty (%s)", why)
	default:
		return lifecycle.Precondition.Errorf("its OSDs are needed again (%s); make a new plan", why)
	}
}

// checkLostOSDsNotNeeded is CheckSafeToDestroy for OSDs whose data cannot be moved.
func (d OSDDestroyer) checkLostOSDsNotNeeded(ctx context.Context) error {
	node := d.Host.Machine.Node.Name
	cluster, err := d.Host.Client.readOSDs(ctx, node)
	if err != nil {
		return err
	}
	for _, osd := range cluster.osdsOfHost(node) {
		if !slices.Contains(d.Host.Destroyed.All, osd.ID) {
			return lifecycle.Precondition.Errorf("osd.%d was added to the node after planning; make a new plan", osd.ID)
		}
	}
	return d.Host.checkDataSurvives(ctx, cluster)
}

// DrainStep returns the step that makes Ceph move the OSDs' data to other nodes. If the data cannot
// be moved, the step only checks that other nodes have all of it.
func (d OSDDestroyer) DrainStep() lifecycle.Step {
	if d.Host.Destroyed.ReducesRedundancy {
		return lifecycle.Step{
			ID: "osds-lost", Effect: lifecycle.Read,
			Summary: "check that other nodes have a copy of all data on " + d.Host.Destroyed.String() +
				"; redundancy is reduced until the backfill ends",
			Help:         "Run ceph health detail. Keep the disks of the OSDs until all placement groups are active.",
			Precondition: d.CheckNoUnplannedOSDs,
			Do:           d.checkLostOSDsNotNeeded,
		}
	}
	return lifecycle.Step{
		ID: stepid.OSDsDrain, Effect: lifecycle.Idempotent, Timeout: moveTimeout,
		Summary:      "move the data of " + d.Host.Destroyed.String() + " to other nodes",
		Help:         "Run ceph status and ceph osd df. The OSDs return to service when the run ends.",
		Precondition: d.CheckNoUnplannedOSDs,
		Do:           d.moveData,
	}
}

// moveData marks the OSDs out and waits until they are safe to destroy.
func (d OSDDestroyer) moveData(ctx context.Context) error {
	node := d.Host.Machine.Node.Name
	if err := d.Host.Client.markOrPurgeOSDs(ctx, node, "out", d.Host.Destroyed.All); err != nil {
		return err
	}

	what := "Ceph to move the data of " + d.Host.Destroyed.String() + " to other nodes"
	return lifecycle.Wait(ctx, what, 6*d.Host.Machine.PollInterval(), moveTimeout,
		func(ctx context.Context) (bool, string, error) {
			why, err := d.Host.Client.whyUnsafeToDestroy(ctx, node, d.Host.Destroyed.All)
			if err != nil {
				return false, why, err
			}
			if why != "" {
				return false, why, lifecycle.SafePoint(ctx)
			}
			return true, "", nil
		})
}

// WasTurnedOffByRun is the Done function of the power-off step. It returns an error for a node that
// was already off, because its disks cannot be compared with the plan, and the armed boot would
// erase whatever disks it finds.
func (d OSDDestroyer) WasTurnedOffByRun(ctx context.Context) (bool, error) {
	off, err := d.IsOff(ctx)
	if off && !step.WasBegunWithoutResult(ctx) {
		return false, lifecycle.Precondition.Errorf(
			"the node is off, but this run did not turn it off, so its disks cannot be checked; " +
				"turn it on, run the post-rebuild operation, and make a new plan")
	}
	return off, err
}

// PurgeStep returns the step that purges the OSDs from Ceph, after verifying that their volumes are
// gone.
func (d OSDDestroyer) PurgeStep() lifecycle.Step {
	return lifecycle.Step{
		ID: stepid.OSDsPurge, Effect: lifecycle.Idempotent,
		Summary: "purge " + d.Host.Destroyed.String() + " from Ceph",
		Help:    "Check the node's console: its boot must have erased the OSDs.",
		Precondition: func(ctx context.Context) error {
			if lifecycle.InDryRun(ctx) {
				return lifecycle.NotYet
			}
			if err := d.Host.Machine.CheckIdentity(ctx); err != nil {
				return err
			}

			volumes, err := d.Host.readLVMTags(ctx)
			if err != nil {
				return err
			}
			for name, tags := range volumes {
				osd, isOSD := parseOSDTags(tags, d.Host.Destroyed.FSID)
				if isOSD && slices.Contains(d.Host.Destroyed.All, osd) {
					return lifecycle.Precondition.Errorf("its boot did not erase osd.%d on %s; check its console",
						osd, name)
				}
			}
			return nil
		},
		Do: func(ctx context.Context) error {
			return d.Host.Client.markOrPurgeOSDs(ctx, d.Host.Machine.Node.Name, "purge", d.Host.Destroyed.All)
		},
	}
}

// RemoveOSDFilesStep returns the step that removes the restored files of the destroyed OSDs. It is
// a separate step because Ceph later creates new OSDs with the same IDs, whose files are in the
// same place.
func (d OSDDestroyer) RemoveOSDFilesStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "osds-remove-files", Effect: lifecycle.Idempotent,
		Summary: "remove the restored files of " + d.Host.Destroyed.String(),
		Help:    "Remove the directories of these OSDs beneath /var/lib/ceph on the node.",
		// New OSDs can only exist already if this plan finishes an earlier one.
		Done: func(ctx context.Context) (bool, error) {
			status, err := d.Host.Client.HostStatus(ctx, d.Host.Machine.Node.Name)
			if err != nil {
				return false, err
			}
			return status.OSDs > 0 && !lifecycle.InDryRun(ctx), nil
		},
		Precondition: d.Host.Machine.CheckIdentity,
		Do: func(ctx context.Context) error {
			return d.Host.Machine.RunScript(ctx, "ncn.osds-remove-files",
				append([]string{d.Host.Destroyed.FSID}, formatOSDIDs(d.Host.Destroyed.All)...)...)
		},
	}
}

// MarkSurvivingOSDsInStep returns the step that marks the OSDs back in if this run marked them out
// but did not destroy them.
func (d OSDDestroyer) MarkSurvivingOSDsInStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "osds-cleanup", Effect: lifecycle.Idempotent,
		Summary: "mark " + d.Host.Destroyed.String() + " in again if they were not destroyed",
		Help:    "Run ceph osd in for the OSDs of the node.",
		Do: func(ctx context.Context) error {
			if !step.WasAttempted(ctx, stepid.OSDsDrain) || d.Host.mayBeErased(ctx) {
				return nil
			}
			return d.Host.Client.markOrPurgeOSDs(ctx, d.Host.Machine.Node.Name, "in", d.Host.Destroyed.In)
		},
	}
}
