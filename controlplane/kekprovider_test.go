package controlplane_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/keys/kek"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// fakeKMS is a key management service that returns the key in a file, fails, or hangs.
type fakeKMS struct {
	file string

	mu      sync.Mutex
	failure error
	// hang, if set, blocks Load until it is closed.
	hang chan struct{}
	// calls counts all calls, and maxInFlight is the peak concurrency.
	calls, inFlight, maxInFlight int
}

func (s *fakeKMS) String() string { return "the key management service" }

func (s *fakeKMS) Load(context.Context) (*keyring.KEK, error) {
	s.mu.Lock()
	s.calls++
	s.inFlight++
	s.maxInFlight = max(s.maxInFlight, s.inFlight)
	hang, failure := s.hang, s.failure
	s.mu.Unlock()
	if hang != nil {
		<-hang // deliberately ignores the context
	}
	s.mu.Lock()
	s.inFlight--
	s.mu.Unlock()
	if failure != nil {
		return nil, failure
	}
	return keyring.LoadKEK(s.file)
}

// setBehavior changes how later calls behave.
func (s *fakeKMS) setBehavior(failure error, hangs bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hang != nil {
		close(s.hang)
	}
	s.failure, s.hang = failure, nil
	if hangs {
		s.hang = make(chan struct{})
	}
}

// runWithProvider runs a member that polls p frequently.
func (c *cluster) runWithProvider(cfg controlplane.Config, p kek.Provider) *runningMember {
	ctx, cancel := context.WithCancel(context.WithoutCancel(c.t.Context()))
	r := &runningMember{config: cfg, cancel: cancel, done: make(chan error, 1)}
	go func() { r.done <- controlplane.RunWith(ctx, cfg, kek.NewSource(p, 200*time.Millisecond), c.t.Output()) }()
	c.members = append(c.members, r)
	c.t.Cleanup(func() { r.stop(c.t) })
	return r
}

// admin fetches a page from the admin listener. It returns zero values on failure.
func (r *runningMember) admin(page string) (status int, body string) {
	res, err := http.Get("http://" + r.config.AdminListen + page)
	if err != nil {
		return 0, ""
	}
	defer func() { _ = res.Body.Close() }()
	b, _ := io.ReadAll(res.Body) // callers retry on a partial body
	return res.StatusCode, string(b)
}

// awaitKEKStatus waits until the member is ready, its gauges have the given values, and its KEK health message contains
// words. With no words, the message must be empty.
func (c *cluster) awaitKEKStatus(r *runningMember, loaded, up string, words ...string) {
	c.t.Helper()
	var last string
	defer func() {
		if c.t.Failed() {
			c.t.Logf("last /readyz response: %s", last)
		}
	}()
	c.await("the member has loaded "+loaded+", provider up "+up+", "+strings.Join(words, ", "), func() bool {
		status, ready := r.admin("/readyz")
		_, metrics := r.admin("/metrics")
		last = ready
		var health struct {
			Degraded map[string]string `json:"degraded"`
		}
		matches := json.Unmarshal([]byte(ready), &health) == nil && (health.Degraded["kek"] == "") == (len(words) == 0)
		for _, w := range words {
			matches = matches && strings.Contains(health.Degraded["kek"], w)
		}
		return matches && status == http.StatusOK && strings.Contains(metrics, "\nedgefleet_kek_loaded "+loaded+"\n") &&
			strings.Contains(metrics, "\nedgefleet_kek_provider_up "+up+"\n")
	})
}

// awaitLeader waits until member i is the leader.
func (c *cluster) awaitLeader(i int) {
	c.t.Helper()
	c.await("member "+string(c.members[i].config.Member)+" leads", func() bool {
		s, err := c.client().GetCluster(c.t.Context(), client.ClusterOptions{})
		return err == nil && s.Leader == c.members[i].config.Member
	})
}

// transferTo transfers leadership to member i.
func (c *cluster) transferTo(i int) {
	c.t.Helper()
	c.await("leadership is transferred", func() bool {
		return c.client().Do(c.t.Context(), http.MethodPost, "/v1/cluster/transfer-leader", nil,
			apiv1.LeaderTransfer{To: c.members[i].config.Member}, nil) == nil
	})
}

// awaitJoinToken waits until a join token, which requires the KEK, can be created through member i.
func (c *cluster) awaitJoinToken(i int) {
	c.t.Helper()
	c.await("a join token is created through member "+string(c.members[i].config.Member), func() bool {
		_, err := c.at(i).CreateJoinToken(c.t.Context(), apiv1.JoinTokenCreate{Kind: fleet.JoinNode})
		return err == nil
	})
}

func TestKEKProvider_Outage(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	cfg := newConfig(t, "m2", filepath.Join(t.TempDir(), "nowhere"))
	var tok apiv1.JoinTokenCreated
	c.await("a join token is created", func() (ok bool) {
		var err error
		tok, err = c.client().CreateJoinToken(t.Context(), apiv1.JoinTokenCreate{Kind: fleet.JoinMember})
		return err == nil
	})
	if _, err := controlplane.Join(t.Context(), cfg, tok.Secret, c.members[0].config.APIListen); err != nil {
		t.Fatal(err)
	}
	kms := &fakeKMS{file: c.kek, failure: fleet.NewError(fleet.ErrUnavailable, "kms", "the service answers 503")}
	m2 := c.runWithProvider(cfg, kms)
	c.await("both members are voters", func() bool {
		s, err := c.client().GetCluster(t.Context(), client.ClusterOptions{})
		return err == nil && len(s.Members) == 2 && !slices.ContainsFunc(s.Members, func(m apiv1.MemberStatus) bool {
			return m.Suffrage != "voter"
		})
	})

	// The provider is down at startup. The member still votes and serves reads, and the other member signs.
	c.awaitKEKStatus(m2, "0", "0", "the key management service", "the service answers 503",
		"copy the key from another member", "retrying every 200ms")
	tenant(t, c.at(0), "red")
	c.await("the member serves reads", func() bool {
		got, err := c.at(1).GetTenant(t.Context(), "red")
		return err == nil && got.ID == "red"
	})
	c.awaitJoinToken(1)
	c.transferTo(1) // m2 transfers it back
	c.awaitJoinToken(1)
	c.awaitLeader(0)

	// A hanging provider blocks nothing and is not called concurrently.
	kms.setBehavior(nil, true)
	c.awaitKEKStatus(m2, "0", "0", "did not respond within 200ms")
	tenant(t, c.at(1), "blue")
	c.awaitJoinToken(1)
	kms.setBehavior(fleet.NewError(fleet.ErrDenied, "kms", "no permission to decrypt"), false)
	c.awaitKEKStatus(m2, "0", "0", "no permission to decrypt")

	// A wrong key is ignored.
	other, err := keyring.NewKEK()
	if err != nil {
		t.Fatal(err)
	}
	wrong := filepath.Join(t.TempDir(), "wrong")
	if err := other.Save(wrong); err != nil {
		t.Fatal(err)
	}
	right := kms.file
	kms.mu.Lock()
	kms.file = wrong
	kms.mu.Unlock()
	kms.setBehavior(nil, false)
	c.awaitKEKStatus(m2, "0", "0", "does not decrypt the secrets of cluster")

	// When the provider recovers, the member loads the key automatically.
	kms.mu.Lock()
	kms.file = right
	kms.mu.Unlock()
	c.awaitKEKStatus(m2, "1", "1")
	c.await("the cluster reports the member's key", func() bool {
		s, err := c.client().GetKEKStatus(t.Context())
		return err == nil && len(s.Members) == 2 && slices.Equal(s.Members[0].Keys, s.Members[1].Keys)
	})
	c.transferTo(1)
	c.awaitLeader(1)
	c.awaitJoinToken(0)

	// If the provider fails later, the member continues with its in-memory key and warns about a restart.
	kms.setBehavior(fleet.NewError(fleet.ErrDenied, "kms", "no permission to decrypt"), false)
	c.awaitKEKStatus(m2, "1", "0", "no permission to decrypt", "which a restart would lose")
	c.awaitJoinToken(1)
	kms.setBehavior(nil, true)
	c.awaitKEKStatus(m2, "1", "0", "did not respond within 200ms")
	c.awaitJoinToken(1)
	c.awaitLeader(1)
	kms.setBehavior(nil, false)
	c.awaitKEKStatus(m2, "1", "1")
	kms.mu.Lock()
	defer kms.mu.Unlock()
	if kms.maxInFlight != 1 || kms.calls < 5 {
		t.Errorf("provider had %d calls with peak concurrency %d, want at least 5 and 1", kms.calls, kms.maxInFlight)
	}
}

func TestKEKProvider_InvalidKeyIsFatal(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.members[0].stop(t)
	kms := &fakeKMS{failure: fleet.Invalid("kek", "not a key")}
	if err := controlplane.RunWith(t.Context(), c.members[0].config, kek.NewSource(kms, kek.PollInterval),
		t.Output()); !errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), "not a key") {
		t.Errorf("RunWith() = %v, want ErrInvalid", err)
	}
}
