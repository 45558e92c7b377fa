package faulttest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// MemberState is the final state of a member after the faults have been healed.
type MemberState struct {
	Member fleet.MemberID
	View   *state.View
	// Ready is the reason why the member is not ready, or nil if it is ready.
	Ready error
}

// CheckFleet verifies all invariants on a cluster that has recovered from faults. The cluster must be quiescent: there
// are no writes in progress and every member has applied the whole log.
func CheckFleet(t testing.TB, l *Ledger, members []MemberState) {
	t.Helper()
	for _, v := range Violations(l, members) {
		t.Error(v)
	}
}

// Violations returns the invariant violations that CheckFleet reports.
func Violations(l *Ledger, members []MemberState) []string {
	if len(members) == 0 {
		return []string{"no members to check"}
	}
	for _, m := range members {
		if m.View != nil {
			l.Applied(m.Member, m.View, true) // the same index must have the same hash
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c := &checker{ledger: l, violations: slices.Clone(l.violations)}
	c.checkMembers(members)
	for _, m := range members {
		if m.View == nil {
			continue
		}
		c.member = m.Member
		c.view = m.View
		entries := m.View.AuditAfter("", 0, 1<<30)
		c.checkAudit(entries)
		c.checkRevisions(entries)
		c.checkManifests()
		c.checkCertificates()
		break // the hashes show that the other members have the same state
	}
	return c.violations
}

type checker struct {
	ledger     *Ledger
	member     fleet.MemberID
	view       *state.View
	violations []string
}

func (c *checker) errorf(format string, args ...any) {
	c.violations = append(c.violations, fmt.Sprintf(format, args...))
}

func (c *checker) checkMembers(members []MemberState) {
	var firstIndex uint64
	for i, m := range members {
		if m.Ready != nil {
			c.errorf("member %s is not ready: %v", m.Member, m.Ready)
		}
		if m.View == nil {
			c.errorf("member %s has no state", m.Member)
			continue
		}
		if index := m.View.Index(); i == 0 {
			firstIndex = index
		} else if index != firstIndex {
			c.errorf("member %s is at index %d, %s at %d", m.Member, index, members[0].Member, firstIndex)
		}
	}
}

// checkAudit verifies the audit chain and that each mutation has the entries that its outcome implies.
func (c *checker) checkAudit(entries []fleet.AuditEntry) {
	if err := fleet.VerifyAudit(entries); err != nil {
		c.errorf("audit chain of member %s: %v", c.member, err)
	}
	if len(entries) > 0 && entries[0].Seq != 1 {
		c.errorf("audit chain of member %s starts at entry %d, want 1", c.member, entries[0].Seq)
	}
	byRequest := map[string][]fleet.AuditEntry{}
	for _, e := range entries {
		if e.RequestID != "" {
			byRequest[e.RequestID] = append(byRequest[e.RequestID], e)
		}
	}
	for _, m := range c.ledger.acknowledged {
		if n := countApplied(entries, m); m.Mark != "" && n != 1 {
			c.errorf("acknowledged change %s of %s was applied %d times, want 1", m.Mark, m.Object, n)
		}
		if m.Replayed {
			continue
		}
		got := byRequest[m.RequestID]
		switch {
		case len(got) != 1:
			c.errorf("acknowledged change %s of %s (request %s, revision %d) has %d audit entries, want 1", m.Mark,
				m.Object, m.RequestID, m.Revision, len(got))
		case got[0].Object != m.Object, !bytes.Contains(got[0].After, []byte(m.Mark)):
			c.errorf("audit entry for acknowledged change %s of %s does not match: object %s, content %s", m.Mark,
				m.Object, got[0].Object, got[0].After)
		}
	}
	for _, m := range c.ledger.rejected {
		if m.RequestID != "" && len(byRequest[m.RequestID]) > 0 {
			c.errorf("rejected change %s of %s (request %s) took effect", m.Mark, m.Object, m.RequestID)
		}
	}
	for _, m := range c.ledger.unknown {
		if n := countApplied(entries, m); n > 1 {
			c.errorf("change %s of %s with an unknown outcome was applied %d times, want at most 1", m.Mark, m.Object, n)
		}
	}
}

// countApplied returns the number of audit entries that introduce the mutation's mark.
func countApplied(entries []fleet.AuditEntry, m Mutation) (n int) {
	for _, e := range entries {
		if e.Object == m.Object && m.Mark != "" && bytes.Contains(e.After, []byte(m.Mark)) && !bytes.Contains(e.Before,
			[]byte(m.Mark)) {
			n++
		}
	}
	return n
}

// checkRevisions verifies that each object's revision increases monotonically and is not behind an acknowledged
// revision.
func (c *checker) checkRevisions(entries []fleet.AuditEntry) {
	last := map[string]uint64{}
	for _, e := range entries {
		var after struct {
			Revision uint64 `json:"revision"`
		}
		if len(e.After) == 0 || json.Unmarshal(e.After, &after) != nil || after.Revision == 0 {
			continue
		}
		if after.Revision <= last[e.Object] || after.Revision > c.view.Index() {
			c.errorf("audit entry %d has %s at revision %d, after %d, in a state of index %d", e.Seq, e.Object,
				after.Revision, last[e.Object], c.view.Index())
		}
		last[e.Object] = after.Revision
	}
	for _, m := range c.ledger.acknowledged {
		if m.Revision > last[m.Object] {
			c.errorf("%s is at revision %d, but revision %d (%s) was acknowledged", m.Object, last[m.Object],
				m.Revision, m.Mark)
		}
	}
}

// checkManifests verifies that no manifest observed on a member or node is newer than the final state.
func (c *checker) checkManifests() {
	for v := range maps.Keys(c.ledger.manifests) {
		h, ok := c.view.Manifest(v.group, v.kind)
		if !ok || h.Version.Compare(v.version) < 0 {
			c.errorf("manifest %s/%s is at %v, but %v was committed", v.group, v.kind, h.Version, v.version)
		}
	}
	for _, n := range c.view.Nodes() {
		for _, r := range n.Observed.Manifests {
			if h, ok := c.view.Manifest(n.Spec.Group, r.Kind); !ok || h.Version.Compare(r.Version) < 0 {
				c.errorf("node %s has manifest %s at %v, but the cluster is at %v", n.ID, r.Kind, r.Version, h.Version)
			}
		}
	}
}

// checkCertificates verifies that no certificate, order or challenge is incomplete or orphaned.
func (c *checker) checkCertificates() {
	for cert := range c.view.Certificates() {
		h, ok := c.view.Host(cert.Host)
		if !ok || h.Tenant != cert.Tenant {
			c.errorf("certificate for %s has no host in tenant %s", cert.Host, cert.Tenant)
		}
		if cert.Chain == "" || cert.SPKI == "" || len(cert.Key.Ciphertext) == 0 {
			c.errorf("certificate for %s is missing its chain, key or key hash", cert.Host)
		}
	}
	for _, o := range c.view.Orders() {
		if h, ok := c.view.Host(o.Host); !ok || h.Tenant != o.Tenant {
			c.errorf("order %s has no host in tenant %s", o.ID, o.Tenant)
		}
	}
	for _, ch := range c.view.Challenges() {
		if _, ok := c.view.Host(ch.Host); !ok {
			c.errorf("challenge for %s has no host", ch.Host)
		}
	}
}
