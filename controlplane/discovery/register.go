package discovery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// Metadata keys set on every registration.
const (
	metaCluster = "edgefleet_cluster"
	// metaMember is the member that created the registration.
	metaMember = "edgefleet_member"
	// metaObject is the registered member or node.
	metaObject = "edgefleet_object"
)

// Status is the Consul health status of a service.
type Status string

// Status values.
const (
	Passing  Status = api.HealthPassing
	Warning  Status = api.HealthWarning
	Critical Status = api.HealthCritical
)

// Service is the Consul registration of a member or node.
type Service struct {
	// Name is the service name, and Object is the member or node ID.
	Name, Object string
	// Address is an IP address or DNS name. Tagged contains additional addresses by Consul tag (lan_ipv4, lan_ipv6).
	Address string
	Tagged  map[string]string
	Port    int
	Tags    []string
	Meta    map[string]string
	// Status and Output are the result of the health check.
	Status Status
	Output string
	// Maintenance, if set, puts the service in maintenance mode with this reason.
	Maintenance string
	// Shared services are registered by the leader. Other services are registered by the member that they describe.
	Shared bool
}

// Inventory is the desired set of registrations.
type Inventory struct {
	// Services contains this member and all nodes, regardless of which member registers them.
	Services []Service
	// Objects lists the existing members or nodes by service name. Other registrations are removed.
	Objects map[string][]string
	// IsLeader is set if this member is the leader, and HasOtherLeader if another member is.
	IsLeader, HasOtherLeader bool
}

// RegistrarOptions configures a Registrar.
type RegistrarOptions struct {
	Cluster fleet.ClusterID
	Member  fleet.MemberID
	// TTL is how long a check retains its status without an update. The default is 30s.
	TTL time.Duration
	// DeregisterAfter is how long Consul retains a critical service, at least 1m. The default is 1h.
	DeregisterAfter time.Duration
	// Step is the maximum time between reconciliations. The default is 1s.
	Step time.Duration
	// Inventory is called for each reconciliation. It must not block.
	Inventory func() Inventory
	// Changed blocks until the inventory may have changed or ctx ends.
	Changed func(ctx context.Context)
	Now     func() time.Time
}

// Registrar registers this member with the Consul agent and, on the leader, all edge nodes.
//
// After a leader change, the new leader registers the nodes at its agent. The old leader removes its registrations only
// after it sees the new ones, so no node is ever missing. If members share an agent, the registrations are overwritten
// in place.
type Registrar struct {
	c *Consul
	o RegistrarOptions
	// known contains this member's registrations by service ID. It is owned by Run and then by Stop.
	known map[string]*registration
	// rejected contains the operations that Consul rejected. They do not block others and are retried after a TTL.
	rejected map[string]rejection
	// swept is the time of the last sweep for orphaned registrations.
	swept time.Time
	count atomic.Int64
}

// registration is a service as last sent to the agent.
type registration struct {
	service   Service
	updatedAt time.Time
	// adopted marks a registration found at the agent, which must be re-registered before its check is updated.
	adopted bool
}

// rejection is a permanent error from Consul.
type rejection struct {
	service Service
	at      time.Time
	err     error
}

// NewRegistrar returns a Registrar.
func NewRegistrar(c *Consul, o RegistrarOptions) *Registrar {
	if o.TTL == 0 {
		o.TTL = 30 * time.Second
	}
	if o.DeregisterAfter == 0 {
		o.DeregisterAfter = time.Hour
	}
	if o.Step == 0 {
		o.Step = time.Second
	}
	return &Registrar{c: c, o: o, known: map[string]*registration{}, rejected: map[string]rejection{}}
}

// Registered returns the number of services that this member maintains.
func (r *Registrar) Registered() int { return int(r.count.Load()) }

func (r *Registrar) id(s Service) string {
	return fmt.Sprintf("%s-%s-%s", s.Name, r.o.Cluster, s.Object)
}

// Run reconciles the registrations with the inventory until ctx is done.
func (r *Registrar) Run(ctx context.Context) error {
	backoff := r.c.newBackoff()
	for ctx.Err() == nil {
		err := r.c.translateError(r.reconcile(ctx))
		if err == nil {
			r.c.report(ctx, opRegister, r.rejectionError())
		} else {
			r.c.report(ctx, opRegister, err)
			pause := retry.Jitter(backoff.Next(), 0.5, 1)
			retry.Sleep(ctx, min(pause, r.o.TTL/3)) // refresh the working checks before they expire
			r.swept = time.Time{}                   // Consul may have lost its state
			continue
		}
		backoff.Reset()
		wait, cancel := context.WithTimeout(ctx, r.o.Step)
		r.o.Changed(wait)
		cancel()
		retry.Sleep(ctx, minQueryInterval)
	}
	return nil
}

// reconcile updates the agent to match the inventory.
func (r *Registrar) reconcile(ctx context.Context) error {
	in := r.o.Inventory()
	wanted := map[string]bool{}
	for _, s := range in.Services {
		if s.Shared && !in.IsLeader && (in.HasOtherLeader || r.known[r.id(s)] == nil) {
			continue // the leader registers the nodes; while there is none, the previous leader refreshes them
		}
		wanted[r.id(s)] = true
		if err := r.try("register", s, func() error { return r.sync(ctx, s) }); err != nil {
			return err
		}
	}
	if r.o.Now().Sub(r.swept) > r.o.TTL {
		if err := r.sweep(ctx, in); err != nil {
			return fmt.Errorf("sweep registrations: %w", err)
		}
		r.swept = r.o.Now()
	}
	for _, id := range slices.Sorted(maps.Keys(r.known)) {
		s := r.known[id].service
		if wanted[id] || s.Shared && !in.IsLeader && slices.Contains(in.Objects[s.Name], s.Object) {
			continue
		}
		if err := r.try("deregister", s, func() error { return r.deregister(ctx, id) }); err != nil {
			return err
		}
	}
	r.count.Store(int64(len(r.known)))
	if in.HasOtherLeader {
		return r.handOver(ctx)
	}
	return nil
}

// try runs an operation on a service. A 4xx rejection is recorded instead of returned.
func (r *Registrar) try(verb string, s Service, do func() error) error {
	key, now := verb+" "+r.id(s), r.o.Now()
	if prev, ok := r.rejected[key]; ok && now.Sub(prev.at) < r.o.TTL && sameDefinition(prev.service, s) {
		return nil
	}
	err := do()
	if status, isStatus := errors.AsType[api.StatusError](err); isStatus && status.Code/100 == 4 && status.Code != 429 {
		r.rejected[key] = rejection{s, now, fmt.Errorf("%s %s: %w", verb, s.Object, r.c.translateError(err))}
		return nil
	}
	delete(r.rejected, key)
	if err != nil {
		return fmt.Errorf("%s %s: %w", verb, s.Object, err)
	}
	return nil
}

// rejectionError returns the first recorded rejection and the number of others.
func (r *Registrar) rejectionError() error {
	// Forget the rejections of operations that are no longer attempted.
	maps.DeleteFunc(r.rejected, func(_ string, prev rejection) bool { return r.o.Now().Sub(prev.at) > 2*r.o.TTL })
	keys := slices.Sorted(maps.Keys(r.rejected))
	switch len(keys) {
	case 0:
		return nil
	case 1:
		return r.rejected[keys[0]].err
	}
	return fmt.Errorf("%w (and %d more)", r.rejected[keys[0]].err, len(keys)-1)
}

// sync registers a service or updates its health check.
func (r *Registrar) sync(ctx context.Context, s Service) error {
	id, now := r.id(s), r.o.Now()
	k := r.known[id]
	if k == nil || k.adopted || !sameDefinition(k.service, s) {
		return r.register(ctx, id, s)
	}
	if k.service.Maintenance != s.Maintenance {
		if err := r.setMaintenance(ctx, id, s.Maintenance); err != nil {
			return r.register(ctx, id, s)
		}
		k.service.Maintenance = s.Maintenance
	}
	if k.service.Status == s.Status && k.service.Output == s.Output && now.Sub(k.updatedAt) < r.o.TTL/3 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := r.c.api.Agent().UpdateTTLOpts(checkID(id), s.Output, string(s.Status), (&api.QueryOptions{}).WithContext(ctx))
	if _, isStatus := errors.AsType[api.StatusError](err); isStatus {
		return r.register(ctx, id, s) // the agent has lost the registration
	}
	if err != nil {
		return err
	}
	k.service, k.updatedAt = s, now
	return nil
}

func checkID(id string) string { return "service:" + id }

// sameDefinition reports whether two services are equal apart from their health.
func sameDefinition(a, b Service) bool {
	a.Status, a.Output, a.Maintenance = b.Status, b.Output, b.Maintenance
	return reflect.DeepEqual(a, b)
}

func (r *Registrar) register(ctx context.Context, id string, s Service) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	meta := map[string]string{metaCluster: string(r.o.Cluster), metaMember: string(r.o.Member), metaObject: s.Object}
	maps.Copy(meta, s.Meta)
	tagged := map[string]api.ServiceAddress{}
	for tag, addr := range s.Tagged {
		tagged[tag] = api.ServiceAddress{Address: addr, Port: s.Port}
	}
	err := r.c.api.Agent().ServiceRegisterOpts(&api.AgentServiceRegistration{
		ID: id, Name: s.Name, Address: s.Address, TaggedAddresses: tagged, Port: s.Port, Tags: s.Tags, Meta: meta,
		Check: &api.AgentServiceCheck{
			CheckID: checkID(id), Name: "Health of " + s.Object, Notes: "Reported by the Edgefleet control plane",
			TTL: r.o.TTL.String(), Status: string(s.Status),
			DeregisterCriticalServiceAfter: r.o.DeregisterAfter.String(),
		},
	}, api.ServiceRegisterOpts{}.WithContext(ctx))
	if err != nil {
		return err
	}
	// Registration sets the status but not the output.
	if err := r.c.api.Agent().UpdateTTLOpts(checkID(id), s.Output, string(s.Status),
		(&api.QueryOptions{}).WithContext(ctx)); err != nil {
		return err
	}
	if err := r.setMaintenance(ctx, id, s.Maintenance); err != nil {
		return err
	}
	r.known[id] = &registration{service: s, updatedAt: r.o.Now()}
	return nil
}

func (r *Registrar) setMaintenance(ctx context.Context, id, reason string) error {
	q := (&api.QueryOptions{}).WithContext(ctx)
	if reason == "" {
		return r.c.api.Agent().DisableServiceMaintenanceOpts(id, q)
	}
	return r.c.api.Agent().EnableServiceMaintenanceOpts(id, reason, q)
}

// deregister removes a service. An unknown service is not an error.
func (r *Registrar) deregister(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := r.c.api.Agent().ServiceDeregisterOpts(id, (&api.QueryOptions{}).WithContext(ctx))
	if status, isStatus := errors.AsType[api.StatusError](err); isStatus && status.Code != 403 {
		err = nil
	}
	if err == nil {
		delete(r.known, id)
	}
	return err
}
