package discovery

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

const (
	// waitTime is the maximum duration of a blocking query.
	waitTime = 55 * time.Second
	// minQueryInterval is the minimum time between the queries of a watch. A response without an index cannot be used
	// to block, so it is followed by noIndexDelay.
	minQueryInterval = 100 * time.Millisecond
	noIndexDelay     = 5 * time.Second
	// maxEntries limits the entries used from one response.
	maxEntries = 4096
)

// Watch calls update with the sorted, deduplicated healthy instances of a service whenever they may have changed, and
// with the error after each failure, until ctx is done.
func (c *Consul) Watch(ctx context.Context, s fleet.ConsulOrigin, update func([]fleet.Instance, error)) {
	c.watch(ctx, opOrigins, func(q *api.QueryOptions) (*api.QueryMeta, error) {
		if s.Datacenter != "" {
			q.Datacenter = s.Datacenter
		}
		entries, meta, err := c.api.Health().ServiceMultipleTags(s.Service, s.Tags, true, q)
		if err == nil {
			update(instances(entries), nil)
		}
		return meta, err
	}, func(err error) { update(nil, err) })
}

// WatchMembers calls update with the API addresses of the members registered as service, healthy members first, until
// ctx is done.
func (c *Consul) WatchMembers(ctx context.Context, service string, update func([]string)) {
	c.watch(ctx, opMembers, func(q *api.QueryOptions) (*api.QueryMeta, error) {
		entries, meta, err := c.api.Health().Service(service, "", false, q)
		if err == nil {
			update(addresses(entries))
		}
		return meta, err
	}, func(error) {})
}

// Members returns the API addresses of the members registered as service.
func (c *Consul) Members(ctx context.Context, service string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	entries, _, err := c.api.Health().Service(service, "", false, (&api.QueryOptions{}).WithContext(ctx))
	if err != nil {
		return nil, c.translateError(err)
	}
	return addresses(entries), nil
}

// watch repeats a blocking query until ctx is done.
func (c *Consul) watch(
	ctx context.Context, op string, query func(*api.QueryOptions) (*api.QueryMeta, error), failed func(error),
) {
	var index uint64
	backoff := c.newBackoff()
	for ctx.Err() == nil {
		queryCtx, cancel := context.WithTimeout(ctx, waitTime+waitTime/8+callTimeout) // Consul adds up to 1/16 of jitter
		meta, err := query((&api.QueryOptions{WaitIndex: index, WaitTime: waitTime}).WithContext(queryCtx))
		cancel()
		if err == nil && meta == nil {
			err = errors.New("response has no query metadata")
		}
		pause := minQueryInterval
		switch {
		case err != nil:
			err = c.translateError(err)
			if ctx.Err() == nil {
				failed(err)
			}
			index = 0 // Consul may have been restored from a backup
			pause = retry.Jitter(backoff.Next(), 0.5, 1)
		case meta.LastIndex == 0:
			index, pause = 0, noIndexDelay
		case meta.LastIndex < index: // the index went backward, so reset it
			index = 0
		default:
			index = meta.LastIndex
		}
		if err == nil {
			backoff.Reset()
		}
		c.report(ctx, op, err)
		retry.Sleep(ctx, pause)
	}
}

// instances converts untrusted service entries to sorted, unique instances.
func instances(entries []*api.ServiceEntry) []fleet.Instance {
	var out []fleet.Instance
	for _, e := range entries[:min(len(entries), maxEntries)] {
		if e == nil || e.Service == nil {
			continue
		}
		i := fleet.Instance{Address: e.Service.Address, Port: e.Service.Port}
		if i.Address == "" && e.Node != nil {
			i.Address = e.Node.Address
		}
		out = append(out, i)
	}
	slices.SortFunc(out, func(a, b fleet.Instance) int {
		return cmp.Or(cmp.Compare(a.Address, b.Address), cmp.Compare(a.Port, b.Port))
	})
	return slices.Compact(out)
}

func addresses(entries []*api.ServiceEntry) []string {
	var passing, others []string
	for _, e := range entries[:min(len(entries), maxEntries)] {
		if e == nil || e.Service == nil || e.Service.Port <= 0 || e.Service.Port > 65535 {
			continue
		}
		host := e.Service.Address
		if host == "" && e.Node != nil {
			host = e.Node.Address
		}
		if host == "" || len(host) > 253 {
			continue
		}
		addr := net.JoinHostPort(host, strconv.Itoa(e.Service.Port))
		if healthy(e.Checks) {
			passing = append(passing, addr)
		} else {
			others = append(others, addr)
		}
	}
	slices.Sort(passing)
	slices.Sort(others)
	all := append(slices.Compact(passing), slices.Compact(others)...)
	return all[:min(len(all), maxMembers)]
}

func healthy(checks api.HealthChecks) bool {
	return !slices.ContainsFunc(checks, func(c *api.HealthCheck) bool { return c == nil || c.Status != api.HealthPassing })
}

// maxMembers limits the number of member addresses returned.
const maxMembers = 32
