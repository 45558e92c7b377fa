package discovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// handoverPollInterval is how often a stopping member checks whether the new leader has registered the nodes.
const handoverPollInterval = 200 * time.Millisecond

// handOver releases the node registrations that this member created as the leader and that the new leader has taken
// over.
func (r *Registrar) handOver(ctx context.Context) error {
	names := map[string]bool{}
	for _, k := range r.known {
		if k.service.Shared {
			names[k.service.Name] = true
		}
	}
	for name := range names {
		taken, here, err := r.takenOver(ctx, name)
		if err != nil {
			return fmt.Errorf("hand over %s: %w", name, err)
		}
		for id, k := range r.known {
			switch {
			case !k.service.Shared || k.service.Name != name:
			case here[id]:
				delete(r.known, id) // the leader took over this registration at the same agent
			case taken[k.service.Object]:
				if err := r.deregister(ctx, id); err != nil {
					return fmt.Errorf("deregister %s: %w", k.service.Object, err)
				}
			}
		}
	}
	return nil
}

// takenOver returns the registrations that another member has taken over. elsewhere holds the members or nodes that it
// has also registered at a different agent. here holds the service IDs that it has overwritten at this member's agent.
func (r *Registrar) takenOver(ctx context.Context, name string) (elsewhere, here map[string]bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	entries, _, err := r.c.api.Health().Service(name, "", false, (&api.QueryOptions{}).WithContext(ctx))
	if err != nil {
		return nil, nil, err
	}
	elsewhere, here = map[string]bool{}, map[string]bool{}
	owned := map[string]bool{}
	for _, e := range entries {
		if r.belongsToCluster(e) && e.Service.Meta[metaMember] == string(r.o.Member) {
			owned[e.Service.ID] = true
		}
	}
	for _, e := range entries {
		if !r.belongsToCluster(e) || e.Service.Meta[metaMember] == string(r.o.Member) {
			continue
		}
		if owned[e.Service.ID] {
			elsewhere[e.Service.Meta[metaObject]] = true
		} else {
			here[e.Service.ID] = true
		}
	}
	return elsewhere, here, nil
}

// belongsToCluster reports whether an entry was registered by this cluster.
func (r *Registrar) belongsToCluster(e *api.ServiceEntry) bool {
	return e != nil && e.Service != nil && e.Node != nil && e.Service.Meta[metaCluster] == string(r.o.Cluster)
}

// sweep handles orphaned registrations. It adopts those left by an earlier run of this member. On the leader, it also
// deregisters members and nodes that no longer exist in the cluster.
func (r *Registrar) sweep(ctx context.Context, in Inventory) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	local, err := r.c.api.Agent().ServicesWithFilterOpts("Meta."+metaCluster+" == "+strconv.Quote(string(r.o.Cluster)),
		(&api.QueryOptions{}).WithContext(ctx))
	if err != nil {
		return err
	}
	shared := map[string]bool{}
	for _, s := range in.Services {
		shared[s.Name] = shared[s.Name] || s.Shared
	}
	for id, s := range local {
		if s == nil || r.known[id] != nil {
			continue
		}
		deleted := !slices.Contains(in.Objects[s.Service], s.Meta[metaObject])
		switch {
		case s.Meta[metaMember] == string(r.o.Member):
			object := s.Meta[metaObject]
			r.known[id] = &registration{
				adopted: true, service: Service{Name: s.Service, Object: object, Shared: object != string(r.o.Member)},
			}
		case in.IsLeader && deleted:
			if err := r.deregister(ctx, id); err != nil {
				return fmt.Errorf("deregister %s: %w", id, err)
			}
		}
	}
	if !in.IsLeader {
		return nil
	}
	return r.sweepCatalog(ctx, in, local)
}

// sweepCatalog removes the unhealthy registrations of deleted members and nodes at other agents, because a dead agent
// would never remove them. A live agent adds its entry back to the catalog until the entry expires, which is harmless.
func (r *Registrar) sweepCatalog(ctx context.Context, in Inventory, here map[string]*api.AgentService) error {
	for name, objects := range in.Objects {
		entries, _, err := r.c.api.Health().Service(name, "", false, (&api.QueryOptions{}).WithContext(ctx))
		if err != nil {
			return err
		}
		for _, e := range entries {
			if !r.belongsToCluster(e) || slices.Contains(objects, e.Service.Meta[metaObject]) ||
				here[e.Service.ID] != nil || healthy(e.Checks) {
				continue
			}
			_, err := r.c.api.Catalog().Deregister(&api.CatalogDeregistration{Node: e.Node.Node, ServiceID: e.Service.ID},
				(&api.WriteOptions{}).WithContext(ctx))
			if err != nil {
				return fmt.Errorf("deregister %s of Consul node %s: %w", e.Service.ID, e.Node.Node, err)
			}
		}
	}
	return nil
}

// Stop deregisters this member and must be called after Run returns. If hasPeers is set, it waits for another member to
// take over the node registrations, at most until ctx ends. Without a takeover, they turn critical when their TTL
// expires.
func (r *Registrar) Stop(ctx context.Context, hasPeers bool) error {
	var errs []error
	shared := false
	for id, k := range r.known {
		if k.service.Shared {
			shared = true
			continue
		}
		errs = append(errs, r.deregister(ctx, id))
	}
	if errors.Join(errs...) != nil || !shared || !hasPeers {
		return r.c.translateError(errors.Join(errs...))
	}
	for {
		err := r.handOver(ctx)
		remaining := 0
		for _, k := range r.known {
			if k.service.Shared {
				remaining++
			}
		}
		if err != nil || remaining == 0 {
			return r.c.translateError(err)
		}
		if retry.Sleep(ctx, handoverPollInterval); ctx.Err() != nil {
			return nil // no takeover, so the registrations expire
		}
	}
}
