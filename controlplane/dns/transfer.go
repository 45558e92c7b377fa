package dns

import (
	"context"
	"iter"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
)

// Secondary is a name server that transfers the zone.
type Secondary struct {
	// Addr receives notifications. Transfers are allowed from its IP address.
	Addr netip.AddrPort
	Key  Key
}

const (
	// maxTransfers limits concurrent transfers, and transferBatch the records per message.
	maxTransfers  = 2
	transferBatch = 64
	// fudge is the clock skew that TSIG allows, in seconds.
	fudge = 300
	// tsigSize is the space reserved in a response for a TSIG record.
	tsigSize = 256
)

// verifyTSIG returns the key that signed req. attempted reports whether req has a signature, and ok whether it is
// valid.
func (s *Server) verifyTSIG(w dns.ResponseWriter, req *dns.Msg) (key Key, attempted, ok bool) {
	t := req.IsTsig()
	if t == nil {
		return Key{}, false, false
	}
	for _, sec := range s.o.Secondaries {
		if sec.Key.Name == dns.CanonicalName(t.Hdr.Name) && sec.Key.Algorithm == dns.CanonicalName(t.Algorithm) &&
			w.TsigStatus() == nil {
			return sec.Key, true, true
		}
	}
	return Key{}, true, false
}

// mayTransfer reports whether client is a secondary and key is that secondary's key.
func (s *Server) mayTransfer(client netip.Addr, key Key) bool {
	for _, sec := range s.o.Secondaries {
		if sec.Addr.Addr().Unmap() == client.Unmap() && sec.Key.Name == key.Name {
			return true
		}
	}
	return false
}

// transfer serves AXFR and IXFR and returns the outcome. IXFR falls back to a full transfer (RFC 1995) unless the
// client is current.
func (s *Server) transfer(ctx context.Context, w dns.ResponseWriter, req *dns.Msg, client netip.Addr, udp bool) string {
	key, _, ok := s.verifyTSIG(w, req)
	apex := s.o.Source.Apex()
	m := new(dns.Msg)
	m.SetReply(req)
	if !ok || !s.mayTransfer(client, key) || apex.Zone == "" ||
		!strings.EqualFold(req.Question[0].Name, dns.Fqdn(string(apex.Zone))) {
		m.Rcode = dns.RcodeRefused
		s.reply(ctx, w, s.sign(m, key, ok))
		s.o.Telemetry.Logger.DebugContext(ctx, "rejected zone transfer", "client", client, "signed", ok)
		return "refused"
	}
	m.Authoritative = true
	start := soa(apex, infrastructureTTL)
	if req.Question[0].Qtype == dns.TypeIXFR && (udp || !isBehind(req, apex.Serial)) {
		// Over UDP, a lone SOA makes an outdated client retry over TCP.
		m.Answer = []dns.RR{start}
		s.reply(ctx, w, s.sign(m, key, true))
		return "current"
	}
	if udp {
		m.Rcode = dns.RcodeRefused
		s.reply(ctx, w, s.sign(m, key, true))
		return "refused"
	}
	select {
	case s.transfers <- struct{}{}:
		defer func() { <-s.transfers }()
	default:
		m.Rcode = dns.RcodeServerFailure // the secondary retries
		s.reply(ctx, w, s.sign(m, key, true))
		return "busy"
	}
	if err := s.sendZone(w, req, apex, start); err != nil {
		s.o.Telemetry.Logger.WarnContext(ctx, "zone transfer failed", "secondary", client, "serial", apex.Serial, "err", err)
		return "failed"
	}
	s.o.Telemetry.Logger.InfoContext(ctx, "zone transferred", "secondary", client, "serial", apex.Serial)
	return "sent"
}

// isBehind reports whether the SOA in an IXFR query is older than serial (RFC 1982).
func isBehind(req *dns.Msg, serial uint32) bool {
	for _, rr := range req.Ns {
		if has, ok := rr.(*dns.SOA); ok {
			return int32(serial-has.Serial) > 0
		}
	}
	return true
}

func (s *Server) sendZone(w dns.ResponseWriter, req *dns.Msg, apex Apex, start *dns.SOA) error {
	batches := make(chan *dns.Envelope)
	done := make(chan error, 1)
	go func() {
		err := new(dns.Transfer).Out(w, req, batches)
		for more := true; more; { // drain the channel so that the sender cannot block after an error
			_, more = <-batches
		}
		done <- err
	}()
	batch := []dns.RR{start}
	for rr := range Records(s.o.Source, apex, s.o.TTL) {
		if batch = append(batch, rr); len(batch) >= transferBatch {
			batches <- &dns.Envelope{RR: batch}
			batch = nil
		}
	}
	batches <- &dns.Envelope{RR: append(batch, start)}
	close(batches)
	return <-done
}

// Records yields all records of the zone except the SOA.
func Records(src Source, apex Apex, ttl time.Duration) iter.Seq[dns.RR] {
	zone := dns.Fqdn(string(apex.Zone))
	return func(yield func(dns.RR) bool) {
		all := func(rrs []dns.RR) bool {
			for _, rr := range rrs {
				if rr.Header().Rrtype != dns.TypeSOA && !yield(rr) {
					return false
				}
			}
			return true
		}
		top, _ := find(src, apex, ttl, question{zone, allRecords}, nil)
		if !all(top.records) || !all(glue(apex)) {
			return
		}
		for label := range src.Labels() {
			n, _ := find(src, apex, ttl, question{label + "." + zone, allRecords}, []string{label})
			d, _ := find(src, apex, ttl, question{label + "." + dcvLabel + "." + zone, allRecords}, []string{label, dcvLabel})
			if !all(n.records) || !all(d.records) {
				return
			}
		}
	}
}

// sign adds a TSIG record to m if ok is set. The server computes the MAC when it sends m.
func (s *Server) sign(m *dns.Msg, key Key, ok bool) *dns.Msg {
	if ok {
		m.SetTsig(key.Name, key.Algorithm, fudge, time.Now().Unix())
	}
	return m
}

func (s *Server) countTransfer(ctx context.Context, outcome string) {
	s.transfersDone.Add(ctx, 1, metric.WithAttributes(attribute.String("outcome", outcome)))
}
