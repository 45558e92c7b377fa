package admission

// quotaBytes is the memory that a client's other requests must hold for a failure to count as ErrOverQuota.
const quotaBytes = 1 << 20

// Reserve reserves n bytes, evicting tickets of heavier clients if necessary. It never waits. It returns an error that
// wraps ErrOverloaded if the ticket's own client is the heaviest, or if the ticket was evicted.
func (t *Ticket) Reserve(n int) error {
	t.controller.mu.Lock()
	defer t.controller.mu.Unlock()
	return t.reserve(n)
}

// Release returns n reserved bytes.
func (t *Ticket) Release(n int) {
	t.controller.mu.Lock()
	defer t.controller.mu.Unlock()
	t.release(n)
}

// Evicted returns a channel that is closed when the ticket's memory is given to a lighter client. The owner must then
// drop its buffers. Reserve and Run fail from then on.
func (t *Ticket) Evicted() <-chan struct{} { return t.evicted }

// Err returns an error if the ticket was evicted or closed, and nil otherwise.
func (t *Ticket) Err() error {
	t.controller.mu.Lock()
	defer t.controller.mu.Unlock()
	return t.err
}

func (t *Ticket) reserve(n int) error {
	if t.err != nil {
		return t.err
	}
	c := t.controller
	t.account(n)
	for c.reserved > c.options.MemoryBytes {
		heaviest := c.heaviest(t.client)
		if heaviest == t.client {
			t.account(-n)
			return t.memoryError()
		}
		heaviest.largestTicket().evict()
	}
	return nil
}

// release returns at most the bytes that t still holds, because an eviction may already have released them.
func (t *Ticket) release(n int) { t.account(-min(n, t.reserved)) }

func (t *Ticket) account(n int) {
	t.reserved += n
	t.client.reserved += n
	t.client.tenant.reserved += n
	t.controller.reserved += n
}

func (t *Ticket) evict() {
	t.err = t.memoryError()
	t.account(-t.reserved)
	close(t.evicted)
}

func (t *Ticket) memoryError() error {
	if t.client.reserved-t.reserved >= quotaBytes {
		return ErrOverQuota
	}
	return ErrOverloaded
}

// heaviest returns the client with the most memory in the tenant with the most memory. Ties select the requester and
// its tenant, so that they cannot evict an equal.
func (c *Controller) heaviest(requester *client) *client {
	top := requester.tenant
	for _, tn := range c.tenants {
		if tn.reserved > top.reserved {
			top = tn
		}
	}
	var heaviest *client
	if top == requester.tenant {
		heaviest = requester
	}
	for _, cl := range top.clients {
		if heaviest == nil || cl.reserved > heaviest.reserved {
			heaviest = cl
		}
	}
	return heaviest
}

func (cl *client) largestTicket() *Ticket {
	var largest *Ticket
	for t := range cl.tickets {
		if largest == nil || t.reserved > largest.reserved {
			largest = t
		}
	}
	return largest
}
