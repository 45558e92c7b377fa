package hosts

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

const (
	// checkDNS names the check that compares DNS throughput.
	checkDNS = "DNS answers"
	// dnsClients is the number of client sockets. dnsRounds is the number of alternating measurements of each server.
	dnsClients = 16
	dnsRounds  = 3
	// nsdStartTimeout limits the start of nsd.
	nsdStartTimeout = 20 * time.Second
	portNSD         = "5353"
)

// dns compares the query throughput of a member's DNS server with nsd, using the same zone and queries.
func (r *run) dns(ctx context.Context) error {
	tools := map[string]string{}
	for _, name := range []string{"nsd", "dnsperf"} {
		path, err := exec.LookPath(name)
		if err != nil && name == "nsd" { // Debian's location, which is not always on PATH
			path, err = exec.LookPath("/usr/sbin/nsd")
		}
		if err != nil {
			r.rep.Fail(checkDNS, "1/s", name+" is required for comparison but is not installed: run 'make peers'")
			return nil //nolint:nilerr // recorded as a failed check
		}
		tools[name] = path
	}
	w, err := r.fleet(ctx)
	if err != nil {
		return err
	}
	names, err := r.fillZone(ctx, w)
	if err != nil {
		return err
	}
	server, err := r.startNSD(ctx, tools["nsd"], w, names)
	if err != nil {
		return err
	}
	var questions strings.Builder
	for _, n := range names {
		questions.WriteString(n + " A\n")
	}
	file, err := r.env.WriteFile("dns/questions", []byte(questions.String()))
	if err != nil {
		return err
	}
	var memberRates, nsdRates []float64
	for i := range bench.Pick(r.env, dnsRounds, 1, 1) {
		r.env.Logf("DNS answers, round %d", i+1)
		for _, s := range []struct {
			name, address string
			rates         *[]float64
		}{{"member", w.Members.All[0].DNS(), &memberRates}, {"nsd", server.address, &nsdRates}} {
			rate, err := r.dnsperf(ctx, tools["dnsperf"], fmt.Sprintf("dnsperf-%s-%d", s.name, i), s.address, file)
			if err != nil {
				return err
			}
			*s.rates = append(*s.rates, rate)
		}
	}
	if err := server.process.Stop(); err != nil {
		return err
	}
	a, b := mean(memberRates), mean(nsdRates)
	r.rep.Add("nsd's DNS answers", b, "1/s", report.Bound{}, fmt.Sprintf("rounds %.0f", nsdRates))
	r.rep.Add(checkDNS, a, "1/s", report.AtLeast(b/4),
		fmt.Sprintf("%.2f × nsd; one member over UDP, %d names with the addresses of %d nodes, dnsperf with %d clients "+
			"on the same machine; rounds %.0f", a/b, len(names), len(w.Nodes), dnsClients, memberRates))
	return nil
}

func mean(xs []float64) float64 {
	sum := 0.0
	for _, x := range xs {
		sum += x
	}
	return sum / float64(max(len(xs), 1))
}

// fillZone adds hosts and returns their names in the edge zone.
func (r *run) fillZone(ctx context.Context, w *localfleet.Fleet) ([]string, error) {
	cs := make([]localfleet.Customer, bench.Pick(r.env, 1000, 100, 5))
	for i := range cs {
		cs[i] = localfleet.Customer{
			Host: fleet.HostName(fmt.Sprintf("www.d%05d.example", i)), Tenant: fleet.TenantID(fmt.Sprintf("dns-%d", i/100)),
		}
		if i%100 == 0 {
			if err := w.AddTenants(ctx, cs[i].Tenant); err != nil {
				return nil, err
			}
		}
	}
	if err := w.AddHosts(ctx, cs); err != nil {
		return nil, err
	}
	var names []string
	for _, c := range cs {
		for _, rec := range c.Records {
			if rec.Name == string(c.Host) {
				names = append(names, dns.Fqdn(rec.Value))
			}
		}
	}
	if len(names) != len(cs) {
		return nil, fleet.NewError(fleet.ErrCorrupt, "records", "%d of %d hosts have a traffic record", len(names), len(cs))
	}
	// A node enters DNS only after it has been healthy for a while.
	return names, localfleet.Until(ctx, issueTimeout, probeInterval, func(context.Context) error {
		m, err := queryA(w.Members.All[0].DNS(), names[0])
		if err == nil && len(m.Answer) < len(w.Nodes) {
			err = fleet.NewError(fleet.ErrUnavailable, "dns", "%s has %d addresses, want %d", names[0],
				len(m.Answer), len(w.Nodes))
		}
		return err
	})
}

func queryA(server, name string) (*dns.Msg, error) {
	m, _, err := (&dns.Client{Timeout: 2 * time.Second}).Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), server)
	return m, err
}

// nsd is the reference DNS server.
type nsd struct {
	process *localfleet.Process
	address string
}

// startNSD starts nsd with the same records and waits until it answers.
func (r *run) startNSD(ctx context.Context, path string, w *localfleet.Fleet, names []string) (*nsd, error) {
	host, err := r.env.AllocateIP()
	if err != nil {
		return nil, err
	}
	zone := dns.Fqdn(string(localfleet.Zone))
	var text strings.Builder
	fmt.Fprintf(&text, "$TTL 20\n%s 3600 IN SOA m1.ns.%s hostmaster.%s 1 600 60 604800 20\n", zone, zone, zone)
	for _, m := range w.Members.All {
		fmt.Fprintf(&text, "%s 3600 IN NS %s.ns.%s\n%s.ns.%s 3600 IN A %s\n", zone, m.ID, zone, m.ID, zone, m.IP)
	}
	for _, n := range names {
		for _, node := range w.Nodes {
			fmt.Fprintf(&text, "%s 20 IN A %s\n", n, node.IP)
		}
	}
	file, err := r.env.WriteFile("nsd/zone", []byte(text.String()))
	if err != nil {
		return nil, err
	}
	dir := filepath.Dir(file)
	config := fmt.Sprintf(`server:
  ip-address: %s@%s
  server-count: %d
  reuseport: yes
  username: ""
  chroot: ""
  zonesdir: %q
  pidfile: ""
  xfrdfile: %q
  xfrdir: %q
  zonelistfile: %q
  rrl-ratelimit: 0
  verbosity: 0
remote-control:
  control-enable: no
zone:
  name: %q
  zonefile: %q
`, host, portNSD, r.rep.Machine.Cores, dir, filepath.Join(dir, "xfrd.state"), dir, filepath.Join(dir, "zone.list"),
		zone, file)
	if file, err = r.env.WriteFile("nsd/nsd.conf", []byte(config)); err != nil {
		return nil, err
	}
	version, err := exec.CommandContext(ctx, path, "-v").CombinedOutput() // nsd writes its version to standard error
	if err != nil {
		return nil, fmt.Errorf("get nsd version: %w", err)
	}
	first, _, _ := strings.Cut(string(version), "\n")
	r.rep.Peers = append(r.rep.Peers, report.Peer{
		Name: "nsd", Version: strings.TrimPrefix(first, "NSD version "),
		Setup: fmt.Sprintf("the same zone of %d names, %d processes with reuseport, no rate limit", len(names),
			r.rep.Machine.Cores),
	})
	s := &nsd{address: net.JoinHostPort(host, portNSD)}
	if s.process, err = r.env.Start(localfleet.Command{
		Name: "nsd", Path: path, Args: []string{"-d", "-c", file},
	}); err != nil {
		return nil, err
	}
	return s, localfleet.Until(ctx, nsdStartTimeout, 50*time.Millisecond, func(context.Context) error {
		if err := s.process.Alive(); err != nil {
			return err
		}
		m, err := queryA(s.address, names[0])
		if err == nil && len(m.Answer) != len(w.Nodes) {
			err = fleet.NewError(fleet.ErrUnavailable, "nsd", "nsd answered %s with %d records", names[0], len(m.Answer))
		}
		return err
	})
}

var (
	dnsperfRate      = regexp.MustCompile(`Queries per second:\s+([0-9.]+)`)
	dnsperfCompleted = regexp.MustCompile(`Queries completed:\s+\d+ \(([0-9.]+)%\)`)
	dnsperfGood      = regexp.MustCompile(`NOERROR \d+ \(([0-9.]+)%\)`)
)

// dnsperf measures a server's queries per second. It fails if more than 1% of the queries are lost or return an error.
func (r *run) dnsperf(ctx context.Context, path, name, address, questions string) (float64, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return 0, err
	}
	seconds := bench.Pick(r.env, 10, 2, 1)
	out, err := r.env.RunTool(ctx, name, path, "-s", host, "-p", port, "-d", questions, "-l", strconv.Itoa(seconds),
		"-c", strconv.Itoa(dnsClients), "-T", "1", "-q", "200")
	if err != nil {
		return 0, err
	}
	values := make([]float64, 3)
	for i, re := range []*regexp.Regexp{dnsperfRate, dnsperfCompleted, dnsperfGood} {
		m := re.FindSubmatch(out)
		if m == nil {
			return 0, fleet.NewError(fleet.ErrCorrupt, "dnsperf", "dnsperf output for %s does not match %s: %.2000s",
				address, re, out)
		}
		if values[i], err = strconv.ParseFloat(string(m[1]), 64); err != nil {
			return 0, err
		}
	}
	if values[1] < 99 || values[2] < 99 {
		return 0, errors.Join(fleet.ErrUnavailable,
			fmt.Errorf("%s completed %.1f %% of the queries, %.1f %% of them with NOERROR", address, values[1], values[2]))
	}
	return values[0], nil
}
