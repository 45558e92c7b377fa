package harness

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

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/visitors"
)

// Fleet is a fleet of real processes with what it finds outside: the CA, the customers' names and their origin.
type Fleet struct {
	Names   *Names
	CA      *Pebble
	Members *Members
	Nodes   []*Node
	Client  *client.Client
	// Releases are those of the nodes' programs; nil unless the options say so.
	Releases *Releases
	// OriginURL is where all hosts forward to.
	OriginURL string

	origin *http.Server
}

// FleetOptions say what a fleet has.
type FleetOptions struct {
	Members, Nodes int
	// Releases has the nodes take releases of their programs.
	Releases bool
	// Origin answers for all hosts; default: 204.
	Origin http.Handler
	// Seed fills the state of the first member before that starts; optional.
	Seed func(f *Fleet, s *state.Store) error
}

// StartFleet starts a fleet, to be closed; name is its directory.
func (e *Env) StartFleet(ctx context.Context, name string, o FleetOptions) (f *Fleet, err error) {
	f = &Fleet{}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close(ctx))
		}
	}()
	if f.Names, err = e.StartNames(); err != nil {
		return f, err
	}
	if f.CA, err = e.StartPebble(ctx, f.Names); err != nil {
		return f, err
	}
	if err = f.startOrigin(e, o.Origin); err != nil {
		return f, err
	}
	if f.Members, err = e.NewMembersIn(ctx, name, World{Names: f.Names, CA: f.CA}); err != nil {
		return f, err
	}
	if o.Seed != nil {
		if err = f.Members.All[0].Seed(ctx, func(s *state.Store) error { return o.Seed(f, s) }); err != nil {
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
		if f.Releases, err = f.Members.Release(ctx); err != nil {
			return f, err
		}
	}
	if f.Nodes, err = f.Members.StartNodes(ctx, o.Nodes); err == nil && o.Seed != nil {
		err = f.Members.Converged(ctx, o.Nodes)
	}
	return f, err
}

// Close ends the fleet: the nodes, so that they do not miss the members, then the rest.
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
	if f.Names != nil {
		errs = append(errs, f.Names.Close())
	}
	return errors.Join(errs...)
}

// startOrigin starts the server that all customers have.
func (f *Fleet) startOrigin(e *Env, h http.Handler) error {
	if h == nil {
		h = http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) { rw.WriteHeader(http.StatusNoContent) })
	}
	host, err := e.Host()
	if err != nil {
		return err
	}
	ln, err := net.Listen("tcp", net.JoinHostPort(host, "8090"))
	if err != nil {
		return fmt.Errorf("listen for the origin: %w", err)
	}
	f.OriginURL = "http://" + ln.Addr().String()
	f.origin = &http.Server{ReadHeaderTimeout: 10 * time.Second, Handler: h}
	go func() { _ = f.origin.Serve(ln) }() // ends with close
	return nil
}

// Loopback is where origins may be here.
var Loopback = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}

// callLimit bounds one call that is repeated while there is no leader; callers is how many are under way at one time.
const (
	callLimit = 30 * time.Second
	callers   = 16
)

// again repeats a call while there is no leader, as may be at any time on a machine that is busy. One that had taken
// effect is a conflict then, and no error.
func again(ctx context.Context, call func(ctx context.Context) error) error {
	return Until(ctx, callLimit, 200*time.Millisecond, func(ctx context.Context) error {
		err := call(ctx)
		if errors.Is(err, fleet.ErrConflict) {
			return nil
		}
		return err
	})
}

// AddTenants makes tenants that may have origins and integrations on this machine.
func (f *Fleet) AddTenants(ctx context.Context, ids ...fleet.TenantID) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(callers)
	for _, id := range ids {
		g.Go(func() error {
			return again(ctx, func(ctx context.Context) error {
				_, err := client.Post[fleet.Tenant](ctx, f.Client, "/v1/tenants", client.TenantCreate{ID: id, Name: "load", Form: fleet.SecurityEdge, AllowedOrigins: Loopback, AllowedTargets: Loopback})
				return err
			})
		})
	}
	return g.Wait()
}

// Customer is a host, whose it is, and the records that it is asked to set.
type Customer struct {
	Host    fleet.HostName
	Tenant  fleet.TenantID
	Records []fleet.Record
	// Mode is the host's; default block.
	Mode fleet.Mode
}

// AddHosts adds hosts and learns the records that their customers are asked to set.
func (f *Fleet) AddHosts(ctx context.Context, cs []Customer) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(callers)
	for i := range cs {
		c := &cs[i]
		g.Go(func() error {
			path := "/v1/tenants/" + string(c.Tenant) + "/hosts"
			if err := again(ctx, func(ctx context.Context) error {
				_, err := client.Post[client.HostView](ctx, f.Client, path, client.HostCreate{Name: string(c.Host), Origins: []fleet.Origin{{URL: f.OriginURL}}, Mode: cmp.Or(c.Mode, fleet.ModeBlock)})
				return err
			}); err != nil {
				return fmt.Errorf("add %s: %w", c.Host, err)
			}
			return again(ctx, func(ctx context.Context) error {
				h, err := client.Get[client.HostView](ctx, f.Client, path+"/"+string(c.Host), nil)
				c.Records = h.Records
				return err
			})
		})
	}
	return g.Wait()
}

// SetRecords does what a customer is asked to do.
func (f *Fleet) SetRecords(c Customer) error {
	for _, r := range c.Records {
		if err := f.Names.Set(r.Name, r.Type, r.Value); err != nil {
			return err
		}
	}
	return nil
}

// Open makes a site with HTTPS, and waits until every node serves it; rate is how many requests a second each node is to get from
// its visitors. The fleet's origin has to be visitors.Origin.
func (f *Fleet) Open(ctx context.Context, rate int) (visitors.Site, error) {
	return f.OpenAs(ctx, "www.site.example", rate)
}

// OpenAs is Open for a site of a name below site.example.
func (f *Fleet) OpenAs(ctx context.Context, host fleet.HostName, rate int) (visitors.Site, error) {
	return f.OpenFor(ctx, Customer{Host: host, Tenant: "site"}, rate)
}

// OpenFor is Open for a customer of its own.
func (f *Fleet) OpenFor(ctx context.Context, c Customer, rate int) (visitors.Site, error) {
	cs := []Customer{c}
	site := visitors.Site{Host: string(cs[0].Host), Roots: f.CA.Roots, Rate: rate}
	for _, n := range f.Nodes {
		site.Nodes = append(site.Nodes, n.HTTPS())
	}
	if err := f.AddTenants(ctx, cs[0].Tenant); err != nil {
		return site, err
	}
	if err := f.AddHosts(ctx, cs); err != nil {
		return site, err
	}
	if err := f.SetRecords(cs[0]); err != nil {
		return site, err
	}
	return site, Until(ctx, startLimit, 100*time.Millisecond, site.Check)
}
