package admission

// Accounts returns the number of tenants and clients that c tracks.
func (c *Controller) Accounts() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := len(c.tenants)
	for _, tn := range c.tenants {
		n += len(tn.clients)
	}
	return n
}
