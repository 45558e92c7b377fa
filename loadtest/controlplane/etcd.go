package controlplane

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// checkEtcd names the check that fails if etcd is not available for comparison.
const checkEtcd = "etcd"

// etcdStartTimeout limits the start of etcd.
const etcdStartTimeout = 30 * time.Second

// etcd measures the etcd baseline. If etcd is missing, it records a failed check and the other results have no bound.
func (r *run) etcd(ctx context.Context) error {
	path, err := exec.LookPath("etcd")
	if err != nil {
		r.rep.Fail(checkEtcd, "",
			"etcd is required for comparison but is not installed: apt-get install etcd-server etcd-client")
		return nil
	}
	bench, err := r.env.Binary("etcdbench")
	if errors.Is(err, fleet.ErrNotFound) {
		r.rep.Fail(checkEtcd, "", "etcdbench is not built: "+err.Error())
		return nil
	}
	version, err := r.env.Version(ctx, path, "--version")
	if err != nil {
		return err
	}
	c, err := r.startEtcd(ctx, path)
	if err != nil {
		return err
	}
	r.rep.Peers = append(r.rep.Peers, report.Peer{
		Name: "etcd", Version: strings.TrimPrefix(version, "etcd Version: "),
		Setup: fmt.Sprintf("%d members on loopback with mutual TLS for clients and peers, otherwise defaults; %d gRPC clients "+
			"(clientv3), each with one connection to the leader; %d B values, %d keys",
			members, workers, valueBytes, objects),
	})
	r.env.Logf("etcd: writes")
	puts, err := c.bench(ctx, r, bench, "put")
	if err != nil {
		return err
	}
	r.env.Logf("etcd: linearizable reads")
	gets, err := c.bench(ctx, r, bench, "get")
	if err != nil {
		return err
	}
	r.etcdWrites, r.etcdReads = puts.rate(), gets.rate()
	r.rep.Add("etcd writes", r.etcdWrites, "1/s", report.Bound{}, puts.String())
	r.rep.Add("etcd linearizable reads", r.etcdReads, "1/s", report.Bound{}, gets.String())
	for _, p := range c.processes {
		if err := p.Stop(); err != nil {
			return err
		}
	}
	return nil
}

type etcdCluster struct {
	processes []*localfleet.Process
	clients   []string
	certs     localfleet.Certs
}

// startEtcd starts three etcd members and waits for a leader.
func (r *run) startEtcd(ctx context.Context, path string) (*etcdCluster, error) {
	c := &etcdCluster{}
	var hosts, initial []string
	for i := range members {
		h, err := r.env.AllocateIP()
		if err != nil {
			return nil, err
		}
		hosts = append(hosts, h)
		initial = append(initial, fmt.Sprintf("e%d=https://%s", i+1, net.JoinHostPort(h, "2380")))
		c.clients = append(c.clients, "https://"+net.JoinHostPort(h, "2379"))
	}
	var err error
	if c.certs, err = r.env.Certificates("etcd", hosts...); err != nil {
		return nil, err
	}
	for i, h := range hosts {
		name := fmt.Sprintf("e%d", i+1)
		peer := "https://" + net.JoinHostPort(h, "2380")
		p, err := r.env.Start(localfleet.Command{Name: "etcd-" + name, Path: path, Args: []string{
			"--name", name, "--data-dir", filepath.Join(r.env.Dir, "etcd", name),
			"--listen-client-urls", c.clients[i], "--advertise-client-urls", c.clients[i],
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--initial-cluster", strings.Join(initial, ","), "--initial-cluster-state", "new",
			"--initial-cluster-token", "loadtest",
			"--cert-file", c.certs.Cert, "--key-file", c.certs.Key, "--trusted-ca-file", c.certs.CA, "--client-cert-auth",
			"--peer-cert-file", c.certs.Cert, "--peer-key-file", c.certs.Key, "--peer-trusted-ca-file", c.certs.CA,
			"--peer-client-cert-auth",
			"--logger", "zap", "--log-level", "error",
		}, Env: []string{"ETCD_UNSUPPORTED_ARCH="}})
		if err != nil {
			return nil, err
		}
		c.processes = append(c.processes, p)
	}
	return c, c.findLeader(ctx)
}

// findLeader waits for a leader and points the clients only at it, matching the Edgefleet measurement.
func (c *etcdCluster) findLeader(ctx context.Context) error {
	return localfleet.Until(ctx, etcdStartTimeout, 100*time.Millisecond, func(ctx context.Context) error {
		for i, p := range c.processes {
			if err := p.Alive(); err != nil {
				return err
			}
			st, err := c.status(ctx, c.clients[i])
			if err != nil {
				return err
			}
			if st.Leader != "" && st.Leader == st.Header.Member {
				c.clients = []string{c.clients[i]}
				return nil
			}
		}
		return fleet.NewError(fleet.ErrUnavailable, "etcd", "etcd has no leader yet")
	})
}

type etcdStatus struct {
	Header struct {
		Member string `json:"member_id"`
	} `json:"header"`
	Leader string `json:"leader"`
}

// etcdOutcome is the output of etcdbench.
type etcdOutcome struct {
	Count      int           `json:"count"`
	Errors     int           `json:"errors"`
	Seconds    float64       `json:"seconds"`
	P50        time.Duration `json:"p50"`
	P99        time.Duration `json:"p99"`
	Max        time.Duration `json:"max"`
	FirstError string        `json:"first_error"`
}

func (o etcdOutcome) rate() float64 {
	if o.Seconds == 0 {
		return 0
	}
	return float64(o.Count) / o.Seconds
}

// String summarizes latencies and errors.
func (o etcdOutcome) String() string {
	s := fmt.Sprintf("p50 %.1f ms, p99 %.1f ms, max %.1f ms", bench.Millis(o.P50), bench.Millis(o.P99), bench.Millis(o.Max))
	if o.Errors > 0 {
		s += fmt.Sprintf(", %d errors (%s)", o.Errors, o.FirstError)
	}
	return s
}

func (c *etcdCluster) bench(ctx context.Context, r *run, path, op string) (o etcdOutcome, err error) {
	out, err := r.env.RunTool(ctx, "etcdbench-"+op, path, "-endpoints", strings.Join(c.clients, ","), "-ca", c.certs.CA,
		"-cert", c.certs.Cert, "-key", c.certs.Key,
		"-op", op, "-clients", strconv.Itoa(workers), "-keys", strconv.Itoa(objects), "-bytes",
		strconv.Itoa(valueBytes), "-warm", r.warm().String(), "-for", r.measured().String())
	if err != nil {
		return o, err
	}
	if err := json.Unmarshal(out, &o); err != nil {
		return o, fmt.Errorf("decode etcdbench output: %w", err)
	}
	return o, nil
}

// status queries an etcd member's status through its JSON gateway.
func (c *etcdCluster) status(ctx context.Context, url string) (st etcdStatus, err error) {
	ca, err := os.ReadFile(c.certs.CA)
	if err != nil {
		return st, err
	}
	pair, err := tls.LoadX509KeyPair(c.certs.Cert, c.certs.Key)
	if err != nil {
		return st, err
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	tr := &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: pool, Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12},
	}
	defer tr.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url+"/v3/maintenance/status", strings.NewReader("{}"))
	if err != nil {
		return st, err
	}
	res, err := tr.RoundTrip(req)
	if err != nil {
		return st, err
	}
	defer func() { _ = res.Body.Close() }()
	err = json.NewDecoder(res.Body).Decode(&st)
	return st, err
}
