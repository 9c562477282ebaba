package jobscope

import "context"

type updateKey struct{}

// WithUpdate returns a context for resolving the changed request of a job that already exists.
func WithUpdate(ctx context.Context) context.Context {
	return context.WithValue(ctx, updateKey{}, true)
}

// IsUpdate reports whether ctx comes from [WithUpdate].
func IsUpdate(ctx context.Context) bool { return ctx.Value(updateKey{}) != nil }
