package passhash

// Enter takes a turn of c until leave is called.
func Enter(c *Checker) (leave func()) {
	c.slots <- struct{}{}
	return func() { <-c.slots }
}
