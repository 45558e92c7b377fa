package releases_test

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
	"github.com/edgefleet/edgefleet/controlplane/leader/releases"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

// applied puts what is proposed into the state.
type applied struct {
	*state.Store
	n atomic.Int64
}

func (a *applied) Propose(_ context.Context, _ command.Header, b command.Body) (any, error) {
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

func TestHostsAreToldWhatIsNewestBeforeTheyStopBelievingIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize))
		pub, _ := key.Public().(ed25519.PublicKey)
		year := time.Now().AddDate(1, 0, 0)
		r, err := updates.New(updates.Roles{Root: []ed25519.PublicKey{pub}, Targets: []ed25519.PublicKey{pub}, Threshold: 1, Online: []ed25519.PublicKey{pub}}, year)
		if err == nil {
			r, err = r.Add(fleet.NodeRelease{Version: "1.0.0", Binaries: map[string]fleet.Binaries{"linux/amd64": {Worker: fleet.Content{Digest: fleet.DigestOf(nil), Size: 1}}}}, year)
		}
		if err == nil {
			r, err = r.Sign(key)
		}
		if err != nil {
			t.Fatal(err)
		}
		s := &applied{Store: state.New()}
		first, err := updates.Published{}.Next(r, []ed25519.PrivateKey{key}, time.Now(), false)
		if err != nil {
			t.Fatal(err)
		}
		var held, sealed atomic.Bool
		var away atomic.Int64
		l := &releases.Loop{
			State: s.Store, Proposer: s, Logger: slog.New(slog.DiscardHandler), Now: time.Now,
			Ask: func(context.Context) (has []func(fleet.Digest) bool, voters int) { // one of three is away, or two
				for range 2 - away.Load() {
					has = append(has, func(fleet.Digest) bool { return held.Load() })
				}
				return has, 3
			},
			Sign: func(p updates.Published) (updates.Online, error) {
				if sealed.Load() {
					return updates.Online{}, errors.New("no key")
				}
				return p.Repository.SignOnline(p.Online, []ed25519.PrivateKey{key}, time.Now())
			},
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- l.Run(ctx) }()
		if _, err := s.Propose(ctx, command.Header{}, command.NodeReleasesPut{Published: first}); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Hour)
		if p, _ := s.Read().NodeReleases(); len(p.Available) != 0 || p.Online.Version != first.Online.Version {
			t.Errorf("no member has the files, and nothing is due: %v, %d", p.Available, p.Online.Version)
		}
		held.Store(true)
		time.Sleep(time.Minute)
		if p, _ := s.Read().NodeReleases(); len(p.Available) != 1 {
			t.Error("the release is not available")
		}
		away.Store(1)
		held.Store(false) // says one, which is no majority
		time.Sleep(2 * time.Hour)
		if p, _ := s.Read().NodeReleases(); len(p.Available) != 1 {
			t.Error("the release is gone because members are away")
		}
		away.Store(0)
		time.Sleep(2 * time.Hour)
		if p, _ := s.Read().NodeReleases(); len(p.Available) != 0 {
			t.Error("the release is available, and a majority lost its files")
		}
		held.Store(true)
		time.Sleep(time.Minute)
		sealed.Store(true) // for a while, the leader cannot sign
		time.Sleep(updates.RenewAfter)
		sealed.Store(false)
		time.Sleep(2 * time.Hour)
		p, _ := s.Read().NodeReleases()
		if left := time.Until(time.Unix(p.Online.Version, 0).Add(updates.OnlineLife)); left < updates.RenewAfter {
			t.Errorf("hosts believe it for %s", left)
		}
		if n := s.n.Load(); n != 5 {
			t.Errorf("%d changes, want those of people, three of availability, and one of time", n)
		}
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}
