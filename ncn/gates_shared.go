package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle/internal/jobscope"
)

// WithSharedReads returns a context in which checks such as [CheckSafeToDisrupt] read cluster-wide
// lists only once, as in a dry run. Use it for one report on many nodes. The lists are never
// refreshed, so do not run or plan an operation with this context.
func WithSharedReads(ctx context.Context) context.Context { return jobscope.NewPreview(ctx) }
