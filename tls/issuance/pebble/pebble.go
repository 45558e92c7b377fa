// Package pebble embeds Pebble, Let's Encrypt's test CA, for tests and local fleets. It provides HTTP handlers, which the
// caller serves over TLS: package pebbletest inside a test, and package localfleet as a separate process.
//
// All state is in memory. Each CA has a new root certificate, and clients must create new accounts and orders.
package pebble

import (
	"cmp"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/letsencrypt/pebble/v2/acme"
	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"
)

// DefaultProfile is the name of the certificate profile unless Options.Profile is set.
const DefaultProfile = "tlsserver"

const (
	// DirectoryPath is the path of the directory on the ACME handler.
	DirectoryPath = wfe.DirectoryPath
	// RootPath is the path of the issuing root certificate, in PEM, on the management handler.
	RootPath = wfe.RootCertPath + "0"
)

// Options configures a CA.
type Options struct {
	// Resolver is the host:port of the DNS server that validation queries over TCP.
	Resolver string
	// HTTPPort and TLSPort are the ports used to validate HTTP-01 and TLS-ALPN-01 challenges.
	HTTPPort, TLSPort int
	// Profile is the name of the only certificate profile that the CA offers.
	Profile string
	// Validity is the lifetime of issued certificates. The default is 90 days.
	Validity time.Duration
	// Slow delays each validation by up to a second.
	Slow bool
	// RejectNonces is the percentage of valid nonces to reject.
	RejectNonces int
	// ExternalAccounts maps key IDs to base64url MAC keys. If it is not empty, an external account binding is required.
	ExternalAccounts map[string]string
	// BlockedDomains lists domains for which orders are rejected.
	BlockedDomains []string
	// Log receives Pebble's log, one line per write. It is off by default, because it costs more CPU than the requests.
	Log io.Writer
}

// CA holds the handlers of a certificate authority.
type CA struct {
	// ACME implements RFC 8555. Authorizations are never reused.
	ACME http.Handler
	// Management serves the root certificate and the status of issued certificates.
	Management http.Handler
}

// environment guards the environment variables that Pebble's constructors read.
var environment sync.Mutex

// New returns a CA with a new root certificate. It sets PEBBLE_* variables in the environment, because Pebble has no
// other way to receive some options. Pebble also starts one goroutine that cannot be stopped.
func New(o Options) (*CA, error) {
	store := db.NewMemoryStore()
	for id, key := range o.ExternalAccounts {
		if err := store.AddExternalAccountKeyByID(id, key); err != nil {
			return nil, fmt.Errorf("add external account %s: %w", id, err)
		}
	}
	for _, domain := range o.BlockedDomains {
		if err := store.AddBlockedDomain(domain); err != nil {
			return nil, fmt.Errorf("block domain %s: %w", domain, err)
		}
	}
	environment.Lock()
	defer environment.Unlock()
	for name, value := range map[string]string{
		"PEBBLE_VA_NOSLEEP":      strconv.FormatBool(!o.Slow),
		"PEBBLE_VA_SLEEPTIME":    "1",
		"PEBBLE_WFE_NONCEREJECT": strconv.Itoa(o.RejectNonces),
		"PEBBLE_AUTHZREUSE":      "0",
	} {
		if err := os.Setenv(name, value); err != nil {
			return nil, fmt.Errorf("set %s: %w", name, err)
		}
	}
	const (
		strict         = false
		alternateRoots = 0
		chainLength    = 1
		retryAfter     = 1 // seconds, for authorizations and orders
	)
	logger := log.New(cmp.Or(o.Log, io.Discard), "Pebble ", log.LstdFlags)
	validity := cmp.Or(o.Validity, 90*24*time.Hour)
	profiles := map[string]ca.Profile{
		cmp.Or(o.Profile, DefaultProfile): {Description: "for servers", ValidityPeriod: uint64(validity / time.Second)},
	}
	issuer := ca.New(logger, store, "", "ecdsa", alternateRoots, chainLength, profiles)
	validator := va.New(logger, o.HTTPPort, o.TLSPort, strict, o.Resolver, store)
	caa := []string{"pebble.letsencrypt.org"}
	front := wfe.New(logger, store, validator, issuer, caa, strict, len(o.ExternalAccounts) > 0, retryAfter, retryAfter)
	return &CA{
		ACME:       serialize(front.Handler(), func(order string) bool { return processing(store, order) }),
		Management: front.ManagementHandler(),
	}, nil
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

// serialize avoids two deadlocks in Pebble 2.10.1. With tens of concurrent orders, one of them occurs within minutes.
//
//   - An authorization request locks the authorization and then the store, while an order request locks them in the
//     opposite order. Order requests therefore run alone, and authorization requests only with each other.
//   - An order poll read-locks the order twice, and blocks forever if issuance requests the write lock in between.
//     A poll therefore waits until the order is no longer being processed.
func serialize(pebble http.Handler, processing func(order string) bool) http.Handler {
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
