package devfleet

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"golang.org/x/sync/errgroup"
)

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
	if err := s.waitFor(ctx, func(ctx context.Context) error { return s.clients[0].get(ctx, http.StatusOK, "/alone") }); err != nil {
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
