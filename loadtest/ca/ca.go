// Package ca runs Pebble, Let's Encrypt's test CA, as the ACME server for load tests.
//
// It embeds Pebble as a library so that it can serialize the requests that would deadlock it. Accounts and orders are
// stored in memory, so clients must create new ones after a restart.
package ca

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/letsencrypt/pebble/v2/acme"
	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"

	"github.com/edgefleet/edgefleet/fleet"
)

// Profile is the only certificate profile that the CA offers.
const Profile = "tlsserver"

// readHeaderTimeout limits the time to read a request's headers.
const readHeaderTimeout = 10 * time.Second

// Options configure the CA. All fields are required.
type Options struct {
	// Listen is the address of the ACME server, and Management the address that serves its root certificates.
	Listen, Management string
	// Cert and Key are the paths of the TLS certificate and key for both listeners.
	Cert, Key string
	// HTTPPort and TLSPort are the ports used to validate HTTP-01 and TLS-ALPN-01 challenges.
	HTTPPort, TLSPort int
	// Resolver is the address of the DNS server used for validation.
	Resolver string
	// Validity is the lifetime of issued certificates.
	Validity time.Duration
}

func (o Options) validate() error {
	if o.Listen == "" || o.Management == "" || o.Cert == "" || o.Key == "" || o.Resolver == "" {
		return fleet.Invalid("ca", "listen and management addresses, certificate, key and resolver are required")
	}
	if o.HTTPPort < 1 || o.TLSPort < 1 || o.Validity < time.Second {
		return fleet.Invalid("ca", "HTTP and TLS ports are required, and validity must be at least one second")
	}
	return nil
}

// Run serves until ctx is canceled. Pebble's environment variables apply.
func Run(ctx context.Context, o Options) error {
	if err := o.validate(); err != nil {
		return err
	}
	// Pebble's request logging costs more CPU than the requests. Errors still reach clients in the responses.
	quiet := slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	quiet.SetOutput(io.Discard) // also skips formatting
	store := db.NewMemoryStore()
	const second = 1 // Retry-After for authorizations and orders
	front := wfe.New(quiet, store, va.New(quiet, o.HTTPPort, o.TLSPort, false, o.Resolver, store),
		ca.New(quiet, store, "", "ecdsa", 0, 1, map[string]ca.Profile{Profile: {Description: "for servers", ValidityPeriod: uint64(o.Validity / time.Second)}}),
		[]string{"pebble.letsencrypt.org"}, false, false, second, second)
	failed := make(chan error, 2)
	for address, handler := range map[string]http.Handler{o.Listen: Serialize(front.Handler(), func(order string) bool { return processing(store, order) }), o.Management: front.ManagementHandler()} {
		ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
		if err != nil {
			return fmt.Errorf("start CA listener: %w", err)
		}
		s := &http.Server{Handler: handler, ReadHeaderTimeout: readHeaderTimeout, ErrorLog: quiet}
		stop := context.AfterFunc(ctx, func() { _ = s.Close() })
		defer stop()
		go func() { failed <- s.ServeTLS(ln, o.Cert, o.Key) }() // exits when ctx is canceled
	}
	err := <-failed
	if ctx.Err() != nil || errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return fmt.Errorf("serve CA: %w", err)
}

// processing reports whether Pebble is currently issuing the order's certificate.
func processing(store *db.MemoryStore, id string) bool {
	o := store.GetOrderByID(id)
	if o == nil {
		return false
	}
	o.RLock()
	defer o.RUnlock()
	return o.Status == acme.StatusProcessing
}

// Pebble's URL paths.
const (
	newOrder       = "/order-plz"
	orders         = "/my-order/"
	finalize       = "/finalize-order/"
	authorizations = "/authZ/"
)

const (
	// issueTimeout limits the wait for an issuance in progress, and issuePollInterval is the time between checks.
	issueTimeout      = 10 * time.Second
	issuePollInterval = 5 * time.Millisecond
)

// Serialize wraps Pebble's handler to avoid two deadlocks in Pebble 2.10.1:
//
//   - An authorization request holds the authorization's lock and waits for the store's lock to find the account. An
//     order request takes the same locks in the opposite order. A writer queued on the store between them completes the
//     cycle.
//   - An order request read-locks the order twice. If issuance finishes in between, it queues a writer that blocks the
//     second read lock, while the next order request holds the store's lock.
//
// With tens of concurrent orders, one of these occurs within minutes.
func Serialize(pebble http.Handler, processing func(order string) bool) http.Handler {
	var mu sync.RWMutex
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, isOrderPoll := strings.CutPrefix(r.URL.Path, orders)
		switch {
		case strings.HasPrefix(r.URL.Path, authorizations):
			mu.RLock()
			defer mu.RUnlock()
		case isOrderPoll || r.URL.Path == newOrder || strings.HasPrefix(r.URL.Path, finalize):
			mu.Lock()
			defer mu.Unlock()
		}
		for deadline := time.Now().Add(issueTimeout); isOrderPoll && processing(id) && time.Now().Before(deadline); {
			mu.Unlock()
			time.Sleep(issuePollInterval)
			mu.Lock()
		}
		pebble.ServeHTTP(w, r)
	})
}
