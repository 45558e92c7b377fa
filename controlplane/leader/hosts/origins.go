package hosts

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// ServiceWatcher watches Consul services.
type ServiceWatcher interface {
	// Watch calls got with the sorted healthy instances of a service whenever they may have changed, and with every
	// error, until ctx is canceled. The instances are not validated.
	Watch(ctx context.Context, s fleet.ConsulOrigin, got func([]fleet.Instance, error))
}

// OriginOptions configures an OriginLoop.
type OriginOptions struct {
	State    *state.Store
	Proposer leader.Proposer
	// Watcher is nil on a member without Consul. Instances are then left unchanged, and Degraded is called if any host
	// uses a service.
	Watcher ServiceWatcher
	// Degraded is called with the error that prevents services from being watched, or with nil when it clears.
	Degraded func(error)
	// BatchInterval is how long changes are collected for one command. The default is 250 ms.
	BatchInterval time.Duration
	Now           func() time.Time
}

const (
	// originHostsPerCommand keeps a command below command.MaxBytes.
	originHostsPerCommand = 64
	// originRecheckInterval is the time between passes without a watched change. It picks up changes to node addresses.
	originRecheckInterval = 30 * time.Second
)

// OriginLoop resolves origins that are Consul services and commits their instances. Nodes see only the addresses.
//
// Consul determines which instances are healthy, and the loop filters out those that a host may not use. If Consul is
// unavailable or has no healthy instance, the last known good instances are kept, because an empty result is more
// likely a mistake than a service without servers.
type OriginLoop struct {
	o OriginOptions

	mu sync.Mutex
	// results holds the latest result of each watched query.
	results map[string]serviceResult
	updated chan struct{}
}

// serviceResult is the latest state of a query. known is false until the first successful response.
type serviceResult struct {
	known     bool
	instances []fleet.Instance
	err       error
}

// NewOriginLoop returns an OriginLoop.
func NewOriginLoop(o OriginOptions) *OriginLoop {
	if o.BatchInterval == 0 {
		o.BatchInterval = 250 * time.Millisecond
	}
	return &OriginLoop{o: o, results: map[string]serviceResult{}, updated: make(chan struct{}, 1)}
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *OriginLoop) Run(ctx context.Context) error {
	l.mu.Lock()
	clear(l.results) // left over from an earlier term
	l.mu.Unlock()
	defer l.o.Degraded(nil) // only the leader reports this condition
	var watchers sync.WaitGroup
	defer watchers.Wait()
	ctx, end := context.WithCancel(ctx)
	defer end()
	watched := map[string]context.CancelFunc{}
	for {
		ws := l.o.State.Watch(state.Hosts, state.Tenants, state.Clusters)
		v := l.o.State.Read()
		l.syncWatches(ctx, &watchers, watched, serviceQueries(v))
		if err := l.commit(ctx, v); err != nil {
			return err
		}
		changed := make(chan struct{})
		wait, cancel := context.WithTimeout(ctx, originRecheckInterval)
		go func() { defer close(changed); _ = ws.WatchCtx(wait) }()
		select {
		case <-changed:
		case <-l.updated:
		}
		cancel()
		<-changed
		if !retry.Sleep(ctx, l.o.BatchInterval) {
			return nil
		}
	}
}

// serviceQueries returns the Consul queries that hosts use, keyed by their text.
func serviceQueries(v *state.View) map[string]fleet.ConsulOrigin {
	need := map[string]fleet.ConsulOrigin{}
	for _, h := range v.HostsWithServices() {
		for _, o := range h.Spec.Origins {
			if !o.IsConsul() {
				continue
			}
			if c, err := o.ParseConsul(); err == nil {
				need[c.Query()] = c
			}
		}
	}
	return need
}

// syncWatches starts and stops watches to match need.
func (l *OriginLoop) syncWatches(
	ctx context.Context, group *sync.WaitGroup, watched map[string]context.CancelFunc, need map[string]fleet.ConsulOrigin,
) {
	if l.o.Watcher == nil {
		var err error
		if len(need) > 0 {
			err = fleet.NewError(fleet.ErrUnavailable, "consul",
				"hosts use %d Consul services as origins, but the leader has no Consul configured and keeps the last "+
					"known instances: set consul.address as on the other members", len(need))
		}
		l.o.Degraded(err)
		return
	}
	for q, stop := range watched {
		if _, ok := need[q]; !ok {
			stop()
			delete(watched, q)
			l.mu.Lock()
			delete(l.results, q)
			l.mu.Unlock()
		}
	}
	for q, c := range need {
		if watched[q] != nil {
			continue
		}
		watchCtx, stop := context.WithCancel(ctx)
		watched[q] = stop
		group.Go(func() {
			l.o.Watcher.Watch(watchCtx, c, func(instances []fleet.Instance, err error) {
				if watchCtx.Err() == nil {
					l.storeResult(q, instances, err)
				}
			})
		})
	}
}

// storeResult records a query result and wakes the loop. An error keeps the previous instances.
func (l *OriginLoop) storeResult(q string, instances []fleet.Instance, err error) {
	l.mu.Lock()
	a := l.results[q]
	if a.err = err; err == nil {
		a.known, a.instances = true, instances
	}
	l.results[q] = a
	l.mu.Unlock()
	select {
	case l.updated <- struct{}{}:
	default:
	}
}

// commit proposes the resolutions that differ from the state.
func (l *OriginLoop) commit(ctx context.Context, v *state.View) error {
	hosts := v.HostsWithServices()
	for _, o := range v.AllOrigins() { // include hosts that no longer use a service
		if h, ok := v.Host(o.Host); ok && !slices.ContainsFunc(h.Spec.Origins, fleet.Origin.IsConsul) {
			hosts = append(hosts, h)
		}
	}
	if len(hosts) == 0 {
		return nil
	}
	var changed []fleet.HostOrigins
	r := l.newResolver(v)
	for _, h := range hosts {
		before, _ := v.HostOrigins(h.Name)
		if next := r.resolveHost(h, before); !sameOrigins(before, next) {
			changed = append(changed, next)
		}
	}
	for part := range slices.Chunk(changed, originHostsPerCommand) {
		if _, err := l.o.Proposer.Propose(ctx, leader.Header("origins", r.now),
			command.OriginsResolve{Hosts: part}); err != nil {
			return fmt.Errorf("resolve origins: %w", err)
		}
	}
	return nil
}

// maxInstanceText is the maximum stored length in bytes of a rejected instance and its reason. Consul data is
// untrusted.
const maxInstanceText = 256

// originResolver computes the resolved origins of hosts from the query results and one view of the state.
type originResolver struct {
	results   map[string]serviceResult
	allowed   map[fleet.TenantID][]netip.Prefix
	zone      fleet.HostName
	edgeAddrs []netip.Addr
	now       time.Time
}

func (l *OriginLoop) newResolver(v *state.View) originResolver {
	l.mu.Lock()
	defer l.mu.Unlock()
	c, _ := v.Cluster()
	r := originResolver{
		results: maps.Clone(l.results), allowed: map[fleet.TenantID][]netip.Prefix{}, zone: c.Zone, now: l.o.Now(),
	}
	for _, t := range v.Tenants() {
		r.allowed[t.ID] = t.Spec.AllowedOrigins
	}
	for _, n := range v.Nodes() {
		if n.Identity.RevokedAt.IsZero() {
			r.edgeAddrs = append(r.edgeAddrs, n.Spec.Addresses...)
		}
	}
	return r
}

// resolveHost resolves all Consul origins of h. The result has no services if h has none.
func (r originResolver) resolveHost(h fleet.Host, before fleet.HostOrigins) fleet.HostOrigins {
	next := fleet.HostOrigins{Host: h.Name, Tenant: h.Tenant}
	for _, o := range h.Spec.Origins {
		c, err := o.ParseConsul()
		if err != nil || slices.ContainsFunc(next.Services, func(s fleet.ResolvedOrigin) bool { return s.URL == o.URL }) {
			continue
		}
		i := slices.IndexFunc(before.Services, func(s fleet.ResolvedOrigin) bool { return s.URL == o.URL })
		var prev fleet.ResolvedOrigin
		if i >= 0 {
			prev = before.Services[i]
		}
		next.Services = append(next.Services, r.resolveService(h, o, c, prev))
	}
	return next
}

// resolveService resolves one Consul origin, given its previous resolution.
func (r originResolver) resolveService(
	h fleet.Host, o fleet.Origin, c fleet.ConsulOrigin, prev fleet.ResolvedOrigin,
) fleet.ResolvedOrigin {
	next := fleet.ResolvedOrigin{URL: o.URL}
	check := func(o fleet.Origin) error { return h.CheckInstance(o, r.zone, r.allowed[h.Tenant], r.edgeAddrs) }
	a := r.results[c.Query()]
	for _, i := range a.instances {
		server := i.Origin(c.Scheme)
		if err := check(server); err == nil {
			next.Instances = append(next.Instances, server)
		} else if len(next.Rejected) < fleet.MaxInstances {
			next.Rejected = append(next.Rejected, fleet.RejectedInstance{
				Instance: leader.Truncate(server.URL, maxInstanceText), Reason: leader.Truncate(err.Error(), maxInstanceText),
			})
		}
	}
	excess := max(0, len(next.Instances)-fleet.MaxInstances)
	next.Instances = next.Instances[:len(next.Instances)-excess]
	kept := len(next.Instances) == 0
	if kept { // keep the last known good instances that are still allowed
		for _, server := range prev.Instances {
			if check(server) == nil {
				next.Instances = append(next.Instances, server)
			}
		}
	}
	if !a.known {
		next.Rejected = prev.Rejected
	}
	next.Condition = r.condition(c, a, next, prev, kept, excess)
	return next
}

// condition returns the condition of a resolved service. kept is true if Consul returned no usable instance, so that
// next holds only previous instances. excess is the number of usable instances beyond fleet.MaxInstances.
func (r originResolver) condition(
	c fleet.ConsulOrigin, a serviceResult, next, prev fleet.ResolvedOrigin, kept bool, excess int,
) fleet.Condition {
	out := fleet.Condition{State: fleet.ConditionTrue, Since: r.now}
	switch {
	case !a.known && prev.URL != "" && (a.err == nil || len(next.Instances) > 0):
		return prev.Condition // no new information
	case kept && len(next.Instances) == 0:
		out.State, out.Reason = fleet.ConditionWaiting, fleet.ReasonOriginUnresolved
		out.Message = fmt.Sprintf("Consul has no healthy instance of %s", c.Query())
		out.Action = "register the service or fix its health checks; until then, nodes treat this host as unknown"
		switch {
		case len(next.Rejected) > 0:
			out.State, out.Reason, out.Message = fleet.ConditionFalse, fleet.ReasonOriginRejected,
				rejectionMessage(next.Rejected)
			out.Action = "fix the registration, or have an operator allow the range for this tenant"
		case a.err != nil:
			out.Message, out.Action = "Consul is unavailable, so the instances of "+c.Query()+" are not known yet",
				"no action is required; the vendor sees this in 'fleetctl cluster check'"
		case !a.known:
			out.Message = "querying Consul for " + c.Query()
		}
	case kept:
		out.State, out.Reason = fleet.ConditionFalse, fleet.ReasonOriginNoInstance
		out.Message = fmt.Sprintf("Consul has no healthy instance of %s; keeping the last %d", c.Query(), len(next.Instances))
		out.Action = "fix the service's health checks"
		if len(next.Rejected) > 0 {
			out.Reason, out.Message = fleet.ReasonOriginRejected, rejectionMessage(next.Rejected)+
				"; keeping the last known good instances"
		}
	case len(next.Rejected) > 0:
		out.State, out.Reason, out.Message = fleet.ConditionFalse, fleet.ReasonOriginRejected, rejectionMessage(next.Rejected)
		out.Action = "fix the registration, or have an operator allow the range for this tenant"
	case excess > 0:
		out.Message = fmt.Sprintf("%d more healthy instances are not used: a host has at most %d servers", excess,
			fleet.MaxInstances)
	}
	if out.State == prev.Condition.State && out.Reason == prev.Condition.Reason {
		out.Since = prev.Condition.Since
	}
	return out
}

func rejectionMessage(rejected []fleet.RejectedInstance) string {
	if len(rejected) == 1 {
		return "instance " + rejected[0].Instance + " is rejected: " + rejected[0].Reason
	}
	return fmt.Sprintf("%d instances are rejected, the first is %s: %s", len(rejected), rejected[0].Instance,
		rejected[0].Reason)
}

// sameOrigins reports whether two resolutions are equivalent, so that no write is needed. A host without services has
// no row.
func sameOrigins(a, b fleet.HostOrigins) bool {
	return slices.EqualFunc(a.Services, b.Services, func(x, y fleet.ResolvedOrigin) bool {
		return x.URL == y.URL && slices.Equal(x.Instances, y.Instances) && slices.Equal(x.Rejected, y.Rejected) &&
			x.Condition.State == y.Condition.State && x.Condition.Reason == y.Condition.Reason &&
			x.Condition.Message == y.Condition.Message
	})
}
