package state

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

const indexAddress = "address"

// addressIndex indexes nodes by each of their addresses, so that enrollment does not scan all nodes.
type addressIndex struct{}

// addressKey appends a terminator so that no key is a prefix of another.
func addressKey(a netip.Addr) []byte { return append([]byte(a.String()), 0) }

// FromObject implements memdb.MultiIndexer.
func (addressIndex) FromObject(raw any) (bool, [][]byte, error) {
	n, ok := raw.(*fleet.Node)
	if !ok {
		return false, nil, fmt.Errorf("%T is not a node", raw)
	}
	var keys [][]byte
	for _, a := range n.Spec.Addresses {
		keys = append(keys, addressKey(a))
	}
	return len(keys) > 0, keys, nil
}

// FromArgs implements memdb.Indexer.
func (addressIndex) FromArgs(args ...any) ([]byte, error) {
	if len(args) == 1 {
		if a, ok := args[0].(netip.Addr); ok {
			return addressKey(a), nil
		}
	}
	return nil, fmt.Errorf("want an address, got %v", args)
}

// NodesAt lists the nodes that have the address a. At most one of them is not revoked.
func (v *View) NodesAt(a netip.Addr) []fleet.Node { return list[fleet.Node](v, Nodes, indexAddress, a) }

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

// RemovedMember returns the tombstone of a removed member.
func (v *View) RemovedMember(id fleet.MemberID, join fleet.TokenID) (fleet.RemovedMember, bool) {
	return get[fleet.RemovedMember](v, RemovedMembers, indexID, fleet.RemovedKey(id, join))
}

// RemovedMembers lists the tombstones of removed members.
func (v *View) RemovedMembers() []fleet.RemovedMember {
	return list[fleet.RemovedMember](v, RemovedMembers, indexID)
}

// PutRemovedMember stores the tombstone of a removed member.
func (t *Tx) PutRemovedMember(m fleet.RemovedMember) { put(t, RemovedMembers, m) }
