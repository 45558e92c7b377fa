package state

import (
	"net/netip"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Region returns the stored settings of a region.
func (v *View) Region(n fleet.RegionName) (fleet.Region, bool) {
	return get[fleet.Region](v, Regions, indexID, string(n))
}

// Regions lists the regions that have stored settings.
func (v *View) Regions() []fleet.Region { return list[fleet.Region](v, Regions, indexID) }

// Withdrawn returns the regions that are withdrawn from DNS.
func (v *View) Withdrawn() map[fleet.RegionName]*fleet.RegionWithdrawal {
	out := map[fleet.RegionName]*fleet.RegionWithdrawal{}
	for _, r := range v.Regions() {
		if r.Withdrawn != nil {
			out[r.Name] = r.Withdrawn
		}
	}
	return out
}

// DNSSet returns a record set by key.
func (v *View) DNSSet(key string) (fleet.DNSSet, bool) {
	return get[fleet.DNSSet](v, DNSSets, indexID, key)
}

// DNSSets lists the record sets.
func (v *View) DNSSets() []fleet.DNSSet { return list[fleet.DNSSet](v, DNSSets, indexID) }

// NodesIn lists the nodes of a group in the given regions, or in all regions if none is given.
func (v *View) NodesIn(g fleet.GroupName, regions []fleet.RegionName) []fleet.Node {
	return slices.DeleteFunc(v.NodesOf(g), func(n fleet.Node) bool {
		return len(regions) > 0 && !slices.Contains(regions, n.Spec.Region)
	})
}

// EdgeAddresses returns every address that the edge zone may serve for h.
func (v *View) EdgeAddresses(h fleet.Host) []netip.Addr {
	t, ok := v.Tenant(h.Tenant)
	if !ok {
		return nil
	}
	var out []netip.Addr
	for _, n := range v.NodesIn(t.Spec.Group, h.Spec.Regions) {
		out = append(out, n.Spec.Addresses...)
	}
	return out
}

// ChallengesOfHost lists the pending challenges of a host.
func (v *View) ChallengesOfHost(h fleet.HostName) []fleet.Challenge {
	return list[fleet.Challenge](v, Challenges, indexID+"_prefix", string(h), "")
}

// ChallengesOf lists a host's pending challenges of one type.
func (v *View) ChallengesOf(h fleet.HostName, ty fleet.ChallengeType) []fleet.Challenge {
	return list[fleet.Challenge](v, Challenges, indexID+"_prefix", string(h), string(ty))
}

// PutRegion stores the settings of a region.
func (t *Tx) PutRegion(r fleet.Region) { put(t, Regions, r) }

// PutDNSSet stores a record set.
func (t *Tx) PutDNSSet(s fleet.DNSSet) { put(t, DNSSets, s) }

// DeleteDNSSet deletes a record set.
func (t *Tx) DeleteDNSSet(key string) { del(t, DNSSets, indexID, key) }
