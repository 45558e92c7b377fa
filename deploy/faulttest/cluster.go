package faulttest

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// RecoveryTimeout is how long a cluster may take to recover once faults are healed, in fake time.
const RecoveryTimeout = 2 * time.Minute

// Cluster is an in-process control plane with fault injection. It must run inside a synctest bubble.
type Cluster struct {
	Net    *Network
	Ledger *Ledger

	dir      string
	ids      []fleet.MemberID
	members  map[fleet.MemberID]*member
	kek      *keyring.KEK
	record   fleet.ClusterRecord
	operator string

	mu     sync.Mutex
	certs  map[fleet.MemberID][2]*x509.Certificate
	errs   []error
	start  time.Time
	stop   chan struct{}
	watch  sync.WaitGroup
	events []string
}

// NewCluster starts a cluster of size members and waits until it is ready. rng determines how crashes tear writes. dir
// stores the audit segments, the only data on a real disk.
func NewCluster(size int, dir string, rng *mathrand.Rand) (*Cluster, error) {
	c := &Cluster{
		dir: dir,
		Net: NewNetwork(300 * time.Microsecond), Ledger: NewLedger(), members: map[fleet.MemberID]*member{},
		certs: map[fleet.MemberID][2]*x509.Certificate{}, start: time.Now(), stop: make(chan struct{}),
	}
	if err := c.generateKeys(); err != nil {
		return nil, err
	}
	var torn sync.Mutex
	for i := range size {
		id := fleet.MemberID(fmt.Sprintf("m%d", i+1))
		c.ids = append(c.ids, id)
		c.members[id] = &member{id: id, cluster: c, lock: make(chan struct{}, 1), disk: NewDisk(func(n int) int {
			torn.Lock()
			defer torn.Unlock()
			return rng.IntN(n)
		})}
	}
	for _, id := range c.ids {
		if err := c.members[id].up(); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	if err := c.initialize(); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	c.watch.Go(c.watchLeaders)
	return c, nil
}

func (c *Cluster) generateKeys() error {
	var err error
	if c.kek, err = keyring.NewKEK(); err != nil {
		return err
	}
	recovery, _, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return err
	}
	c.record, err = keys.Generate("c-fault", "edge.example", c.kek, recovery, time.Now())
	return err
}

// initialize does the equivalent of controlplane init and join.
func (c *Cluster) initialize() error {
	ctx, cancel := context.WithTimeout(context.Background(), RecoveryTimeout)
	defer cancel()
	first := c.members[c.ids[0]].running()
	if err := first.node.Bootstrap(); err != nil {
		return err
	}
	if err := c.await(ctx, "the first member to become leader", first.node.IsLeader); err != nil {
		return err
	}
	propose := func(b command.Body) error {
		_, err := first.raft.Propose(ctx, command.Header{
			Time: time.Now().UTC(), Actor: fleet.Actor{Name: "init", Party: fleet.Vendor},
		}, b)
		return err
	}
	rec, text := api.NewToken(fleet.Token{Role: fleet.RoleOperator})
	c.operator = text
	if err := propose(command.ClusterInit{Cluster: c.record, Member: memberRecord(c.ids[0]), Token: rec}); err != nil {
		return err
	}
	for _, id := range c.ids[1:] {
		if err := propose(command.MemberPut{Member: memberRecord(id)}); err != nil {
			return err
		}
		if err := first.node.AddVoter(ctx, id, string(id)); err != nil {
			return err
		}
	}
	return c.await(ctx, "all members to serve the API", func() bool {
		return !slices.ContainsFunc(c.ids, func(id fleet.MemberID) bool { return c.members[id].running().api.Load() == nil })
	})
}

// memberRecord returns a member that uses its ID for every address, as the simulated network requires.
func memberRecord(id fleet.MemberID) fleet.Member {
	return fleet.Member{ID: id, Raft: string(id), API: string(id), NATS: string(id), NATSRoute: string(id), DNS: string(id)}
}

func (c *Cluster) await(ctx context.Context, condition string, ok func() bool) error {
	for !ok() {
		if err := sleep(ctx, 10*time.Millisecond); err != nil {
			return fmt.Errorf("%w: waiting for %s", fleet.ErrTimeout, condition)
		}
	}
	return nil
}

// fail records an error in the harness itself.
func (c *Cluster) fail(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.errs = append(c.errs, fmt.Errorf(format, args...))
}

// logf appends a line to the timeline.
func (c *Cluster) logf(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events = append(c.events, fmt.Sprintf("%8s  ", time.Since(c.start).Truncate(time.Millisecond))+
		fmt.Sprintf(format, args...))
}

// Timeline returns the log of injected faults and other events, in order.
func (c *Cluster) Timeline() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.events)
}

// watchLeaders records the leader of each term in the ledger.
func (c *Cluster) watchLeaders() {
	for {
		for _, id := range c.ids {
			p := c.members[id].running()
			if p == nil || p.dead.Load() {
				continue
			}
			term := p.node.Stats().Term
			if p.node.IsLeader() && p.node.Stats().Term == term {
				c.Ledger.RecordLeader(id, term)
			}
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-c.stop:
			return
		}
	}
}

// leader returns the leader with the highest term. If there is no leader, it returns the first running member.
func (c *Cluster) leader() fleet.MemberID {
	var best fleet.MemberID
	var term uint64
	for _, id := range c.ids {
		p := c.members[id].running()
		if p == nil || p.dead.Load() {
			continue
		}
		if s := p.node.Stats(); s.State == "leader" && s.Term > term {
			best, term = id, s.Term
		}
	}
	if best != "" {
		return best
	}
	for _, id := range c.ids {
		if p := c.members[id].running(); p != nil && !p.dead.Load() {
			return id
		}
	}
	return c.ids[0]
}

// certificate returns a member's identity certificate and its CA.
func (c *Cluster) certificate(id fleet.MemberID) (leaf, ca *x509.Certificate, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if pair, ok := c.certs[id]; ok {
		return pair[0], pair[1], nil
	}
	k, err := keys.Open(c.record, c.kek)
	if err != nil {
		return nil, nil, err
	}
	key, err := mtls.NewKey()
	if err != nil {
		return nil, nil, err
	}
	signed, err := k.MemberCA.SignMember(c.record.ID, id, key.Public(), time.Now())
	if err != nil {
		return nil, nil, err
	}
	if leaf, err = parseCertificate(signed); err != nil {
		return nil, nil, err
	}
	if ca, err = parseCertificate([]byte(c.record.MemberCA)); err != nil {
		return nil, nil, err
	}
	c.certs[id] = [2]*x509.Certificate{leaf, ca}
	return leaf, ca, nil
}

func parseCertificate(b []byte) (*x509.Certificate, error) {
	block, _ := pem.Decode(b)
	if block == nil {
		return nil, fleet.Invalid("certificate", "not PEM")
	}
	return x509.ParseCertificate(block.Bytes)
}

// recordPublished verifies a manifest that a member published and records it in the ledger.
func (c *Cluster) recordPublished(from fleet.MemberID, signed fleet.SignedManifest) {
	var known []ed25519.PublicKey
	for _, k := range c.record.ManifestKeys {
		known = append(known, k)
	}
	h, err := manifest.Verify(signed, known)
	if err != nil {
		c.fail("%s published a manifest with an invalid signature: %w", from, err)
		return
	}
	c.Ledger.Published(from, fleet.GroupManifest{Group: h.Group, Kind: h.Kind, Version: h.Version, Root: h.Root})
}

// heal clears network and disk faults and restarts members that are down or have a failed disk.
func (c *Cluster) heal() error {
	c.Net.Heal()
	for _, id := range c.ids {
		m := c.members[id]
		m.disk.Fail(Healthy)
		m.disk.SetLatency(0)
		if err := m.up(); err != nil {
			return err
		}
	}
	return nil
}

// Quiesce heals the cluster, waits until every member serves and has applied the whole log, and returns the members'
// states.
func (c *Cluster) Quiesce() ([]MemberState, error) {
	if err := c.heal(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), RecoveryTimeout)
	defer cancel()
	if err := c.await(ctx, "all members to become voters", func() bool { return c.ensureVoters(ctx) }); err != nil {
		c.logRaftState()
		return nil, err
	}
	rng := mathrand.New(mathrand.NewPCG(1, 1))
	for _, id := range c.ids {
		err := c.await(ctx, string(id)+" to serve a linearizable read", func() bool {
			a, err := c.call(ctx, rng, id, c.operator, request{method: http.MethodGet, path: "/v1/tenants"}, nil)
			return err == nil && a.status == http.StatusOK
		})
		if err == nil {
			err = c.await(ctx, string(id)+" to list the audit log", func() bool {
				a, err := c.call(ctx, rng, id, c.operator, request{method: http.MethodGet, path: "/v1/audit?limit=10"}, nil)
				return err == nil && a.status == http.StatusOK
			})
		}
		if err != nil {
			return nil, err
		}
	}
	// Leader loops may still commit entries, so wait until the index has been stable for a while.
	var last uint64
	stable := 0
	err := c.await(ctx, "all members to reach the same index", func() bool {
		index := c.members[c.ids[0]].running().store.Read().Index()
		for _, id := range c.ids[1:] {
			if c.members[id].running().store.Read().Index() != index {
				stable = 0
				return false
			}
		}
		if index != last {
			last, stable = index, 0
			return false
		}
		stable++
		return stable > 100
	})
	var out []MemberState
	for _, id := range c.ids {
		p := c.members[id].running()
		s := MemberState{Member: id, View: p.store.Read()}
		if failing := p.tel.Health.Ready(); len(failing) > 0 {
			b, _ := json.Marshal(failing) // a map of strings always marshals
			s.Ready = fleet.NewError(fleet.ErrUnavailable, "health", "%s", b)
		}
		out = append(out, s)
	}
	return out, err
}

// ensureVoters re-adds the members that are not voters according to the leader. It reports whether all were already
// voters.
func (c *Cluster) ensureVoters(ctx context.Context) bool {
	leader := c.members[c.leader()].running()
	if leader == nil || !leader.node.IsLeader() {
		return false
	}
	servers, err := leader.node.Servers()
	if err != nil {
		return false
	}
	all := true
	for _, id := range c.ids {
		if !slices.Contains(servers, consensus.Server{ID: id, Address: string(id), Suffrage: consensus.Voter}) {
			all = false
			c.readmit(ctx, id)
		}
	}
	return all
}

// logRaftState appends each member's view of the cluster to the timeline.
func (c *Cluster) logRaftState() {
	for _, id := range c.ids {
		p := c.members[id].running()
		if p == nil {
			c.logf("%s: down", id)
			continue
		}
		servers, err := p.node.Servers()
		c.logf("%s: %+v, servers %v, %v", id, p.node.Stats(), servers, err)
	}
}

// Close stops all members and returns the errors recorded by fail.
func (c *Cluster) Close() error {
	select {
	case <-c.stop:
	default:
		close(c.stop)
	}
	c.Net.Heal()
	for _, id := range c.ids {
		c.members[id].down((*process).stop)
	}
	c.watch.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return errors.Join(c.errs...)
}
