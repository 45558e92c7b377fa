package discovery

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/observability"
)

// Catalog derives the Consul registrations of this member and of the nodes from the local state.
type Catalog struct {
	Member fleet.MemberID
	Zone   fleet.HostName
	State  *state.Store
	// Leader returns the ID of the leader and whether it is this member.
	Leader func() (fleet.MemberID, bool)
	// Health is this member's readiness.
	Health *observability.Health
	// MemberService and NodeService are the service names. Tags are added to every registration.
	MemberService, NodeService string
	Tags                       []string
	// NodePort is the HTTPS port of the nodes.
	NodePort uint16
}

// WaitForChange blocks until the Inventory may have changed or ctx is done.
func (c *Catalog) WaitForChange(ctx context.Context) {
	_ = c.State.Watch(state.Nodes, state.Members).WatchCtx(ctx) // the caller checks ctx
}

// Inventory returns the desired Consul registrations according to the local state.
func (c *Catalog) Inventory() Inventory {
	v := c.State.Read()
	leader, isLeader := c.Leader()
	in := Inventory{
		IsLeader: isLeader, HasOtherLeader: leader != "" && !isLeader,
		Objects: map[string][]string{c.MemberService: {}, c.NodeService: {}},
	}
	for _, other := range v.Members() {
		in.Objects[c.MemberService] = append(in.Objects[c.MemberService], string(other.ID))
		if other.ID == c.Member {
			in.Services = append(in.Services, c.memberService(other, isLeader))
		}
	}
	for _, n := range v.Nodes() {
		if !n.Identity.RevokedAt.IsZero() {
			continue
		}
		in.Objects[c.NodeService] = append(in.Objects[c.NodeService], string(n.ID))
		in.Services = append(in.Services, c.nodeService(n))
	}
	return in
}

// memberService returns this member's registration. Its health mirrors /readyz.
func (c *Catalog) memberService(self fleet.Member, isLeader bool) Service {
	host, port := splitPort(self.API)
	s := Service{
		Name: c.MemberService, Object: string(self.ID), Address: host, Port: port, Tags: slices.Clone(c.Tags),
		Meta:   map[string]string{"version": buildinfo.Version, "zone": string(c.Zone), "dns": self.DNS},
		Status: Passing, Output: "ready",
	}
	if isLeader {
		s.Tags = append(s.Tags, "leader")
	}
	failing := c.Health.Ready()
	var reasons []string
	for _, name := range slices.Sorted(maps.Keys(failing)) {
		reasons = append(reasons, name+": "+failing[name])
	}
	if len(reasons) > 0 {
		s.Status, s.Output = Critical, strings.Join(reasons, "; ")
	}
	return s
}

// nodeService returns a node's registration. Its health is derived from heartbeats.
func (c *Catalog) nodeService(n fleet.Node) Service {
	s := Service{
		Name: c.NodeService, Object: string(n.ID), Port: int(c.NodePort), Shared: true, Tagged: map[string]string{},
		Tags: append(slices.Clone(c.Tags), "region-"+string(n.Spec.Region), "group-"+string(n.Spec.Group)),
		Meta: map[string]string{
			"region": string(n.Spec.Region), "group": string(n.Spec.Group), "version": n.Observed.Software,
		},
	}
	for _, a := range n.Spec.Addresses {
		if s.Address == "" {
			s.Address = a.String()
		}
		tag := "lan_ipv6"
		if a.Is4() {
			tag = "lan_ipv4"
		}
		if s.Tagged[tag] == "" {
			s.Tagged[tag] = a.String()
		}
	}
	switch o := n.Observed; {
	case o.State != fleet.NodeUp:
		s.Status, s.Output = Critical, fmt.Sprintf("node has been %s since %s", o.State, o.Since.UTC().Format(time.RFC3339))
	case !o.Serving:
		s.Status, s.Output = Critical, "node is up, but the worker is not serving"
	case n.Spec.Cordoned:
		s.Status, s.Output, s.Maintenance = Warning, "cordoned", "cordoned: run 'fleetctl node uncordon "+string(n.ID)+
			"' to undo"
	case o.ClockSkew != "":
		s.Status, s.Output = Warning, "node clock is off by "+o.ClockSkew
	default:
		s.Status, s.Output = Passing, "node is up and serving"
	}
	return s
}

func splitPort(addr string) (host string, port int) {
	host, text, err := net.SplitHostPort(addr)
	if err != nil {
		return addr, 0
	}
	port, _ = strconv.Atoi(text) // validated when the member announced itself
	return host, port
}

// OriginStates counts service origins by condition state.
func (c *Catalog) OriginStates() []observability.Sample {
	counts := map[fleet.ConditionState]float64{fleet.ConditionTrue: 0, fleet.ConditionFalse: 0, fleet.ConditionWaiting: 0}
	for _, o := range c.State.Read().AllOrigins() {
		for _, s := range o.Services {
			counts[s.Condition.State]++
		}
	}
	var out []observability.Sample
	for _, st := range slices.Sorted(maps.Keys(counts)) {
		out = append(out, observability.Sample{
			Value: counts[st], Attrs: []attribute.KeyValue{attribute.String("state", string(st))},
		})
	}
	return out
}

// Check returns the cluster check for the agent at address, or nothing if address is empty and no origin needs Consul.
func Check(health *observability.Health, address string) []fleet.Check {
	degraded := health.Degraded()
	c := fleet.Check{Name: "consul", State: fleet.CheckOK, Detail: "reachable at " + address}
	switch {
	case degraded["consul"] != "":
		c.State, c.Detail = fleet.CheckWarn, degraded["consul"]
	case degraded["origins"] != "":
		c.State, c.Detail = fleet.CheckWarn, degraded["origins"]
	case address == "":
		return nil
	}
	return []fleet.Check{c}
}
