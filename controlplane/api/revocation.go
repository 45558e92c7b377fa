package api

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// usageFlushInterval is how often token usage is persisted.
const usageFlushInterval = time.Minute

// Run cancels the sessions of inactive tokens and persists token usage until ctx is done.
func (a *API) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { a.WatchSessions(ctx) })
	flushTick := time.NewTicker(usageFlushInterval)
	defer flushTick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-flushTick.C:
			if err := a.FlushTokenUsage(ctx); err != nil {
				a.o.Telemetry.Logger.DebugContext(ctx, "failed to persist token usage", "err", err)
			}
		}
	}
}

// settleTimeout is how long a revocation waits for confirmation from the other members.
const settleTimeout = 3 * time.Second

func (a *API) registerSettle() {
	server.Handle(a.Server, server.Operation{
		ID: "cluster-settle", Tag: tagCluster,
		Method: http.MethodPost, Path: "/v1/cluster/settle",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyAccess,
		Routing: server.RouteLocal, Status: http.StatusOK,
		Summary: "Wait until this member has applied an index and closed the sessions revoked by it",
	}, a.settleLocal)
	server.Handle(a.Server, server.Operation{
		ID: "cluster-token-uses", Tag: tagCluster,
		Method: http.MethodPost, Path: "/v1/cluster/token-uses",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyAccess,
		Status:  http.StatusOK,
		Summary: "Report token usage to the leader",
	}, a.tokenUses)
}

func (a *API) settleLocal(ctx context.Context, in *Input[apiv1.Settle]) (*Body[Empty], error) {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	for {
		ws := a.o.State.Watch(state.Applied)
		if a.view().Index() >= in.Body.Index {
			a.SweepSessions()
			return &Body[Empty]{}, nil
		}
		if ws.WatchCtx(ctx) != nil {
			return nil, fleet.NewError(fleet.ErrTimeout, "index", "member %s has not applied index %d yet",
				a.o.Member, in.Body.Index)
		}
	}
}

// settle waits until every reachable member has applied index. A member that confirms no longer accepts the tokens that
// were revoked up to index. An unconfirmed member may accept them for stale reads until it regains contact with the
// leader.
func (a *API) settle(ctx context.Context, index uint64) apiv1.Settled {
	a.SweepSessions()
	ctx, cancel := context.WithTimeout(ctx, a.settleTimeout)
	defer cancel()
	out := apiv1.Settled{Confirmed: []fleet.MemberID{a.o.Member}, Unconfirmed: []fleet.MemberID{}}
	suffrage, err := a.o.Consensus.Suffrage()
	if err != nil {
		a.o.Telemetry.Logger.WarnContext(ctx, "failed to read Raft configuration", "err", err)
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, m := range a.view().Members() {
		if m.ID == a.o.Member || suffrage[m.ID] == "" && err == nil {
			continue
		}
		wg.Go(func() {
			err := a.postToMember(ctx, m, "/v1/cluster/settle", apiv1.Settle{Index: index})
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				a.o.Telemetry.Logger.WarnContext(ctx, "member did not confirm token revocation", "member", m.ID,
					"index", index, "err", err)
				out.Unconfirmed = append(out.Unconfirmed, m.ID)
				return
			}
			out.Confirmed = append(out.Confirmed, m.ID)
		})
	}
	wg.Wait()
	slices.Sort(out.Confirmed)
	slices.Sort(out.Unconfirmed)
	return out
}

// postToMember sends a request to another member with this member's certificate.
func (a *API) postToMember(ctx context.Context, to fleet.Member, path string, in any) error {
	b, err := json.Marshal(in)
	if err != nil {
		return fmt.Errorf("encode request: %w", err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+to.API+path, bytes.NewReader(b))
	if err != nil {
		return fmt.Errorf("create request: %w", err)
	}
	req.Header.Set("Content-Type", "application/json")
	res, err := a.o.Forward.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("%w: member %s: %w", fleet.ErrUnavailable, to.ID, err)
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(io.LimitReader(res.Body, 4<<10))
	if err == nil && res.StatusCode >= 300 {
		err = fmt.Errorf("%w: member %s returned %s: %.200s", fleet.ErrUnavailable, to.ID, res.Status, body)
	}
	return err
}

// tokenUsage buffers the last-use times of tokens between flushes.
type tokenUsage struct {
	mu   sync.Mutex
	seen map[fleet.TokenID]time.Time
}

// maxUses limits the tokens that are buffered and reported per flush.
const maxUses = 10_000

// usageResolution is the precision of a token's last-use time.
const usageResolution = 5 * time.Minute

func (u *tokenUsage) record(id fleet.TokenID, at time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if _, known := u.seen[id]; known || len(u.seen) < maxUses {
		u.seen[id] = at
	}
}

func (u *tokenUsage) drain() map[fleet.TokenID]time.Time {
	u.mu.Lock()
	defer u.mu.Unlock()
	seen := u.seen
	u.seen = map[fleet.TokenID]time.Time{}
	return seen
}

// FlushTokenUsage persists the buffered token usage in a single command, if there is any. On failure it retains the
// usage for the next flush.
func (a *API) FlushTokenUsage(ctx context.Context) error {
	seen, v := a.tokenUsage.drain(), a.view()
	var b apiv1.TokenUses
	for _, id := range slices.Sorted(maps.Keys(seen)) {
		if rec, ok := v.Token(id); ok && seen[id].Sub(rec.LastUsedAt) >= usageResolution {
			b.Uses = append(b.Uses, apiv1.TokenUse{ID: id, At: seen[id].UTC().Truncate(time.Second)})
		}
	}
	if len(b.Uses) == 0 {
		return nil
	}
	leader, self := a.o.Consensus.Leader()
	m, known := v.Member(leader)
	var err error
	switch {
	case self:
		err = a.proposeUses(ctx, b)
	case known:
		err = a.postToMember(ctx, m, "/v1/cluster/token-uses", b)
	default:
		err = fleet.NewError(fleet.ErrUnavailable, "", "there is no leader")
	}
	if err != nil {
		for id, at := range seen {
			a.tokenUsage.record(id, at)
		}
	}
	return err
}

func (a *API) tokenUses(ctx context.Context, in *Input[apiv1.TokenUses]) (*Body[Empty], error) {
	return &Body[Empty]{}, a.proposeUses(ctx, in.Body)
}

func (a *API) proposeUses(ctx context.Context, in apiv1.TokenUses) error {
	if len(in.Uses) > maxUses {
		return fleet.NewError(fleet.ErrTooLarge, "uses", "%d uses; the limit is %d", len(in.Uses), maxUses)
	}
	var b command.TokensUsed
	now := a.o.Now()
	for _, u := range in.Uses {
		if u.At.Before(now.Add(fleet.MaxClockSkew)) {
			b.Uses = append(b.Uses, command.TokenUse{ID: u.ID, At: u.At})
		}
	}
	h := command.Header{
		Time: now.UTC(), Actor: fleet.Actor{
			Name: cmp.Or(server.CallerOf(ctx).Identity(), "member/"+string(a.o.Member)), Party: fleet.Vendor,
		},
	}
	_, err := a.o.Consensus.Propose(ctx, h, b)
	return err
}
