package faulttest

import (
	"fmt"
	"sync"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// hashInterval is the number of log entries between hashes of the whole state. The audit chain, which covers every
// change, is compared at every index.
const hashInterval = 8

// Ledger records member state and client outcomes during a run. It detects violations as they happen, so it can report
// the index at which members diverged.
type Ledger struct {
	mu sync.Mutex
	// chain and hash are the first reported audit head and state hash at each index.
	chain, hash map[uint64]observation
	// manifests maps each version to its root. latest is the last version seen on each member.
	manifests map[manifestVersion]fleet.Digest
	latest    map[memberManifest]fleet.Version
	// leaders maps each term to its leader.
	leaders map[uint64]fleet.MemberID
	// Mutations, grouped by the outcome that the client observed.
	acknowledged []Mutation
	rejected     []Mutation
	unknown      []Mutation
	violations   []string
}

type observation struct {
	member fleet.MemberID
	value  string
}

type manifestVersion struct {
	group   fleet.GroupName
	kind    fleet.ManifestKind
	version fleet.Version
}

type memberManifest struct {
	member fleet.MemberID
	group  fleet.GroupName
	kind   fleet.ManifestKind
}

// Mutation is a change that a client requested.
type Mutation struct {
	// RequestID is the request ID of the response, or empty if there was no response.
	RequestID string
	// Object is the changed object as named in the audit log. Mark is a string that only this mutation writes.
	Object, Mark string
	// Revision is the object's revision after the change, or 0 if there is none.
	Revision uint64
	// Replayed reports that the response was stored by an earlier request that made the change.
	Replayed bool
}

// NewLedger returns an empty ledger.
func NewLedger() *Ledger {
	return &Ledger{
		chain: map[uint64]observation{}, hash: map[uint64]observation{}, manifests: map[manifestVersion]fleet.Digest{},
		latest: map[memberManifest]fleet.Version{}, leaders: map[uint64]fleet.MemberID{},
	}
}

// addViolation records a violation, up to a maximum of 20. l.mu must be held.
func (l *Ledger) addViolation(format string, args ...any) {
	if len(l.violations) < 20 {
		l.violations = append(l.violations, fmt.Sprintf(format, args...))
	}
}

// compare records a member's value at an index, or a violation if a different value was recorded earlier. l.mu must be
// held.
func (l *Ledger) compare(byIndex map[uint64]observation, label string, m fleet.MemberID, index uint64, value string) {
	first, known := byIndex[index]
	if !known {
		byIndex[index] = observation{m, value}
		return
	}
	if first.value != value {
		l.addViolation("%s at index %d: %s has %s, %s has %s", label, index, first.member, first.value, m, value)
	}
}

// Applied records a member's state right after it applied an entry or restored a snapshot. forceHash hashes the state
// regardless of hashInterval.
func (l *Ledger) Applied(m fleet.MemberID, v *state.View, forceHash bool) {
	index := v.Index()
	head := v.AuditHead()
	l.mu.Lock()
	l.compare(l.chain, "audit head", m, index, fmt.Sprintf("%d %s", head.Seq, head.Hash))
	for _, h := range v.Manifests() {
		l.checkManifest(m, h)
	}
	l.mu.Unlock()
	if !forceHash && index%hashInterval != 0 {
		return
	}
	sum, err := v.Hash()
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil {
		l.addViolation("hash state of %s at index %d: %v", m, index, err)
		return
	}
	l.compare(l.hash, "state hash", m, index, sum)
}

// checkManifest verifies that a version has only one root and that a member's version never decreases. l.mu must be
// held.
func (l *Ledger) checkManifest(m fleet.MemberID, h fleet.GroupManifest) {
	v := manifestVersion{h.Group, h.Kind, h.Version}
	if root, known := l.manifests[v]; known && root != h.Root {
		l.addViolation("manifest %v has two roots: %s and %s", v, root.Short(), h.Root.Short())
	}
	l.manifests[v] = h.Root
	k := memberManifest{m, h.Group, h.Kind}
	if h.Version.Compare(l.latest[k]) < 0 {
		l.addViolation("manifest %s/%s of member %s regressed from %v to %v", h.Group, h.Kind, m, l.latest[k], h.Version)
	}
	l.latest[k] = h.Version
}

// Restarted resets a member's latest versions, because a restarted member may be behind.
func (l *Ledger) Restarted(m fleet.MemberID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for k := range l.latest {
		if k.member == m {
			delete(l.latest, k)
		}
	}
}

// Published records a manifest sent to nodes. It is a violation if the manifest was not committed.
func (l *Ledger) Published(m fleet.MemberID, h fleet.GroupManifest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	v := manifestVersion{h.Group, h.Kind, h.Version}
	if root, known := l.manifests[v]; !known || root != h.Root {
		l.addViolation("member %s published manifest %v with root %s, but the committed root is %q", m, v,
			h.Root.Short(), root)
	}
}

// RecordLeader records that a member was the leader in a term.
func (l *Ledger) RecordLeader(m fleet.MemberID, term uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if other, known := l.leaders[term]; known && other != m {
		l.addViolation("%s and %s were both leader in term %d", other, m, term)
	}
	l.leaders[term] = m
}

// Acknowledged records a mutation that the client saw succeed.
func (l *Ledger) Acknowledged(m Mutation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acknowledged = append(l.acknowledged, m)
}

// Rejected records a mutation that the client saw fail without effect.
func (l *Ledger) Rejected(m Mutation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rejected = append(l.rejected, m)
}

// Unknown records a mutation whose outcome the client does not know.
func (l *Ledger) Unknown(m Mutation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unknown = append(l.unknown, m)
}
