package ceph

import (
	"context"
	"errors"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Host is a storage node in the Ceph cluster.
type Host struct {
	Client  Client
	Machine machine.Machine
	// Destroyed are the OSDs that the plan destroys, or nil.
	Destroyed *OSDs
	// Reinstalls is true if the plan boots a new installation before it returns the node to Ceph.
	Reinstalls bool
	// NeedsRestore is true if the node was missing its files at planning time, so Ceph could not
	// start on it.
	NeedsRestore bool
	// Services and Registry are copied from ncn.CephLayout.
	Services []string
	Registry string
}

// SetNooutStep returns the step that keeps Ceph from rebalancing while the node's OSDs are down.
func (h Host) SetNooutStep() lifecycle.Step {
	node := h.Machine.Node.Name
	return lifecycle.Step{
		ID: stepid.CephNoOut, Effect: lifecycle.Idempotent,
		Summary: "set noout so that Ceph does not rebalance while " + node + " is down",
		Help:    "Check that the other storage nodes are reachable, and run ceph health detail.",
		Do:      func(ctx context.Context) error { return h.Client.changeNoOut(ctx, node, "set") },
	}
}

// SetNooutAndStopSteps returns the steps that stop Ceph on the node, so that its files do not
// change during the backup.
func (h Host) SetNooutAndStopSteps(mayGoDown step.Check) []lifecycle.Step {
	node := h.Machine.Node.Name
	return []lifecycle.Step{
		h.SetNooutStep(),
		{
			ID: stepid.CephStop, Effect: lifecycle.Idempotent, Summary: "stop Ceph on " + node,
			Help: "If another storage node has failed, repair that one first.",
			// Check again, because another node may have failed since the ceph-ready step.
			Precondition: step.ChainChecks(h.Machine.CheckSameBoot, mayGoDown),
			Do: func(ctx context.Context) error {
				return h.Machine.RunScript(ctx, "ncn.ceph-service", "disable", strings.Join(h.Services, " "))
			},
		},
	}
}

// CheckStopped returns an error if Ceph was restarted on the node, for example by the Finally steps
// of a failed run.
func (h Host) CheckStopped(ctx context.Context) error {
	id, err := h.Machine.Inspect(ctx)
	if err != nil {
		return err
	}
	status, err := h.Client.HostStatus(ctx, h.Machine.Node.Name)
	if err != nil {
		return err
	}
	if id.Ceph != "" || !status.NoOut {
		return lifecycle.Precondition.Errorf("Ceph on the node was started again; make a new plan")
	}
	return nil
}

func (h Host) waitForStatus(ctx context.Context, what string, ok func(status HostStatus) bool) error {
	return lifecycle.Wait(ctx, what, 2*h.Machine.PollInterval(), h.Machine.Timeouts.ForServices(),
		func(ctx context.Context) (bool, string, error) {
			status, err := h.Client.HostStatus(ctx, h.Machine.Node.Name)
			return err == nil && ok(status), status.Summary, err
		})
}

// newStatusCheck returns a Done function that tests the host's status in Ceph.
func (h Host) newStatusCheck(ok func(status HostStatus) bool) func(context.Context) (bool, error) {
	return func(ctx context.Context) (bool, error) {
		status, err := h.Client.HostStatus(ctx, h.Machine.Node.Name)
		if err != nil {
			return false, err
		}
		return ok(status), nil
	}
}

// areDaemonsRunning reports whether the node's monitor and OSDs are running. After a rebuild that
// destroyed the OSDs, there must be at least as many new ones.
func (h Host) areDaemonsRunning(status HostStatus) bool {
	hasAllOSDs := h.Destroyed == nil || status.OSDs >= len(h.Destroyed.All)
	return status.Up && hasAllOSDs
}

// RejoinClusterSteps returns the steps that start the Ceph daemons on a node that was reinstalled
// and restored.
func (h Host) RejoinClusterSteps() []lifecycle.Step {
	node := h.Machine.Node.Name
	steps := []lifecycle.Step{
		{
			ID: stepid.CephReturn, Effect: lifecycle.Idempotent, Timeout: h.Machine.Timeouts.ForServices(),
			Summary: "add " + node + " back to Ceph and deploy its daemons",
			Help:    "Run ceph orch ps and ceph health detail, then the post-rebuild operation.",
			Done: func(ctx context.Context) (bool, error) {
				if h.Reinstalls && !step.WasBegunWithoutResult(ctx) {
					// The new installation has no daemons yet, but a node with neither a monitor
					// nor OSDs would pass the status check.
					return false, nil
				}
				return h.newStatusCheck(h.areDaemonsRunning)(ctx)
			},
			Precondition: h.Machine.CheckIdentity,
			Do:           h.deployDaemons,
		},
		h.clearNoOutStep(),
	}

	if h.Destroyed != nil && h.Destroyed.ReducesRedundancy {
		steps = append(steps, h.backfillStep())
	}
	return append(steps, lifecycle.Step{
		ID: "ceph-healthy", Effect: lifecycle.Idempotent, Timeout: h.Machine.Timeouts.ForServices(),
		Summary: "wait until Ceph is healthy, and archive its crash reports",
		Help:    "Run ceph health detail.",
		Do:      h.awaitHealthArchivingCrashes,
	})
}

// deployDaemons authorizes cephadm on the node, adds the node to the cluster, and waits for its
// daemons.
func (h Host) deployDaemons(ctx context.Context) error {
	node := h.Machine.Node.Name
	if err := h.pullImages(ctx); err != nil {
		return err
	}

	key, err := h.Client.runOnOtherStorageNode(ctx, node, "ncn.ceph-key")
	if err != nil {
		return err
	}
	if err := h.Machine.RunScript(ctx, "ncn.authorize", strings.TrimSpace(key)); err != nil {
		return err
	}

	if _, err = h.Client.runOnOtherStorageNode(ctx, node, "ncn.ceph-return", node); err != nil {
		return err
	}
	return h.waitForStatus(ctx, "the monitor and OSDs of "+node+" to run", h.areDaemonsRunning)
}

func (h Host) clearNoOutStep() lifecycle.Step {
	return lifecycle.Step{
		ID: stepid.CephNoOutClear, Effect: lifecycle.Idempotent,
		Summary: "unset noout for the OSDs of " + h.Machine.Node.Name,
		Help:    "Run ceph osd unset-group noout for the node.",
		Done:    h.newStatusCheck(func(status HostStatus) bool { return !status.NoOut }),
		Do: func(ctx context.Context) error {
			return h.Client.changeNoOut(ctx, h.Machine.Node.Name, "unset")
		},
	}
}

// RestartAndClearNooutStep returns the cleanup step for a node on which this run stopped Ceph. If
// the node was not erased, the step restarts Ceph; otherwise the run ends with StateNeedsAttention.
// In both cases it clears the noout flag.
func (h Host) RestartAndClearNooutStep() lifecycle.Step {
	node := h.Machine.Node.Name
	return lifecycle.Step{
		ID: "ceph-cleanup", Effect: lifecycle.Idempotent, Timeout: step.SettleTimeout,
		Summary: "start Ceph on " + node + " if it was not erased, and unset noout",
		Help:    "The node's OSDs are down. The error explains how to start them.",
		Do: func(ctx context.Context) error {
			if !step.WasAttempted(ctx, stepid.CephNoOut) || step.Succeeded(ctx, stepid.CephNoOutClear) {
				return nil
			}
			var err error
			if step.WasAttempted(ctx, stepid.CephStop) && !step.Succeeded(ctx, stepid.CephReturn) {
				err = h.startCephUnlessErased(ctx)
			}
			return errors.Join(err, h.Client.changeNoOut(ctx, node, "unset"))
		},
	}
}

// RestartUnlessWipedStep is like RestartAndClearNooutStep, for a plan that deliberately leaves a
// wiped node out of Ceph.
func (h Host) RestartUnlessWipedStep() lifecycle.Step {
	s := h.RestartAndClearNooutStep()
	undo := s.Do
	s.Do = func(ctx context.Context) error {
		if step.Succeeded(ctx, stepid.Wipe) {
			return nil
		}
		return undo(ctx)
	}
	return s
}

func (h Host) startCephUnlessErased(ctx context.Context) error {
	id, err := h.Machine.Inspect(ctx)
	isKnownIntact := err == nil && !h.mayBeErased(ctx) && id.Wiped == "" && !h.NeedsRestore
	if !isKnownIntact {
		advice := "continue the job, or rebuild the node"
		if osds := h.Destroyed; osds != nil && len(osds.In) > 0 && !step.Succeeded(ctx, stepid.OSDsPurge) {
			advice += "; if its OSDs have survived, run: ceph osd in " + strings.Join(formatOSDIDs(osds.In), " ")
		}
		return lifecycle.Precondition.Errorf("its OSDs are down, and its installation may be gone; %s", advice)
	}
	return h.Machine.RunScript(ctx, "ncn.ceph-service", "enable", strings.Join(h.Services, " "))
}

// mayBeErased reports whether the node's installation may be gone.
func (h Host) mayBeErased(ctx context.Context) bool {
	if step.Succeeded(ctx, stepid.Wipe) {
		return true
	}
	return h.Destroyed != nil && step.WasAttempted(ctx, stepid.PowerOn)
}

// CheckStillWiped guards the system reset of a reboot. It returns an error if the node was returned
// to service after its wipe.
func (h Host) CheckStillWiped(ctx context.Context) error {
	if step.Succeeded(ctx, stepid.PowerOff) {
		return nil
	}
	id, err := h.Machine.Inspect(ctx)
	if err != nil {
		return err
	}
	if id.Wiped == "" || id.Ceph != "" {
		return lifecycle.Precondition.Errorf(
			"the node is installed or runs Ceph again, and this boot would empty its file systems; " +
				"run the post-rebuild operation, and make a new plan")
	}
	return nil
}
