package supervisor

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/fleet"
)

// probeTimeout limits a single probe. It allows for a busy worker.
const probeTimeout = 10 * time.Second

// attackPath is a SQL injection that every release must block.
const attackPath = "/?id=1%27%20UNION%20SELECT%20password%20FROM%20users--%20"

// probe sends a benign request, which must reach the origin, and an attack, which must be blocked, through the worker's
// full request path.
func (p *process) probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	client := p.client()
	for _, check := range []struct {
		path, name string
		status     int
		body       string
	}{
		{"/", "benign request", http.StatusOK, handoff.ProbeResponse},
		{attackPath, "attack request", http.StatusForbidden, ""},
	} {
		status, body, err := get(ctx, client, "https://"+handoff.ProbeHost+check.path)
		if err != nil {
			return fmt.Errorf("probe worker with %s: %w", check.name, err)
		}
		if status != check.status || check.body != "" && body != check.body {
			return fleet.NewError(fleet.ErrUnavailable, "probe", "probe worker with %s: got status %d, want %d",
				check.name, status, check.status)
		}
	}
	return nil
}

// client returns an HTTP client for the worker's private probe socket.
func (p *process) client() *http.Client {
	return &http.Client{Transport: &http.Transport{
		DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return p.child.Dial(ctx) },
		TLSClientConfig:   &tls.Config{ServerName: handoff.ProbeHost, InsecureSkipVerify: true},
		DisableKeepAlives: true,
	}}
}

func get(ctx context.Context, client *http.Client, url string) (status int, body string, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, "", err
	}
	res, err := client.Do(req)
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(io.LimitReader(res.Body, maxResponseBytes))
	return res.StatusCode, string(b), err
}

// pingListeners connects to each client-facing listener and returns an error if one does not respond. The request uses
// no hostname or TLS, so it is not counted as traffic.
func (w *workerManager) pingListeners(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, s := range w.sockets {
		if s.Name == handoff.Admin {
			continue
		}
		if err := pingSocket(ctx, s); err != nil {
			return fmt.Errorf("no response on the %s listener: %w", s.Name, err)
		}
	}
	return nil
}

func pingSocket(ctx context.Context, s handoff.Socket) error {
	address, err := addressOf(s)
	if err != nil {
		return err
	}
	return handoff.Ping(ctx, address.String())
}

// addressOf returns the local address of a socket.
func addressOf(s handoff.Socket) (a netip.AddrPort, err error) {
	fd, err := s.FD()
	if err != nil {
		return a, err
	}
	name, err := syscall.Getsockname(fd)
	switch n := name.(type) {
	case *syscall.SockaddrInet4:
		a = netip.AddrPortFrom(netip.AddrFrom4(n.Addr), uint16(n.Port))
	case *syscall.SockaddrInet6:
		a = netip.AddrPortFrom(netip.AddrFrom16(n.Addr), uint16(n.Port))
	}
	return a, err
}

const (
	// A worker is hung if it misses maxMissedProbes consecutive probes. Each probe gets an equal part of the hang
	// timeout. The default allows 30 seconds for a few milliseconds of work, so even a worker with a thousandth of a
	// CPU responds in time.
	defaultHangTimeout = 2 * time.Minute
	maxMissedProbes    = 4
)

// runWatchdog kills a hung worker. This counts as a crash, so the worker is restarted and repeated hangs roll back the
// release.
//
// A busy or flooded worker is not killed, because any response counts as alive and probes bypass the client accept
// queue. A worker is also not killed if its release has never responded, because that release may not support probes.
func (w *workerManager) runWatchdog(ctx context.Context) {
	timeout, responded := w.hangTimeout/maxMissedProbes, map[string]bool{}
	var last *process
	for missed := 0; sleepJittered(ctx, timeout/3); {
		p := w.serving.Load()
		if p != last {
			last, missed = p, 0
		}
		if p == nil {
			continue
		}
		err := p.checkLiveness(ctx, timeout)
		if err == nil {
			responded[p.release], missed = true, 0
			continue
		}
		if missed++; missed < maxMissedProbes || !responded[p.release] || ctx.Err() != nil || w.serving.Load() != p {
			continue
		}
		p.log.ErrorContext(ctx, "killing hung worker", "missed_probes", missed, "err", err)
		p.kill()
	}
}

// checkLiveness returns an error if the worker sends no response within timeout.
func (p *process) checkLiveness(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, _, err := get(ctx, p.client(), "https://"+handoff.ProbeHost+"/")
	return err
}
