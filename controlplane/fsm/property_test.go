package fsm_test

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// generator produces random commands. It draws from few names so that most commands refer to existing objects.
type generator struct {
	*rand.Rand //nolint:forbidigo // seeded, and used only to generate input
}

func newGenerator(seed uint64) generator {
	return generator{rand.New(rand.NewPCG(seed, 7))} //nolint:forbidigo // seeded, and used only to generate input
}

func pick[T any](d generator, from ...T) T { return from[d.IntN(len(from))] }

func (d generator) put() command.Put {
	return command.Put{Create: d.IntN(2) == 0, IfRevision: pick(d, 0, 0, 0, 0, 0, 0, d.Uint64N(100))}
}

func (d generator) tenant() fleet.TenantID {
	return pick[fleet.TenantID](d, "acme", "acme", "acme", "acme", "acme", "beta", "gamma", "", "Bad")
}

func (d generator) host() fleet.HostName {
	return pick[fleet.HostName](d, "a.example.com", "a.example.com", "example.com", "www.beta.example",
		"x.edge.example.net", "bad")
}
func (d generator) node() fleet.NodeID     { return fleet.NodeID(fmt.Sprint("n", d.IntN(5))) }
func (d generator) member() fleet.MemberID { return pick[fleet.MemberID](d, "m1", "m2", "m3", "") }
func (d generator) token() fleet.TokenID   { return pick[fleet.TokenID](d, "t1", "t2", "op1", "op2", "") }
func (d generator) join() fleet.TokenID    { return fleet.TokenID(fmt.Sprint("j", d.IntN(5))) }
func (d generator) order() fleet.OrderID   { return pick[fleet.OrderID](d, "o1", "o1", "o2", "") }
func (d generator) label() string          { return fmt.Sprint("l", d.IntN(100)) }
func (d generator) group() fleet.GroupName {
	return pick[fleet.GroupName](d, "default", "default", "default", "second", "third", "")
}

func (d generator) form() fleet.Form {
	return pick(d, fleet.SecurityEdge, fleet.Hybrid, fleet.OnPremise, "bad")
}

func (d generator) addrs() []netip.Addr {
	return pick(d, nil, []netip.Addr{netip.AddrFrom4([4]byte{198, 51, 100, byte(d.IntN(50))})},
		[]netip.Addr{netip.AddrFrom4([4]byte{198, 51, 100, byte(d.IntN(50))})})
}

func (d generator) hostSpec() fleet.HostSpec {
	return spec(pick(d, "https://203.0.113.1", "https://203.0.113.2", "https://203.0.113.3", "http://10.0.0.1",
		"https://198.51.100.1", "https://lb.edge.example.net", "rubbish", "https://app.example.net"))
}

func (d generator) cert() fleet.ChallengeType {
	return pick[fleet.ChallengeType](d, fleet.ChallengeDNS01, fleet.ChallengeHTTP01, "bad")
}

func (d generator) command() command.Body {
	if d.IntN(6) == 0 {
		return d.access()
	}
	if d.IntN(12) == 0 {
		return d.recovery()
	}
	if d.IntN(12) == 0 {
		return d.zone()
	}
	if d.IntN(24) == 0 {
		return d.ca()
	}
	if d.IntN(12) == 0 {
		return d.rollouts()
	}
	if d.IntN(24) == 0 {
		return d.nodeRollouts()
	}
	if d.IntN(12) == 0 {
		return d.lists()
	}
	switch d.IntN(4) {
	case 0:
		return d.desiredState()
	case 1:
		return d.topology()
	case 2:
		return d.certificates()
	}
	return pick[func() command.Body](d, d.desiredState, d.topology, d.certificates)()
}

func (d generator) rollouts() command.Body {
	states := []fleet.TenantRolloutState{fleet.RolloutWaiting, fleet.RolloutCanary, fleet.RolloutStopped, fleet.RolloutLive}
	switch d.IntN(10) {
	case 4:
		return command.KillSwitchPut{
			Kind: fleet.KillMode, Value: pick(d, "off", "monitoring", "bad"), Tenant: pick(d, "", d.tenant()),
			ExpiresAt: noon.Add(time.Hour),
		}
	case 5:
		return command.KillSwitchDelete{ID: pick(d, "mode-off", "mode-monitoring")}
	case 0:
		return command.CanaryPolicyPut{Put: d.put(), Group: d.group(), BakeSeconds: d.IntN(3)}
	case 1:
		return command.TenantQuarantine{Tenant: d.tenant(), Lift: d.IntN(2) == 0}
	case 2, 6, 7:
		return command.CanaryManifestsAdvance{
			Manifests: []command.CanaryManifestAdvance{
				{
					Group: d.group(), Kind: pick(d, fleet.ManifestConfig, fleet.ManifestCerts), Node: d.node(),
					Version: fleet.Version{Incarnation: pick[uint64](d, 1, 1, 2), Generation: pick[uint64](d, 2, 2, 3)},
					Root:    fleet.DigestOf(nil),
				},
			},
		}
	case 3:
		return command.HostObserve{
			Name: "a.example.com", Tenant: "acme", Observed: fleet.HostObserved{Phase: fleet.PhaseActive},
		}
	}
	return command.RolloutsAdvance{
		Steps: []fleet.RolloutStep{{Tenant: d.tenant(), From: pick(d, states...), To: pick(d, states...), Node: "n1"}},
	}
}

func (d generator) integrations() command.Body {
	id := pick[fleet.IntegrationID](d, "siem", "siem", "siem", "chat", "")
	switch d.IntN(6) {
	case 0:
		return command.IntegrationDelete{Tenant: "acme", ID: id, IfRevision: d.put().IfRevision}
	case 1:
		return command.IntegrationReplay{
			Tenant: "acme",
			ID:     id, Replay: fleet.IntegrationReplay{
				ID: pick(d, "r1", "r2"), Since: noon, Until: noon.Add(time.Duration(d.IntN(3)) * time.Hour),
			},
		}
	case 2, 3:
		return command.IntegrationsProgress{Integrations: []fleet.IntegrationAdvance{{
			Tenant: "acme", ID: id,
			Sent: 1, Cursors: []fleet.IntegrationCursor{
				{Node: d.node(), Boot: "b", Seq: d.Uint64N(9), Time: noon.Add(-time.Duration(d.IntN(80)) * time.Hour)},
			},
			Replay: &fleet.ReplayProgress{ID: pick(d, "r1", "r2"), Done: d.IntN(2) == 0},
		}}}
	}
	return integration(id, d.tenant(), d.put())
}

func (d generator) desiredState() command.Body {
	if d.IntN(8) == 0 {
		return d.integrations()
	}
	switch d.IntN(15) {
	case 11, 12:
		return command.OriginCertPut{
			Certificate: originCert("a.example.com", d.tenant(), d.hostSpec().Origins[0].URL, pick[uint64](d, 1, 1, 1, 2)),
		}
	case 13, 14:
		return command.OriginCertDelete{
			Host: "a.example.com", Tenant: d.tenant(),
			Origin: pick(d, "https://203.0.113.10", "https://203.0.113.1", "https://203.0.113.2", "https://203.0.113.3"),
		}
	case 0:
		return clusterInit()
	case 1:
		return command.GroupPut{Put: d.put(), Name: d.group(), Spec: fleet.GroupSpec{Form: d.form()}}
	case 2:
		return command.TenantPut{Put: d.put(), ID: d.tenant(), Spec: fleet.TenantSpec{Form: d.form(), Group: d.group()}}
	case 3:
		return command.TenantDelete{ID: d.tenant(), IfRevision: d.put().IfRevision}
	case 4:
		role := pick(d, fleet.RoleOperator, fleet.RoleTenant)
		return command.TokenIssue{
			Token: fleet.TokenRecord{Token: fleet.Token{ID: d.token(), Role: role, Tenant: d.tenant()}, Hash: secretHash},
		}
	case 5:
		return command.TokenDelete{ID: d.token(), Tenant: d.tenant()}
	case 6, 7:
		put := command.HostPut{Put: d.put(), Name: d.host(), Tenant: d.tenant(), Spec: d.hostSpec(), Label: d.label()}
		if d.IntN(3) == 0 {
			put.Spec = spec(pick(d, "consul://web", "consul://web?tag=a", "consul://web?x=y", "https://203.0.113.1"))
		}
		return put
	case 8:
		if d.IntN(3) == 0 {
			return command.HostRetire{Name: d.host(), Tenant: d.tenant(), IfRevision: d.put().IfRevision}
		}
		return command.HostDelete{Name: d.host(), Tenant: d.tenant(), IfRevision: d.put().IfRevision}
	case 9:
		b := rule(pick[fleet.RuleID](d, "r1", "r2", "r3", ""), d.tenant())
		b.Put = d.put()
		return b
	}
	if d.IntN(3) == 0 {
		return command.RulesImport{
			Tenant: d.tenant(),
			Put:    []command.RuleEntry{{ID: pick[fleet.RuleID](d, "r1", "r2", "r3"), Spec: rule("", "").Spec}},
		}
	}
	return command.RuleDelete{ID: pick[fleet.RuleID](d, "r1", "r2", "r3"), Tenant: d.tenant()}
}

func (d generator) topology() command.Body {
	switch d.IntN(14) {
	case 12:
		return command.IdempotencyKeysExpire{Before: noon.Add(fleet.IdempotencyKeyTTL), Limit: d.IntN(3)}
	case 0:
		return command.MemberPut{Member: fleet.Member{ID: d.member(), API: pick(d, "a", "b")}}
	case 1:
		m := d.member()
		if m == "" {
			return command.LeaderTransfer{From: "m1", To: "m2"}
		}
		return command.MemberRetire{ID: m}
	case 2:
		return command.MemberJoin{Token: d.join(), Member: fleet.Member{ID: d.member()}}
	case 3:
		return with(joinToken(d.join(), pick(d, fleet.JoinNode, fleet.JoinMember)), func(b *command.JoinTokenPut) {
			b.Token.Region = pick[fleet.RegionName](d, "eu", "eu", "")
		})
	case 4:
		return command.NodeEnroll{Token: d.join(), ID: d.node(), Spec: fleet.NodeSpec{Addresses: d.addrs()}}
	case 5, 13:
		return d.identity()
	case 6, 10, 11:
		return command.NodePut{
			Put: d.put(), ID: d.node(), Spec: fleet.NodeSpec{Group: d.group(), Region: "eu", Addresses: d.addrs()},
		}
	case 7:
		return command.NodeRevoke{ID: d.node()}
	case 8:
		return command.NodesReport{
			Reports: []command.NodeReport{
				{ID: d.node(), Observed: fleet.NodeObserved{State: fleet.NodeUp, Boot: pick(d, "a", "b")}}, {ID: d.node()},
			},
		}
	}
	var b command.ManifestsAdvance
	for range d.IntN(3) {
		b.Manifests = append(b.Manifests, command.ManifestAdvance{
			Group: d.group(), Kind: pick(d, fleet.ManifestConfig, fleet.ManifestCerts, "bad"),
			Version: fleet.Version{Incarnation: 1, Generation: d.Uint64N(4)}, Root: fleet.DigestOf(nil),
		})
	}
	return b
}

func (d generator) identity() command.Body {
	switch d.IntN(6) {
	case 1, 2:
		return command.NodeLock{ID: d.node(), Reason: pick(d, "two machines", "")}
	case 3, 4:
		return command.NodeUnlock{ID: d.node()}
	}
	return command.NodeRotate{ID: d.node(), From: pick(d, "", "a", "b"), SPKI: pick(d, "a", "b", "c")}
}

func (d generator) certificates() command.Body {
	if d.IntN(9) == 0 {
		return d.certificateAction()
	}
	generation, h, tenantID := 1+d.Uint64N(2), d.host(), d.tenant()
	if d.IntN(3) > 0 {
		h, tenantID = "a.example.com", "acme"
	}
	switch d.IntN(10) {
	case 9:
		if d.IntN(2) == 0 {
			return command.RenewalPlan{
				Host: h, Generation: generation, Renewal: fleet.Renewal{At: noon, Source: fleet.RenewalLifetime},
			}
		}
		return command.OrderProgress{ID: d.order(), Submitted: true, URL: pick(d, "", "https://ca.example/order/1")}
	case 8:
		return d.locksAndKeys()
	case 7:
		return resolve(d.host(), d.tenant(), pick(d, "consul://web", "consul://web?tag=a"),
			pick(d, "http://203.0.113.7:80", "http://10.0.0.1:80"))
	case 0:
		return command.HostObserve{
			Name: d.host(), Tenant: d.tenant(),
			Observed: fleet.HostObserved{Phase: pick(d, fleet.PhaseActive, fleet.PhaseOrdering)},
		}
	case 1:
		return challenge(d.host(), d.cert(), pick(d, "t1", "t2", ""))
	case 2:
		return command.ChallengeDelete{Host: d.host(), Via: d.cert(), Token: pick(d, "t1", "t2", "")}
	case 3:
		return with(order(d.order(), h, tenantID, generation), func(b *command.OrderPut) { b.Put = d.put() })
	case 4:
		return commit(d.order(), h, tenantID, generation)
	case 5:
		return command.EntryPut{Key: pick(d, "a", "a/b", "ab", ""), Value: secretBytes}
	}
	return command.EntryDelete{Key: pick(d, "a", "a/b", "b", "")}
}

func (d generator) locksAndKeys() command.Body {
	if d.IntN(2) == 0 {
		if d.IntN(2) == 0 {
			return command.LockRelease{Name: "a", Holder: pick(d, "x", "x", "")}
		}
		return command.LockAcquire{
			Name: pick(d, "a", "a", "b", ""), Holder: pick(d, "x", "x", "y", ""),
			Until: noon.Add(time.Duration(d.IntN(12)) * time.Minute),
		}
	}
	if d.IntN(3) == 0 {
		return command.GroupRekey{
			Group: d.group(), From: 1 + d.Uint64N(2),
			Cause: pick(d, fleet.EpochDaily, fleet.EpochRekey, fleet.EpochEvicted), Node: d.node(),
			Certificates: d.IntN(2) == 0,
		}
	}
	if d.IntN(2) == 0 {
		return rotateKEK(pick(d, "kek", "kek-1", "kek-2"), pick(d, "kek-1", "kek-2"),
			pick(d, []fleet.MemberID{"m1", "m2", "m3"}, []fleet.MemberID{"m1"})...)
	}
	sealed := fleet.Sealed{Key: pick(d, "kek", "kek-1", "kek-2"), Ciphertext: secretBytes}
	return command.SecretsReencrypt{
		KEK:          pick(d, sealed.Key, sealed.Key, "kek-3"),
		Certificates: []command.CertificateReencrypt{{Host: "a.example.com", Generation: 1 + d.Uint64N(2), Key: sealed}},
		Orders:       []command.OrderReencrypt{{ID: d.order(), Key: sealed}},
		Entries: []command.EntryReencrypt{
			{Key: "a", PreviousDigest: pick(d, fleet.DigestOf(secretBytes), fleet.DigestOf(nil)), Value: secretBytes},
		},
	}
}

// log generates n commands and their log entries. The timestamps are not monotonic.
func (d generator) log(t *testing.T, n int) (entries [][]byte, bodies []command.Body) {
	t.Helper()
	bodies = []command.Body{
		clusterInit(), tenant("acme"), tenant("beta"), host("a.example.com", "acme", "la"),
		order("o1", "a.example.com", "acme", 1), commit("o1", "a.example.com", "acme", 1),
		command.OriginCertPut{Certificate: originCert("a.example.com", "acme", "https://203.0.113.10", 1)},
		integration("siem", "acme", command.Put{Create: true}), joinToken("j0", fleet.JoinNode),
		enroll("j0", "n1", "203.0.113.9"),
	}
	for len(bodies) < n {
		bodies = append(bodies, d.command())
	}
	for _, b := range bodies {
		zone := time.FixedZone("", pick(d, 0, 3600, -7*3600))
		h := header(noon.Add(time.Duration(d.IntN(1200)) * time.Second).In(zone))
		if d.IntN(4) == 0 {
			h.Idempotency = &command.IdempotencyKey{
				Caller: pick(d, "a", "b"), Key: pick(d, "1", "2", "3", ""), Request: b.Type().String(),
				Expires: h.Time.Add(time.Duration(d.IntN(600)) * time.Second),
			}
		}
		e, err := command.Encode(h, b)
		if err != nil {
			t.Fatal(err)
		}
		entries = append(entries, e)
	}
	return entries, bodies
}

// zeroOrOne marks a command that writes one audit entry, or none if it is skipped as stale.
const zeroOrOne = -1

// wantAuditEntries returns the number of audit entries that an accepted command writes.
func wantAuditEntries(b command.Body) int {
	switch b := b.(type) {
	case command.HostObserve, command.NodesReport, command.AuditArchive, command.AuditDrop, command.AuditCheckpoint,
		command.TokensUsed, command.SnapshotStage, command.IdempotencyKeysExpire,
		command.OrderProgress, command.RenewalPlan, command.LockAcquire, command.LockRelease, command.DNSSetsPut,
		command.CAObserve, command.FeedStage, command.IntegrationsProgress:
		return 0
	case command.RevocationPut:
		if b.Delete || !b.Revoked {
			return 0
		}
	case command.ManifestsAdvance:
		return len(b.Manifests)
	case command.CanaryManifestsAdvance:
		return len(b.Manifests)
	case command.OriginsResolve, command.RolloutsAdvance, command.NodeRolloutAdvance:
		return zeroOrOne
	case command.JoinTokensReap:
		return len(b.IDs)
	}
	return 1
}

func TestApply_Deterministic(t *testing.T) {
	accepted := map[command.Type]int{}
	missing := func() []command.Type {
		return slices.DeleteFunc(command.Types(), func(typ command.Type) bool { return accepted[typ] > 0 })
	}
	// Try more seeds until every command type has been accepted, because adding a type shifts the random sequence.
	for seed := uint64(0); seed < 16 || seed < 200 && len(missing()) > 0; seed++ {
		d := newGenerator(seed)
		entries, bodies := d.log(t, 600)
		one, other, joined, batched := newFixture(), newFixture(), newFixture(), newFixture()
		var batch [][]byte
		at := d.IntN(len(entries))
		for i, e := range entries {
			if i%20 == 19 {
				e, bodies[i] = housekeeping(t, one, i/20)
			}
			rows, audit := "", one.state.Read().AuditHead().Seq
			if seed < 2 { // comparing rows is slow
				rows = one.rows(t)
			}
			r := one.applyEntry(t, e)
			grown := int(one.state.Read().AuditHead().Seq - audit)
			if r.Err != nil && (rows != "" && one.rows(t) != rows || grown != 0) {
				t.Fatalf("seed %d, command %d: %s changed the state although it was rejected: %v", seed, i,
					bodies[i].Type(), r.Err)
			}
			if r.Err == nil {
				accepted[bodies[i].Type()]++
				want := wantAuditEntries(bodies[i])
				if _, replay := r.Object.(command.Replay); replay {
					want = 0
				}
				if grown != want && (want != zeroOrOne || grown > 1) {
					t.Fatalf("seed %d, command %d: %s wrote %d audit entries", seed, i, bodies[i].Type(), grown)
				}
			}
			if got := other.applyEntry(t, e); (got.Err == nil) != (r.Err == nil) {
				t.Fatalf("seed %d, command %d: replicas disagree: %v and %v", seed, i, r.Err, got.Err)
			}
			if batch = append(batch, e); d.IntN(8) == 0 || i == len(entries)-1 {
				batched.applyBatch(t, batch)
				batch = nil
				if seed < 2 && batched.rows(t) != one.rows(t) {
					t.Fatalf("seed %d, command %d: batching changed the state", seed, i)
				}
			}
			switch {
			case i == at:
				transfer(t, one, joined)
			case i > at:
				joined.applyEntry(t, e)
			}
		}
		if one.hash(t) != other.hash(t) || one.hash(t) != joined.hash(t) || one.hash(t) != batched.hash(t) {
			t.Errorf("seed %d: replica states differ", seed)
		}
		for _, e := range joined.audit(t) {
			if containsSecret(t, e) {
				t.Errorf("seed %d: audit entry of %s contains a secret", seed, e.Operation)
			}
		}
	}
	for _, typ := range missing() {
		t.Errorf("no seed produced an accepted %s", typ)
	}
}

// transfer copies the state of from into to through a snapshot.
func transfer(t *testing.T, from, to *fixture) {
	t.Helper()
	snap, err := from.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	var s sink
	if err := snap.Persist(&s); err != nil {
		t.Fatal(err)
	}
	if err := to.Restore(io.NopCloser(&s.Buffer)); err != nil {
		t.Fatal(err)
	}
	to.index = from.index
}
