package discovery

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/edgefleet/edgefleet/fleet"
)

// SeedConsul is the retry_join entry that expands to the members registered in Consul.
const SeedConsul = "consul"

// Seeds tracks the API addresses that retry_join expands to on a running member.
type Seeds struct {
	// Entries are API addresses (host:port) or SeedConsul.
	Entries []string

	mu sync.Mutex
	// registered are the API addresses registered in Consul.
	registered []string
}

// Watch follows the members registered as service until ctx is done.
func (s *Seeds) Watch(ctx context.Context, c *Consul, service string) {
	c.WatchMembers(ctx, service, func(addrs []string) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.registered = addrs
	})
}

// Addresses returns the current expansion of the entries.
func (s *Seeds) Addresses() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []string
	for _, entry := range s.Entries {
		if entry == SeedConsul {
			out = append(out, s.registered...)
		} else {
			out = append(out, entry)
		}
	}
	return out
}

// LookupSeeds resolves the retry_join entries once, without the address self. It connects to Consul only if an entry
// requires it. It may return addresses together with a lookup error.
func LookupSeeds(ctx context.Context, entries []string, o Options, service, self string) (addrs []string, err error) {
	for _, entry := range entries {
		if entry != SeedConsul {
			addrs = append(addrs, entry)
			continue
		}
		consul, openErr := Open(o) //nolint:contextcheck // Open only registers metrics
		if openErr != nil {
			return addrs, openErr
		}
		found, findErr := consul.Members(ctx, service)
		switch {
		case findErr != nil:
			err = fmt.Errorf("look up members in Consul at %s: %w", o.Address, findErr)
		case len(found) == 0:
			err = fleet.NewError(fleet.ErrNotFound, "retry_join",
				"no members are registered in Consul at %s (service %s)", o.Address, service)
		}
		addrs = append(addrs, found...)
	}
	var others []string
	for _, a := range addrs {
		if a != self && !slices.Contains(others, a) {
			others = append(others, a)
		}
	}
	return others, err
}
