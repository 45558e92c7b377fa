package hosts

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// reinspectInterval is how often acknowledgments are polled without a state change. A member may derive a bundle
// shortly after its manifest is committed.
const reinspectInterval = time.Second

// Challenges publishes ACME challenge responses through the replicated state. The members' DNS servers serve DNS-01
// responses, and nodes receive HTTP-01 and TLS-ALPN-01 responses in their certificate bundles. It implements
// issuance.Presenter and is used only on the leader.
type Challenges struct {
	State    *state.Store
	Proposer leader.Proposer
	// Fetch returns a bundle blob by digest.
	Fetch bundle.Fetch
	Now   func() time.Time
	// AckTimeout is how long nodes have to acknowledge a response. Slower nodes are excluded from the host's DNS
	// answers until the challenge ends. The default is 3 s.
	AckTimeout time.Duration
	// Settle is how long to wait for followers to apply a DNS change before the CA may query them. The default is 500
	// ms, which is several times the usual replication delay.
	Settle time.Duration
	// Servers lists the published name servers other than the members, as IP:port. The CA may query them, so validation
	// of a DNS-01 challenge starts only after they serve the response.
	Servers []string
	// Logger, if not nil, logs the nodes that are excluded from DNS.
	Logger *slog.Logger
}

// exclusionTimeout is the longest time that a late node is excluded from DNS. It equals the maximum duration of an
// attempt.
const exclusionTimeout = 5 * time.Minute

// propagationTimeout is how long external name servers have to pick up a change. It allows for several NOTIFY messages
// and zone transfers.
const propagationTimeout = 30 * time.Second

// Present publishes the response to a challenge and waits until it can be served. For HTTP-01 and TLS-ALPN-01, every
// node in the host's DNS answers must acknowledge it. Present returns fleet.ErrTimeout if too many nodes are late to
// exclude them from DNS.
func (c *Challenges) Present(ctx context.Context, ch fleet.Challenge) error {
	if _, err := c.Proposer.Propose(ctx, leader.Header(loopName, c.Now()), command.ChallengePut{Challenge: ch}); err != nil {
		return fmt.Errorf("publish challenge: %w", err)
	}
	if ch.Type != fleet.ChallengeDNS01 {
		return c.barrier(ctx, ch)
	}
	if err := c.awaitFollowers(ctx); err != nil || len(c.Servers) == 0 {
		return err
	}
	return c.awaitPropagation(ctx, ch)
}

// awaitPropagation waits until the external name servers serve the response to a DNS-01 challenge.
func (c *Challenges) awaitPropagation(ctx context.Context, ch fleet.Challenge) error {
	v := c.State.Read()
	cluster, _ := v.Cluster()
	h, ok := v.Host(ch.Host)
	if !ok {
		return fleet.NewError(fleet.ErrNotFound, "host", "host %s was deleted", ch.Host)
	}
	waitCtx, cancel := context.WithTimeout(ctx, propagationTimeout)
	defer cancel()
	return dns.Await(waitCtx, c.Servers, h.DCVName(cluster.Zone), ch.Response)
}

// awaitFollowers gives followers time to apply the latest commit.
func (c *Challenges) awaitFollowers(ctx context.Context) error {
	settle := c.Settle
	if settle == 0 {
		settle = 500 * time.Millisecond
	}
	if !retry.Sleep(ctx, settle) {
		return context.Cause(ctx)
	}
	return nil
}

// CleanUp withdraws the response to a challenge.
func (c *Challenges) CleanUp(ctx context.Context, ch fleet.Challenge) error {
	del := command.ChallengeDelete{Host: ch.Host, Via: ch.Type, Token: ch.Token}
	if _, err := c.Proposer.Propose(ctx, leader.Header(loopName, c.Now()), del); err != nil {
		return fmt.Errorf("withdraw challenge: %w", err)
	}
	return nil
}

// barrier waits until every node in the host's DNS answers has acknowledged the response. After AckTimeout, it excludes
// the late nodes from DNS and waits again. It returns fleet.ErrTimeout if the response is not published, if too many
// nodes are late to exclude them, or if the second wait times out.
func (c *Challenges) barrier(ctx context.Context, ch fleet.Challenge) error {
	limit := c.AckTimeout
	if limit == 0 {
		limit = 3 * time.Second
	}
	d, err := c.awaitAcks(ctx, ch, limit)
	if err != nil || d.Complete() {
		return err
	}
	if remaining := dns.Without(d.nodes, d.late); !d.Published || len(d.late) == 0 ||
		len(d.late) > fleet.MaxChallengeExclusions || len(remaining) == len(d.nodes) {
		return fleet.NewError(fleet.ErrTimeout, "challenge",
			"the challenge response for %s has not reached all nodes: %s", ch.Host, &d.Deployment)
	}
	if c.Logger != nil {
		c.Logger.WarnContext(ctx, "excluding late nodes from DNS for a challenge", "host", string(ch.Host), "nodes",
			d.Laggards, "in_dns", d.Edges)
	}
	ch.Exclusion = &fleet.ChallengeExclusion{Nodes: d.late, Until: c.Now().Add(exclusionTimeout)}
	if _, err := c.Proposer.Propose(ctx, leader.Header(loopName, c.Now()), command.ChallengePut{Challenge: ch}); err != nil {
		return fmt.Errorf("exclude late nodes from DNS: %w", err)
	}
	if err := c.awaitFollowers(ctx); err != nil {
		return err
	}
	// Another node may have entered DNS in the meantime.
	if d, err = c.awaitAcks(ctx, ch, limit); err != nil || d.Complete() {
		return err
	}
	return fleet.NewError(fleet.ErrTimeout, "challenge", "the challenge response for %s has not reached all nodes: %s",
		ch.Host, &d.Deployment)
}

// awaitAcks waits up to limit for every node in DNS to acknowledge the response, and returns the progress.
func (c *Challenges) awaitAcks(ctx context.Context, ch fleet.Challenge, limit time.Duration) (*deployment, error) {
	waitCtx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	inspect := newInspector(c.Fetch)
	for {
		ws := c.State.Watch(state.Manifests, state.Nodes, state.Hosts, state.DNSSets)
		v := c.State.Read()
		h, ok := v.Host(ch.Host)
		if !ok {
			return nil, fleet.NewError(fleet.ErrNotFound, "host", "host %s was deleted", ch.Host)
		}
		d := inspect.certsDeployment(v, h, c.Now(), func(in bundleContent) bool { return in.tokens[ch.Token] })
		if d.Complete() {
			return d, nil
		}
		pollCtx, stop := context.WithTimeout(waitCtx, reinspectInterval)
		err := ws.WatchCtx(pollCtx)
		stop()
		switch {
		case err == nil || waitCtx.Err() == nil:
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		default:
			return d, nil
		}
	}
}

// withdraw deletes a host's remaining challenges after an attempt. A challenge remains if a previous leader published
// it and the CA validated it before this leader resumed the order.
func (c *Challenges) withdraw(ctx context.Context, h fleet.HostName) error {
	for _, ch := range c.State.Read().Challenges() {
		if ch.Host != h {
			continue
		}
		if err := c.CleanUp(ctx, ch); err != nil {
			return err
		}
	}
	return nil
}

// sweep deletes the challenges that a previous leader left behind, except those of submitted orders, which the CA may
// still be validating.
func (c *Challenges) sweep(ctx context.Context) error {
	v := c.State.Read()
	for _, ch := range v.Challenges() {
		if slices.ContainsFunc(v.OrdersOf(ch.Host), func(o fleet.OrderRecord) bool { return o.URL != "" }) {
			continue // the attempt that resumes the order withdraws it
		}
		if err := c.CleanUp(ctx, ch); err != nil {
			return err
		}
	}
	return nil
}
