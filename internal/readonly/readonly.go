// Package readonly marks the context of a site's own code that must change nothing, such as a
// check. Package fakes reports the writes that are made with such a context. It could not recognize
// them otherwise, because checks and conditions also run outside a job.
package readonly

import "context"

type callerKey struct{}

// For returns the context for code that must only read. caller names it: "the check sensors".
func For(ctx context.Context, caller string) context.Context {
	return context.WithValue(ctx, callerKey{}, caller)
}

// Caller returns the name that was passed to [For], or "" if ctx is not marked.
func Caller(ctx context.Context) string {
	caller, _ := ctx.Value(callerKey{}).(string)
	return caller
}
