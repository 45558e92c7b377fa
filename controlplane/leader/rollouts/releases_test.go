package rollouts_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// releaseProposer writes proposals directly to the state.
type releaseProposer struct {
	*state.Store
	n atomic.Int64
}

func (a *releaseProposer) Propose(_ context.Context, _ command.Header, b command.Body) (any, error) {
	put, ok := b.(command.NodeReleasesPut)
	tx := a.Write()
	defer tx.Abort()
	if before, _ := tx.NodeReleases(); !ok || before.Revision != put.IfRevision {
		return nil, fleet.ErrChanged
	}
	put.Published.Revision = put.IfRevision + 1
	tx.PutNodeReleases(put.Published)
	tx.Commit()
	a.n.Add(1)
	return nil, nil
}

func TestReleaseLoop_AvailabilityAndRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize))
		pub, _ := key.Public().(ed25519.PublicKey)
		year := time.Now().AddDate(1, 0, 0)
		r, err := release.NewRepository(release.Roles{
			Root: []ed25519.PublicKey{pub}, Targets: []ed25519.PublicKey{pub}, Threshold: 1, Online: []ed25519.PublicKey{pub},
		}, year)
		if err == nil {
			r, err = r.Add(fleet.NodeRelease{
				Version: "1.0.0", Binaries: map[string]fleet.Binaries{
					"linux/amd64": {Worker: fleet.Content{Digest: fleet.DigestOf(nil), Size: 1}},
				},
			}, year)
		}
		if err == nil {
			r, err = r.AddRules("1.0.0", []byte("rules"), year)
		}
		if err == nil {
			r, err = r.Sign(key)
		}
		if err != nil {
			t.Fatal(err)
		}
		s := &releaseProposer{Store: state.New()}
		first, err := release.Published{}.Next(r, []ed25519.PrivateKey{key}, time.Now(), false)
		if err != nil {
			t.Fatal(err)
		}
		var stored, signingFails atomic.Bool
		var unreachable atomic.Int64
		l := &rollouts.ReleaseLoop{
			State: s.Store, Proposer: s, Logger: slog.New(slog.DiscardHandler), Now: time.Now,
			// one or two of three voters are unreachable
			Inventory: func(context.Context) (has []func(fleet.Digest) bool, voters int) {
				for range 2 - unreachable.Load() {
					has = append(has, func(fleet.Digest) bool { return stored.Load() })
				}
				return has, 3
			},
			Sign: func(p release.Published) (release.OnlineMetadata, error) {
				if signingFails.Load() {
					return release.OnlineMetadata{}, errors.New("no key")
				}
				return p.Repository.SignOnline(p.Online, []ed25519.PrivateKey{key}, time.Now())
			},
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- l.Run(ctx) }()
		if _, err := s.Propose(ctx, command.Header{}, command.NodeReleasesPut{Published: first}); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Hour)
		if p, _ := s.Read().NodeReleases(); len(p.Available) != 0 || p.Online.Version != first.Online.Version {
			t.Errorf("got available %v and version %d, want no change", p.Available, p.Online.Version)
		}
		stored.Store(true)
		time.Sleep(time.Minute)
		if p, _ := s.Read().NodeReleases(); len(p.Available) != 1 || !p.Rules[0].Available {
			t.Error("release is not available")
		}
		unreachable.Store(1)
		stored.Store(false) // only one voter responds, which is not a majority
		time.Sleep(2 * time.Hour)
		if p, _ := s.Read().NodeReleases(); len(p.Available) != 1 || !p.Rules[0].Available {
			t.Error("release became unavailable because voters are unreachable")
		}
		unreachable.Store(0)
		time.Sleep(2 * time.Hour)
		if p, _ := s.Read().NodeReleases(); len(p.Available) != 0 || p.Rules[0].Available {
			t.Error("release is available although a majority lost its files")
		}
		stored.Store(true)
		time.Sleep(time.Minute)
		signingFails.Store(true) // signing fails for a while
		time.Sleep(release.RenewAfter)
		signingFails.Store(false)
		time.Sleep(2 * time.Hour)
		p, _ := s.Read().NodeReleases()
		if remaining := time.Until(time.Unix(p.Online.Version,
			0).Add(release.OnlineLifetime)); remaining < release.RenewAfter {
			t.Errorf("metadata expires in %s, want it renewed", remaining)
		}
		if n := s.n.Load(); n != 5 {
			t.Errorf("got %d changes, want 5: one publication, three of availability and one renewal", n)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}
