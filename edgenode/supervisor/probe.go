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

// probeTimeout bounds one probe of a worker that may be busy.
const probeTimeout = 10 * time.Second

// attack is what every release has to block.
const attack = "/?id=1%27%20UNION%20SELECT%20password%20FROM%20users--%20"

// probe asks the worker for what has to reach an origin and what has to be blocked, through all that clients' requests go through.
func (p *process) probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	client := p.client()
	for _, ask := range []struct {
		path, what string
		status     int
		body       string
	}{
		{"/", "an ordinary request", http.StatusOK, handoff.ProbeAnswer},
		{attack, "an attack", http.StatusForbidden, ""},
	} {
		status, body, err := get(ctx, client, "https://"+handoff.ProbeHost+ask.path)
		if err != nil {
			return fmt.Errorf("%s to the worker: %w", ask.what, err)
		}
		if status != ask.status || ask.body != "" && body != ask.body {
			return fleet.NewError(fleet.ErrUnavailable, "probe", "%s to the worker was answered with status %d instead of %d", ask.what, status, ask.status)
		}
	}
	return nil
}

// client speaks with the worker where only its supervisor can.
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
	b, err := io.ReadAll(io.LimitReader(res.Body, maxAnswer))
	return res.StatusCode, string(b), err
}

// greet connects to where clients do, and returns an error if nobody answers there. The question is none that the edge counts: without a
// host, and without TLS.
func (w *workers) greet(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, s := range w.sockets {
		if s.Name == handoff.Admin {
			continue
		}
		if err := greet(ctx, s); err != nil {
			return fmt.Errorf("nobody answers clients at %s: %w", s.Name, err)
		}
	}
	return nil
}

func greet(ctx context.Context, s handoff.Socket) error {
	address, err := addressOf(s)
	if err != nil {
		return err
	}
	return handoff.Greet(ctx, address.String())
}

// addressOf is where a socket listens.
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
