package journal

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
)

// rolloutKind is a copy of rollout.RunKind, so that this package need not import rollout.
const rolloutKind = "rollout"

// pastRun is a summary of a run for Prune.
type pastRun struct {
	run, target, kind string
	leaseTarget       string
	began, last       time.Time // of the first and the last record, in UTC
	open, done        bool
}

func pastRunOf(run string, recs []lifecycle.Record) pastRun {
	first, last := recs[0], recs[len(recs)-1]
	p := pastRun{run: run, began: first.Time.UTC(), last: last.Time.UTC(), open: !runFinished(recs), done: last.State == lifecycle.Done}
	if first.Plan != nil {
		p.target, p.kind, p.leaseTarget = first.Plan.Target, first.Plan.Kind, first.Plan.LeaseTarget()
	}
	return p
}

// prunable returns the runs that ended before the given time and are no longer needed.
//
// Runs that ended after an open run began are needed: they may belong to the hosts of an open rollout, which would start those
// hosts again without them. Of each target and kind, the last successful run and all later ones are needed too: the next rebuild,
// for example, restores the labels that a failed rebuild recorded. Rollouts are exempt from the second rule, because each has its
// own target.
func prunable(all []pastRun, before time.Time) []pastRun {
	type work struct{ target, kind string }
	lastDone := map[work]time.Time{}
	for _, p := range all {
		if p.open && p.began.Before(before) {
			before = p.began
		}
		if w := (work{p.target, p.kind}); p.done && p.began.After(lastDone[w]) {
			lastDone[w] = p.began
		}
	}
	var old []pastRun
	for _, p := range all {
		succeeded := p.began.Before(lastDone[work{p.target, p.kind}]) || p.kind == rolloutKind
		if !p.open && succeeded && p.last.Before(before) {
			old = append(old, p)
		}
	}
	return old
}

// Prune removes old runs and their requests, and returns the identifiers of the removed runs. A run is removed when it ended
// before the given time, no open run began before that end, and a later run of the same kind on the same target is done. A
// rollout needs no later run. The name of a removed run can be used again.
//
// A run that cannot be read counts as open; Prune then removes what it can, and returns the error too. After a crash of Prune,
// each run has either all its records or none.
func (j *Dir) Prune(ctx context.Context, before time.Time) ([]string, error) {
	pruned, err := j.prune(ctx, before)
	return pruned, lifecycle.Wrap(err, "journal.Prune", "")
}

func (j *Dir) prune(ctx context.Context, before time.Time) (pruned []string, err error) {
	all, damage := j.pastRuns(ctx)
	for _, p := range prunable(all, before) {
		if ctx.Err() != nil {
			return pruned, ctx.Err()
		}
		removed, err := j.removeRun(ctx, p)
		if err != nil {
			return pruned, err
		}
		if removed {
			pruned = append(pruned, p.run)
		}
	}
	return pruned, damage
}

// pastRuns returns the runs that have begun, and the first error of those that cannot be read.
func (j *Dir) pastRuns(ctx context.Context) (all []pastRun, damage error) {
	if err := cmp.Or(j.check(), ctx.Err()); err != nil {
		return nil, err
	}
	names, err := j.runNames()
	if err != nil {
		return nil, err
	}
	for _, run := range names {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		recs, _, err := j.readRun(run)
		switch {
		case err != nil:
			_, began, _ := j.startOf(run)
			all = append(all, pastRun{run: run, began: began, open: true})
			damage = cmp.Or(damage, err)
		case len(recs) > 0:
			all = append(all, pastRunOf(run, recs))
		}
	}
	return all, damage
}

// removeRun removes the run unless somebody has continued it. Nobody can continue the run during the removal, because Acquire
// needs the door, which removeRun holds.
func (j *Dir) removeRun(ctx context.Context, p pastRun) (removed bool, err error) {
	door, err := j.enter(ctx, p.leaseTarget)
	if err != nil {
		return false, err
	}
	defer door.Close()
	file, err := j.fs.OpenLocked(j.runFile(p.run), os.O_RDWR)
	if errors.Is(err, errFileLocked) {
		return false, nil
	}
	if err != nil {
		return false, j.ioError("the run was kept", err)
	}
	defer file.Close()
	recs, _, err := j.readRun(p.run)
	if err != nil || len(recs) == 0 || pastRunOf(p.run, recs) != p {
		return false, err
	}
	// Remove the requests first: otherwise the next run of that name would receive them.
	err = j.fs.Remove(j.requestFile(p.run))
	if err == nil {
		err = j.syncDir(filepath.Dir(j.requestFile(p.run)))
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = j.fs.Remove(j.runFile(p.run))
	}
	return err == nil, j.ioError("the run was kept", err)
}

// Prune removes old runs, as [Dir.Prune] says.
func (c *Controller) Prune(ctx context.Context, before time.Time) ([]string, error) {
	if err := ctx.Err(); err != nil {
		return nil, lifecycle.Wrap(err, "journal.Prune", "")
	}
	m, err := c.enter()
	if err != nil {
		return nil, lifecycle.Wrap(err, "journal.Prune", "")
	}
	defer m.mu.Unlock()
	var all []pastRun
	for run, r := range m.runs {
		if r.rev > 0 {
			all = append(all, pastRunOf(run, r.records))
		}
	}
	var pruned []string
	for _, p := range prunable(all, before) {
		if t := m.targets[p.leaseTarget]; t.by == nil || t.last.Run != p.run {
			delete(m.runs, p.run)
			pruned = append(pruned, p.run)
		}
	}
	slices.Sort(pruned)
	return pruned, nil
}

// Prune is [Controller.Prune] of the journal's own controller.
func (m *Memory) Prune(ctx context.Context, before time.Time) ([]string, error) {
	return m.own().Prune(ctx, before)
}
