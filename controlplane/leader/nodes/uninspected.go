package nodes

import (
	"maps"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// uninspectedRetention is how long a node's total is kept after its last request.
	uninspectedRetention = 24 * time.Hour
	// noticeInterval is the minimum time between two notices about one host.
	noticeInterval = time.Hour
	// maxTotalsPerHost limits the memory that a faulty node can use by restarting its count in every report.
	maxTotalsPerHost = 4096
)

// uninspected collects the nodes' counts of requests that got no inspection slot. Every member keeps them in memory.
// Nodes report running totals, so a lost or repeated report does not change the sum.
type uninspected struct {
	mu    sync.Mutex
	hosts map[hostKey]*hostTotals
	swept time.Time
}

// hostKey includes the tenant, so that the next owner of a name does not see the previous owner's counts.
type hostKey struct {
	name   fleet.HostName
	tenant fleet.TenantID
}

// totalKey identifies a running total. A restarted worker begins a new one.
type totalKey struct {
	node  fleet.NodeID
	since int64
}

type hostTotals struct {
	totals map[totalKey]fleet.Uninspected
	// pending reports that requests were forwarded since the last notice, which was sent at notified.
	pending  bool
	notified time.Time
}

// record stores the totals of a report. It ignores hosts outside the node's group.
func (u *uninspected) record(v *state.View, r fleet.Report, now time.Time) {
	node, ok := v.Node(r.Node)
	if !ok || !node.Identity.RevokedAt.IsZero() {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.sweep(now)
	for _, c := range r.Uninspected {
		host, ok := v.Host(c.Host)
		tenant, _ := v.Tenant(host.Tenant)
		if !ok || host.Tenant != c.Tenant || tenant.Spec.Group != node.Spec.Group {
			continue
		}
		key := hostKey{c.Host, c.Tenant}
		if u.hosts[key] == nil {
			u.hosts[key] = &hostTotals{totals: map[totalKey]fleet.Uninspected{}}
		}
		u.hosts[key].put(totalKey{r.Node, c.Since.UnixNano()}, c.Uninspected, r.Sent, now)
	}
}

// put stores a total if it has grown. sent is when the node sent the report, by the node's clock. now is when the
// member received it, by the member's clock.
func (h *hostTotals) put(key totalKey, total fleet.Uninspected, sent, now time.Time) {
	known, ok := h.totals[key]
	if !ok && len(h.totals) >= maxTotalsPerHost || total.Forwarded+total.Rejected <= known.Forwarded+known.Rejected {
		return
	}
	// Convert to the member's clock, so that a node with a wrong clock cannot shorten or extend the retention.
	total.Since, total.Last = now.Add(-max(sent.Sub(total.Since), 0)), now.Add(-max(sent.Sub(total.Last), 0))
	h.totals[key] = total
	h.pending = h.pending || total.Forwarded > known.Forwarded
}

func (h *hostTotals) sum() (sum fleet.Uninspected) {
	for _, total := range h.totals {
		sum = sum.Add(total)
	}
	return sum
}

// sweep deletes expired totals, at most once a minute. The caller holds u.mu.
func (u *uninspected) sweep(now time.Time) {
	if now.Sub(u.swept) < time.Minute {
		return
	}
	u.swept = now
	for key, h := range u.hosts {
		maps.DeleteFunc(h.totals, func(_ totalKey, t fleet.Uninspected) bool {
			return now.Sub(t.Last) > uninspectedRetention
		})
		if len(h.totals) == 0 && now.Sub(h.notified) >= noticeInterval {
			delete(u.hosts, key)
		}
	}
}

// takeNotices returns the notices that are due and marks them as sent.
func (u *uninspected) takeNotices(v *state.View, now time.Time) (notices []fleet.Event) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.sweep(now)
	for key, h := range u.hosts {
		if !h.pending || now.Sub(h.notified) < noticeInterval {
			continue
		}
		h.pending, h.notified = false, now
		if host, ok := v.Host(key.name); ok && host.Tenant == key.tenant {
			notices = append(notices, h.sum().Notice(host))
		}
	}
	return notices
}

// Uninspected returns the requests for a host that got no inspection slot, summed over all nodes. A node's count is
// dropped 24 hours after its last request.
func (l *Loop) Uninspected(host fleet.Host) fleet.Uninspected {
	u := &l.uninspected
	u.mu.Lock()
	defer u.mu.Unlock()
	u.sweep(l.o.Now())
	if h := u.hosts[hostKey{host.Name, host.Tenant}]; h != nil {
		return h.sum()
	}
	return fleet.Uninspected{}
}
