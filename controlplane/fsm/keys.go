package fsm

import (
	"maps"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) kekRotate(b *command.KEKRotate) error {
	c, ok := p.tx.Cluster()
	switch {
	case !ok:
		return fleet.NewError(fleet.ErrConflict, "cluster", "the cluster is not initialized")
	case b.From != c.KEK():
		return fleet.NewError(fleet.ErrConflict, "kek",
			"the key-encryption key was rotated concurrently: the active key is %s", c.KEK())
	case b.To == "" || b.To == b.From || len(b.To) > 64:
		return fleet.Invalid("kek", "the new key-encryption key needs a distinct name")
	case !slices.Equal(slices.Sorted(maps.Keys(b.Secrets)), slices.Sorted(maps.Keys(c.Secrets))):
		return fleet.Invalid("secrets", "the rotation must re-encrypt exactly the cluster's secrets")
	}
	for _, m := range p.tx.Members() {
		if !slices.Contains(b.Members, m.ID) {
			return fleet.NewError(fleet.ErrConflict, "members",
				"member %s joined during the rotation and was not checked for key %s: rotate again", m.ID, b.To)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(b.Secrets)) {
		if key := b.Secrets[name].Key; key != b.To {
			return fleet.Invalid("secrets", "%s is encrypted with %q, not with %q", name, key, b.To)
		}
	}
	c.Secrets, c.Meta = b.Secrets, p.meta(c.Meta)
	p.tx.PutCluster(c)
	type auditedKEK struct {
		KEK string `json:"kek"`
	}
	return p.audit(b, "cluster/"+string(c.ID), "", auditedKEK{b.From}, auditedKEK{b.To})
}

func (p *processor) secretsReencrypt(b *command.SecretsReencrypt) error {
	c, _ := p.tx.Cluster()
	if b.KEK == "" || b.KEK != c.KEK() {
		return fleet.NewError(fleet.ErrConflict, "kek",
			"the key-encryption key was rotated concurrently: the active key is %s", c.KEK())
	}
	type auditedReencryption struct {
		KEK          string `json:"kek"`
		Certificates int    `json:"certificates"`
		Orders       int    `json:"orders"`
		Entries      int    `json:"entries"`
		Origins      int    `json:"origins,omitempty"`
		Integrations int    `json:"integrations,omitempty"`
	}
	counts := auditedReencryption{KEK: b.KEK}
	for _, r := range b.Certificates {
		if current, ok := p.tx.Certificate(r.Host); ok && current.Generation == r.Generation && r.Key.Key == b.KEK {
			current.Key = r.Key
			p.tx.PutCertificate(current)
			counts.Certificates++
		}
	}
	for _, r := range b.Orders {
		if current, ok := p.tx.Order(r.ID); ok && r.Key.Key == b.KEK {
			current.Key = r.Key
			p.tx.PutOrder(current)
			counts.Orders++
		}
	}
	for _, r := range b.Entries {
		if current, ok := p.tx.Entry(r.Key); ok && fleet.DigestOf(current.Value) == r.PreviousDigest {
			current.Value = r.Value
			p.tx.PutEntry(current)
			counts.Entries++
		}
	}
	for _, r := range b.Origins {
		if current, ok := p.tx.OriginCert(r.Host, r.Origin); ok && current.Generation == r.Generation && r.Key.Key == b.KEK {
			current.Key = r.Key
			p.tx.PutOriginCert(current)
			counts.Origins++
		}
	}
	for _, r := range b.Integrations {
		if current, ok := p.tx.Integration(r.Tenant, r.ID); ok && current.Generation == r.Generation &&
			r.Secret.Key == b.KEK {
			current.Secret = r.Secret
			p.tx.PutIntegration(current)
			counts.Integrations++
		}
	}
	return p.audit(b, "cluster/"+string(c.ID), "", nil, counts)
}

// groupRekey starts the next key epoch of a group.
func (p *processor) groupRekey(b *command.GroupRekey) (any, error) {
	if _, ok := p.tx.Group(b.Group); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", b.Group)
	}
	before := p.tx.Epoch(b.Group)
	if b.From != before.Number {
		return nil, fleet.NewError(fleet.ErrChanged, "epoch",
			"the keys of group %s are in epoch %d, not %d: check 'fleetctl group show %[1]s' and retry if needed",
			b.Group, before.Number, b.From)
	}
	switch b.Cause {
	case fleet.EpochDaily, fleet.EpochRekey:
	case fleet.EpochEvicted:
		if n, ok := p.tx.Node(b.Node); !ok || n.Identity.RevokedAt.IsZero() {
			return nil, fleet.Invalid("node", "node %q is not revoked and cannot be the cause of a key rotation", b.Node)
		}
	case fleet.EpochFirst:
		fallthrough
	default:
		return nil, fleet.Invalid("cause", "%q is not a valid cause of a key rotation", string(b.Cause))
	}
	e := before
	e.Number, e.Since, e.Cause, e.Node, e.Meta = before.Number+1, p.header.Time, b.Cause, b.Node, p.meta(before.Meta)
	if b.Certificates {
		e.RekeyedAt, e.RekeyedBefore = p.header.Time, p.index
	}
	p.tx.PutEpoch(e)
	return e, p.audit(b, "group/"+string(b.Group)+"/keys", "", before, e)
}
