package state

import (
	"fmt"
	"net/netip"

	"github.com/hashicorp/go-memdb"

	"github.com/edgefleet/edgefleet/fleet"
)

const indexAddress = "address"

func nodesTable() *memdb.TableSchema {
	return table(Nodes, field("ID"), &memdb.IndexSchema{Name: indexAddress, AllowMissing: true, Indexer: addressIndex{}})
}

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
