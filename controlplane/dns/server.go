package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

const (
	// tcpTimeout limits the idle time of a TCP connection, and tcpQueries its number of queries.
	tcpTimeout = 5 * time.Second
	tcpQueries = 64
	// maxTCP limits concurrent TCP connections.
	maxTCP = 512
	// stopTimeout limits the wait for in-flight queries on shutdown.
	stopTimeout = 2 * time.Second
)

// DefaultTTL is the default TTL of host address records.
const DefaultTTL = 20 * time.Second

// Options configures a Server.
type Options struct {
	// Listen is the host:port for UDP and TCP. Port 0 selects a port that is free for both.
	Listen string
	// Source provides the zone's content. It is required.
	Source    Source
	Telemetry *observability.Telemetry
	// TTL is the TTL of host address records. The default is DefaultTTL.
	TTL time.Duration
	// RateLimit is the maximum number of UDP responses per second per client network (/24 or /56). The default is 200.
	RateLimit int
	// Secondaries are the only servers that may transfer the zone. They are notified of changes.
	Secondaries []Secondary
	// MaxRate is the maximum total number of queries per second. The default is 20,000.
	MaxRate int
	// RateLimitExempt are the networks that are exempt from rate limits.
	RateLimitExempt []netip.Prefix
}

func (o *Options) validate() error {
	if o.Source == nil || o.Telemetry == nil {
		return fleet.Invalid("dns", "the DNS server requires a source and telemetry")
	}
	if o.TTL == 0 {
		o.TTL = DefaultTTL
	}
	if o.RateLimit == 0 {
		o.RateLimit = 200
	}
	if o.MaxRate == 0 {
		o.MaxRate = 20_000
	}
	if o.TTL < time.Second || o.RateLimit < 1 || o.MaxRate < 1 {
		return fleet.Invalid("dns", "ttl must be at least 1s, and rate limits at least 1")
	}
	return nil
}

// Server is an authoritative name server with bound sockets.
type Server struct {
	o       Options
	udp     []*net.UDPConn
	tcp     net.Listener
	limits  *limiter
	queries metric.Int64Counter
	// outcomes caches the metric attributes of each query outcome.
	outcomes map[string]metric.AddOption
	// transfers is a semaphore for zone transfers.
	transfers     chan struct{}
	transfersDone metric.Int64Counter
	notifier      *notifier
}

// Listen binds UDP and TCP on the same port.
func Listen(o Options) (*Server, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	s := &Server{
		o: o, limits: newLimiter(o.RateLimit, o.MaxRate, o.RateLimitExempt),
		queries: o.Telemetry.Counter("edgefleet_dns_queries_total"), outcomes: map[string]metric.AddOption{},
		transfers: make(chan struct{}, maxTransfers), transfersDone: o.Telemetry.Counter("edgefleet_dns_transfers_total"),
	}
	for _, o := range []string{"panic", "dropped", "slipped", "nodata", "answered", "nxdomain", "refused", "malformed"} {
		s.outcomes[o] = metric.WithAttributeSet(attribute.NewSet(attribute.String("outcome", o)))
	}
	s.notifier = newNotifier(s)
	// The port that the kernel picked for TCP may be in use for UDP, so retry.
	var err error
	for range 8 {
		if err = s.bind(); !errors.Is(err, syscall.EADDRINUSE) || !anyPort(o.Listen) {
			break
		}
	}
	if err != nil {
		return nil, listenError(o.Listen, err)
	}
	return s, nil
}

func (s *Server) bind() error {
	tcp, err := net.Listen("tcp", s.o.Listen)
	if err != nil {
		return err
	}
	udp, err := listenUDP(tcp.Addr().(*net.TCPAddr).AddrPort()) //nolint:forcetypeassert // guaranteed for "tcp"
	if err != nil {
		return errors.Join(err, tcp.Close())
	}
	s.tcp, s.udp = &boundedListener{Listener: tcp, slots: make(chan struct{}, maxTCP)}, udp
	return nil
}

func anyPort(listen string) bool {
	_, port, err := net.SplitHostPort(listen)
	return err == nil && port == "0"
}

func listenError(listen string, err error) error {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return fleet.NewError(fleet.ErrConflict, "dns_listen",
			"DNS address %s is in use by another process: stop it (for systemd-resolved, set DNSStubListener=no "+
				"in /etc/systemd/resolved.conf and restart it) or set dns_listen to a public address of this machine", listen)
	case errors.Is(err, syscall.EACCES):
		return fleet.NewError(fleet.ErrDenied, "dns_listen",
			"no permission to bind DNS address %s: run under the packaged systemd unit (CAP_NET_BIND_SERVICE) or "+
				"set dns_listen to a port above 1023", listen)
	}
	return fmt.Errorf("listen for DNS on %s (dns_listen): %w", listen, err)
}

// Addr returns the server's UDP and TCP address.
func (s *Server) Addr() netip.AddrPort { return s.tcp.Addr().(*net.TCPAddr).AddrPort() }

// Run serves until ctx is done and then closes the sockets. It may be called only once.
func (s *Server) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	servers := []*dns.Server{
		{
			Listener: s.tcp, ReadTimeout: tcpTimeout, IdleTimeout: func() time.Duration { return tcpTimeout },
			MaxTCPQueries: tcpQueries,
		},
	}
	for _, c := range s.udp {
		servers = append(servers, &dns.Server{PacketConn: &socket{UDPConn: c, server: s}, UDPSize: dns.DefaultMsgSize})
	}
	if len(s.o.Secondaries) > 0 {
		g.Go(func() error { return s.notifier.run(ctx) })
	}
	for _, server := range servers {
		server.TsigSecret = map[string]string{}
		for _, sec := range s.o.Secondaries {
			server.TsigSecret[sec.Key.Name] = sec.Key.secret
		}
		started := make(chan struct{})
		server.Handler = dns.HandlerFunc(s.serve)
		server.NotifyStartedFunc = func() { close(started) }
		done := make(chan struct{})
		g.Go(func() error {
			defer close(done)
			if err := server.ActivateAndServe(); err != nil && ctx.Err() == nil {
				return fmt.Errorf("serve DNS on %s: %w", s.Addr(), err)
			}
			return nil
		})
		g.Go(func() error {
			// Shutdown has no effect before the server has started.
			select {
			case <-started:
			case <-done:
				return nil
			}
			select {
			case <-ctx.Done():
			case <-done:
				return nil
			}
			stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
			defer cancel()
			// A timeout only means that a slow client was disconnected.
			_ = server.ShutdownContext(stop)
			return nil
		})
	}
	return g.Wait()
}

// Close closes the sockets of a server on which Run was never called.
func (s *Server) Close() error {
	errs := []error{s.tcp.Close()}
	for _, c := range s.udp {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}

// serve answers one query. A panic is recovered and answered with SERVFAIL.
func (s *Server) serve(w dns.ResponseWriter, req *dns.Msg) {
	ctx := context.Background()
	defer func() {
		if p := recover(); p != nil {
			s.count(ctx, "panic")
			s.o.Telemetry.Logger.ErrorContext(ctx, "panic while answering DNS query", "err", fmt.Sprint(p))
			s.reply(ctx, w, new(dns.Msg).SetRcode(req, dns.RcodeServerFailure))
		}
	}()
	client, udp := clientAddr(w.RemoteAddr())
	var m *dns.Msg
	switch s.limits.admit(client, udp, time.Now()) {
	case drop:
		s.count(ctx, "dropped")
		return
	case truncate:
		s.count(ctx, "slipped")
		m = new(dns.Msg)
		m.SetReply(req)
		m.Truncated = true
	case pass:
		if isTransfer(req) {
			s.countTransfer(ctx, s.transfer(ctx, w, req, client, udp))
			return
		}
		m = s.answerSigned(w, req, maxSize(req, udp))
		s.count(ctx, outcome(m))
	}
	s.reply(ctx, w, m)
}

// isTransfer reports whether req is an AXFR or IXFR query.
func isTransfer(req *dns.Msg) bool {
	return req.Opcode == dns.OpcodeQuery && len(req.Question) == 1 && (req.Question[0].Qtype == dns.TypeAXFR ||
		req.Question[0].Qtype == dns.TypeIXFR)
}

// answerSigned answers a query and signs the response if the query was signed, as secondaries require. An invalid
// signature gets NOTAUTH.
func (s *Server) answerSigned(w dns.ResponseWriter, req *dns.Msg, size int) *dns.Msg {
	key, attempted, ok := s.verifyTSIG(w, req)
	switch {
	case !attempted:
		return answer(s.o.Source, s.o.TTL, req, size)
	case !ok:
		return new(dns.Msg).SetRcode(req, dns.RcodeNotAuth)
	}
	return s.sign(answer(s.o.Source, s.o.TTL, req, max(size-tsigSize, dns.MinMsgSize-tsigSize)), key, true)
}

// Secondaries returns the notification status of each secondary.
func (s *Server) Secondaries() []PeerStatus { return s.notifier.status() }

func (s *Server) reply(ctx context.Context, w dns.ResponseWriter, m *dns.Msg) {
	if err := w.WriteMsg(m); err != nil {
		s.o.Telemetry.Logger.DebugContext(ctx, "failed to send DNS response", "err", err)
	}
}

func (s *Server) count(ctx context.Context, outcome string) {
	s.queries.Add(ctx, 1, s.outcomes[outcome])
}

func outcome(m *dns.Msg) string {
	switch m.Rcode {
	case dns.RcodeSuccess:
		if len(m.Answer) == 0 {
			return "nodata"
		}
		return "answered"
	case dns.RcodeNameError:
		return "nxdomain"
	case dns.RcodeRefused:
		return "refused"
	}
	return "malformed"
}

// maxSize returns the maximum response size in bytes.
func maxSize(req *dns.Msg, udp bool) int {
	if !udp {
		return dns.MaxMsgSize
	}
	if opt := req.IsEdns0(); opt != nil {
		return min(max(int(opt.UDPSize()), dns.MinMsgSize), ednsSize)
	}
	return dns.MinMsgSize
}

func clientAddr(a net.Addr) (client netip.Addr, udp bool) {
	switch a := a.(type) {
	case *peer:
		return a.addr.Addr(), true
	case *net.TCPAddr:
		return a.AddrPort().Addr(), false
	}
	return netip.Addr{}, true
}
