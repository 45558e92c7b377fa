package devfleet

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// uploadSize is the size in bytes of the streamed upload.
const uploadSize = 20 << 20

// onEveryNode runs check against all nodes concurrently.
func (s *demo) onEveryNode(ctx context.Context, check func(context.Context, *edgeClient) error) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, c := range s.clients {
		g.Go(func() error { return check(ctx, c) })
	}
	return g.Wait()
}

func (s *demo) newEdgeClient(i int, noKeepAlive bool) *edgeClient {
	return newEdgeClient(nodeName(i), localfleet.HostPort(s.layout.node(i), localfleet.PortHTTPS), string(demoHost),
		s.roots, noKeepAlive)
}

// checkHTTPS sends one verified request through each node. It does not retry, because the host is already reported as
// active.
func (s *demo) checkHTTPS(ctx context.Context) (note string, err error) {
	if s.roots, err = localfleet.LoadPool(s.acmeRootsFile()); err != nil {
		return "", err
	}
	for i := 1; i <= s.layout.nodes; i++ {
		s.clients = append(s.clients, s.newEdgeClient(i, false))
	}
	return "", s.onEveryNode(ctx, func(ctx context.Context, c *edgeClient) error { return c.get(ctx, http.StatusOK, "/") })
}

func (s *demo) checkBenignTraffic(ctx context.Context) (string, error) {
	return "", s.onEveryNode(ctx, func(ctx context.Context, c *edgeClient) error {
		return errors.Join(c.checkBenign(ctx), c.upload(ctx, uploadSize))
	})
}

func (s *demo) checkBlockMode(ctx context.Context) (string, error) {
	return "", s.onEveryNode(ctx, func(ctx context.Context, c *edgeClient) error {
		return c.get(ctx, http.StatusForbidden, attackPath("blocked"))
	})
}

// checkMonitoringMode switches to monitoring mode, verifies that an attack passes every node and is reported as
// monitored, and switches back.
func (s *demo) checkMonitoringMode(ctx context.Context) (string, error) {
	if err := s.switchMode(ctx, fleet.ModeMonitoring, http.StatusOK); err != nil {
		return "", err
	}
	page := marker("monitored")
	if err := s.onEveryNode(ctx, func(ctx context.Context, c *edgeClient) error {
		return c.get(ctx, http.StatusOK, attackPath(page))
	}); err != nil {
		return "", err
	}
	_, e, err := s.waitForEvent(ctx, page)
	if err != nil {
		return "", err
	}
	if e.Status != fleet.Monitored || e.Type != fleet.AttackSQLi {
		return "", fleet.NewError(fleet.ErrInvalid, "event", "event has type %s and status %s, want sqli and monitored",
			e.Type, e.Status)
	}
	return "", s.switchMode(ctx, fleet.ModeBlock, http.StatusForbidden)
}

// switchMode sets the host's mode and waits until every node responds to an attack with status.
func (s *demo) switchMode(ctx context.Context, m fleet.Mode, status int) error {
	if err := s.tenant.setMode(ctx, demoTenant, demoHost, m); err != nil {
		return err
	}
	return s.waitFor(ctx, func(ctx context.Context) error {
		return s.onEveryNode(ctx, func(ctx context.Context, c *edgeClient) error {
			return c.get(ctx, status, attackPath("mode"))
		})
	})
}

// waitForEvent waits for the event of an attack on page and returns it both raw and decoded.
func (s *demo) waitForEvent(ctx context.Context, page string) (raw []byte, e fleet.Event, err error) {
	err = s.waitFor(ctx, func(ctx context.Context) error {
		all, err := s.tenant.events(ctx, demoTenant)
		if err != nil {
			return err
		}
		for _, r := range all {
			var got fleet.Event
			if err := json.Unmarshal(r, &got); err != nil {
				return localfleet.Permanent(fmt.Errorf("decode event: %w", err))
			}
			if strings.Contains(got.Path, page) {
				raw, e = r, got
				return nil
			}
		}
		return fleet.NewError(fleet.ErrNotFound, "event", "none of the latest %d events is for /%s", len(all), page)
	})
	return raw, e, err
}

// checkMasking sends an attack that includes a password and a token, and verifies that neither value appears in the
// event or in any file of the fleet.
func (s *demo) checkMasking(ctx context.Context) (string, error) {
	page, secrets := marker("login"), []string{rand.Text(), rand.Text()}
	s.maskedPage, s.secrets = page, secrets
	form := url.Values{"user": {"admin' OR 1=1--"}, "password": {secrets[0]}}.Encode()
	for _, c := range s.clients {
		path := "/" + page + "?token=" + secrets[1]
		if _, err := c.expect(ctx, http.StatusForbidden, http.MethodPost, path, "application/x-www-form-urlencoded",
			strings.NewReader(form)); err != nil {
			return "", err
		}
	}
	raw, e, err := s.waitForEvent(ctx, page)
	if err != nil {
		return "", err
	}
	points := strings.Join(e.MaskedPoints, " ")
	if !strings.Contains(points, "password") || !strings.Contains(points, "token") {
		return "", fleet.NewError(fleet.ErrInvalid, "masked_points",
			"event does not list password and token as masked: %q", e.MaskedPoints)
	}
	for i, secret := range secrets {
		if strings.Contains(string(raw), secret) {
			return "", fleet.NewError(fleet.ErrInvalid, "event", "event contains secret %d of the request", i+1)
		}
	}
	return s.scanFiles(ctx)
}

// scanFiles verifies that no data or log file contains the secrets. The scan must find the name of the attacked page,
// which shows that it can read the stored event.
func (s *demo) scanFiles(ctx context.Context) (string, error) {
	dirs := []string{s.dir.join(dataDir), s.dir.join(logDir)}
	for _, secret := range s.secrets {
		found, _, err := scan(ctx, secret, dirs...)
		if err != nil {
			return "", err
		}
		if len(found) > 0 {
			return "", fleet.NewError(fleet.ErrInvalid, "masking",
				"a request secret was written to %d files, including %s (%s)", len(found), found[0].path, found[0].encoding)
		}
	}
	found, read, err := scan(ctx, s.maskedPage, dirs...)
	if err != nil {
		return "", err
	}
	if len(found) == 0 {
		return "", fleet.NewError(fleet.ErrInvalid, "masking",
			"scan is inconclusive: the event was not found in the %d bytes searched", read)
	}
	return fmt.Sprintf("%.1f MB scanned", float64(read)/(1<<20)), nil
}

// checkCustomRule adds a rule and verifies that every node enforces it as soon as the ruleset status reports it live.
func (s *demo) checkCustomRule(ctx context.Context) (string, error) {
	word := marker("forbidden")
	path := "/?say=" + word
	if err := s.onEveryNode(ctx, func(ctx context.Context, c *edgeClient) error {
		return c.get(ctx, http.StatusOK, path)
	}); err != nil {
		return "", err
	}
	before, err := s.tenant.rulesetStatus(ctx, demoTenant)
	if err != nil {
		return "", err
	}
	start := time.Now()
	if _, err := retryUnavailable(ctx, func() (any, error) {
		return nil, s.tenant.addRule(ctx, demoTenant, word, "devfleet")
	}); err != nil {
		return "", err
	}
	if err := s.waitFor(ctx, func(ctx context.Context) error {
		r, err := s.tenant.rulesetStatus(ctx, demoTenant)
		if err == nil && (r.Version.Compare(before.Version) <= 0 || r.Nodes != s.layout.nodes || r.Live != s.layout.nodes) {
			err = fleet.NewError(fleet.ErrUnavailable, "ruleset",
				"version %v (before the rule: %v) is live on %d/%d nodes; waiting: %v", r.Version, before.Version,
				r.Live, r.Nodes, r.Waiting)
		}
		return err
	}); err != nil {
		return "", err
	}
	note := fmt.Sprintf("live on %d/%d nodes after %.1fs", s.layout.nodes, s.layout.nodes, time.Since(start).Seconds())
	return note, s.onEveryNode(ctx, func(ctx context.Context, c *edgeClient) error {
		return c.get(ctx, http.StatusForbidden, path)
	})
}

// streamTime is the minimum time for which traffic continues after the leader is killed.
const streamTime = 3 * time.Second

// killLeader sends SIGKILL to the leader while requests flow over both reused and new connections.
func (s *demo) killLeader(ctx context.Context) (string, error) {
	if s.layout.members < 3 {
		return "needs 3 members", errSkip
	}
	leader, err := s.waitForLeader(ctx)
	if err != nil {
		return "", err
	}
	var clients []*edgeClient
	for i := 1; i <= s.layout.nodes; i++ {
		clients = append(clients, s.newEdgeClient(i, false), s.newEdgeClient(i, true))
	}
	requests := startStream(ctx, clients)
	start := time.Now()
	err = s.kill(ctx, string(leader))
	var accepted time.Duration
	if err == nil {
		s.killed = leader
		err = s.waitFor(ctx, func(ctx context.Context) error {
			return s.tenant.addRule(ctx, demoTenant, marker("failover"), "written after the leader was killed")
		})
		accepted = time.Since(start)
	}
	select {
	case <-time.After(streamTime - time.Since(start)):
	case <-ctx.Done():
	}
	total, streamErr := requests.stop()
	for _, c := range clients {
		c.close()
	}
	if err := errors.Join(err, streamErr); err != nil {
		return "", err
	}
	return fmt.Sprintf("killed %s; %d requests; API writes resumed after %.1fs", leader, total, accepted.Seconds()), nil
}

// restartLeader starts the killed member and waits until it reports a leader.
func (s *demo) restartLeader(ctx context.Context) (string, error) {
	if s.killed == "" {
		return "needs 3 members", errSkip
	}
	if err := s.start(ctx, string(s.killed)); err != nil {
		return "", err
	}
	for i := 1; i <= s.layout.members; i++ {
		if memberName(i) != string(s.killed) {
			continue
		}
		memberAPI, err := newAPI(s.api.addrs[i-1:i], s.api.ca, s.tokens.operator)
		if err != nil {
			return "", err
		}
		return string(s.killed), s.waitFor(ctx, func(ctx context.Context) error {
			c, err := memberAPI.cluster(ctx)
			if err == nil && c.Leader == "" {
				err = fleet.NewError(fleet.ErrUnavailable, "leader", "%s has no known leader", s.killed)
			}
			return err
		})
	}
	return "", fleet.NewError(fleet.ErrNotFound, "member", "leader %q was not started by devfleet", s.killed)
}

// checkFailStatic kills all members, and with them NATS, then restarts one node so that it has only its on-disk state.
// Every node must still serve TLS, block attacks and spool the resulting events.
func (s *demo) checkFailStatic(ctx context.Context) (string, error) {
	var g errgroup.Group
	for i := 1; i <= s.layout.members; i++ {
		g.Go(func() error { return s.kill(ctx, memberName(i)) })
	}
	if err := g.Wait(); err != nil {
		return "", err
	}
	if err := s.kill(ctx, nodeName(1)); err != nil {
		return "", err
	}
	s.clients[0].close()
	if err := s.start(ctx, nodeName(1)); err != nil {
		return "", err
	}
	start := time.Now()
	if err := s.waitFor(ctx, func(ctx context.Context) error {
		return s.clients[0].get(ctx, http.StatusOK, "/alone")
	}); err != nil {
		return "", err
	}
	note := fmt.Sprintf("n1 serving %.1fs after restart", time.Since(start).Seconds())
	s.outageAttack = marker("alone")
	return note, s.onEveryNode(ctx, func(ctx context.Context, c *edgeClient) error {
		if err := c.checkBenign(ctx); err != nil {
			return err
		}
		return c.get(ctx, http.StatusForbidden, attackPath(s.outageAttack+c.name))
	})
}

// restoreControlPlane restarts the members and waits for the events that the nodes spooled during the outage. It then
// repeats the scan for leaked secrets.
func (s *demo) restoreControlPlane(ctx context.Context) (string, error) {
	for i := 1; i <= s.layout.members; i++ {
		if err := s.start(ctx, memberName(i)); err != nil {
			return "", err
		}
	}
	for _, c := range s.clients {
		if _, _, err := s.waitForEvent(ctx, s.outageAttack+c.name); err != nil {
			return "", err
		}
	}
	if err := s.waitFor(ctx, s.checkNodesUp); err != nil {
		return "", err
	}
	// By now every member and node has written, read and recovered its files.
	return s.scanFiles(ctx)
}
