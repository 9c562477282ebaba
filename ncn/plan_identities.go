package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// shareIdentities makes the planning of a job's node inspect each machine once, until end is
// called. A preview's nodes share the identities until it ends, because their plans never run.
//
// Outside a preview, it applies only to the reboot or maintenance of a standalone host. That
// planning has no wait, and the run repeats each gate before an effect.
func (p *planner) shareIdentities(ctx context.Context) (end func()) {
	switch {
	case p.member.isNode() && jobscope.IsPreview(ctx):
		p.site.identities = jobscope.SharedValue[machine.IdentityCache](ctx)
	case p.member.Role == lifecycle.Standalone && p.spec.Op.servicesNode():
		p.site.identities = new(machine.IdentityCache)
		return p.site.identities.Close
	}
	return func() {}
}
