package site

import (
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// Free returns an error that names the run when one of the nodes has an unfinished run, or waits for its turn in a rollout.
// Programs call Free before they begin, because the library locks a node only when the run of that node begins.
// Runs and rollouts that only read are ignored.
func Free(ctx context.Context, j lifecycle.Journal, nodes ...string) error {
	open, err := OpenRuns(ctx, j, nil)
	if err != nil {
		return err
	}
	waiting, err := Waiting(ctx, j, open)
	if err != nil {
		return err
	}
	for _, node := range nodes {
		if err := free(ctx, j, open, waiting, node); err != nil {
			return &lifecycle.Error{Op: "site.Free", Host: node, Kind: lifecycle.KindOf(err), Err: &lifecycle.StateError{State: lifecycle.Refused, Err: err}}
		}
	}
	return nil
}

func free(ctx context.Context, j lifecycle.Journal, open []lifecycle.Status, waiting map[string]lifecycle.Status, node string) error {
	for _, status := range open {
		if status.Target != node || status.ReadOnly {
			continue
		}
		lease, err := j.Acquire(ctx, node, "look-before-"+status.Run, lifecycle.DefaultOwner())
		if err == nil { // the run ended meanwhile
			err = j.Release(ctx, lease)
		}
		if err != nil {
			return err
		}
	}
	if by, ok := waiting[node]; ok {
		return lifecycle.Errorf(lifecycle.Conflict, "", "", "%w: hold or skip it there first, or cancel that run", &lifecycle.LockedError{Resource: node, Run: by.Run, Owner: by.Actor})
	}
	return nil
}

// OpenRuns returns the runs that have not ended, oldest first. OpenRuns leaves out runs that cannot be read, and calls
// unreadable for each of them unless unreadable is nil.
func OpenRuns(ctx context.Context, j lifecycle.Journal, unreadable func(id string, err error)) ([]lifecycle.Status, error) {
	runs, err := j.Find(ctx, lifecycle.Query{Open: true})
	if err != nil {
		return nil, err
	}
	var open []lifecycle.Status
	for _, h := range slices.Backward(runs) {
		id := h.Run
		switch status, err := lifecycle.StatusOf(ctx, j, id); {
		case err != nil && unreadable != nil:
			unreadable(id, err)
		case err == nil && status.State == lifecycle.Open:
			open = append(open, status)
		}
	}
	return open, nil
}

// Waiting returns, for each node that an open rollout has not finished yet, that rollout. Waiting leaves out nodes that have not
// begun if they are held back, or if the rollout was canceled or begins at a later time.
func Waiting(ctx context.Context, j lifecycle.Journal, open []lifecycle.Status) (map[string]lifecycle.Status, error) {
	in := map[string]lifecycle.Status{}
	for _, status := range open {
		if !lifecycle.IsJob(status.Kind) || status.ReadOnly {
			continue
		}
		policy, state, err := rollout.Load(ctx, j, status.Run)
		if err != nil {
			return nil, err
		}
		idle := state.Canceled != "" || time.Now().Before(policy.NotBefore)
		for _, h := range state.Hosts {
			if begun := !h.Started.IsZero(); h.Outcome == "" && (begun || h.Held == "" && !idle) {
				in[h.Host] = status
			}
		}
	}
	return in, nil
}
