package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// cancelRequest ends a job that reboots or rebuilds one node, and returns an error if the node is
// left out of service or a cleanup step has failed. It is safe to repeat, and does not depend on
// Temporal.
func cancelRequest(ctx context.Context, s *ncn.Site, id string) error {
	const reason = "the request was canceled"
	jobs := job.New(s.Journal, ncn.Kind(s))
	status, err := jobs.Get(ctx, id)
	if err != nil {
		return ignore(err, lifecycle.NotFound) // no attempt has submitted the job
	}
	spec, err := job.SpecOf[ncn.Spec](status)
	if err != nil {
		return err
	}
	if len(status.Hosts) != 1 {
		return lifecycle.Invalid.Errorf("job %s has several nodes; pause it instead", id)
	}

	// Stop first, so that no process starts erasing the node after we have found it intact.
	if err := ignoreEnded(jobs.Stop(ctx, id, reason)); err != nil {
		return err
	}
	isTooLate, err := isTooLateToCancel(ctx, s, jobs, id)
	if err != nil {
		return err
	}
	if isTooLate {
		if err := ignoreEnded(jobs.Unpause(ctx, id)); err != nil {
			return err
		}
		return jobs.Run(ctx, spec, job.WithID(id))
	}

	if err := ignoreEnded(jobs.Cancel(ctx, id, reason)); err != nil {
		return err
	}
	err = jobs.Join(ctx, id) // runs the final steps, which disarm the node
	if state := lifecycle.StateOf(err); state == lifecycle.StateOpen || state == "" {
		return err // the job has not ended
	}
	status, err = jobs.Get(ctx, id)
	if err != nil {
		return err
	}
	if status.State == lifecycle.StateDone || !status.MayHaveChanged {
		return nil
	}
	if err := returnToService(ctx, s.Host(spec.Hosts[0]), id+".unlock", ncn.Spec{Waive: spec.Waive}); err != nil {
		return err
	}
	if host := status.Hosts[0]; host.State == job.HostNeedsAttention { // such as CFS, which an unlock ignores
		return lifecycle.Precondition.Errorf("a cleanup step of job %s has failed: %s", id, host.Message)
	}
	return nil
}

// isTooLateToCancel reports whether the node needs the rest of its reboot or rebuild.
func isTooLateToCancel(ctx context.Context, s *ncn.Site, jobs *job.Service, id string) (bool, error) {
	status, err := jobs.Get(ctx, id, job.WithSteps)
	if err != nil {
		return false, err
	}
	host := status.Hosts[0]
	if !host.Disrupted || status.State == lifecycle.StateOpen {
		return host.Disrupted, nil
	}

	// A job that has failed may have left the old system intact, so ask the node.
	nodes, err := s.NodeStates(ctx, host.Name)
	if err != nil {
		return false, err
	}
	minorRepairs := []ncn.Op{ncn.OpDisarm, ncn.OpPowerOn, ncn.OpUncordon, ncn.OpUnlock}
	isMajor := func(p ncn.Problem) bool { return !slices.Contains(minorRepairs, p.Repair) }
	return slices.ContainsFunc(nodes[0].Problems, isMajor), nil
}

// returnToService waits for the node, which may still be booting or recovering, and uncordons it.
func returnToService(ctx context.Context, host ncn.Host, id string, waivers ncn.Option) error {
	isHealthy := func(ctx context.Context) (bool, string, error) {
		err := ncn.CheckHealthy(ctx, host, waivers)
		return err == nil, fmt.Sprint(err), nil
	}
	if err := lifecycle.Wait(ctx, host.Name+" to be healthy", 5*time.Second, 15*time.Minute, isHealthy); err != nil {
		return err
	}
	return ncn.Unlock(ctx, host, ncn.WithID(id), waivers)
}

// ignoreEnded ignores the error of a control request to a job that has ended or is canceling.
func ignoreEnded(err error) error { return ignore(err, lifecycle.Precondition, lifecycle.Conflict) }

func ignore(err error, kinds ...lifecycle.Kind) error {
	if slices.Contains(kinds, lifecycle.KindOf(err)) {
		return nil
	}
	return err
}
