package passhash

// AcquireSlot occupies a slot of c until release is called.
func AcquireSlot(c *Checker) (release func()) {
	c.slots <- struct{}{}
	return func() { <-c.slots }
}
