package controlplane

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// KEKProvider supplies a member's key-encryption key. It is either the file or systemd credential named by kek_file, or
// a key management service that unwraps the key.
type KEKProvider interface {
	// Load returns the key. It is called at startup and periodically, never concurrently, and a result after ctx is
	// done is discarded. Errors must not contain key material. fleet.ErrInvalid means that the key is malformed and is
	// permanent. All other errors are retried.
	Load(ctx context.Context) (*keyring.KEK, error)
	// String describes the provider in messages, for example "kek_file /etc/edgefleet/kek".
	String() string
}

const (
	// kekTimeout limits one call to the provider.
	kekTimeout = 5 * time.Second
	// kekPollInterval is the interval between calls to the provider.
	kekPollInterval = 5 * time.Second
)

// kekFile is a KEKProvider that reads a file.
type kekFile string

// Load reads the file. A read that hangs on an unavailable file system leaks at most one goroutine, because kekLoader
// serializes calls.
func (f kekFile) Load(context.Context) (*keyring.KEK, error) { return keyring.LoadKEK(string(f)) }

func (f kekFile) String() string { return "kek_file " + string(f) }

// kekCredential is a KEKProvider that reads a systemd credential, which exists for the lifetime of the service.
type kekCredential struct{ kekFile }

func (c kekCredential) String() string {
	return "kek_file " + string(c.kekFile) + " (systemd credential " + filepath.Base(string(c.kekFile)) + ", loaded at service start from the file named by LoadCredential in the unit)"
}

// provider returns the KEKProvider for kek_file, or nil if it is not set.
func (c Config) provider() KEKProvider {
	if c.KEKFile == "" {
		return nil
	}
	if dir := os.Getenv("CREDENTIALS_DIRECTORY"); dir != "" && filepath.Dir(c.KEKFile) == filepath.Clean(dir) {
		return kekCredential{kekFile(c.KEKFile)}
	}
	return kekFile(c.KEKFile)
}

// kekLoader calls a provider with a timeout. It does not start a call until the previous call has returned.
type kekLoader struct {
	provider KEKProvider
	timeout  time.Duration
	// idle contains a token while no call is in flight.
	idle chan struct{}
}

func newKEKLoader(p KEKProvider, timeout time.Duration) *kekLoader {
	idle := make(chan struct{}, 1)
	idle <- struct{}{}
	return &kekLoader{p, timeout, idle}
}

func (p *kekLoader) load(ctx context.Context) (*keyring.KEK, error) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	type result struct {
		kek *keyring.KEK
		err error
	}
	timeoutErr := fleet.NewError(fleet.ErrTimeout, "kek_file", "%s did not respond within %s", p.provider, p.timeout)
	select {
	case <-p.idle:
	case <-ctx.Done():
		return nil, timeoutErr
	}
	results := make(chan result, 1)
	go func() {
		kek, err := p.provider.Load(ctx)
		if err == nil && kek == nil {
			err = fleet.NewError(fleet.ErrUnavailable, "kek_file", "%s returned no key", p.provider)
		}
		results <- result{kek, err}
		p.idle <- struct{}{}
	}()
	select {
	case a := <-results:
		return a.kek, a.err
	case <-ctx.Done():
		return nil, timeoutErr
	}
}

// kekWatch tracks the status of a member's KEK and its provider.
type kekWatch struct {
	loader       *kekLoader
	pollInterval time.Duration

	mu sync.Mutex
	// problem is the provider's current error, and loaded reports whether the member has the key.
	problem error
	loaded  bool
}

// kekFoundError ends the run of a member that started without the key, so that it restarts with the key.
type kekFoundError struct{ kek *keyring.KEK }

// Error implements error.
func (kekFoundError) Error() string { return "key-encryption key is available, restarting" }

// registerMetrics registers the KEK gauges.
func (w *kekWatch) registerMetrics(tel *observability.Telemetry) {
	boolGauge := func(cond func() bool) func() []observability.Sample {
		return func() []observability.Sample {
			w.mu.Lock()
			defer w.mu.Unlock()
			v := 0.0
			if cond() {
				v = 1
			}
			return []observability.Sample{{Value: v}}
		}
	}
	tel.Gauge("edgefleet_kek_loaded", boolGauge(func() bool { return w.loaded }))
	tel.Gauge("edgefleet_kek_provider_up", boolGauge(func() bool { return w.problem == nil }))
}

// set records the provider's status and reports whether it changed.
func (w *kekWatch) set(problem error, loaded bool) (changed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	changed = (problem == nil) != (w.problem == nil) || problem != nil && problem.Error() != w.problem.Error()
	w.problem, w.loaded = problem, loaded
	return changed
}

// lastError returns the provider's current error.
func (w *kekWatch) lastError() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.problem
}

// loadKEK loads the key at startup. A malformed key is fatal. If the provider is unavailable, it returns nil and the
// member runs without the key.
func (m *member) loadKEK(ctx context.Context) (*keyring.KEK, error) {
	m.kekWatch.registerMetrics(m.tel)
	if m.preloadedKEK != nil {
		return m.preloadedKEK, nil
	}
	if m.kekWatch.loader == nil {
		m.reportMissingKEK(ctx, fleet.NewError(fleet.ErrSealed, "kek_file", "kek_file is not set: copy the key from another member out of band, set kek_file and restart"))
		return nil, nil
	}
	kek, err := m.kekWatch.loader.load(ctx)
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case errors.Is(err, fleet.ErrInvalid):
		return nil, err
	case err != nil:
		m.reportMissingKEK(ctx, m.missingKEKError(err))
		return nil, nil
	}
	return kek, nil
}

// missingKEKError adds remediation advice to the provider error of a member that has no key.
func (m *member) missingKEKError(err error) error {
	return fmt.Errorf("cannot load the key-encryption key from %s (%w): fix the provider, or copy the key from another "+
		"member or from escrow; retrying every %s", m.kekWatch.loader.provider, err, m.kekWatch.pollInterval)
}

// reportMissingKEK marks the member as degraded and logs a change of cause.
func (m *member) reportMissingKEK(ctx context.Context, problem error) {
	m.tel.Health.Degrade("kek", problem)
	if m.kekWatch.set(problem, false) {
		m.tel.Logger.WarnContext(ctx, "no key-encryption key: this member votes and serves reads, but cannot sign or encrypt; check kek_file", "member", m.config.Member, "err", problem)
	}
}

// watchKEK polls the provider. A member without the key returns kekFoundError once the provider supplies a key that
// decrypts the cluster's secrets. A member with the key continues to use its in-memory copy, so that traffic never
// depends on the provider, and only warns about the effect of a restart.
func (m *member) watchKEK(ctx context.Context) error {
	if m.kekWatch.loader == nil {
		return nil
	}
	tick := time.NewTicker(m.kekWatch.pollInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		kek, err := m.kekWatch.loader.load(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if m.keys != nil {
			m.reportProviderStatus(ctx, kek, err)
			continue
		}
		if err == nil {
			rec, _ := m.state.Read().Cluster()
			if _, err = keys.Open(rec, kek); err == nil {
				m.tel.Logger.InfoContext(ctx, "key-encryption key is available, restarting member", "member", m.config.Member, "provider", m.kekWatch.loader.provider.String())
				return kekFoundError{kek}
			}
		}
		m.reportMissingKEK(ctx, m.missingKEKError(err))
	}
}

// reportProviderStatus updates the provider's health for a member that already has the key.
func (m *member) reportProviderStatus(ctx context.Context, kek *keyring.KEK, err error) {
	provider := m.kekWatch.loader.provider
	cluster, _ := m.state.Read().Cluster()
	switch {
	case err != nil:
		err = fmt.Errorf("cannot reload the key-encryption key from %s (%w): restore it from another member or from escrow; "+
			"this member uses its in-memory copy, which a restart would lose", provider, err)
	case !slices.Contains(kek.Names(), cluster.KEK()):
		err = fleet.NewError(fleet.ErrSealed, "kek_file", "%s no longer contains the active key %s: restore it from another member or from escrow; this member "+
			"uses its in-memory copy and would fail to restart", provider, cluster.KEK())
	}
	m.tel.Health.Degrade("kek", err)
	switch changed := m.kekWatch.set(err, true); {
	case changed && err != nil:
		m.tel.Logger.WarnContext(ctx, "key-encryption key provider is unavailable, do not restart this member", "member", m.config.Member, "err", err)
	case changed:
		m.tel.Logger.InfoContext(ctx, "key-encryption key provider recovered", "member", m.config.Member, "provider", provider.String())
	}
}

// transferToKeyHolder transfers leadership to a member that has the KEK. A leader without it cannot sign or encrypt.
func (m *member) transferToKeyHolder(ctx context.Context) error {
	tick := time.NewTicker(secretsRetry)
	defer tick.Stop()
	for {
		if to, ok := m.findKeyHolder(ctx); ok {
			m.tel.Logger.InfoContext(ctx, "leader has no key-encryption key, transferring leadership", "member", m.config.Member, "to", to)
			if err := m.raft.TransferLeadership(ctx, to); err != nil && ctx.Err() == nil {
				m.tel.Logger.WarnContext(ctx, "failed to transfer leadership", "to", to, "err", err)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// findKeyHolder returns another voter that has the active KEK.
func (m *member) findKeyHolder(ctx context.Context) (fleet.MemberID, bool) {
	suffrage, err := m.raft.Suffrage()
	if err != nil {
		return "", false
	}
	v := m.state.Read()
	cluster, _ := v.Cluster()
	for _, other := range v.Members() {
		if other.ID == m.config.Member || suffrage[other.ID] != "voter" {
			continue
		}
		if s, err := m.stats(ctx, other); err == nil && slices.Contains(s.KEKs, cluster.KEK()) {
			return other.ID, true
		}
	}
	return "", false
}
