package dns_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// These tests require BIND: apt-get install bind9 bind9-dnsutils.

const (
	secret      = "c2VjcmV0LW9mLWEtdGVzdC1hbmQtb2Ytbm8tb3RoZXI="
	otherSecret = "YW5vdGhlci1zZWNyZXQtb2YtYS10ZXN0LW9mLWEga2V5"
)

func keyText(name string) string {
	return fmt.Sprintf("key %q {\n\talgorithm hmac-sha256;\n\tsecret %q;\n};\n", name, secret)
}

// key returns the TSIG key shared with BIND.
func key(t *testing.T) dns.Key {
	t.Helper()
	path := filepath.Join(t.TempDir(), "transfer.key")
	if err := os.WriteFile(path, []byte(keyText("transfer")), 0o600); err != nil {
		t.Fatal(err)
	}
	k, err := dns.ReadKey(path)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// freePort returns a port that is free for both UDP and TCP.
func freePort(t *testing.T) netip.AddrPort {
	t.Helper()
	for range 20 {
		tcp, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		udp, err := net.ListenPacket("udp", tcp.Addr().String())
		_ = tcp.Close() // only needed to find a port
		if err == nil {
			_ = udp.Close()
			return netip.MustParseAddrPort(tcp.Addr().String())
		}
	}
	t.Fatal("no free port")
	return netip.AddrPort{}
}

// startBIND starts BIND with the given zone statement and files.
func startBIND(t *testing.T, addr netip.AddrPort, statement string, files map[string]string) {
	t.Helper()
	path := testenv.Peer(t, "named", "/usr/sbin/named")
	dir := t.TempDir()
	files["named.conf"] = fmt.Sprintf(`options {
	directory %q; pid-file none; session-keyfile none; lock-file none; managed-keys-directory %q;
	listen-on port %d { %s; }; listen-on-v6 { none; };
	recursion no; dnssec-validation no; notify no; empty-zones-enable no; request-ixfr yes;
	serial-query-rate 100; minimal-responses yes;
};
controls { };
%s
%s
`, dir, dir, addr.Port(), addr.Addr(), keyText("transfer"), statement)
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	log, err := os.Create(filepath.Join(dir, "named.log"))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(path, "-g", "-n", "1", "-c", filepath.Join(dir, "named.conf"))
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // always reports the signal
		if t.Failed() {
			text, _ := os.ReadFile(log.Name())
			t.Logf("BIND log:\n%s", text)
		}
		_ = log.Close()
	})
}

// lookup returns the sorted records of a name at a server.
func lookup(t *testing.T, server netip.AddrPort, name string, typ uint16) []string {
	t.Helper()
	c := mdns.Client{Timeout: time.Second}
	m, _, err := c.ExchangeContext(t.Context(), question(name, typ), server.String())
	if err != nil {
		return []string{"no answer"}
	}
	out := []string{}
	for _, rr := range m.Answer {
		out = append(out, fmt.Sprint(rr.Header().Ttl, " ", strings.TrimPrefix(rr.String(), rr.Header().String())))
	}
	if m.Rcode != mdns.RcodeSuccess {
		out = append(out, mdns.RcodeToString[m.Rcode])
	}
	slices.Sort(out)
	return out
}

// waitForRecords waits until a server returns exactly the wanted records.
func waitForRecords(t *testing.T, server netip.AddrPort, name string, typ uint16, want ...string) {
	t.Helper()
	var got []string
	poller := testenv.Poller{Timeout: time.Minute, Interval: 50 * time.Millisecond}
	if !poller.Poll(func() bool { got = lookup(t, server, name, typ); return slices.Equal(got, want) }) {
		t.Fatalf("%s %s is %q, want %q", name, mdns.TypeToString[typ], got, want)
	}
}

// mutableSource is a Source that can be modified.
type mutableSource struct {
	mu sync.Mutex
	fixed
	serial uint32
	issued map[string]bool
}

func (m *mutableSource) change(f func(*fixed)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.labels, m.dcv = maps.Clone(m.labels), maps.Clone(m.dcv)
	f(&m.fixed)
	for l := range m.labels {
		m.issued[l] = true
	}
	m.serial++
}

func (m *mutableSource) now() fixed {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.fixed
}

func (m *mutableSource) Apex() dns.Apex {
	m.mu.Lock()
	defer m.mu.Unlock()
	a := m.fixed.Apex()
	a.Serial = m.serial
	return a
}

func (m *mutableSource) Label(l string) ([]dns.Edge, bool)   { return m.now().Label(l) }
func (m *mutableSource) DCV(l string) ([]string, bool, bool) { return m.now().DCV(l) }
func (m *mutableSource) Labels() iter.Seq[string]            { return m.now().Labels() }
func (m *mutableSource) Issued(label string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.issued[label]
}

func newMutableSource() *mutableSource {
	m := &mutableSource{serial: 4294967293, issued: map[string]bool{}} // about to wrap around
	m.change(func(f *fixed) {
		f.caa = []string{"ca.example; accounturi=https://ca.example/acct/1"}
		f.labels = map[string][]dns.Edge{
			"abc": {edge(10, "198.51.100.7", "2001:db8::7"), edge(1, "198.51.100.8")}, "def": {edge(10, "198.51.100.9")},
		}
		f.dcv = map[string][]string{"abc": {"token-1"}}
	})
	return m
}

func TestTransfer_BINDSecondary(t *testing.T) {
	src, bind := newMutableSource(), freePort(t)
	s := start(t, dns.Options{Source: src, Secondaries: []dns.Secondary{{Addr: bind, Key: key(t)}}})
	startBIND(t, bind, fmt.Sprintf(`server 127.0.0.1 { keys { transfer; }; };
zone "edge.example" { type secondary; primaries port %d { 127.0.0.1 key transfer; }; file "edge.db"; };`,
		s.Addr().Port()), map[string]string{})

	waitForRecords(t, bind, "abc.edge.example.", mdns.TypeA, "20 198.51.100.7", "20 198.51.100.8")
	for _, tc := range []struct {
		name string
		typ  uint16
		want []string
	}{
		{"abc.edge.example.", mdns.TypeAAAA, []string{"20 2001:db8::7"}},
		{"abc.edge.example.", mdns.TypeCAA, []string{`20 0 issue "ca.example; accounturi=https://ca.example/acct/1"`}},
		{"abc.dcv.edge.example.", mdns.TypeTXT, []string{`1 "token-1"`}},
		{
			"edge.example.", mdns.TypeNS,
			[]string{"3600 m1.ns.edge.example.", "3600 m2.ns.edge.example.", "3600 ns.example.net."},
		},
		{"m2.ns.edge.example.", mdns.TypeAAAA, []string{"3600 2001:db8::2"}},
		{"gone.edge.example.", mdns.TypeA, []string{"NXDOMAIN"}},
	} {
		waitForRecords(t, bind, tc.name, tc.typ, tc.want...)
	}

	// The secondary receives every change, including across a serial wraparound.
	for i := range 4 {
		token := fmt.Sprintf("token-%d", i+2)
		src.change(func(f *fixed) { f.dcv["abc"] = []string{token} })
		waitForRecords(t, bind, "abc.dcv.edge.example.", mdns.TypeTXT, fmt.Sprintf("1 %q", token))
	}

	// Await waits for the secondary and skips the unreachable server.
	servers, name := []string{bind.String(), freePort(t).String()}, "abc.dcv.edge.example"
	src.change(func(f *fixed) { f.dcv["abc"] = []string{"token-9"} })
	if err := dns.Await(t.Context(), servers, name, "token-9"); err != nil {
		t.Fatal(err)
	}
	if got := lookup(t, bind, name+".", mdns.TypeTXT); !slices.Equal(got, []string{`1 "token-9"`}) {
		t.Errorf("secondary has %q after Await, want the new token", got)
	}
	short, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := dns.Await(short, servers, name, "none"); !errors.Is(err, fleet.ErrTimeout) ||
		!strings.Contains(err.Error(), bind.String()) {
		t.Errorf("Await() for a missing record = %v, want ErrTimeout", err)
	}

	src.change(func(f *fixed) { delete(f.labels, "def") })
	waitForRecords(t, bind, "def.edge.example.", mdns.TypeA, "NXDOMAIN")
	if p := s.Secondaries(); len(p) != 1 || p[0].Err != nil || p[0].At.IsZero() {
		t.Errorf("%+v", p)
	}
}

func TestTransfer_Authorization(t *testing.T) {
	dig := testenv.Peer(t, "dig")
	here := netip.MustParseAddrPort("127.0.0.1:9")
	elsewhere := netip.MustParseAddrPort("127.0.0.2:9")
	transfer := key(t)
	for _, tc := range []struct {
		name        string
		secondaries []dns.Secondary
		args        []string
		words       []string
		noRecords   bool
	}{
		{
			"valid key",
			[]dns.Secondary{{Addr: here, Key: transfer}},
			[]string{"axfr", "-y", "hmac-sha256:transfer:" + secret},
			[]string{"198.51.100.7", "TSIG", "NOERROR", "(messages"},
			false,
		},
		{"no key", []dns.Secondary{{Addr: here, Key: transfer}}, []string{"axfr"}, []string{"Transfer failed"}, true},
		{
			"wrong secret",
			[]dns.Secondary{{Addr: here, Key: transfer}},
			[]string{"axfr", "-y", "hmac-sha256:transfer:" + otherSecret},
			[]string{"Transfer failed"},
			true,
		},
		{
			"wrong algorithm",
			[]dns.Secondary{{Addr: here, Key: transfer}},
			[]string{"axfr", "-y", "hmac-sha512:transfer:" + secret},
			[]string{"Transfer failed"},
			true,
		},
		{
			"key of another secondary",
			[]dns.Secondary{{Addr: elsewhere, Key: transfer}},
			[]string{"axfr", "-y", "hmac-sha256:transfer:" + secret},
			[]string{"Transfer failed"},
			true,
		},
		{
			"no secondaries configured", nil,
			[]string{"axfr", "-y", "hmac-sha256:transfer:" + secret},
			[]string{"Transfer failed"},
			true,
		},
		{
			"IXFR falls back to a full transfer",
			[]dns.Secondary{{Addr: here, Key: transfer}},
			[]string{"ixfr=1", "-y", "hmac-sha256:transfer:" + secret},
			[]string{"198.51.100.7", "NOERROR"},
			false,
		},
		{
			"IXFR at the current serial",
			[]dns.Secondary{{Addr: here, Key: transfer}},
			[]string{"ixfr=42", "-y", "hmac-sha256:transfer:" + secret},
			[]string{"SOA"},
			true,
		},
		{
			"signed query",
			[]dns.Secondary{{Addr: here, Key: transfer}},
			[]string{"soa", "-y", "hmac-sha256:transfer:" + secret},
			[]string{"TSIG", "NOERROR", "hostmaster"},
			true,
		},
		{
			"invalid signature",
			[]dns.Secondary{{Addr: here, Key: transfer}},
			[]string{"soa", "-y", "hmac-sha256:transfer:" + otherSecret},
			[]string{"NOTAUTH"},
			true,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			src := content()
			delete(src.labels, "panics")
			s := start(t, dns.Options{Source: src, Secondaries: tc.secondaries})
			args := append([]string{
				"+tcp", "+tries=1", "+time=10", "+multiline", "+nocrypto", "+comments", "+stats", "@127.0.0.1", "-p",
				fmt.Sprint(s.Addr().Port()), "edge.example",
			}, tc.args...)
			// the output is more informative than the exit code
			out, _ := exec.CommandContext(t.Context(), dig, args...).CombinedOutput()
			text := string(out)
			for _, w := range tc.words {
				if !strings.Contains(text, w) && w != "(messages" {
					t.Errorf("dig output does not contain %q:\n%s", w, text)
				}
			}
			if strings.Contains(text, "198.51.100.7") == tc.noRecords {
				t.Errorf("unexpected transfer result (want no records: %v):\n%s", tc.noRecords, text)
			}
		})
	}
}

// primaryZone is the external primary's zone, which includes unmanaged names.
const primaryZone = `$TTL 300
@ IN SOA ns.operator.example. hostmaster.operator.example. 1 3600 600 86400 60
@ IN NS ns.operator.example.
www IN A 192.0.2.80
old IN A 192.0.2.81
abc IN MX 10 mail.operator.example.
notours.dcv IN TXT "theirs"
`

func TestPush_BINDPrimary(t *testing.T) {
	src, bind := newMutableSource(), freePort(t)
	src.mu.Lock()
	src.issued["old"] = true // label of a deleted host
	src.mu.Unlock()
	k := key(t)
	p := &dns.Push{
		Source: src, Server: bind, Key: k, TTL: dns.DefaultTTL, Interval: time.Second, Logger: slog.New(slog.DiscardHandler),
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	eventually(t, "an error while the primary is down", func() bool { return p.Status().Err != nil })

	startBIND(t, bind,
		`zone "edge.example" { type primary; file "edge.db"; allow-update { key transfer; }; allow-transfer { key transfer; }; };`,
		map[string]string{"edge.db": primaryZone})
	waitForRecords(t, bind, "abc.edge.example.", mdns.TypeA, "20 198.51.100.7", "20 198.51.100.8")
	waitForRecords(t, bind, "abc.edge.example.", mdns.TypeCAA,
		`20 0 issue "ca.example; accounturi=https://ca.example/acct/1"`)
	waitForRecords(t, bind, "abc.dcv.edge.example.", mdns.TypeTXT, `1 "token-1"`)
	waitForRecords(t, bind, "old.edge.example.", mdns.TypeA, "NXDOMAIN")
	eventually(t, "no error", func() bool { return p.Status().Err == nil })
	checkUnmanaged := func() {
		t.Helper()
		waitForRecords(t, bind, "www.edge.example.", mdns.TypeA, "300 192.0.2.80")
		waitForRecords(t, bind, "abc.edge.example.", mdns.TypeMX, "300 10 mail.operator.example.")
		waitForRecords(t, bind, "notours.dcv.edge.example.", mdns.TypeTXT, `300 "theirs"`)
		waitForRecords(t, bind, "edge.example.", mdns.TypeNS, "300 ns.operator.example.")
	}
	checkUnmanaged()

	// Local changes are pushed.
	src.change(func(f *fixed) {
		f.dcv["abc"] = []string{"token-2"}
		f.labels["abc"] = []dns.Edge{edge(10, "198.51.100.8")}
		delete(f.labels, "def")
	})
	waitForRecords(t, bind, "abc.edge.example.", mdns.TypeA, "20 198.51.100.8")
	waitForRecords(t, bind, "abc.edge.example.", mdns.TypeAAAA)
	waitForRecords(t, bind, "abc.dcv.edge.example.", mdns.TypeTXT, `1 "token-2"`)
	waitForRecords(t, bind, "def.edge.example.", mdns.TypeA, "NXDOMAIN")

	// External changes to managed records are reverted.
	m := new(mdns.Msg).SetUpdate("edge.example.")
	for _, text := range []string{
		"abc.edge.example. 20 IN A 203.0.113.66", "def.edge.example. 20 IN A 203.0.113.66",
		"their.edge.example. 300 IN A 203.0.113.5",
	} {
		rr, err := mdns.NewRR(text)
		if err != nil {
			t.Fatal(err)
		}
		m.Insert([]mdns.RR{rr})
	}
	m.SetTsig("transfer.", mdns.HmacSHA256, 300, time.Now().Unix())
	c := mdns.Client{Net: "tcp", Timeout: 10 * time.Second, TsigSecret: map[string]string{"transfer.": secret}}
	if r, _, err := c.ExchangeContext(t.Context(), m, bind.String()); err != nil || r.Rcode != mdns.RcodeSuccess {
		t.Fatal(r, err)
	}
	waitForRecords(t, bind, "abc.edge.example.", mdns.TypeA, "20 198.51.100.8")
	waitForRecords(t, bind, "def.edge.example.", mdns.TypeA, "NXDOMAIN")
	waitForRecords(t, bind, "their.edge.example.", mdns.TypeA, "300 203.0.113.5")
	checkUnmanaged()
}

var eventually = testenv.Poller{Timeout: time.Minute, Interval: 20 * time.Millisecond}.Eventually

func TestPush_ReportsRejectedUpdate(t *testing.T) {
	bind := freePort(t)
	startBIND(t, bind, `zone "edge.example" { type primary; file "edge.db"; allow-transfer { key transfer; }; };`,
		map[string]string{"edge.db": primaryZone})
	p := &dns.Push{
		Source: newMutableSource(), Server: bind, Key: key(t), TTL: dns.DefaultTTL, Interval: time.Second,
		Logger: slog.New(slog.DiscardHandler),
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	eventually(t, "a rejected update", func() bool {
		err := p.Status().Err
		return err != nil && strings.Contains(err.Error(), "REFUSED") && strings.Contains(err.Error(),
			"allows updates with key transfer.")
	})
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if strings.Contains(fmt.Sprintf("%v %+v %#v", p.Key, p.Key, p.Key), secret[:8]) {
		t.Error("formatting a key reveals its secret")
	}
}
