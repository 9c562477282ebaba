package ncn

import (
	"context"
	"sync/atomic"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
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

// withPreviewReads returns a batch for the preview of one node. Its gates and steps ask the same
// questions many times, and nothing that they do can change the answers.
func (b batch) withPreviewReads(ctx context.Context) batch {
	if jobscope.IsPreview(ctx) && b.site.Kube != nil {
		site := *b.site
		site.Kube = &readOnceKube{API: site.Kube}
		b.site = &site
	}
	return b
}

// readOnceKube reads each Node once for the whole preview. It keeps a node's pods only for one
// plan, because they would fill the memory. Callers must not modify either.
type readOnceKube struct {
	kube.API
	pods jobscope.Cache
}

func (k *readOnceKube) Node(ctx context.Context, name string) (kube.Node, error) {
	return jobscope.ReadOnceForKey(ctx, name, func(ctx context.Context) (kube.Node, error) {
		return k.API.Node(ctx, name)
	})
}

func (k *readOnceKube) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	known := k.pods.Value[atomic.Pointer[kube.PodList]](q)
	if list := known.Load(); list != nil {
		return *list, nil
	}
	list, err := k.API.Pods(ctx, q)
	if err == nil && q.Node != "" {
		known.Store(&list)
	}
	return list, err
}
