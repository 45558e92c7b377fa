package origins

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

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
	r := originResolver{results: maps.Clone(l.results), allowed: map[fleet.TenantID][]netip.Prefix{}, zone: c.Zone, now: l.o.Now()}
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
func (r originResolver) resolveService(h fleet.Host, o fleet.Origin, c fleet.ConsulOrigin, prev fleet.ResolvedOrigin) fleet.ResolvedOrigin {
	next := fleet.ResolvedOrigin{URL: o.URL}
	check := func(o fleet.Origin) error { return h.CheckInstance(o, r.zone, r.allowed[h.Tenant], r.edgeAddrs) }
	a := r.results[c.Query()]
	for _, i := range a.instances {
		server := i.Origin(c.Scheme)
		if err := check(server); err == nil {
			next.Instances = append(next.Instances, server)
		} else if len(next.Rejected) < fleet.MaxInstances {
			next.Rejected = append(next.Rejected, fleet.RejectedInstance{Instance: truncateInstanceText(server.URL), Reason: truncateInstanceText(err.Error())})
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

// condition returns the condition of a resolved service.
func (r originResolver) condition(c fleet.ConsulOrigin, a serviceResult, next, prev fleet.ResolvedOrigin, kept bool, excess int) fleet.Condition {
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
			out.State, out.Reason, out.Message = fleet.ConditionFalse, fleet.ReasonOriginRejected, rejectionMessage(next.Rejected)
			out.Action = "fix the registration, or have an operator allow the range for this tenant"
		case a.err != nil:
			out.Message, out.Action = "Consul is unavailable, so the instances of "+c.Query()+" are not known yet", "no action is required; the vendor sees this in 'fleetctl cluster check'"
		case !a.known:
			out.Message = "querying Consul for " + c.Query()
		}
	case kept:
		out.State, out.Reason = fleet.ConditionFalse, fleet.ReasonOriginNoInstance
		out.Message = fmt.Sprintf("Consul has no healthy instance of %s; keeping the last %d", c.Query(), len(next.Instances))
		out.Action = "fix the service's health checks"
		if len(next.Rejected) > 0 {
			out.Reason, out.Message = fleet.ReasonOriginRejected, rejectionMessage(next.Rejected)+"; keeping the last known good instances"
		}
	case len(next.Rejected) > 0:
		out.State, out.Reason, out.Message = fleet.ConditionFalse, fleet.ReasonOriginRejected, rejectionMessage(next.Rejected)
		out.Action = "fix the registration, or have an operator allow the range for this tenant"
	case excess > 0:
		out.Message = fmt.Sprintf("%d more healthy instances are not used: a host has at most %d servers", excess, fleet.MaxInstances)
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
	return fmt.Sprintf("%d instances are rejected, the first is %s: %s", len(rejected), rejected[0].Instance, rejected[0].Reason)
}

func truncateInstanceText(s string) string {
	return strings.ToValidUTF8(s[:min(len(s), maxInstanceText)], "")
}

// sameOrigins reports whether two resolutions are equivalent, so that no write is needed. A host without services has
// no row.
func sameOrigins(a, b fleet.HostOrigins) bool {
	return slices.EqualFunc(a.Services, b.Services, func(x, y fleet.ResolvedOrigin) bool {
		return x.URL == y.URL && slices.Equal(x.Instances, y.Instances) && slices.Equal(x.Rejected, y.Rejected) &&
			x.Condition.State == y.Condition.State && x.Condition.Reason == y.Condition.Reason && x.Condition.Message == y.Condition.Message
	})
}
