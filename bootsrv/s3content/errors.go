package s3content

import (
	"context"
	"net/http"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/s3client"
)

// callS3 sends a request. All failures of the store and its credentials are Unavailable, so that
// booting nodes retry.
func callS3[T any](ctx context.Context, c *content, request func(context.Context) (T, error)) (T, error) {
	out, err := s3client.CallWithKeyRefresh(ctx, c.client, request)
	switch kind, status := lifecycle.KindOf(err), s3client.HTTPStatusOf(err); {
	case err == nil, ctx.Err() != nil && status == 0:
	case kind == lifecycle.NotFound && status == http.StatusNotFound, status == http.StatusPreconditionFailed:
	default:
		err = lifecycle.Unavailable.Errorf("%w", err)
	}
	return out, err
}
