package jobscope

import "context"

type executionKey struct{}

// WithExecution returns a context for one execution of a job. A job that is continued has a new
// one. Unlike the values of [New], an execution also covers the previews and reads inside the job.
func WithExecution(ctx context.Context) context.Context {
	return context.WithValue(ctx, executionKey{}, new(Cache))
}

// OfExecution returns the cache of the job's execution, or nil if no job is executing.
func OfExecution(ctx context.Context) *Cache {
	c, _ := ctx.Value(executionKey{}).(*Cache)
	return c
}
