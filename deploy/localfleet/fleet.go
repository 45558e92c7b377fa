package localfleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// Fleet is a fleet of real processes together with its external services: the CA, customer DNS and an origin.
type Fleet struct {
	DNS     *DNSServer
	CA      *Pebble
	Members *Members
	Nodes   []*Node
	Client  *client.Client
	// Releases is nil unless FleetOptions.Releases is set.
	Releases *Releases
	// OriginURL is the origin of all hosts.
	OriginURL string

	origin *http.Server
}

// FleetOptions configures StartFleet.
type FleetOptions struct {
	Members, Nodes int
	// Releases configures the nodes to accept binary releases.
	Releases bool
	// Origin handles requests for all hosts. The default responds with 204.
	Origin http.Handler
	// Seed optionally fills the state of the first member after it is initialized and before it starts.
	Seed func(f *Fleet) error
}

// StartFleet starts a fleet in the subdirectory name. The caller must close it.
func (e *Env) StartFleet(ctx context.Context, name string, o FleetOptions) (f *Fleet, err error) {
	f = &Fleet{}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close(ctx))
		}
	}()
	if f.DNS, err = e.startDNS(ctx); err != nil {
		return f, err
	}
	if f.CA, err = e.StartPebble(ctx, f.DNS); err != nil {
		return f, err
	}
	if err = f.startOrigin(e, o.Origin); err != nil {
		return f, err
	}
	if f.Members, err = e.NewMembersWith(ctx, name, ClusterOptions{DNS: f.DNS, CA: f.CA}); err != nil {
		return f, err
	}
	if o.Seed != nil {
		if err = o.Seed(f); err != nil {
			return f, err
		}
	}
	if err = f.Members.Grow(ctx, o.Members); err != nil {
		return f, err
	}
	if f.Client, err = f.Members.Client(); err != nil {
		return f, err
	}
	if o.Releases {
		if f.Releases, err = f.Members.EnableReleases(ctx); err != nil {
			return f, err
		}
	}
	if f.Nodes, err = f.Members.StartNodes(ctx, o.Nodes); err == nil && o.Seed != nil {
		err = f.Members.WaitConverged(ctx, o.Nodes)
	}
	return f, err
}

// Close stops the fleet. Nodes stop first so that they do not see a control plane outage.
func (f *Fleet) Close(ctx context.Context) error {
	var errs []error
	for _, n := range f.Nodes {
		errs = append(errs, n.Stop())
	}
	if f.Members != nil && len(f.Nodes) > 0 {
		errs = append(errs, f.Members.Stop(ctx))
	}
	if f.CA != nil {
		f.CA.Kill()
	}
	if f.origin != nil {
		errs = append(errs, f.origin.Close())
	}
	if f.DNS != nil {
		errs = append(errs, f.DNS.Close())
	}
	return errors.Join(errs...)
}

// startDNS starts the customers' DNS server on a new loopback address.
func (e *Env) startDNS(ctx context.Context) (*DNSServer, error) {
	ip, err := e.AllocateIP()
	if err != nil {
		return nil, err
	}
	d, err := NewDNSServer(Zone)
	if err != nil {
		return nil, err
	}
	d.AllNamesExist = true
	return d, d.Listen(ctx, HostPort(ip, PortDNS))
}

// startOrigin starts the origin that all customers share.
func (f *Fleet) startOrigin(e *Env, h http.Handler) error {
	if h == nil {
		h = http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) { rw.WriteHeader(http.StatusNoContent) })
	}
	host, err := e.AllocateIP()
	if err != nil {
		return err
	}
	ln, err := net.Listen("tcp", HostPort(host, PortOrigin))
	if err != nil {
		return fmt.Errorf("start origin listener: %w", err)
	}
	f.OriginURL = "http://" + ln.Addr().String()
	f.origin = &http.Server{ReadHeaderTimeout: 10 * time.Second, Handler: h}
	go func() { _ = f.origin.Serve(ln) }() // exits on Close
	return nil
}

// Loopback is the address range that tenants may use for origins and integrations.
var Loopback = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}

// callTimeout limits one API call including retries. callers is the maximum number of concurrent calls.
const (
	callTimeout = 30 * time.Second
	callers     = 16
)

// retryCall retries a call that fails, for example during an election on a busy machine. A conflict means that an
// earlier attempt succeeded and is not an error.
func retryCall(ctx context.Context, call func(ctx context.Context) error) error {
	return Until(ctx, callTimeout, 200*time.Millisecond, func(ctx context.Context) error {
		err := call(ctx)
		if errors.Is(err, fleet.ErrConflict) {
			return nil
		}
		return err
	})
}

// AddTenants creates tenants that may use loopback origins and integrations.
func (f *Fleet) AddTenants(ctx context.Context, ids ...fleet.TenantID) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(callers)
	for _, id := range ids {
		g.Go(func() error {
			return retryCall(ctx, func(ctx context.Context) error {
				_, err := f.Client.CreateTenant(ctx, apiv1.TenantCreate{
					ID: id, Name: "load", Form: fleet.SecurityEdge, AllowedOrigins: Loopback, AllowedTargets: Loopback,
				})
				return err
			})
		})
	}
	return g.Wait()
}

// Customer is a host with its tenant and the DNS records that it requires.
type Customer struct {
	Host    fleet.HostName
	Tenant  fleet.TenantID
	Records []fleet.Record
	// Mode is the host's mode. The default is block.
	Mode fleet.Mode
}

// AddHosts creates the hosts and fills in their Records.
func (f *Fleet) AddHosts(ctx context.Context, cs []Customer) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(callers)
	for i := range cs {
		c := &cs[i]
		g.Go(func() error {
			if err := retryCall(ctx, func(ctx context.Context) error {
				_, err := f.Client.CreateHost(ctx,
					c.Tenant, apiv1.HostCreate{
						Name: string(c.Host), Origins: []fleet.Origin{{URL: f.OriginURL}},
						Mode: cmp.Or(c.Mode, fleet.ModeBlock),
					})
				return err
			}); err != nil {
				return fmt.Errorf("add %s: %w", c.Host, err)
			}
			return retryCall(ctx, func(ctx context.Context) error {
				h, err := f.Client.GetHost(ctx, c.Tenant, c.Host)
				c.Records = h.Records
				return err
			})
		})
	}
	return g.Wait()
}

// SetRecords creates the customer's DNS records.
func (f *Fleet) SetRecords(c Customer) error {
	for _, r := range c.Records {
		if err := f.DNS.Set(r.Name, r.Type, r.Value); err != nil {
			return err
		}
	}
	return nil
}
