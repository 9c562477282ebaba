package power

// PreferenceCount returns how many pairs of BMC and operation a Chain remembers.
func PreferenceCount(c *Chain) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.preferences)
}
