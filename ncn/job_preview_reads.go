package ncn

import (
	"context"
	"sync/atomic"

	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
)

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
