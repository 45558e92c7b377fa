package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// maxJoinTokenTTL is the default and maximum lifetime of a join token.
const maxJoinTokenTTL = 15 * time.Minute

// Join token prefixes. The format is efn1.<id>.<secret>.<API CA fingerprint>.
const (
	nodeTokenPrefix   = "efn1"
	memberTokenPrefix = "efm1"
)

func (a *API) registerCluster() {
	server.Handle(a.Server, server.Operation{
		ID: "cluster-status", Tag: tagCluster,
		Method: http.MethodGet, Path: "/v1/cluster",
		Scope: server.Operators, Permission: fleet.PermClusterRead, Duty: fleet.DutyOperating,
		Routing: server.RouteLocal,
		Summary: "Get the cluster status as seen by the responding member",
	}, a.clusterStatus)
	server.Handle(a.Server, server.Operation{
		ID: "cluster-checks", Tag: tagCluster,
		Method: http.MethodGet, Path: "/v1/cluster/checks",
		Scope: server.Operators, Permission: fleet.PermClusterRead, Duty: fleet.DutyEnvironment,
		Routing: server.RouteLocal,
		Summary: "Check DNS delegation, ports, clocks, disk, KEK and sandbox",
	}, a.clusterChecks)
	server.Handle(a.Server, server.Operation{
		ID: "cluster-join", Tag: tagCluster,
		Method: http.MethodPost, Path: "/v1/cluster/join",
		Scope: server.Public, Permission: fleet.PermPublic, Duty: fleet.DutyCloud,
		Audit: command.TypeMemberJoin, Internal: true,
		Summary: "Exchange a member join token for an identity",
	}, a.memberJoin)
	server.Handle(a.Server, server.Operation{
		ID: "cluster-announce", Tag: tagCluster,
		Method: http.MethodPost, Path: "/v1/cluster/announce",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyCloud,
		Audit: command.TypeMemberPut, Status: http.StatusOK,
		Summary: "Announce a member's addresses and add it to the Raft configuration",
	}, a.memberAnnounce)
	server.Handle(a.Server, server.Operation{
		ID: "cluster-member-remove", Tag: tagCluster,
		Method: http.MethodDelete, Path: "/v1/cluster/members/{id}",
		Scope: server.Operators, Permission: fleet.PermClusterOperate, Duty: fleet.DutyOperating,
		Audit:       command.TypeMemberRetire,
		Approval:    server.Always,
		Summary:     "Remove a member permanently",
		Description: "A leader transfers leadership first.",
	}, a.memberRemove)
	server.Handle(a.Server, server.Operation{
		ID: "join-token-create", Tag: tagNodes,
		Method: http.MethodPost, Path: "/v1/join-tokens",
		Scope: server.Operators, Permission: fleet.PermNodesEnroll, Duty: fleet.DutyOperating,
		Audit:   command.TypeJoinTokenPut,
		Summary: "Create a single-use join token for a node or member",
	}, a.joinTokenCreate)
	server.Handle(a.Server, server.Operation{
		ID: "whoami", Tag: tagTokens,
		Method: http.MethodGet, Path: "/v1/whoami",
		Scope: server.AnyToken, Permission: fleet.PermSelf, Duty: fleet.DutyConsole,
		Summary: "Get the caller's token and permissions",
	}, a.whoami)
	a.registerKEK()
}

// ClusterQuery selects the optional parts of the cluster status.
type ClusterQuery struct {
	Hash   bool `query:"hash" doc:"Include a digest of the member's state."`
	Health bool `query:"health" doc:"Include the health of every member. An unreachable member delays the response by one second."`
}

func (a *API) clusterStatus(ctx context.Context, in *ClusterQuery) (*Body[apiv1.ClusterStatus], error) {
	v := a.view()
	rec, _ := v.Cluster()
	term, index := a.o.Consensus.Status()
	leader, _ := a.o.Consensus.Leader()
	s := apiv1.ClusterStatus{
		Cluster: rec.Cluster, Member: a.o.Member, Leader: leader, Term: term, Index: index, Applied: v.Index(),
	}
	s.Format, s.OlderMembers = command.CommonFormat(v.Members())
	members, err := a.memberStatus(v.Members(), leader)
	if err != nil {
		return nil, err
	}
	if s.Members = members; in.Health {
		a.fillHealth(ctx, s.Members)
	}
	if in.Hash {
		if s.StateHash, err = v.Hash(); err != nil {
			return nil, err
		}
	}
	return &Body[apiv1.ClusterStatus]{Body: s}, nil
}

func (a *API) clusterChecks(ctx context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.Check]], error) {
	return &Body[apiv1.Page[fleet.Check]]{Body: apiv1.Page[fleet.Check]{Items: a.o.Checks(ctx)}}, nil
}

func (a *API) whoami(ctx context.Context, _ *ReadQuery) (*Body[apiv1.Whoami], error) {
	t := server.CallerOf(ctx).Token
	w := apiv1.Whoami{Token: t, Party: t.Party(), Permissions: a.view().TokenPermissions(t).List()}
	if u, ok := a.view().User(t.Owner); ok {
		w.User = &u
	}
	return &Body[apiv1.Whoami]{Body: w}, nil
}

func (a *API) joinTokenCreate(ctx context.Context, in *Input[apiv1.JoinTokenCreate]) (*Body[apiv1.JoinTokenCreated], error) {
	ttl := maxJoinTokenTTL
	if in.Body.TTL != "" {
		d, err := time.ParseDuration(in.Body.TTL)
		if err != nil || d <= 0 || d > maxJoinTokenTTL {
			return nil, fleet.Invalid("ttl", "%q is not a duration of at most %s, such as 10m", in.Body.TTL, maxJoinTokenTTL)
		}
		ttl = d
	}
	if err := a.o.Keys.Check(); err != nil {
		return nil, err
	}
	secret, hash := newSecret()
	t := fleet.JoinToken{ID: fleet.TokenID(newID("join")), Kind: in.Body.Kind, ExpiresAt: a.o.Now().UTC().Add(ttl)}
	prefix := memberTokenPrefix
	if t.Kind == fleet.JoinMember {
		if err := a.Require(server.CallerOf(ctx).Token, fleet.PermClusterOperate); err != nil {
			return nil, err
		}
	}
	if t.Kind == fleet.JoinMember && in.Body.Region != "" {
		if err := fleet.ValidateID("region", in.Body.Region); err != nil {
			return nil, err
		}
		t.Region = in.Body.Region
	}
	if t.Kind == fleet.JoinNode {
		prefix, t.Group, t.Region = nodeTokenPrefix, orDefault(in.Body.Group, fleet.DefaultGroup),
			orDefault(in.Body.Region, fleet.DefaultRegion)
		if err := a.authorizeGroup(ctx, fleet.DutyOperating, t.Group); err != nil {
			return nil, err
		}
	}
	created, err := propose[fleet.JoinToken](ctx, a,
		command.JoinTokenPut{Token: fleet.JoinTokenRecord{JoinToken: t, Hash: hash}})
	if err != nil {
		return nil, err
	}
	text := strings.Join([]string{prefix, string(t.ID), secret, a.o.Keys.APICA.Fingerprint()}, ".")
	return &Body[apiv1.JoinTokenCreated]{Body: apiv1.JoinTokenCreated{JoinToken: created, Secret: text}}, nil
}

func orDefault[T ~string](v, def T) T {
	if v == "" {
		return def
	}
	return v
}

// checkJoinToken verifies a join token. The authoritative check for reuse and expiry happens when the token is
// consumed.
func (a *API) checkJoinToken(token, prefix string, kind fleet.JoinKind, source string) (fleet.JoinTokenRecord, error) {
	if err := a.CheckAuthLimit(source); err != nil {
		return fleet.JoinTokenRecord{}, err
	}
	parts := strings.Split(strings.TrimSpace(token), ".")
	if len(parts) == 4 && parts[0] == prefix {
		rec, ok := a.view().JoinToken(fleet.TokenID(parts[1]))
		if server.SecretMatches(rec.Hash, parts[2]) && ok && rec.Kind == kind {
			if rec.UsedBy != "" {
				return rec, fleet.NewError(fleet.ErrDenied, "token",
					"join token %s was already used: a token admits one %s; ask an operator for a new one", rec.ID, kind)
			}
			if !a.o.Now().Before(rec.ExpiresAt) {
				return rec, fleet.NewError(fleet.ErrDenied, "token",
					"join token %s expired: ask an operator for a new one", rec.ID)
			}
			return rec, nil
		}
	}
	a.CountAuthFailure(source)
	return fleet.JoinTokenRecord{}, fleet.NewError(fleet.ErrUnauthenticated, "token",
		"the join token is not a %s join token of this cluster: ask an operator for a new one", kind)
}

// checkClock rejects a joining node or member with excessive clock skew, which would invalidate its certificates and
// event times.
func (a *API) checkClock(sent time.Time) error {
	if skew := a.o.Now().Sub(sent); skew.Abs() > fleet.MaxClockSkew {
		return fleet.Invalid("sent",
			"the joining machine's clock is off by %s (limit %s): synchronize it with NTP and try again",
			skew.Round(time.Second), fleet.MaxClockSkew)
	}
	return nil
}

func (a *API) memberJoin(ctx context.Context, in *Input[apiv1.MemberJoin]) (*Body[apiv1.MemberJoined], error) {
	c := server.CallerOf(ctx)
	rec, err := a.checkJoinToken(in.Body.Token, memberTokenPrefix, fleet.JoinMember, c.Source)
	if err != nil {
		return nil, err
	}
	if err := a.checkClock(in.Body.Sent); err != nil {
		return nil, err
	}
	if err := a.o.Keys.Check(); err != nil {
		return nil, err
	}
	m := in.Body.Member
	m.Join = rec.ID
	if format, _ := command.CommonFormat(a.view().Members()); m.Format < format {
		return nil, fleet.NewError(fleet.ErrConflict, "format",
			"member %s supports log format %d, but the cluster uses %d: install the release that the other members run",
			m.ID, m.Format, format)
	}
	if err := checkMember(m); err != nil {
		return nil, err
	}
	if rec.Region != "" && m.Region != rec.Region {
		return nil, fleet.Invalid("region",
			"the join token is for region %s: set 'region: %s' in the configuration of member %s, or request a token "+
				"without a region", rec.Region, rec.Region, m.ID)
	}
	pub, err := mtls.ParseCSR([]byte(in.Body.CSR))
	if err != nil {
		return nil, err
	}
	apiPub, err := mtls.ParseCSR([]byte(in.Body.APICSR))
	if err != nil {
		return nil, err
	}
	cluster, _ := a.view().Cluster()
	now := a.o.Now()
	cert, err := a.o.Keys.MemberCA.SignJoined(cluster.ID, m.ID, rec.ID, pub, now)
	if err != nil {
		return nil, err
	}
	host, _, _ := net.SplitHostPort(m.API)
	apiCert, err := a.o.Keys.APICA.SignServer([]string{host, "localhost"}, apiPub, now)
	if err != nil {
		return nil, err
	}
	if err := a.removeStaleVoter(ctx, m.ID); err != nil {
		return nil, err
	}
	if _, err := propose[fleet.Member](ctx, a, command.MemberJoin{Token: rec.ID, Member: m}); err != nil {
		return nil, err
	}
	return &Body[apiv1.MemberJoined]{Body: apiv1.MemberJoined{
		Cluster: cluster.Cluster, Certificate: string(cert),
		APICertificate: string(mtls.ServerChain(apiCert, []byte(cluster.APICA))), Members: a.view().Members(),
	}}, nil
}

// removeStaleVoter removes id from the Raft configuration before a new member joins under that ID. A removed member
// keeps its vote if the leader failed midway through the removal. The new member would inherit that vote without the
// log entries that the old member acknowledged, which could lose committed data.
func (a *API) removeStaleVoter(ctx context.Context, id fleet.MemberID) error {
	if _, err := a.o.Consensus.ReadIndex(ctx); err != nil { // a new leader may not have applied the member's join yet
		return err
	}
	return a.o.Consensus.Remove(ctx, id, func() error {
		if _, taken := a.view().Member(id); taken {
			return fleet.NewError(fleet.ErrConflict, "member",
				"member ID %s is taken: choose another, or remove that member if it is permanently gone", id)
		}
		return nil
	})
}

func checkMember(m fleet.Member) error {
	if err := fleet.ValidateID("member", m.ID); err != nil {
		return err
	}
	if m.Region != "" {
		if err := fleet.ValidateID("region", m.Region); err != nil {
			return err
		}
	}
	for field, addr := range map[string]string{
		"raft": m.Raft, "api": m.API, "nats": m.NATS, "nats_route": m.NATSRoute, "dns": m.DNS,
	} {
		if host, port, err := net.SplitHostPort(addr); err != nil || host == "" || port == "" || port == "0" {
			return fleet.Invalid(field, "%q is not a host:port that other members can reach: set advertise", addr)
		}
	}
	return nil
}

func (a *API) memberAnnounce(ctx context.Context, in *Input[fleet.Member]) (*Body[Empty], error) {
	m := in.Body
	if m.ID != server.CallerOf(ctx).Member {
		return nil, fleet.NewError(fleet.ErrDenied, "id", "a member can only announce itself")
	}
	if err := checkMember(m); err != nil {
		return nil, err
	}
	known, ok := a.view().Member(m.ID)
	if !ok { // removedError is fatal to the caller, so rule out stale state on a new leader
		if _, err := a.o.Consensus.ReadIndex(ctx); err != nil {
			return nil, err
		}
		known, ok = a.view().Member(m.ID)
	}
	if !ok {
		return nil, removedError(m.ID)
	}
	m.Meta, m.Join = known.Meta, known.Join
	if m != known {
		if _, err := propose[fleet.Member](ctx, a, command.MemberPut{Member: m}); err != nil {
			return nil, err
		}
	}
	return &Body[Empty]{}, a.o.Consensus.Admit(ctx, m.ID, m.Raft, func() error {
		if _, ok := a.view().Member(m.ID); !ok {
			return removedError(m.ID)
		}
		return nil
	})
}

func removedError(id fleet.MemberID) error {
	return fleet.NewError(fleet.ErrDenied, "id",
		"member %s was removed from the cluster: join it again with a new token and an empty data directory", id)
}

// IDPath identifies an object by ID.
type IDPath struct {
	ID string `path:"id" maxLength:"63" doc:"Object ID."`
}

// HealthThresholds defines a healthy member: it had contact with the leader within LastContact and trails it by at most
// MaxTrailing entries.
type HealthThresholds struct {
	LastContact time.Duration
	MaxTrailing uint64
}

// statsTimeout limits a stats request to another member.
const statsTimeout = time.Second

func (a *API) registerMembers() {
	server.Handle(a.Server, server.Operation{
		ID: "cluster-members", Tag: tagCluster,
		Method: http.MethodGet, Path: "/v1/cluster/members",
		Scope: server.Operators, Permission: fleet.PermClusterRead, Duty: fleet.DutyOperating,
		Routing: server.RouteLocal,
		Summary: "List cluster members and their health",
	}, a.memberList)
	server.Handle(a.Server, server.Operation{
		ID: "cluster-member-stats", Tag: tagCluster,
		Method: http.MethodGet, Path: "/v1/cluster/stats",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyOperating,
		Routing: server.RouteLocal,
		Summary: "Get the Raft status of the responding member",
	}, a.memberStats)
	server.Handle(a.Server, server.Operation{
		ID: "cluster-transfer-leader", Tag: tagCluster,
		Method: http.MethodPost, Path: "/v1/cluster/transfer-leader",
		Scope: server.Operators, Permission: fleet.PermClusterOperate, Duty: fleet.DutyOperating,
		Audit: command.TypeLeaderTransfer, NoIdempotencyKey: true, Status: http.StatusOK,
		Summary: "Transfer leadership to another voter without failing requests",
	}, a.leaderTransfer)
}

// leaderTransfer runs on the leader. It commits the audit entry before transferring leadership.
func (a *API) leaderTransfer(ctx context.Context, in *Input[apiv1.LeaderTransfer]) (*Body[apiv1.LeaderTransferred], error) {
	from, to := a.o.Member, in.Body.To
	if to != "" {
		if err := a.checkSuccessor(to); err != nil {
			return nil, err
		}
	}
	h := a.CommandHeader(ctx)
	h.Reason = cmp.Or(in.Body.Reason, h.Reason)
	if to != from {
		if _, err := a.o.Consensus.Propose(ctx, h, command.LeaderTransfer{From: from, To: to}); err != nil {
			return nil, err
		}
		if err := a.o.Consensus.TransferLeadership(ctx, to); err != nil {
			return nil, err
		}
	}
	leader, _ := a.Leader(ctx, true)
	if leader == "" {
		return nil, fleet.NewError(fleet.ErrUnavailable, "",
			"member %s stepped down, but the new leader is not known yet: see 'fleetctl cluster status'", from)
	}
	return &Body[apiv1.LeaderTransferred]{Body: apiv1.LeaderTransferred{From: from, Leader: leader}}, nil
}

// checkSuccessor rejects a member that cannot lead, before the transfer is audited.
func (a *API) checkSuccessor(to fleet.MemberID) error {
	suffrage, err := a.o.Consensus.Suffrage()
	switch {
	case err != nil:
		return err
	case suffrage[to] == "":
		return fleet.NewError(fleet.ErrNotFound, "to", "member %s does not exist: 'fleetctl cluster members' lists them", to)
	case suffrage[to] != "voter":
		return fleet.NewError(fleet.ErrConflict, "to", "member %s has no vote, so it cannot lead: choose a voter", to)
	}
	return nil
}

func (a *API) memberStats(context.Context, *struct{}) (*Body[apiv1.RaftStats], error) {
	return &Body[apiv1.RaftStats]{Body: a.o.OwnStats()}, nil
}

func (a *API) memberList(ctx context.Context, _ *ReadQuery) (*Body[apiv1.Page[apiv1.MemberStatus]], error) {
	leader, _ := a.o.Consensus.Leader()
	members, err := a.memberStatus(a.view().Members(), leader)
	if err != nil {
		return nil, err
	}
	a.fillHealth(ctx, members)
	return &Body[apiv1.Page[apiv1.MemberStatus]]{Body: apiv1.Page[apiv1.MemberStatus]{Items: members}}, nil
}

// memberStatus returns the Raft role of each member.
func (a *API) memberStatus(members []fleet.Member, leader fleet.MemberID) ([]apiv1.MemberStatus, error) {
	suffrage, err := a.o.Consensus.Suffrage()
	if err != nil {
		return nil, err
	}
	out := make([]apiv1.MemberStatus, 0, len(members))
	for _, m := range members {
		st := apiv1.MemberStatus{Member: m, Suffrage: suffrage[m.ID], Leader: m.ID == leader}
		if st.Suffrage == "" {
			st.Suffrage = "joining"
		}
		out = append(out, st)
	}
	return out, nil
}

// fillHealth queries every member and sets its Health.
func (a *API) fillHealth(ctx context.Context, members []apiv1.MemberStatus) {
	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	stats, errs := make([]apiv1.RaftStats, len(members)), make([]error, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() { stats[i], errs[i] = a.o.Stats(ctx, m.Member) })
	}
	wg.Wait()
	var last apiv1.RaftStats
	for _, s := range stats {
		if s.State == "leader" && s.Term >= last.Term {
			last = s
		}
	}
	for i := range members {
		h := &apiv1.MemberHealth{Detail: a.o.HealthThresholds.check(stats[i], last, errs[i])}
		h.Healthy = h.Detail == ""
		if errs[i] == nil {
			h.Stats = &stats[i]
			h.LagEntries = max(last.LastIndex, stats[i].LastIndex) - stats[i].LastIndex
		}
		members[i].Health = h
	}
}

// check returns the reason why a member is unhealthy, or "".
func (h HealthThresholds) check(s, leader apiv1.RaftStats, err error) string {
	switch {
	case err != nil:
		return err.Error()
	case s.State == "leader":
		return ""
	case s.LastContactMS == nil:
		return "no contact with a leader since startup"
	case time.Duration(*s.LastContactMS)*time.Millisecond > h.LastContact:
		return fmt.Sprintf("last contact with the leader was %s ago", time.Duration(*s.LastContactMS)*time.Millisecond)
	case leader.LastIndex > s.LastIndex+h.MaxTrailing:
		return fmt.Sprintf("is %d entries behind the leader", leader.LastIndex-s.LastIndex)
	}
	return ""
}

// memberRemove removes a member from the state and then from Raft. If the target is the leader, it transfers leadership
// and the next leader performs the removal.
func (a *API) memberRemove(ctx context.Context, in *IDPath) (*Body[Empty], error) {
	id := fleet.MemberID(in.ID)
	if _, ok := a.view().Member(id); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "member", "member %s does not exist", id)
	}
	if id == a.o.Member {
		if err := a.o.Consensus.TransferLeadership(ctx, ""); err != nil {
			return nil, err
		}
		return nil, server.NotLeader("member %s stepped down so that it can be removed: try again", id)
	}
	retired := false
	err := a.o.Consensus.Remove(ctx, id, func() error {
		_, err := propose[fleet.Member](ctx, a, command.MemberRetire{ID: id})
		retired = err == nil
		return err
	})
	if retired && errors.Is(err, fleet.ErrUnavailable) {
		err = nil // the next leader removes it from Raft
	}
	return &Body[Empty]{}, err
}
