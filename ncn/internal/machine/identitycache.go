package machine

import (
	"sync/atomic"

	"github.com/ncnkit/lifecycle/internal/jobscope"
)

// IdentityCache lets the planning of one node inspect each machine once. The zero value is ready to
// use, and a nil cache stores nothing.
type IdentityCache struct {
	byNode   jobscope.Cache
	isClosed atomic.Bool
}

// Close makes all later calls of [Machine.Inspect] ask the machine.
func (c *IdentityCache) Close() { c.isClosed.Store(true) }

// readOnce does not store errors.
func (c *IdentityCache) readOnce(node string, read func() (Identity, error)) (Identity, error) {
	if c == nil || c.isClosed.Load() {
		return read()
	}
	known := c.byNode.Value[atomic.Pointer[Identity]](node)
	if id := known.Load(); id != nil {
		return *id, nil
	}

	id, err := read()
	if err == nil {
		known.Store(&id)
	}
	return id, err
}
