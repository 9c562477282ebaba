package job

import "context"

// ForbidUnsafeRetry returns the error that Run reports if the request's job ends with err.
func (s *Service) ForbidUnsafeRetry(ctx context.Context, err error, spec Spec, opts ...Option) error {
	req, _ := newSubmitRequest(spec, opts)
	return s.forbidUnsafeRetry(ctx, req, err)
}
