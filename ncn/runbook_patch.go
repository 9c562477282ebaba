package ncn

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
)

// downloadSteps returns the step that fetches the updates, if the plan installs any. A node that is
// already out of service gains nothing by it, and an earlier installation may still be running.
func (r *runbook) downloadSteps() []lifecycle.Step {
	patch := r.facts.builtInPatch()
	if !patch.BuiltIn || !patch.isPending() || r.facts.isUnverified() {
		return nil
	}

	t := r.newTask(patch.selected)
	return []lifecycle.Step{{
		ID: downloadMode, Summary: "download the updates", Effect: lifecycle.Idempotent, Timeout: defaultActionTimeout,
		Help: "Check the node's repositories and its free disk space, then continue the job.",
		Do: func(ctx context.Context) error {
			cmd := patchCommand(downloadMode, t.Node, t.Params)
			if r.hasFreshLists(ctx, patch) {
				cmd.Args = append(cmd.Args, "listed=true")
			}
			_, err := t.Host.Exec(ctx, cmd)
			return err
		},
	}}
}

// hasFreshLists reports whether the planning of a [Patch] has just refreshed the node's package
// lists, so that the download can use them. The installation refreshes them in any case, because an
// action may change the repositories.
func (p *procedure) hasFreshLists(ctx context.Context, patch plannedAction) bool {
	const maxAge = 5 * time.Minute // a mirror drops the files of old lists
	execution, _ := lifecycle.ExecutionFrom(ctx)
	return len(patch.Facts) > 0 && !execution.Resumed && p.site.currentTime().Sub(p.facts.Planned) < maxAge
}

// withHeldPackages makes the placeholder step of a [Patch] that has nothing to install record the
// packages that are held back. For any other action, it returns s unchanged.
func (a plannedAction) withHeldPackages(s lifecycle.Step) lifecycle.Step {
	if do := s.Do; a.BuiltIn && a.LeftOut != "" {
		s.Do = func(ctx context.Context) error {
			engine.SetStepData(ctx, a.Facts)
			return do(ctx)
		}
	}
	return s
}
