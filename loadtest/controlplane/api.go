package controlplane

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// cluster runs the parts that need three running members.
func (r *run) cluster(ctx context.Context) error {
	if !r.env.Wants("api") && !r.env.Wants("transfer") && !r.env.Wants("failover") {
		return nil
	}
	r.env.Logf("starting %d members", members)
	c, err := r.env.StartMembers(ctx, "cluster", members)
	if err != nil {
		return err
	}
	version, err := r.env.Version(ctx, r.env.Binaries+"/controlplane", "version")
	if err != nil {
		return err
	}
	r.rep.Peers = append(r.rep.Peers, report.Peer{
		Name: "controlplane", Version: version,
		Setup: fmt.Sprintf("%d unmodified members on loopback with mutual TLS; %d HTTPS clients, each with a token and one "+
			"connection to the leader; a write is an audited PATCH /v1/tenants/{id} on one of %d tenants, a read "+
			"is a GET",
			members, workers, objects),
	})
	w, err := newRawClient(c)
	if err != nil {
		return err
	}
	if err := w.prepare(ctx); err != nil {
		return err
	}
	for _, s := range []struct {
		part string
		run  func(context.Context, *rawClient) error
	}{{"api", r.api}, {"transfer", r.transfer}, {"failover", r.failover}} {
		if !r.env.Wants(s.part) {
			continue
		}
		if err := s.run(ctx, w); err != nil {
			return fmt.Errorf("%s: %w", s.part, err)
		}
	}
	return c.Stop(ctx)
}

// rawClient calls the API with net/http instead of the typed client, with one connection per worker and no retries.
type rawClient struct {
	cluster *localfleet.Members
	clients []*http.Client
}

func newRawClient(c *localfleet.Members) (*rawClient, error) {
	w := &rawClient{cluster: c}
	for range workers {
		h, err := c.HTTPClient()
		if err != nil {
			return nil, err
		}
		w.clients = append(w.clients, h)
	}
	return w, nil
}

// tenant returns the ID of the i-th object.
func tenant(i int) string { return fmt.Sprintf("load-%06d", i%objects) }

// prepareTimeout limits the creation of one object. It allows for a leader change on a busy machine.
const prepareTimeout = 30 * time.Second

// prepare creates the objects.
func (w *rawClient) prepare(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for n := range workers {
		g.Go(func() error {
			for i := n; i < objects; i += workers {
				if err := w.create(ctx, n, i); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return g.Wait()
}

func (w *rawClient) create(ctx context.Context, n, i int) error {
	return localfleet.Until(ctx, prepareTimeout, 100*time.Millisecond, func(ctx context.Context) error {
		err := w.do(ctx, n, w.cluster.All[0], http.MethodPost, "/v1/tenants",
			fmt.Sprintf(`{"id":%q,"name":"load"}`, tenant(i)))
		if errors.Is(err, fleet.ErrConflict) {
			return nil // an earlier attempt succeeded
		}
		return err
	})
}

// do sends a request and reads the whole response. Any status other than 2xx is an error.
func (w *rawClient) do(ctx context.Context, n int, to *localfleet.Member, method, path, body string) error {
	req, err := http.NewRequestWithContext(ctx, method, to.URL()+path, bytes.NewReader([]byte(body)))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+w.cluster.Token)
	if body != "" {
		req.Header.Set("Content-Type", "application/json")
	}
	if method == http.MethodPatch {
		req.Header.Set("If-Match", "*") // workers write disjoint objects
	}
	res, err := w.clients[n].Do(req)
	if err != nil {
		return err
	}
	respBody, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	_ = res.Body.Close() // read-only; the error is irrelevant
	if err != nil {
		return err
	}
	if res.StatusCode >= 300 {
		kind := fleet.ErrUnavailable
		if res.StatusCode == http.StatusConflict {
			kind = fleet.ErrConflict
		}
		return fleet.NewError(kind, "", "%s %s returned %s: %.300s", method, path, res.Status, respBody)
	}
	return nil
}

// write updates one of worker n's objects, so that writes never conflict.
func (w *rawClient) write(ctx context.Context, n, i int, to *localfleet.Member) error {
	return w.do(ctx, n, to, http.MethodPatch, "/v1/tenants/"+tenant(n+i*workers), fmt.Sprintf(`{"name":"load %d"}`, i))
}

// read reads an object linearizably.
func (w *rawClient) read(ctx context.Context, n, i int, to *localfleet.Member) error {
	return w.do(ctx, n, to, http.MethodGet, "/v1/tenants/"+tenant(n+i*workers), "")
}

// api measures write and linearizable read throughput through the full API stack.
func (r *run) api(ctx context.Context, w *rawClient) error {
	leader, err := w.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	for _, l := range []struct {
		name, unit string
		etcd       float64
		do         func(ctx context.Context, n, i int, to *localfleet.Member) error
	}{{"API writes", "1/s", r.etcdWrites, w.write}, {"API linearizable reads", "1/s", r.etcdReads, w.read}} {
		r.env.Logf("%s", l.name)
		waitProfiles := r.profile(ctx, w.cluster, l.name)
		out, err := bench.Load{Workers: workers, Warm: r.warm(), For: r.measured(), Do: func(ctx context.Context, n, i int) error {
			return l.do(ctx, n, i, leader)
		}}.Run(ctx)
		if err != nil {
			return err
		}
		if err := waitProfiles(); err != nil {
			return err
		}
		r.rep.Add(l.name, out.Rate(), l.unit, fractionOf(l.etcd, 0.5),
			latencies(out)+"; "+versus(out.Rate(), l.etcd)+stretchGoal(out.Rate(), l.etcd))
		if out.Errors > 0 {
			r.rep.Add(l.name+" failed", float64(out.Errors), "requests", report.AtMost(0), out.FirstError.Error())
		}
	}
	return nil
}

// stretchGoal describes whether rate reaches the stretch goal of matching etcd.
func stretchGoal(rate, etcd float64) string {
	switch {
	case etcd == 0:
		return ""
	case rate >= etcd:
		return " (stretch goal reached)"
	}
	return fmt.Sprintf(" (stretch goal: %.0f/s)", etcd)
}
