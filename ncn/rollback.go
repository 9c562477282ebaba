package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// markUntouchedNodes limits the rollback of several nodes to the newest change among them: the
// nodes of the same job, and those that got the same image. The other nodes would go back to the
// image before an unrelated change, which may be years old.
func (b *batch) markUntouchedNodes(ctx context.Context) error {
	if b.spec.Op != OpRollback || len(b.spec.Hosts) == 1 {
		return nil
	}
	changes := map[string]*permit.ImageChange{}
	var newest *permit.ImageChange
	var rolledBack []string
	for _, host := range b.spec.Hosts {
		node, err := b.site.findNode(ctx, host)
		if err != nil {
			return err
		}
		state, err := b.site.newPermitLog(node).Read(ctx)
		if err != nil {
			return err
		}
		change := state.LastImageChange(machine.Identity{})
		changes[host] = change
		if state.RollsBack && state.Stage == permit.Spent {
			rolledBack = append(rolledBack, host)
		}
		if change != nil && (newest == nil || change.Time.After(newest.Time)) {
			newest = change
		}
	}
	if newest == nil {
		return errNoEarlierImage()
	}
	for i, m := range b.members {
		change := changes[m.Host]
		isOutside := change == nil || change.Job != newest.Job && change.To != newest.To
		b.members[i].Untouched = isOutside || slices.Contains(rolledBack, m.Host) && b.hasNoProblem(ctx, m.Host)
	}
	return b.checkNoLaterAttempt(ctx, *newest)
}

func (b *batch) hasNoProblem(ctx context.Context, host string) bool {
	states, err := b.site.NodeStates(ctx, host)
	return err == nil && len(states[0].Problems) == 0 && len(states[0].Errors) == 0
}

// checkNoLaterAttempt refuses the rollback if a later job was to give one of the nodes another
// image, and has changed none. The caller probably means that job.
func (b *batch) checkNoLaterAttempt(ctx context.Context, newest permit.ImageChange) error {
	if isNil(b.site.Journal) {
		return nil
	}
	jobs, err := b.site.newJobService(nil).List(ctx, job.Filter{})
	for _, later := range jobs {
		spec, notOurs := job.SpecOf[Spec](later)
		isAttempt := notOurs == nil && spec.Op.isOneOf(OpRebuild, OpUpgrade) && later.State != lifecycle.StateDone
		if !isAttempt || later.ID == newest.Job || later.Began.Before(newest.Time) {
			continue
		}
		if slices.ContainsFunc(b.nodes(), func(m batchMember) bool {
			image := spec.ImageFor(m.Role)
			return slices.Contains(spec.Hosts, m.Host) && image != nil &&
				*image != ImageRef(newest.To) && *image != ImageRef(newest.From)
		}) {
			return lifecycle.Precondition.Errorf("job %s has changed none of these nodes, so it needs no "+
				"rollback; to undo the earlier job %s, roll back one node at a time", later.ID, newest.Job)
		}
	}
	return err
}

func errNoEarlierImage() error {
	return lifecycle.Precondition.Errorf("no earlier image is recorded; rebuild with the image that you want")
}

// selectRollbackImage selects the image that the node ran before its image was last changed.
func (r *factReader) selectRollbackImage(context.Context) error {
	f := r.facts
	if !f.RollsBack {
		return nil
	}
	change := r.permit.LastImageChange(r.inspected)
	if change == nil {
		return errNoEarlierImage()
	}
	to := (*ImageRef)(&change.From)
	runsEarlierImage := f.RunningImage == *to && !f.HalfBuilt
	if runsEarlierImage && f.ReplacesRun == "" {
		return lifecycle.Precondition.Errorf(
			"the node runs its earlier image %s:%s already; to install it again, rebuild the node",
			to.Path, to.Version)
	}
	r.spec.Image, f.RollbackImage = to, to
	return r.site.checkPlatformFitsSpec(*r.spec)
}
