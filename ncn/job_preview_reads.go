package ncn

import (
	"context"
	"sync"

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
