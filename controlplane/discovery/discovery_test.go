package discovery_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/consul/api"

	"github.com/edgefleet/edgefleet/controlplane/discovery"
	"github.com/edgefleet/edgefleet/controlplane/discovery/consultest"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
	"github.com/edgefleet/edgefleet/observability"
)

const testTimeout = 30 * time.Second

var eventually = testenv.Poller{Timeout: testTimeout, Interval: 20 * time.Millisecond}.Eventually

func open(t *testing.T, o discovery.Options) *discovery.Consul {
	t.Helper()
	o.Retry, o.MaxRetry = 20*time.Millisecond, 200*time.Millisecond
	c, err := discovery.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// watched records the latest result of a watch.
type watched struct {
	mu        sync.Mutex
	instances []fleet.Instance
	err       error
	calls     int
}

func watch(t *testing.T, c *discovery.Consul, url string) *watched {
	t.Helper()
	s, err := fleet.Origin{URL: url}.ParseConsul()
	if err != nil {
		t.Fatal(err)
	}
	w := &watched{}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.Watch(ctx, s, func(is []fleet.Instance, err error) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.calls++
			if w.err = err; err == nil {
				w.instances = is
			}
		})
	}()
	t.Cleanup(func() { cancel(); <-done })
	return w
}

func (w *watched) is(want ...fleet.Instance) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err == nil && w.calls > 0 && slices.Equal(w.instances, want)
}

func (w *watched) failure() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return fmt.Sprint(w.err)
}

func TestWatch_FollowsHealthyInstances(t *testing.T) {
	s := consultest.Start(t)
	tel := observability.Discard()
	c := open(t, discovery.Options{Address: s.Address, Telemetry: tel})
	all, blue := watch(t, c, "consul://web"), watch(t, c, "consul://web?tag=blue")
	a, b := fleet.Instance{Address: "203.0.113.7", Port: 8080}, fleet.Instance{Address: "203.0.113.8", Port: 8080}
	eventually(t, "the service is empty", func() bool { return all.is() && blue.is() })
	s.Register("w2", "web", b.Address, b.Port, "blue")
	s.Register("w1", "web", a.Address, a.Port)
	eventually(t, "both instances appear", func() bool { return all.is(a, b) && blue.is(b) })
	if err := s.API.Agent().EnableServiceMaintenance("w1", "test"); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the instance in maintenance disappears", func() bool { return all.is(b) })
	s.Deregister("w2")
	eventually(t, "the service is empty again", func() bool { return all.is() && blue.is() })
	s.Register("w3", "web", "", 80)
	ip, _, _ := net.SplitHostPort(s.Address)
	eventually(t, "an instance without an address uses its node's address", func() bool {
		return all.is(fleet.Instance{Address: ip, Port: 80})
	})

	s.Kill()
	eventually(t, "the failure is reported as degraded", func() bool {
		return strings.Contains(all.failure(), "refused") && strings.Contains(tel.Health.Degraded()["consul"],
			"are unchanged") && c.Err() != nil
	})
	if len(tel.Health.Ready()) > 0 {
		t.Errorf("not ready: %v", tel.Health.Ready())
	}
	s.Launch()
	eventually(t, "the restarted agent reports an empty service", func() bool {
		return all.is() && c.Err() == nil && len(tel.Health.Degraded()) == 0
	})
}

func TestWatch_InvalidResponses(t *testing.T) {
	for name, handler := range map[string]http.HandlerFunc{
		"garbage": func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("<html>not Consul</html>")) },
		"huge error body": func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusInternalServerError)
			_, _ = w.Write([]byte(strings.Repeat("x\n", 1<<20)))
		},
		"unbounded response": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("X-Consul-Index", "1")
			_, _ = w.Write([]byte("["))
			for range 20 << 10 {
				if _, err := w.Write([]byte(strings.Repeat(`{"Node":null},`, 80))); err != nil {
					return
				}
			}
		},
		"redirect": func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, "http://169.254.169.254/", http.StatusFound)
		},
		"forbidden": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) },
	} {
		t.Run(name, func(t *testing.T) {
			srv := httptest.NewServer(handler)
			t.Cleanup(srv.Close)
			c := open(t, discovery.Options{Address: srv.URL})
			w := watch(t, c, "consul://web")
			eventually(t, "the failure is reported", func() bool { return w.failure() != "<nil>" })
			if text := w.failure(); len(text) > 600 || strings.Contains(text, "\n") {
				t.Errorf("the error has %d bytes: %.300q", len(text), text)
			}
			if w.instances != nil {
				t.Errorf("instances %v", w.instances)
			}
			if name == "forbidden" && !strings.Contains(w.failure(), "deploy/consul/policy.hcl") {
				t.Error(w.failure())
			}
		})
	}
	t.Run("empty entries and missing index", func(t *testing.T) {
		var mu sync.Mutex
		requests := 0
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			mu.Lock()
			requests++
			mu.Unlock()
			_, _ = w.Write([]byte(`[null, {"Checks":[null]}, {"Service":{"Address":"203.0.113.7","Port":1},"Checks":[null]}]`))
		}))
		t.Cleanup(srv.Close)
		c := open(t, discovery.Options{Address: srv.URL})
		w := watch(t, c, "consul://web")
		eventually(t, "the valid entry appears", func() bool { return w.is(fleet.Instance{Address: "203.0.113.7", Port: 1}) })
		got, err := c.Members(t.Context(), "any")
		if diff := cmp.Diff([]string{"203.0.113.7:1"}, got); err != nil || diff != "" {
			t.Error(err, diff)
		}
		mu.Lock()
		defer mu.Unlock()
		if requests > 3 {
			t.Errorf("got %d requests, want at most 3", requests)
		}
	})
}

func TestToken_RereadAndRedacted(t *testing.T) {
	s := consultest.Start(t, consultest.WithACL())
	file := filepath.Join(t.TempDir(), "token")
	c := open(t, discovery.Options{Address: s.Address, TokenFile: file})
	if _, err := c.Members(t.Context(), "web"); err == nil ||
		!strings.Contains(err.Error(), "consul.token_file") && !strings.Contains(err.Error(), "cannot read") {
		t.Errorf("without the file: %v", err)
	}
	const wrong = "99999999-2222-3333-4444-555555555555"
	write(t, file, wrong)
	if _, err := c.Members(t.Context(), "web"); err == nil || !strings.Contains(err.Error(), "policy.hcl") ||
		strings.Contains(err.Error(), wrong) {
		t.Errorf("with a wrong token: %v", err)
	}
	write(t, file, policyToken(t, s)+"\n")
	s.Register("w", "web", "203.0.113.7", 8440)
	if got, err := c.Members(t.Context(), "web"); err != nil || !slices.Equal(got, []string{"203.0.113.7:8440"}) {
		t.Errorf("with the policy's token: %v %v", got, err)
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// policyToken creates a token with the shipped least-privilege policy.
func policyToken(t *testing.T, s *consultest.Server) string {
	t.Helper()
	rules, err := os.ReadFile("../../deploy/consul/policy.hcl")
	if err != nil {
		t.Fatal(err)
	}
	var token *api.ACLToken
	eventually(t, "the policy and token are created", func() bool {
		if _, _, err = s.API.ACL().PolicyCreate(&api.ACLPolicy{Name: "edgefleet", Rules: string(rules)},
			nil); err != nil && !strings.Contains(err.Error(), "already exists") {
			return false
		}
		token, _, err = s.API.ACL().TokenCreate(&api.ACLToken{Policies: []*api.ACLTokenPolicyLink{{Name: "edgefleet"}}}, nil)
		return err == nil
	})
	return token.SecretID
}

func TestOpen_RejectsInvalidOptions(t *testing.T) {
	bad := filepath.Join(t.TempDir(), "bad.pem")
	write(t, bad, "not PEM")
	for field, o := range map[string]discovery.Options{
		"consul.ca_file":   {Address: "127.0.0.1:8500", CAFile: bad},
		"consul.cert_file": {Address: "127.0.0.1:8500", CertFile: bad, KeyFile: bad},
		"consul.address":   {Address: "ftp://127.0.0.1:8500"},
	} {
		_, err := discovery.Open(o)
		if e := fleet.AsError(err); e == nil || e.Field != field {
			t.Errorf("%s: %v", field, err)
		}
	}
}
