package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle/internal/jobscope"
)

// SharedReads returns an option for one report on many nodes. The calls that get the same value
// read cluster-wide lists only once, as in a dry run. The lists are never refreshed, so only
// [CheckSafeToDisrupt], [CheckBootable], [CheckPrerequisites], [CheckHealthy] and [PredictDrain]
// take it. Operations reject it as Invalid.
func SharedReads() Option { return new(sharedReads) }

type sharedReads struct{ bySite jobscope.Cache }

func (*sharedReads) NodeOption() {}

// applySharedReads returns the context for a call that takes [SharedReads], and its other options.
func (h Host) applySharedReads(ctx context.Context, opts []Option) (_ context.Context, others []Option) {
	for _, o := range opts {
		if shared, ok := o.(*sharedReads); ok {
			ctx = jobscope.WithPreview(ctx, shared.bySite.Value[jobscope.Cache](h.site))
		} else {
			others = append(others, o)
		}
	}
	return ctx, others
}
