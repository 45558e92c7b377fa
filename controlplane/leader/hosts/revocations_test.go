package hosts_test

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// revocationFixture is a real state machine and a fake CA.
type revocationFixture struct {
	t     *testing.T
	state *state.Store
	raft  *fsmtest.Log

	mu         sync.Mutex
	revokeErr  error // returned by Revoke
	requests   []string
	leaderLost bool // makes proposals fail, as if the leader died after calling the CA
}

func (w *revocationFixture) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.leaderLost {
		return nil, fleet.NewError(fleet.ErrUnavailable, "leader", "no longer the leader")
	}
	return w.raft.Propose(ctx, h, b)
}

func (w *revocationFixture) Revoke(_ context.Context, chain []byte, reason fleet.RevocationReason) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests = append(w.requests, string(chain)+"/"+string(reason))
	return w.revokeErr
}

func (w *revocationFixture) set(revokeErr error, leaderLost bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.revokeErr, w.leaderLost = revokeErr, leaderLost
}

func (w *revocationFixture) requestCount() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.requests)
}

func (w *revocationFixture) must(bs ...command.Body) {
	w.t.Helper()
	for _, b := range bs {
		if _, err := w.Propose(w.t.Context(),
			command.Header{Time: time.Now().UTC(), Actor: fleet.Actor{Name: "test", Party: fleet.Vendor}}, b); err != nil {
			w.t.Fatalf("%s: %v", b.Type(), err)
		}
	}
}

// issue commits the host's next certificate.
func (w *revocationFixture) issue(generation uint64, id fleet.OrderID) {
	w.t.Helper()
	w.must(
		command.OrderPut{
			Put: command.Put{Create: true}, Order: fleet.OrderRecord{
				Order: fleet.Order{
					ID: id, Host: "a.example.com", Tenant: "acme", Generation: generation, State: fleet.OrderQueued,
				}, SPKI: string(id),
			},
		},
		command.CertificateCommit{Order: id, Certificate: fleet.CertificateRecord{Certificate: fleet.Certificate{
			Host: "a.example.com", Tenant: "acme", Generation: generation, SPKI: string(id), Serial: string(id),
			Chain:     "chain-" + string(id),
			NotBefore: time.Now(), NotAfter: time.Now().Add(90 * 24 * time.Hour),
		}}},
	)
}

func (w *revocationFixture) observe(generation uint64) {
	w.t.Helper()
	w.must(command.HostObserve{
		Name: "a.example.com", Tenant: "acme",
		Observed: fleet.HostObserved{Phase: fleet.PhaseActive, VerifiedGeneration: generation},
	})
}

// lead runs the loop until stop is called.
func (w *revocationFixture) lead() (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	done := make(chan struct{})
	loop := &hosts.RevocationLoop{
		State: w.state, Proposer: w, Revoker: func(string) hosts.Revoker { return w },
		Logger: slog.New(slog.DiscardHandler), Now: func() time.Time { return time.Now().UTC() },
	}
	go func() { defer close(done); _ = loop.Run(ctx) }()
	return func() { cancel(); <-done }
}

func (w *revocationFixture) revocation() fleet.Revocation {
	w.t.Helper()
	all := w.state.Read().Revocations()
	if len(all) != 1 {
		w.t.Fatalf("got %d revocations, want 1", len(all))
	}
	return all[0].Revocation
}

func newRevocationFixture(t *testing.T) *revocationFixture {
	t.Helper()
	s := state.New()
	w := &revocationFixture{t: t, state: s, raft: fsmtest.NewLog(s)}
	w.must(
		command.ClusterInit{
			Cluster: fleet.ClusterRecord{Cluster: fleet.Cluster{ID: "c", Zone: "edge.example"}},
			Member:  fleet.Member{ID: "m1"},
			Token: fleet.TokenRecord{
				Token: fleet.Token{ID: "t", Role: fleet.RoleOperator}, Hash: make([]byte, fleet.HashBytes),
			},
		},
		command.TenantPut{
			Put: command.Put{Create: true}, ID: "acme",
			Spec: fleet.TenantSpec{Form: fleet.SecurityEdge, Group: fleet.DefaultGroup},
		},
		command.HostPut{
			Put: command.Put{Create: true}, Name: "a.example.com", Tenant: "acme", Label: "l",
			Spec: fleet.HostSpec{Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}},
		},
	)
	w.issue(1, "o1")
	w.observe(1)
	return w
}

func TestRevocation_AfterReplacementIsServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newRevocationFixture(t)
		stop := w.lead()
		w.must(command.GroupRekey{Group: fleet.DefaultGroup, From: 1, Cause: fleet.EpochRekey, Certificates: true})
		w.issue(2, "o2")
		time.Sleep(time.Hour)
		if n := w.requestCount(); n != 0 {
			t.Fatalf("got %d requests before the replacement is served, want 0", n)
		}
		// The CA fails first. Then the leader dies between the CA's response and the commit.
		w.set(errors.New("away"), false)
		w.observe(2)
		time.Sleep(time.Minute)
		if r := w.revocation(); r.State != fleet.RevocationWaiting || r.Attempts != 1 || r.Problem != "away" ||
			r.NextAttempt.IsZero() {
			t.Fatalf("%+v", r)
		}
		w.set(nil, true)
		time.Sleep(time.Hour)
		stop()
		before := w.requestCount()
		if r := w.revocation(); before < 2 || r.State != fleet.RevocationWaiting {
			t.Fatalf("got %d requests, %+v", before, r)
		}
		// The next leader resumes the revocation.
		w.set(nil, false)
		stop = w.lead()
		time.Sleep(time.Minute)
		if r := w.revocation(); r.State != fleet.RevocationDone || r.Generation != 1 || r.RevokedAt.IsZero() ||
			w.requestCount() != before+1 || w.requests[0] != "chain-o1/key_compromise" {
			t.Errorf("%+v, requests %q", r, w.requests)
		}
		// There are no further requests, and the record is deleted when the certificate expires.
		time.Sleep(91 * 24 * time.Hour)
		if remaining := w.state.Read().Revocations(); len(remaining) != 0 || w.requestCount() != before+1 {
			t.Errorf("%+v, requests %q", remaining, w.requests)
		}
		stop()
	})
}

func TestRevocation_Immediate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newRevocationFixture(t)
		stop := w.lead()
		defer stop()
		w.must(command.CertificateRevoke{
			Host: "a.example.com", Tenant: "acme", Generation: 1, Reason: fleet.RevokeSuperseded, Immediate: true,
		})
		time.Sleep(time.Minute)
		if r := w.revocation(); r.State != fleet.RevocationDone || w.requests[0] != "chain-o1/superseded" {
			t.Errorf("%+v, requests %q", r, w.requests)
		}
	})
}
