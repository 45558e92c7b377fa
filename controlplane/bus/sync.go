package bus

import (
	"context"
	"log/slog"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/observability"
)

// StateSync derives a bus's routes and node authorization from the local state, and keeps them up to date.
type StateSync struct {
	Member fleet.MemberID
	State  *state.Store
	Logger *slog.Logger
	Health *observability.Health
}

// AdmitNode authorizes a node and returns its group. It reads local state so that nodes can reconnect without a quorum.
func (s *StateSync) AdmitNode(id fleet.NodeID) (fleet.GroupName, error) {
	n, ok := s.State.Read().Node(id)
	if !ok {
		return "", fleet.NewError(fleet.ErrDenied, "node", "node %s is not part of this fleet", id)
	}
	return n.Spec.Group, n.CheckAccess()
}

// These constants limit how often connections are rechecked, because many reports change the node table. In large
// fleets the delay grows with the duration of a check to limit its CPU share.
const minRecheckDelay, maxRecheckDelay = time.Second, 5 * time.Second

// RecheckNodes closes the connections of nodes that were revoked, locked or moved to another group.
func (s *StateSync) RecheckNodes(ctx context.Context, b *Bus) error {
	for {
		ws, start := s.State.Watch(state.Nodes), time.Now()
		if err := b.Recheck(); err != nil {
			s.Logger.WarnContext(ctx, "failed to recheck node connections", "err", err)
		}
		pause := min(max(minRecheckDelay, 200*time.Since(start)), maxRecheckDelay)
		if ws.WatchCtx(ctx) != nil {
			return nil
		}
		if !retry.Sleep(ctx, pause) {
			return nil
		}
	}
}

// routesRetry is the delay before retrying a bus restart after a membership change.
const routesRetry = time.Second

// SyncRoutes keeps the bus routes in sync with the member list. It retries failures, because a failed server restart
// would otherwise leave the member without a bus until the next membership change.
func (s *StateSync) SyncRoutes(ctx context.Context, b *Bus) error {
	for {
		ws := s.State.Watch(state.Members)
		err := b.SetRoutes(s.Routes())
		s.Health.Set("bus", err)
		wait, cancel := ctx, context.CancelFunc(func() {})
		if err != nil {
			s.Logger.ErrorContext(ctx, "failed to update bus routes, retrying", "err", err)
			wait, cancel = context.WithTimeout(ctx, routesRetry)
		}
		_ = ws.WatchCtx(wait)
		cancel()
		if ctx.Err() != nil {
			return nil
		}
	}
}

// Routes returns the NATS route addresses of the other members.
func (s *StateSync) Routes() []string {
	var routes []string
	for _, other := range s.State.Read().Members() {
		if other.ID != s.Member {
			routes = append(routes, other.NATSRoute)
		}
	}
	return routes
}

// RequestReport prompts a node to report immediately by sending it an empty manifest set. A failure only delays the
// report.
func (b *Bus) RequestReport(n fleet.NodeID) {
	_ = b.Publish(n.ManifestSubject(), []byte(`{"manifests":[]}`))
}
