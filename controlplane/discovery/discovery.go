// Package discovery integrates with Consul. It discovers members, registers members and nodes with their health, and
// watches the services that hosts use as origins.
//
// Consul is optional and untrusted. Members are authenticated by certificates and the join token's CA pin. Calls are
// limited in time and size, and watches retry with backoff. During an outage, callers retain their last known data and
// the member is reported as degraded but stays ready.
package discovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/observability"
)

// callTimeout limits a non-blocking call.
const callTimeout = 10 * time.Second

// Options configures the connection to Consul.
type Options struct {
	// Address is the host:port or URL of the HTTP API, preferably of a local agent.
	Address string
	// TokenFile contains the ACL token. It is reread for every call, so rotation needs no restart.
	TokenFile string
	// CAFile verifies an https address and defaults to the system roots. CertFile and KeyFile are the client
	// certificate.
	CAFile, CertFile, KeyFile string
	// Datacenter is the datacenter to query. It defaults to that of the agent.
	Datacenter string
	// Retry is the initial backoff, which doubles up to MaxRetry. The defaults are 1s and 30s.
	Retry, MaxRetry time.Duration
	Telemetry       *observability.Telemetry
}

// Consul is a Consul client that tracks the health of its operations.
type Consul struct {
	api      *api.Client
	o        Options
	log      *slog.Logger
	requests metric.Int64Counter

	mu sync.Mutex
	// failing contains the current error of each failing operation.
	failing map[string]error
}

// operations are the values of the request metric's operation attribute.
var operations = []string{opRegister, opMembers, opOrigins}

const (
	opRegister = "register"
	opMembers  = "members"
	opOrigins  = "origins"
)

// Open returns a client for o. It reads the TLS files but does not contact Consul.
func Open(o Options) (*Consul, error) {
	if o.Retry == 0 {
		o.Retry = time.Second
	}
	if o.MaxRetry == 0 {
		o.MaxRetry = 30 * time.Second
	}
	if o.Telemetry == nil {
		o.Telemetry = observability.Discard()
	}
	hc, err := httpClient(o)
	if err != nil {
		return nil, err
	}
	cfg := &api.Config{Address: o.Address, HttpClient: hc, Datacenter: o.Datacenter}
	client, err := api.NewClient(cfg)
	if err != nil {
		return nil, fleet.Invalid("consul.address",
			"%q is not a valid Consul agent address (%v): use an address such as 127.0.0.1:8500 or "+
				"https://consul.example.net:8501", o.Address, err)
	}
	c := &Consul{
		api: client, o: o, log: o.Telemetry.Logger, requests: o.Telemetry.Counter("edgefleet_consul_requests_total"),
		failing: map[string]error{},
	}
	return c, nil
}

// RegisterMetrics registers the package's metrics. c and r are nil if Consul is not configured.
func RegisterMetrics(tel *observability.Telemetry, c *Consul, r *Registrar) {
	requests := tel.Counter("edgefleet_consul_requests_total")
	for _, op := range operations {
		for _, result := range []string{"ok", "failed"} {
			requests.Add(context.Background(), 0,
				metric.WithAttributes(attribute.String("operation", op), attribute.String("result", result)))
		}
	}
	tel.Gauge("edgefleet_consul_degraded", func() []observability.Sample {
		if c != nil && c.Err() != nil {
			return []observability.Sample{{Value: 1}}
		}
		return []observability.Sample{{Value: 0}}
	})
	tel.Gauge("edgefleet_consul_registered", func() []observability.Sample {
		if r == nil {
			return []observability.Sample{{Value: 0}}
		}
		return []observability.Sample{{Value: float64(r.Registered())}}
	})
}

// Err returns the error of a currently failing operation, or nil.
func (c *Consul) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.errLocked()
}

func (c *Consul) errLocked() error {
	for _, op := range operations { // a fixed order keeps the message stable
		if err := c.failing[op]; err != nil {
			return fleet.NewError(fleet.ErrUnavailable, "consul",
				"Consul at %s: %s: %v; traffic and writes are unaffected, and addresses and registrations are unchanged",
				c.o.Address, op, err)
		}
	}
	return nil
}

// report records the result of an operation, updates health, and logs transitions between success and failure.
func (c *Consul) report(ctx context.Context, op string, err error) {
	if err != nil && ctx.Err() != nil {
		return // canceled by the caller, not a Consul failure
	}
	result := "ok"
	if err != nil {
		result = "failed"
	}
	c.requests.Add(ctx, 1, metric.WithAttributes(attribute.String("operation", op), attribute.String("result", result)))
	c.mu.Lock()
	defer c.mu.Unlock()
	wasFailing := c.failing[op] != nil
	if err == nil {
		delete(c.failing, op)
	} else {
		c.failing[op] = err
	}
	c.o.Telemetry.Health.Degrade("consul", c.errLocked())
	switch {
	case err != nil && !wasFailing:
		c.log.WarnContext(ctx, "consul request failed, retrying", "operation", op, "address", c.o.Address, "err", err)
	case err == nil && wasFailing:
		c.log.InfoContext(ctx, "consul request recovered", "operation", op, "address", c.o.Address)
	}
}

// newBackoff returns the delays after consecutive failures.
func (c *Consul) newBackoff() *retry.Backoff { return retry.NewBackoff(c.o.Retry, c.o.MaxRetry) }

// maxErrorText limits the response text included in an error, in bytes.
const maxErrorText = 200

// translateError truncates a Consul error and adds advice for ACL failures.
func (c *Consul) translateError(err error) error {
	var status api.StatusError
	if !errors.As(err, &status) {
		return truncateError(err)
	}
	if status.Code == 403 || status.Code == 401 {
		return fleet.NewError(fleet.ErrDenied, "consul.token_file",
			"the ACL token was denied (status %d): attach the policy in deploy/consul/policy.hcl and store the token "+
				"in consul.token_file", status.Code)
	}
	return fmt.Errorf("status %d: %s", status.Code, clip(status.Body))
}

func truncateError(err error) error {
	if err == nil || len(err.Error()) <= 2*maxErrorText {
		return err
	}
	return errors.New(clip(err.Error()))
}

func clip(s string) string {
	if len(s) > maxErrorText {
		s = s[:maxErrorText] + "…"
	}
	out := []rune(s)
	for i, r := range out {
		if r < ' ' {
			out[i] = ' '
		}
	}
	return string(out)
}
