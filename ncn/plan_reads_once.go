package ncn

import (
	"context"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// shareIdentities makes the planning inspect each machine once, until end is called. A preview
// continues to do so in its dry run, because its plans never run.
//
// Outside a preview, it applies only to the reboot or maintenance of a standalone host. That
// planning has no wait, and the run repeats each gate before an effect.
func (p *planner) shareIdentities(ctx context.Context) (end func()) {
	cache := new(machine.IdentityCache)
	isPreview := jobscope.IsPreview(ctx)
	if isPreview || p.member.Role == lifecycle.Standalone && p.spec.Op.servicesNode() {
		p.site.identities = cache
	}
	if isPreview {
		return func() {}
	}
	return cache.Close
}

// hasFreshLists reports whether the planning of a [Patch] has just refreshed the node's package
// lists, so that the download can use them. The installation refreshes them in any case, because an
// action may change the repositories.
func (p *procedure) hasFreshLists(ctx context.Context, patch plannedAction) bool {
	const maxAge = 5 * time.Minute // a mirror drops the files of old lists
	execution, _ := lifecycle.ExecutionFrom(ctx)
	return len(patch.Facts) > 0 && !execution.Resumed && p.site.currentTime().Sub(p.facts.Planned) < maxAge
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

// readOnceKube remembers each Node, and the pods of each node. Callers must not modify them.
type readOnceKube struct {
	kube.API
	nodes, pods sync.Map
}

func (k *readOnceKube) Node(ctx context.Context, name string) (kube.Node, error) {
	return readOnce(ctx, &k.nodes, name, k.API.Node)
}

func (k *readOnceKube) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	if q.Node == "" {
		return k.API.Pods(ctx, q)
	}
	return readOnce(ctx, &k.pods, q, k.API.Pods)
}

func readOnce[K comparable, V any](
	ctx context.Context, known *sync.Map, key K, read func(context.Context, K) (V, error),
) (V, error) {
	if value, ok := known.Load(key); ok {
		return value.(V), nil
	}
	value, err := read(ctx, key)
	if err == nil {
		known.Store(key, value)
	}
	return value, err
}
