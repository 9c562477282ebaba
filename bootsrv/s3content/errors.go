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
	if err == nil {
		return out, nil
	}

	status := s3client.HTTPStatusOf(err)
	isInterrupted := ctx.Err() != nil && status == 0
	isMissing := lifecycle.KindOf(err) == lifecycle.NotFound && status == http.StatusNotFound
	if isInterrupted || isMissing || status == http.StatusPreconditionFailed {
		return out, err
	}
	return out, lifecycle.Unavailable.Errorf("%w", err)
}
