package faulttest

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

// KillDuringRestore kills the leader while it restores a fresh snapshot. The restore must be atomic and lose nothing.
// The fault runs before the clients start, because a restore would undo their changes.
const KillDuringRestore Fault = "kill during restore"

// killDuringRestore injects KillDuringRestore. It uploads the snapshot through a follower so that the client's
// connection survives the leader's death.
func (p *Processes) killDuringRestore(ctx context.Context, s Step) error {
	if err := p.await(ctx, "all members to converge", func(ctx context.Context) error { _, err := p.commonState(ctx); return err }); err != nil {
		return err
	}
	leader := p.leader(ctx, p.members[p.ids[0]])
	follower := p.others(leader.id)[s.Victim%2]
	before, err := p.status(ctx, follower.id)
	if err != nil {
		return err
	}
	content, err := p.downloadSnapshot(ctx, leader.id)
	if err != nil {
		return err
	}
	next := before.Incarnation + 1
	var restoring sync.WaitGroup
	var a response
	var restoreErr error
	restoring.Go(func() { a, restoreErr = p.restore(ctx, follower.id, content, next, p.cluster.ManifestKeys) })
	_ = sleep(ctx, s.For%restoreKillWindow)
	p.down(leader)
	restoring.Wait()
	p.logf("%s: killed after %s; restore returned %d, %v", leader.id, s.For%restoreKillWindow, a.status, restoreErr)
	if err := p.up(ctx, leader); err != nil {
		return err
	}
	// After a linearizable read from the new leader, an uncommitted restore can no longer take effect.
	if _, _, err := p.callAny(ctx, "", request{method: http.MethodGet, path: "/v1/cluster/incarnations"}, nil); err != nil {
		return err
	}
	return p.await(ctx, "a single incarnation after the interrupted restore", func(ctx context.Context) error {
		if _, err := p.commonState(ctx); err != nil {
			return err
		}
		after, err := p.status(ctx, leader.id)
		if got := after.Incarnation; err == nil && (got != next && got != next-1 || a.status == http.StatusCreated && got != next) {
			err = fmt.Errorf("%w: incarnation went to %d from %d, but the restore returned %d", fleet.ErrCorrupt, got, next-1, a.status)
		}
		if err == nil {
			p.recordInjected(KillDuringRestore)
			p.logf("%s: incarnation %d after %d", leader.id, after.Incarnation, next-1)
		}
		return err
	})
}

// restoreKillWindow is the maximum delay between starting a restore and killing the leader. It is about the duration of
// a restore.
const restoreKillWindow = 80 * time.Millisecond

// downloadSnapshot downloads a snapshot from a member.
func (p *Processes) downloadSnapshot(ctx context.Context, from fleet.MemberID) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := p.send(ctx, from, p.operator, request{method: http.MethodGet, path: "/v1/cluster/snapshot"}, http.Header{}, nil)
	if err == nil && a.status != http.StatusOK {
		err = fmt.Errorf("%w: download snapshot from %s: %d %.300s", fleet.ErrUnavailable, from, a.status, a.body)
	}
	return a.body, err
}

// restore uploads a snapshot with an incarnation statement signed by the recovery key.
func (p *Processes) restore(ctx context.Context, to fleet.MemberID, content []byte, incarnation uint64, manifestKeys [][]byte) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	signed, err := manifest.SignIncarnation(manifest.Incarnation{Cluster: p.cluster.ID, Number: incarnation, HeadKeys: manifestKeys, Time: time.Now()}, p.recovery)
	if err != nil {
		return response{}, err
	}
	text, err := json.Marshal(signed)
	if err != nil {
		return response{}, err
	}
	sum := sha256.Sum256(content)
	return p.send(ctx, to, p.operator, request{method: http.MethodPost, path: "/v1/cluster/restores"}, http.Header{
		"Content-Type": {snapshot.MediaType}, "Content-Digest": {"sha-256=:" + base64.StdEncoding.EncodeToString(sum[:]) + ":"},
		"Edgefleet-Statement": {base64.StdEncoding.EncodeToString(text)},
	}, content)
}

// sendRejectedRestore grows the Raft log by the size of the state. It uploads a snapshot with a statement for foreign
// keys, so the restore is logged and then rejected. Unavailable members are skipped.
func (p *Processes) sendRejectedRestore(ctx context.Context) error {
	foreign, _, err := ed25519.GenerateKey(nil)
	if err != nil {
		return err
	}
	for _, id := range p.ids {
		content, err := p.downloadSnapshot(ctx, id)
		if err != nil {
			continue
		}
		a, err := p.restore(ctx, id, content, 1<<30, [][]byte{foreign})
		switch {
		case err != nil || a.status >= http.StatusInternalServerError:
		case a.status == http.StatusConflict:
			return nil
		default:
			return fmt.Errorf("%w: restore with foreign keys: %s returned %d %.300s, want 409", fleet.ErrConflict, id, a.status, a.body)
		}
	}
	return nil
}

// readRecoveryKey reads the private recovery key written by controlplane init.
func readRecoveryKey(file string) (ed25519.PrivateKey, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read recovery key: %w", err)
	}
	block, _ := pem.Decode(b)
	if block == nil {
		return nil, fleet.Invalid("recovery-key", "no PEM block in %s", filepath.Base(file))
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("parse recovery key: %w", err)
	}
	private, ok := key.(ed25519.PrivateKey)
	if !ok {
		return nil, fleet.Invalid("recovery-key", "got %T, want an Ed25519 key", key)
	}
	return private, nil
}
