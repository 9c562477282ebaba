// Package leasetest simulates a controller that was paused for so long that its lease expired.
package leasetest

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// RunPaused calls do in a step whose owner has just lost its lease, and returns the error of do.
func RunPaused(ctx context.Context, do func(context.Context) error) (err error) {
	old := journal.NewMemory().Process("old")
	step := lifecycle.Step{ID: "send", Effect: lifecycle.OneShot, Do: func(ctx context.Context) error {
		old.ExpireLeases()
		err = do(ctx)
		return err
	}}
	plan := &lifecycle.Plan{ID: "paused", Kind: "test", Target: "n1", Steps: []lifecycle.Step{step}}

	_ = engine.Run(ctx, plan, engine.WithJournal(old)) // the run cannot record its end
	return err
}
