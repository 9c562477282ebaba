package jobscope

import "context"

type viewKey struct{}

// ForView marks the commands that only serve a status display. They can do without root, so a
// runner must not risk a failed authentication for them.
func ForView(ctx context.Context) context.Context { return context.WithValue(ctx, viewKey{}, true) }

// IsForView reports whether ctx comes from [ForView].
func IsForView(ctx context.Context) bool { return ctx.Value(viewKey{}) != nil }
