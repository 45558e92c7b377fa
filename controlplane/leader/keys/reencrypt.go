package keys

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

const (
	// reencryptBatchSize is the maximum number of secrets per command. Most have a few hundred bytes.
	reencryptBatchSize = 128
	// reencryptBatchBytes is the size after which a command accepts no more secrets. Values in certmagic's storage can
	// be large.
	reencryptBatchBytes = 256 << 10
	// reencryptInterval is the minimum time between scans, because certificates and orders change constantly.
	reencryptInterval = 5 * time.Second
)

// ReencryptLoop re-encrypts secrets with the active KEK, so that the old KEK can be removed. A secret that the leader
// cannot decrypt is logged and skipped.
type ReencryptLoop struct {
	State    *state.Store
	Sealer   keyring.Sealer
	Proposer leader.Proposer
	Logger   *slog.Logger
	Now      func() time.Time
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *ReencryptLoop) Run(ctx context.Context) error {
	logged := 0
	for {
		ws := l.State.Watch(state.Clusters, state.Certificates, state.Orders, state.Entries, state.OriginCerts,
			state.Integrations)
		stuck, err := l.reencryptAll(ctx)
		if err != nil {
			return err
		}
		if stuck.n != logged && stuck.n > 0 {
			l.Logger.WarnContext(ctx, "failed to re-encrypt secrets: restore their key in kek_file", "secrets", stuck.n,
				"err", stuck.err)
		}
		logged = stuck.n
		if ws.WatchCtx(ctx) != nil {
			return nil
		}
		if !retry.Sleep(ctx, reencryptInterval) {
			return nil
		}
	}
}

// reencryptFailure counts the secrets that could not be re-encrypted and holds the last error.
type reencryptFailure struct {
	n   int
	err error
}

// reencryptAll re-encrypts all secrets that use an old KEK.
func (l *ReencryptLoop) reencryptAll(ctx context.Context) (reencryptFailure, error) {
	for {
		b, failed := l.nextBatch(l.State.Read())
		n := len(b.Certificates) + len(b.Orders) + len(b.Entries) + len(b.Origins) + len(b.Integrations)
		if n == 0 || ctx.Err() != nil {
			return failed, nil
		}
		if _, err := l.Proposer.Propose(ctx, leader.Header("reencrypt", l.Now()), b); err != nil {
			return failed, fmt.Errorf("re-encrypt %d secrets: %w", n, err)
		}
	}
}

// nextBatch returns a command with the next batch of re-encrypted secrets.
func (l *ReencryptLoop) nextBatch(v *state.View) (b command.SecretsReencrypt, failed reencryptFailure) {
	c, _ := v.Cluster()
	b.KEK = c.KEK()
	n, size := 0, 0
	reencrypt := func(s fleet.Sealed, aad []byte, name string) (fleet.Sealed, bool) {
		if n == reencryptBatchSize || size > reencryptBatchBytes {
			return fleet.Sealed{}, false
		}
		encrypted, err := l.reencrypt(s, aad)
		if err != nil {
			failed = reencryptFailure{failed.n + 1, fmt.Errorf("re-encrypt %s: %w", name, err)}
			return encrypted, false
		}
		n, size = n+1, size+len(encrypted.Ciphertext)
		return encrypted, true
	}
	pending := v.NotEncryptedWith(b.KEK)
	for _, r := range pending.Certificates {
		if key, ok := reencrypt(r.Key, keyring.CertKeyAAD(r.Tenant, r.Host, r.SPKI, r.Generation),
			"the key of "+string(r.Host)); ok {
			b.Certificates = append(b.Certificates,
				command.CertificateReencrypt{Host: r.Host, Generation: r.Generation, Key: key})
		}
	}
	for _, o := range pending.Orders {
		if key, ok := reencrypt(o.Key, keyring.CertKeyAAD(o.Tenant, o.Host, o.SPKI, o.Generation),
			"the key of order "+string(o.ID)); ok {
			b.Orders = append(b.Orders, command.OrderReencrypt{ID: o.ID, Key: key})
		}
	}
	for _, o := range pending.Origins {
		if key, ok := reencrypt(o.Key, keyring.OriginKeyAAD(o.OriginCert),
			"the key of "+string(o.Host)+" for "+o.Origin); ok {
			b.Origins = append(b.Origins, command.OriginCertReencrypt{
				Host: o.Host, Origin: o.Origin, Generation: o.Generation, Key: key,
			})
		}
	}
	for _, i := range pending.Integrations {
		if secret, ok := reencrypt(i.Secret, keyring.IntegrationAAD(i.Integration),
			"the secret of integration "+string(i.ID)); ok {
			b.Integrations = append(b.Integrations,
				command.IntegrationReencrypt{Tenant: i.Tenant, ID: i.ID, Generation: i.Generation, Secret: secret})
		}
	}
	for _, e := range pending.Entries {
		var old fleet.Sealed
		if err := fleet.DecodeStrict(e.Value, &old); err != nil {
			continue // unreachable, because NotEncryptedWith lists only encrypted values
		}
		encrypted, ok := reencrypt(old, keyring.StorageAAD(e.Key), e.Key)
		if !ok {
			continue
		}
		value, err := json.Marshal(encrypted)
		if err != nil {
			failed = reencryptFailure{failed.n + 1, fmt.Errorf("encode %s: %w", e.Key, err)}
			continue
		}
		b.Entries = append(b.Entries, command.EntryReencrypt{
			Key: e.Key, PreviousDigest: fleet.DigestOf(e.Value), Value: value,
		})
	}
	return b, failed
}

// reencrypt decrypts s and encrypts it with the active KEK.
func (l *ReencryptLoop) reencrypt(s fleet.Sealed, aad []byte) (fleet.Sealed, error) {
	plain, err := l.Sealer.Open(s, aad)
	if err != nil {
		return fleet.Sealed{}, err
	}
	defer clear(plain)
	return l.Sealer.Seal(plain, aad)
}
