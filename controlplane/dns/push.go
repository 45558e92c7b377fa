package dns

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// PushSource is a Source that also reports whether a label was ever issued, even if its host was deleted.
type PushSource interface {
	Source
	Issued(label string) bool
}

// Push maintains the hosts' records on an external primary with dynamic updates (RFC 2136). It reconciles against a
// zone transfer at startup, after an error and every Interval, and sends incremental changes in between. It manages
// only the address, CAA and DCV TXT records of issued labels, and never modifies other records.
type Push struct {
	Source PushSource
	// Server is the external primary, which must allow transfers and updates with Key.
	Server netip.AddrPort
	Key    Key
	// TTL is the TTL of host records. Interval is the time between full reconciliations.
	TTL, Interval time.Duration
	Logger        *slog.Logger

	mu     sync.Mutex
	status PeerStatus
}

const (
	// pushPause is the minimum time between updates. pushRetry is the initial backoff, which doubles up to
	// pushRetryMax.
	pushPause    = 250 * time.Millisecond
	pushRetry    = time.Second
	pushRetryMax = time.Minute
	// pushTimeout limits one exchange, and pushBatch the size of one update in bytes.
	pushTimeout = 5 * time.Second
	pushBatch   = 16 << 10
	// maxPushed limits the number of records read from the external zone.
	maxPushed = 2_000_000
)

// rrset identifies a record set by name and type.
type rrset struct {
	name string
	typ  uint16
}

// Run pushes changes until ctx is done.
func (p *Push) Run(ctx context.Context) error {
	var have map[rrset][]dns.RR
	var lastFull time.Time
	var serial uint32
	backoff := retry.NewBackoff(pushRetry, pushRetryMax)
	for {
		apex := p.Source.Apex()
		var err error
		switch now := time.Now(); {
		case apex.Zone == "":
		case have == nil || now.Sub(lastFull) >= p.Interval:
			if have, err = p.fetch(ctx, apex); err == nil {
				lastFull = now
				serial = apex.Serial
				have, err = p.reconcile(ctx, apex, have)
			}
		case apex.Serial != serial:
			serial = apex.Serial
			have, err = p.reconcile(ctx, apex, have)
		}
		p.recordResult(ctx, apex.Serial, err)
		pause := pushPause
		if err != nil {
			have, pause = nil, backoff.Next() // the remote state is unknown
		} else {
			backoff.Reset()
		}
		if !retry.Sleep(ctx, pause) {
			return nil
		}
	}
}

// Status returns the synchronization status of the external primary.
func (p *Push) Status() PeerStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.status.Addr = p.Server.String()
	return p.status
}

// recordResult updates the status and logs a failure.
func (p *Push) recordResult(ctx context.Context, serial uint32, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.status.Err = err; err == nil {
		p.status.Serial, p.status.At = serial, time.Now()
		return
	}
	if ctx.Err() == nil {
		p.Logger.WarnContext(ctx, "failed to push zone, retrying", "primary", p.Server, "err", err)
	}
}

// desired returns the managed records that the zone should contain.
func (p *Push) desired(apex Apex) map[rrset][]dns.RR {
	out := map[rrset][]dns.RR{}
	for rr := range Records(p.Source, apex, p.TTL) {
		if p.manages(rr, apex) {
			k := rrset{strings.ToLower(rr.Header().Name), rr.Header().Rrtype}
			out[k] = append(out[k], rr)
		}
	}
	return out
}

// manages reports whether rr is a record that Push manages.
func (p *Push) manages(rr dns.RR, apex Apex) bool {
	labels, below := relative(rr.Header().Name, string(apex.Zone))
	switch typ := rr.Header().Rrtype; {
	case !below:
		return false
	case len(labels) == 1:
		return (typ == dns.TypeA || typ == dns.TypeAAAA || typ == dns.TypeCAA) && p.Source.Issued(labels[0])
	case len(labels) == 2 && labels[1] == dcvLabel:
		return typ == dns.TypeTXT && p.Source.Issued(labels[0])
	}
	return false
}

// fetch transfers the external zone and returns its managed records.
func (p *Push) fetch(ctx context.Context, apex Apex) (map[rrset][]dns.RR, error) {
	m := new(dns.Msg).SetAxfr(dns.Fqdn(string(apex.Zone)))
	m.SetTsig(p.Key.Name, p.Key.Algorithm, fudge, time.Now().Unix())
	t := &dns.Transfer{
		TsigSecret: p.Key.secrets(), DialTimeout: pushTimeout, ReadTimeout: pushTimeout, WriteTimeout: pushTimeout,
	}
	envelopes, err := t.In(m, p.Server.String())
	if err != nil {
		return nil, fmt.Errorf("transfer %s from %s: %w", apex.Zone, p.Server, err)
	}
	out := map[rrset][]dns.RR{}
	n := 0
	for e := range envelopes {
		if e.Error != nil {
			err = errors.Join(err, e.Error)
		}
		if n += len(e.RR); n > maxPushed || ctx.Err() != nil {
			err = errors.Join(err, ctx.Err(),
				fleet.NewError(fleet.ErrTooLarge, "", "the transfer exceeded %d records or was interrupted", maxPushed))
			_ = t.Close() // abort the transfer
			break
		}
		for _, rr := range e.RR {
			if p.manages(rr, apex) {
				k := rrset{strings.ToLower(rr.Header().Name), rr.Header().Rrtype}
				out[k] = append(out[k], rr)
			}
		}
	}
	if err != nil {
		return nil, fmt.Errorf("transfer %s from %s: %w; check that it allows transfers with key %s", apex.Zone,
			p.Server, err, p.Key.Name)
	}
	return out, nil
}

// reconcile sends the updates that turn have into the desired records, and returns the desired records.
func (p *Push) reconcile(ctx context.Context, apex Apex, have map[rrset][]dns.RR) (map[rrset][]dns.RR, error) {
	want := p.desired(apex)
	names := map[rrset]bool{}
	for k := range have {
		names[k] = true
	}
	for k := range want {
		names[k] = true
	}
	keys := slices.SortedFunc(maps.Keys(names), func(a, b rrset) int {
		if c := strings.Compare(a.name, b.name); c != 0 {
			return c
		}
		return int(a.typ) - int(b.typ)
	})
	m, size := p.newUpdate(apex), 0
	for _, k := range keys {
		if equalRecords(have[k], want[k]) {
			continue
		}
		if len(have[k]) > 0 {
			m.RemoveRRset([]dns.RR{&dns.ANY{Hdr: dns.RR_Header{Name: k.name, Rrtype: k.typ, Class: dns.ClassINET}}})
		}
		m.Insert(want[k])
		size += len(k.name) + 16
		for _, rr := range want[k] {
			size += dns.Len(rr)
		}
		if size >= pushBatch {
			if err := p.send(ctx, m); err != nil {
				return nil, err
			}
			m, size = p.newUpdate(apex), 0
		}
	}
	if size == 0 {
		return want, nil
	}
	return want, p.send(ctx, m)
}

func (p *Push) newUpdate(apex Apex) *dns.Msg {
	return new(dns.Msg).SetUpdate(dns.Fqdn(string(apex.Zone)))
}

func (p *Push) send(ctx context.Context, m *dns.Msg) error {
	m.SetTsig(p.Key.Name, p.Key.Algorithm, fudge, time.Now().Unix())
	c := dns.Client{Net: "tcp", Timeout: pushTimeout, TsigSecret: p.Key.secrets()}
	r, _, err := c.ExchangeContext(ctx, m, p.Server.String())
	switch {
	case err != nil:
		return fmt.Errorf("update %s: %w", p.Server, err)
	case r.Rcode != dns.RcodeSuccess:
		return fleet.NewError(fleet.ErrDenied, "",
			"%s answered an update with %s: check that it is the zone's primary and allows updates with key %s",
			p.Server, dns.RcodeToString[r.Rcode], p.Key.Name)
	case r.IsTsig() == nil:
		return fleet.NewError(fleet.ErrDenied, "",
			"%s did not sign its update response: the connection may be intercepted", p.Server)
	}
	return nil
}

// equalRecords reports whether a and b contain the same records in any order.
func equalRecords(a, b []dns.RR) bool {
	if len(a) != len(b) {
		return false
	}
	return slices.Equal(texts(a), texts(b))
}

func texts(rrs []dns.RR) []string {
	out := make([]string, len(rrs))
	for i, rr := range rrs {
		h := rr.Header()
		out[i] = fmt.Sprint(h.Ttl, strings.TrimPrefix(rr.String(), h.String()))
	}
	slices.Sort(out)
	return out
}
