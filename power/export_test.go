package power

// PreferenceCount returns how many pairs of BMC and operation a Fallback remembers.
func PreferenceCount(ctl Controller) int {
	c := ctl.(*chain)
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.preferences)
}
