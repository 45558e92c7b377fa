package e2e_test

import (
	"encoding/json"
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// receiver is a customer's webhook endpoint.
type receiver struct {
	*httptest.Server
	t *testing.T

	mu     sync.Mutex
	verify *standardwebhooks.Webhook
	bodies []byte
	events map[fleet.EventID]int
}

func newReceiver(t *testing.T) *receiver {
	r := &receiver{t: t, events: map[fleet.EventID]int{}}
	r.Server = httptest.NewTLSServer(r)
	t.Cleanup(r.Close)
	return r
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	body, err := io.ReadAll(req.Body)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil || r.verify == nil {
		w.WriteHeader(http.StatusServiceUnavailable) // the secret is not known yet
		return
	}
	var evs []fleet.Event
	if err := r.verify.Verify(body, req.Header); err != nil {
		r.t.Errorf("verify webhook signature: %v", err)
	}
	if err := json.Unmarshal(body, &evs); err != nil {
		r.t.Errorf("decode webhook body: %v", err)
	}
	r.bodies = append(r.bodies, body...)
	for _, e := range evs {
		r.events[e.ID]++
	}
}

// received reports whether an event with the given ID prefix has arrived. IDs start with a node ID or a notice's
// subject.
func (r *receiver) received(prefix string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.events {
		if strings.HasPrefix(string(id), prefix) {
			return true
		}
	}
	return false
}

// addWebhook sends the tenant's events to a receiver whose URL and headers contain secrets.
func (s *secrets) addWebhook() {
	s.t.Helper()
	ctx := s.t.Context()
	s.receiver = newReceiver(s.t)
	targets := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	if err := s.operator(s.t).Do(ctx, http.MethodPatch, "/v1/tenants/"+string(s.Tenant), nil, client.TenantUpdate{AllowedTargets: &targets}, nil, client.IfMatchAny()); err != nil {
		s.t.Fatal(err)
	}
	const address, header = "tok-in-address-5b1d0c7e9a42", "bearer-of-header-c3f7e2a98d10"
	in := client.IntegrationCreate{
		ID: "siem", URL: s.receiver.URL + "/" + address, Headers: map[string]string{"Authorization": "Bearer " + header},
		Spec: &fleet.IntegrationSpec{CA: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.receiver.Certificate().Raw}))},
	}
	created, err := client.Post[client.IntegrationCreated](ctx, s.tenant(s.t), tenantPath(s.Tenant, "integrations"), in)
	if err != nil {
		s.t.Fatal(err)
	}
	verify, err := standardwebhooks.NewWebhook(created.Secret)
	if err != nil {
		s.t.Fatal(err)
	}
	s.receiver.mu.Lock()
	s.receiver.verify = verify
	s.receiver.mu.Unlock()
	s.addValue(classReceiver, "address", []byte(address))
	s.addValue(classReceiver, "header", []byte(header))
	s.addValue(classReceiver, "signing secret", []byte(strings.TrimPrefix(created.Secret, "whsec_")))
}
