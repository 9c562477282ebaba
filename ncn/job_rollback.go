package ncn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// This file keeps the image that a rollback rejects from reaching further nodes.

// recordRejectedImages records the change of image that a rollback undoes on each of its nodes.
func (b *batch) recordRejectedImages(ctx context.Context) error {
	if b.spec.Op != OpRollback {
		return nil
	}
	for i, m := range b.members {
		if !m.isNode() || m.Untouched {
			continue
		}
		_, state, err := b.site.readPermit(ctx, m.Host)
		if err != nil {
			return err
		}
		b.members[i].Undoes = state.LastImageChange(machine.Identity{})
	}
	return nil
}

// listJobsInstallingRejectedImages implements [job.Definition].JobsToPause.
func listJobsInstallingRejectedImages(
	ctx context.Context, jobs *job.Service, spec Spec, f JobFacts,
) (map[string]string, error) {
	if spec.Op != OpRollback {
		return nil, nil
	}
	open, err := jobs.List(ctx, job.Filter{Open: true})
	isOnlyDamaged := open != nil && !lifecycle.KindOf(err).Temporary() // the admission reports damaged jobs
	if err != nil && !isOnlyDamaged {
		return nil, err
	}

	reasons := map[string]string{}
	for _, other := range open {
		for _, m := range f.facts.Members {
			if m.Undoes != nil && other.Canceled == "" && repeatsChange(other, *m.Undoes) {
				reasons[other.ID] = fmt.Sprintf("it installs %s, which a rollback rejects", m.Undoes.To)
				break
			}
		}
	}
	return reasons, nil
}

// repeatsChange reports whether a job would install the change's image on further nodes. The job
// that made the change always counts, even if its spec names no image or it is of another kind.
func repeatsChange(s job.Status, change permit.ImageChange) bool {
	if s.ID == change.Job {
		return true
	}

	// Unknown fields are ignored, because a newer version may be running the job.
	var spec Spec
	if s.Kind != spec.JobKind() || decodeKeepingNumbers(s.Spec, &spec) != nil {
		return false
	}
	getsImage := func(role lifecycle.Role) bool {
		image := spec.ImageFor(role)
		return image != nil && *image == ImageRef(change.To)
	}
	return spec.Op.isOneOf(OpRebuild, OpUpgrade) && slices.ContainsFunc(allRoles(), getsImage)
}

// mentionPausedJobs adds the jobs that a rollback has paused to the error of its job, because they
// stay paused even if the node was refused.
func mentionPausedJobs(ctx context.Context, jobs *job.Service, err error) error {
	ended, hasJob := errors.AsType[*lifecycle.StateError](err)
	if !hasJob || ended.Run == "" {
		return err
	}
	status, _ := jobs.Get(ctx, ended.Run, job.WithOverview) // err matters more
	for _, id := range slices.Sorted(maps.Keys(status.Pauses)) {
		err = fmt.Errorf("%w; job %s is paused, because %s", err, id, status.Pauses[id])
	}
	return err
}
