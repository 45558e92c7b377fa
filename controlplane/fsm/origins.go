package fsm

import (
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// checkServices validates the Consul origins of h and returns a copy of h without them.
func (p *processor) checkServices(h fleet.Host) (fleet.Host, error) {
	servers := h
	servers.Spec.Origins = nil
	queries := map[string]bool{}
	for _, o := range h.Spec.Origins {
		if !o.IsConsul() {
			servers.Spec.Origins = append(servers.Spec.Origins, o)
			continue
		}
		c, err := o.ParseConsul()
		if err != nil {
			return h, err
		}
		queries[c.Query()] = true
	}
	for _, other := range append(p.tx.HostsWithServices(), p.tx.Claims()...) {
		for _, o := range other.Spec.Origins {
			if c, err := o.ParseConsul(); err == nil && (other.Name != h.Name || other.Tenant != h.Tenant) {
				queries[c.Query()] = true
			}
		}
	}
	if n := len(queries); n > fleet.MaxConsulServices {
		return h, fleet.NewError(fleet.ErrTooLarge, "origin", "hosts would use %d different Consul services; the limit is %d: use server addresses, or a service that is already in use", n, fleet.MaxConsulServices)
	}
	return servers, nil
}

// originsResolve stores a batch of resolved origins. It skips entries that have become invalid because the host changed
// after the leader resolved them.
func (p *processor) originsResolve(b *command.OriginsResolve) error {
	cluster, _ := p.tx.Cluster()
	edgeAddrs := p.edgeAddresses()
	for _, next := range b.Hosts {
		h, ok := p.tx.Host(next.Host)
		tenant, known := p.tx.Tenant(h.Tenant)
		if !ok || !known || h.Deleting() || h.Tenant != next.Tenant || !isValidResolution(h, next, func(o fleet.Origin) bool {
			return h.CheckInstance(o, cluster.Zone, tenant.Spec.AllowedOrigins, edgeAddrs) == nil
		}) {
			continue
		}
		before, exists := p.tx.HostOrigins(next.Host)
		if len(next.Services) == 0 {
			p.tx.DeleteOrigins(next.Host)
			if exists {
				if err := p.audit(b, "origins/"+string(next.Host), next.Tenant, before, nil); err != nil {
					return err
				}
			}
			continue
		}
		p.tx.PutOrigins(next)
		if err := p.audit(b, "origins/"+string(next.Host), next.Tenant, orNil(before, exists), next); err != nil {
			return err
		}
	}
	return nil
}

// maxRejectedInstances is the maximum number of rejected instances that are stored per service.
const maxRejectedInstances = fleet.MaxInstances

// isValidResolution reports whether next contains only services of h and instances that are allowed.
func isValidResolution(h fleet.Host, next fleet.HostOrigins, allowed func(fleet.Origin) bool) bool {
	if len(next.Services) > len(h.Spec.Origins) {
		return false
	}
	for _, r := range next.Services {
		configured := slices.ContainsFunc(h.Spec.Origins, func(o fleet.Origin) bool { return o.URL == r.URL }) && fleet.Origin{URL: r.URL}.IsConsul()
		if !configured || len(r.Instances) > fleet.MaxInstances || len(r.Rejected) > maxRejectedInstances {
			return false
		}
		for _, i := range r.Instances {
			if i.IsConsul() || !allowed(i) {
				return false
			}
		}
	}
	return true
}
