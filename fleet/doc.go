// Package fleet defines the Edgefleet domain model: tenants, hosts, nodes, rules, events, manifests and rollouts, their
// invariants, and the messages that the control plane and the edge nodes exchange.
//
// The replicated state machine imports this package, so it must stay deterministic. It performs no I/O and imports only
// the standard library. Times, IDs and random bytes are passed as arguments.
//
// A stored object has up to three parts, each with a single writer:
//
//   - Spec is written by users.
//   - Desired is written by the control plane leader.
//   - Observed is derived from node reports, DNS lookups and CA responses.
package fleet
