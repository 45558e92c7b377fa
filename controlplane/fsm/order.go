package fsm

import (
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// maxURL is the maximum length of a stored URL from a CA.
const maxURL = 1024

// orderProgress checkpoints an order. It is not audited: the audit log records only the creation, failures and
// completion of an order.
func (p *processor) orderProgress(b *command.OrderProgress) (any, error) {
	o, ok := p.tx.Order(b.ID)
	if !ok || o.State != fleet.OrderQueued {
		return nil, fleet.NewError(fleet.ErrConflict, "order", "order %s is not in progress", b.ID)
	}
	if len(b.URL) > maxURL {
		return nil, fleet.NewError(fleet.ErrTooLarge, "url", "order URL has %d bytes; the limit is %d", len(b.URL), maxURL)
	}
	if b.CA != "" {
		if o.CA = b.CA; b.Submitted && b.URL == "" {
			if err := p.countOrder(b.CA); err != nil {
				return nil, err
			}
		}
	}
	o.Submitted, o.URL, o.Meta = b.Submitted, b.URL, p.meta(o.Meta)
	p.tx.PutOrder(o)
	return o.Order, nil
}

func (p *processor) renewalPlan(b *command.RenewalPlan) (any, error) {
	c, ok := p.tx.Certificate(b.Host)
	if !ok || c.Generation != b.Generation {
		return nil, fleet.NewError(fleet.ErrStale, "certificate", "host %s does not have certificate generation %d", b.Host, b.Generation)
	}
	if b.Renewal.At.IsZero() || len(b.Renewal.Explanation) > maxURL {
		return nil, fleet.Invalid("renewal", "a renewal of %s needs a time and an explanation of at most %d bytes", b.Host, maxURL)
	}
	c.Renewal = b.Renewal
	p.tx.PutCertificate(c)
	return c.Certificate, nil
}
