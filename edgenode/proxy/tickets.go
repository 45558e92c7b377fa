package proxy

import (
	"crypto/tls"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// tickets encrypts and decrypts TLS session tickets. Each tenant has separate keys, derived from the group key and the
// time. A session therefore resumes on any node of the group, and keys rotate while the control plane is unavailable.
type tickets struct {
	snapshot     func() *state.Snapshot
	certificates *sni.Table
	now          func() time.Time
	// local holds per-process keys that crypto/tls rotates. They are used while the group key or the tenant of a name
	// is unknown. Their sessions resume only on this node.
	local *tls.Config
	// keys holds the keys of the current group key and period.
	keys atomic.Pointer[ticketKeys]
}

// ticketKeys holds the keys of one group key and period. tenants caches a *tls.Config per tenant.
type ticketKeys struct {
	group   keyring.GroupKey
	period  int64
	tenants sync.Map
}

func newTickets(o Options) *tickets {
	now := o.Now
	if now == nil {
		now = time.Now
	}
	return &tickets{snapshot: o.Snapshot, certificates: o.Certificates, now: now, local: &tls.Config{}}
}

// wrap is the tls.Config.WrapSession hook. It binds the session to its server name; see unwrap.
func (t *tickets) wrap(cs tls.ConnectionState, s *tls.SessionState) ([]byte, error) {
	s.Extra = append(s.Extra, sessionName(cs.ServerName))
	return t.keyConfig(cs.ServerName).EncryptTicket(cs, s)
}

// unwrap is the tls.Config.UnwrapSession hook. A session resumes only under its original server name, so never across
// tenants, even if they share a certificate. The name must still be served, because resumption skips the certificate
// lookup. A ticket that does not decrypt (expired key, other tenant, forgery) causes a full handshake.
func (t *tickets) unwrap(ticket []byte, cs tls.ConnectionState) (*tls.SessionState, error) {
	s, err := t.keyConfig(cs.ServerName).DecryptTicket(ticket, cs)
	if err != nil || s == nil {
		return nil, err
	}
	if _, served := t.certificates.Lookup(cs.ServerName); !served || !hasName(s, cs.ServerName) {
		return nil, nil
	}
	return s, nil
}

// keyConfig returns the tls.Config that holds the ticket keys for name. The serving configuration cannot hold them,
// because net/http clones it.
func (t *tickets) keyConfig(name string) *tls.Config {
	snap := t.snapshot()
	h, ok := canonicalHost(name)
	if snap == nil || !ok || snap.GroupKey.Epoch == 0 {
		return t.local
	}
	host := snap.Host(h)
	if host == nil {
		return t.local
	}
	keys := t.current(snap.GroupKey)
	if c, ok := keys.tenants.Load(host.Tenant); ok {
		return c.(*tls.Config) //nolint:forcetypeassert // the map holds no other type
	}
	c, err := keys.derive(host.Tenant)
	if err != nil {
		return t.local
	}
	cached, _ := keys.tenants.LoadOrStore(host.Tenant, c)
	return cached.(*tls.Config) //nolint:forcetypeassert // as above
}

// current returns the keys of the current period and discards older keys.
func (t *tickets) current(g keyring.GroupKey) *ticketKeys {
	period := keyring.TicketPeriodOf(t.now())
	if k := t.keys.Load(); k != nil && k.group == g && k.period == period {
		return k
	}
	k := &ticketKeys{group: g, period: period}
	t.keys.Store(k)
	return k
}

// derive derives a tenant's keys. The key of the current period encrypts. The previous key decrypts recent tickets, and
// the next key decrypts tickets from nodes whose clock is ahead.
func (k *ticketKeys) derive(tenant fleet.TenantID) (*tls.Config, error) {
	var list [][32]byte
	for _, period := range []int64{k.period, k.period - 1, k.period + 1} {
		key, err := k.group.TicketKey(tenant, period)
		if err != nil {
			return nil, err
		}
		list = append(list, key)
	}
	c := &tls.Config{}
	c.SetSessionTicketKeys(list)
	return c, nil
}

// sessionName returns the entry of tls.SessionState.Extra that binds a session to a name.
func sessionName(name string) []byte { return []byte("edgefleet-name:" + name) }

func hasName(s *tls.SessionState, name string) bool {
	return slices.ContainsFunc(s.Extra, func(e []byte) bool { return string(e) == string(sessionName(name)) })
}
