package power

import (
	"time"
)

// operationKey identifies an operation on a BMC.
type operationKey struct{ name, host, op string }

// preference records the Controller that succeeded last, and since when it has succeeded.
type preference struct {
	index         int
	at            time.Time
	requestedBoot Boot // the last requested override
}

// newOperationKey returns the key of an operation in chain.preferences. Reading and writing a boot
// override share a key.
func newOperationKey(bmc BMC, op string) operationKey {
	if op == "SetBoot" {
		op = "Boot"
	}
	return operationKey{bmc.Name, bmc.Host, op}
}

// controllerOrder lists the controllers for an operation: first the one that succeeded last, then
// the others.
func (c *chain) controllerOrder(bmc BMC, op string) []int {
	c.mu.Lock()
	defer c.mu.Unlock()

	all := make([]int, 0, len(c.controllers))
	first, ok := c.preferences[newOperationKey(bmc, op)]
	hasPreference := ok && time.Since(first.at) < preferenceTTL
	if hasPreference {
		all = append(all, first.index)
	}
	for i := range c.controllers {
		if !hasPreference || i != first.index {
			all = append(all, i)
		}
	}
	return all
}

// switchControllerOnBootRewrite starts with the next controller when the same override is written
// again soon.
func (c *chain) switchControllerOnBootRewrite(bmc BMC, b Boot) {
	c.mu.Lock()
	defer c.mu.Unlock()

	key := newOperationKey(bmc, "SetBoot")
	last := c.preferences[key]
	if last.requestedBoot == b && time.Since(last.at) < bootRewriteWindow {
		last.index = (last.index + 1) % len(c.controllers)
	}
	last.requestedBoot = b
	c.preferences[key] = last
}

// rememberWorkingController records which controller succeeded, with the time of its first success
// in a row, so that the preferred controller is tried again even if calls are frequent. For a boot
// override the time is that of the last write, so that the same controller reads the override back.
func (c *chain) rememberWorkingController(bmc BMC, op string, index int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	key := newOperationKey(bmc, op)
	now := time.Now()
	old, ok := c.preferences[key]
	isAlreadyPreferred := ok && old.index == index && now.Sub(old.at) < preferenceTTL
	if isAlreadyPreferred && op != "SetBoot" {
		return
	}

	for evicted := range c.preferences {
		if len(c.preferences) < maxPreferences {
			break
		}
		delete(c.preferences, evicted) // any entry: losing one only changes the order of attempts
	}
	c.preferences[key] = preference{index: index, at: now, requestedBoot: c.preferences[key].requestedBoot}
}
