package machine

import (
	"sync"
	"sync/atomic"
)

// IdentityCache lets the planning of one node inspect each machine once. The zero value is ready to
// use, and a nil cache stores nothing.
type IdentityCache struct {
	byNode   sync.Map
	isClosed atomic.Bool
}

// Close makes all later calls of [Machine.Inspect] ask the machine.
func (c *IdentityCache) Close() { c.isClosed.Store(true) }

// readOnce does not store errors.
func (c *IdentityCache) readOnce(node string, read func() (Identity, error)) (Identity, error) {
	if c == nil || c.isClosed.Load() {
		return read()
	}
	if known, ok := c.byNode.Load(node); ok {
		return known.(Identity), nil
	}

	id, err := read()
	if err == nil {
		c.byNode.Store(node, id)
	}
	return id, err
}
