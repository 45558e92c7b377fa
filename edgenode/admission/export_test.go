package admission

import "time"

// ThreadCPUTime returns the CPU time that the calling thread has used.
var ThreadCPUTime = threadCPUTime

// ChargeElapsedTime makes c treat elapsed time as CPU time, so that tests on fake time can simulate work by sleeping.
func (c *Controller) ChargeElapsedTime() {
	start := time.Now()
	c.cpuTime = func() time.Duration { return time.Since(start) }
}

// Used returns the recent inspection time of the ticket's client.
func (t *Ticket) Used() time.Duration {
	t.controller.mu.Lock()
	defer t.controller.mu.Unlock()
	return t.client.used
}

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
