package state

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/hashicorp/go-memdb"

	"github.com/edgefleet/edgefleet/fleet"
)

// Indexes of the Hosts table.
const (
	indexReversed = "reversed"
	indexConsul   = "consul"
	indexDeleting = "deleting"
	indexRegions  = "regions"
)

func hostsTable() *memdb.TableSchema {
	return table(Hosts, field("Name"), fieldIndex(indexTenant, "Tenant"),
		&memdb.IndexSchema{Name: indexReversed, Unique: true, Indexer: reversedName{}},
		&memdb.IndexSchema{Name: indexConsul, Unique: true, AllowMissing: true, Indexer: hostFilter(hasService)},
		&memdb.IndexSchema{Name: indexDeleting, Unique: true, AllowMissing: true, Indexer: hostFilter(isDeleting)},
		&memdb.IndexSchema{Name: indexRegions, Unique: true, AllowMissing: true, Indexer: hostFilter(hasRegions)})
}

// reversed reverses the labels of a name, so that its subdomains share a common prefix.
func reversed(n fleet.HostName) string {
	labels := strings.Split(string(n), ".")
	slices.Reverse(labels)
	return strings.Join(labels, ".")
}

// reversedName indexes hosts by their reversed names.
type reversedName struct{}

// FromObject implements memdb.SingleIndexer.
func (reversedName) FromObject(raw any) (bool, []byte, error) {
	h, ok := raw.(*fleet.Host)
	if !ok {
		return false, nil, fmt.Errorf("%T is not a host", raw)
	}
	return true, []byte(reversed(h.Name)), nil
}

// FromArgs implements memdb.Indexer.
func (reversedName) FromArgs(args ...any) ([]byte, error) { return nameArg(args) }

// PrefixFromArgs implements memdb.PrefixIndexer.
func (reversedName) PrefixFromArgs(args ...any) ([]byte, error) { return nameArg(args) }

// hostFilter is a partial index by name of the hosts that satisfy a predicate.
type hostFilter func(*fleet.Host) bool

// FromObject implements memdb.SingleIndexer.
func (match hostFilter) FromObject(raw any) (bool, []byte, error) {
	h, ok := raw.(*fleet.Host)
	if !ok {
		return false, nil, fmt.Errorf("%T is not a host", raw)
	}
	if !match(h) {
		return false, nil, nil // the key must be nil, or memdb keeps the stale index entry
	}
	return true, []byte(h.Name), nil
}

// FromArgs implements memdb.Indexer.
func (hostFilter) FromArgs(args ...any) ([]byte, error) { return nameArg(args) }

func hasService(h *fleet.Host) bool {
	return !h.Deleting() && slices.ContainsFunc(h.Spec.Origins, fleet.Origin.IsConsul)
}

func isDeleting(h *fleet.Host) bool { return h.Deleting() }

func hasRegions(h *fleet.Host) bool { return !h.Deleting() && len(h.Spec.Regions) > 0 }

func nameArg(args []any) ([]byte, error) {
	if len(args) == 1 {
		if s, ok := args[0].(string); ok {
			return []byte(s), nil
		}
	}
	return nil, fmt.Errorf("want a name, got %v", args)
}

// HostsBelow yields the hosts that are subdomains of h.
func (v *View) HostsBelow(h fleet.HostName) iter.Seq[fleet.Host] {
	it, err := v.txn.Get(string(Hosts), indexReversed+"_prefix", reversed(h)+".")
	if err == nil {
		v.reads.add(it.WatchCh())
	}
	return rows[fleet.Host](it, err)
}

// HostsAbove yields the hosts that are parent domains of h or wildcards that cover it.
func (v *View) HostsAbove(h fleet.HostName) iter.Seq[fleet.Host] {
	return func(yield func(fleet.Host) bool) {
		for _, above, more := strings.Cut(string(h), "."); more; _, above, more = strings.Cut(above, ".") {
			for _, name := range []fleet.HostName{fleet.HostName(above), fleet.HostName("*." + above)} {
				if found, ok := v.Host(name); ok && name != h && !yield(found) {
					return
				}
			}
		}
	}
}

// HostsWithServices lists the hosts that have a Consul service as an origin.
func (v *View) HostsWithServices() []fleet.Host { return list[fleet.Host](v, Hosts, indexConsul) }

// HostsDeleting lists the hosts that are being deleted.
func (v *View) HostsDeleting() []fleet.Host { return list[fleet.Host](v, Hosts, indexDeleting) }

// HostsInRegions lists the hosts that are restricted to regions, except those being deleted.
func (v *View) HostsInRegions() []fleet.Host { return list[fleet.Host](v, Hosts, indexRegions) }
