package hosts

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-memdb"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// maxIdle is the longest time that the loop sleeps.
	maxIdle = time.Hour
	// hostsPerStep limits the hosts per step, and thereby the latency of reacting to changes.
	hostsPerStep = 256
	// maxConcurrentProposals limits the proposals that a step has in flight.
	maxConcurrentProposals = 16
)

// jobKind is the type of a job.
type jobKind int

const (
	jobDNS jobKind = iota
	jobIssue
	jobHandshake
)

// job is an asynchronous task for a host.
type job struct {
	kind   jobKind
	host   fleet.HostName
	tenant fleet.TenantID
}

// result is the outcome of a job. If apply is not nil, it updates the host's observed state. A non-nil err stops the
// loop.
type result struct {
	job   job
	apply func(fleet.HostObserved) fleet.HostObserved
	err   error
}

// run is the state of the loop during one term of leadership. Its fields belong to the loop goroutine, and jobs only
// send results. That goroutine is also the only writer of the hosts' observed state.
type run struct {
	*Loop
	inspect       *inspector
	feed          *state.HostFeed
	checkSchedule *checkSchedule
	queues        *queues
	jobs          sync.WaitGroup
	results       chan result
	// unapplied holds the job results that have not been committed yet.
	unapplied map[fleet.HostName][]result
	// challenged is the set of hosts with a published challenge response.
	challenged map[fleet.HostName]bool
}

func newRun(l *Loop) *run {
	return &run{
		Loop: l, inspect: newInspector(l.o.Fetch), feed: l.o.State.SubscribeHosts(), checkSchedule: newCheckSchedule(),
		queues:  newQueues(l.o.Workers, l.o.Lookups),
		results: make(chan result, l.o.Workers+l.o.Lookups), unapplied: map[fleet.HostName][]result{},
	}
}

func (r *run) loop(ctx context.Context) error {
	defer r.feed.Close()
	for ctx.Err() == nil {
		// Watch before the step reads the state, so that concurrent changes wake the next step.
		edges, all := r.o.State.Watch(state.Manifests, state.Nodes, state.Tenants), r.o.State.Watch(state.Clusters,
			state.Epochs)
		wake, err := r.step(ctx)
		if err != nil {
			return ignoreCanceled(ctx, err)
		}
		if err := r.sleep(ctx, wake, edges, all); err != nil {
			return ignoreCanceled(ctx, err)
		}
		if fired(all) {
			r.scheduleAll(r.o.State.Read())
		}
		if fired(edges) {
			r.markWaiting()
		}
	}
	return nil
}

// sleep blocks until work is due or an event arrives, and then drains the pending events.
func (r *run) sleep(ctx context.Context, wake time.Time, edges, all memdb.WatchSet) error {
	watched := memdb.NewWatchSet()
	maps.Copy(watched, edges)
	maps.Copy(watched, all)
	watching, stop := context.WithCancel(ctx)
	defer stop()
	timer := time.NewTimer(max(0, wake.Sub(r.o.Now())))
	defer timer.Stop()
	var err error
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-watched.WatchCh(watching):
	case <-r.feed.Changed():
	case p := <-r.checks:
		r.checkSchedule.requestCheck(p)
	case res := <-r.results:
		err = r.handleResult(res)
	}
	for err == nil {
		select {
		case res := <-r.results:
			err = r.handleResult(res)
			continue
		case p := <-r.checks:
			r.checkSchedule.requestCheck(p)
			continue
		default:
		}
		break
	}
	return err
}

// fired reports whether any channel of ws is closed.
func fired(ws memdb.WatchSet) bool {
	for ch := range ws {
		select {
		case <-ch:
			return true
		default:
		}
	}
	return false
}

// scheduleAll makes all hosts due now, without giving them priority over other work.
func (r *run) scheduleAll(v *state.View) {
	now := r.o.Now()
	for h := range v.Hosts() {
		if e := r.checkSchedule.entry(h.Name); e.index < 0 || e.wake.After(now) {
			r.checkSchedule.scheduleAt(h.Name, now)
		}
	}
	for _, c := range v.Claims() {
		r.checkSchedule.scheduleAt(c.Name, now)
	}
}

// markWaiting schedules the hosts that wait for acknowledgments from nodes for the next step.
func (r *run) markWaiting() {
	for _, h := range slices.Sorted(maps.Keys(r.checkSchedule.waiting)) {
		r.checkSchedule.mark(h)
	}
}

func (r *run) handleResult(res result) error {
	r.queues.done(res.job)
	if res.apply != nil {
		r.unapplied[res.job.host] = append(r.unapplied[res.job.host], res)
	}
	r.checkSchedule.mark(res.job.host)
	return res.err
}

// step reconciles a batch of hosts and starts the jobs that are due. It returns the time of the next step.
func (r *run) step(ctx context.Context) (time.Time, error) {
	changed, all := r.feed.Take()
	v, now := r.o.State.Read(), r.o.Now()
	cluster, ok := v.Cluster()
	if !ok {
		return now.Add(maxIdle), nil
	}
	if all {
		r.scheduleAll(v)
	}
	for _, h := range changed {
		r.checkSchedule.mark(h)
	}
	r.challenged = map[fleet.HostName]bool{}
	for _, c := range v.Challenges() {
		r.challenged[c.Host] = true
	}
	commits, committing := errgroup.WithContext(ctx)
	commits.SetLimit(maxConcurrentProposals)
	for _, e := range r.checkSchedule.next(now, hostsPerStep) {
		for _, c := range r.decide(v, e, now) {
			commits.Go(func() error { return c(committing) })
		}
	}
	if err := commits.Wait(); err != nil {
		return now, err
	}
	r.dispatch(ctx, v, cluster.Zone, now)
	return r.checkSchedule.nextWake(now, now.Add(maxIdle)), nil
}

// decide plans for the host and the waiting claims of one name. It queues jobs and returns the changes to commit.
func (r *run) decide(v *state.View, e *scheduleEntry, now time.Time) []commit {
	results, claims := r.unapplied[e.host], v.ClaimsNamed(e.host)
	delete(r.unapplied, e.host)
	delete(r.checkSchedule.waiting, e.host)
	h, live := v.Host(e.host)
	if live = live && !h.Deleting(); !live && len(claims) == 0 {
		r.checkSchedule.remove(e.host)
		return nil
	}
	var commits []commit
	wake := now.Add(maxIdle)
	if live {
		at, c := r.decideHost(v, h, e, results, now)
		wake, commits = cmp.Or(at, wake), append(commits, c)
	}
	for _, claim := range claims {
		at, c := r.decideClaim(claim, results, e.checkDNS, now)
		wake, commits = firstWake(wake, at), append(commits, c)
	}
	e.checkDNS = false
	r.checkSchedule.scheduleAt(e.host, wake)
	return slices.DeleteFunc(commits, func(c commit) bool { return c == nil })
}

// decideHost plans for one host. It returns the next wake time, if any, and the change to commit.
func (r *run) decideHost(v *state.View, h fleet.Host, e *scheduleEntry, results []result, now time.Time) (time.Time, commit) {
	stored := h.Observed
	h, checked := applyResults(h, results)
	if checked && isExpired(h, now) {
		return time.Time{}, r.expire(h)
	}
	f, order, _ := r.facts(v, h, now)
	retryNow := e.retryOrder && f.Order != nil && !f.Attempting && f.Order.NextAttempt.After(now) &&
		!hoststate.IsWaitingForCA(*f.Order)
	if e.retryOrder = false; retryNow {
		order.NextAttempt, f.Order.NextAttempt = now, now
	}
	next, p := hoststate.Decide(f, r.s.Schedule)
	h.Observed = next
	if p.Wake.IsZero() {
		p.Wake = now.Add(maxIdle)
	}
	p = withExpiry(p, h, now)
	if f.Edges != nil && !f.Edges.Complete() {
		r.checkSchedule.waiting[h.Name] = true
	}
	r.enqueue(h, p, e.checkDNS, now, f.Cert != nil)
	if hoststate.Equal(stored, next) && !p.Order && !retryNow {
		return p.Wake, nil
	}
	return p.Wake, func(ctx context.Context) error {
		if retryNow {
			if err := r.propose(ctx, command.OrderPut{Order: order}); err != nil {
				return err
			}
		}
		return r.record(ctx, h, stored, f.Cert, p.Order)
	}
}

// record commits the observed state of h and creates its next order if one is due.
func (r *run) record(
	ctx context.Context, h fleet.Host, stored fleet.HostObserved, cert *fleet.Certificate, order bool,
) error {
	if !hoststate.Equal(stored, h.Observed) {
		if err := r.propose(ctx, command.HostObserve{Name: h.Name, Tenant: h.Tenant, Observed: h.Observed}); err != nil {
			return err
		}
		r.logUploadNeeded(ctx, h, stored)
	}
	if order {
		return r.newOrder(ctx, h, cert)
	}
	return nil
}

// enqueue queues the jobs that p requires for h.
func (r *run) enqueue(h fleet.Host, p hoststate.Plan, checkNow bool, now time.Time, hasCert bool) {
	if p.DNS || checkNow {
		c := classOf(h.Observed, now, r.s.Schedule)
		if checkNow {
			c = classFresh
		}
		r.queues.add(job{jobDNS, h.Name, h.Tenant}, c)
	}
	if p.Handshake {
		r.queues.add(job{jobHandshake, h.Name, h.Tenant}, classFresh)
	}
	if p.Issue {
		c := classOrder
		if hasCert {
			c = classRenewal
		}
		r.queues.add(job{jobIssue, h.Name, h.Tenant}, c)
	}
}

// facts returns the inputs for planning h, its pending order as stored, and the addresses of the nodes that should
// serve its certificate.
func (r *run) facts(v *state.View, h fleet.Host, now time.Time) (hoststate.Facts, fleet.OrderRecord, []netip.Addr) {
	f := hoststate.Facts{
		Host: h, Now: now, Attempting: r.queues.isRunning(job{jobIssue, h.Name, h.Tenant}), Challenged: r.challenged[h.Name],
	}
	var order fleet.OrderRecord
	for _, o := range v.OrdersOf(h.Name) {
		if o.State == fleet.OrderQueued {
			order, f.Order = o, &o.Order
		}
	}
	var edges []netip.Addr
	if c, ok := v.Certificate(h.Name); ok {
		f.Cert = &c.Certificate
		tenant, _ := v.Tenant(h.Tenant)
		f.Rekey = v.Epoch(tenant.Spec.Group).NeedsRekey(c.Certificate)
		if h.Observed.VerifiedGeneration != c.Generation {
			d := r.inspect.certsDeployment(v, h, now, func(in bundleContent) bool {
				return in.generations[h.Name] >= c.Generation
			})
			f.Edges, edges = &d.Deployment, d.edges
		}
	} else if h.Spec.Certificate == fleet.CertificateNone && hoststate.IsOwnershipProven(h.Observed) &&
		!hoststate.ServesPlainHTTP(h.Observed) {
		f.Edges = &r.inspect.plainDeployment(v, h, now).Deployment
	}
	return f, order, edges
}

// dispatch starts the jobs for which a worker is free. If a host changed while its job was queued and the job is no
// longer due, the job is dropped and the host is marked again.
func (r *run) dispatch(ctx context.Context, v *state.View, zone fleet.HostName, now time.Time) {
	for {
		j, ok := r.queues.next()
		if !ok {
			return
		}
		h, waiting, exists := v.TenantHost(j.tenant, j.host)
		if !exists || h.Deleting() || waiting && j.kind != jobDNS {
			r.queues.done(j)
			continue
		}
		work := func() result { return r.checkDNS(ctx, h, zone, v.EdgeAddresses(h)) }
		if j.kind != jobDNS {
			f, order, edges := r.facts(v, h, now)
			switch {
			case j.kind == jobIssue && f.Order != nil && !f.Order.NextAttempt.After(now):
				work = func() result { return r.attemptOrder(ctx, h, zone, v.EdgeAddresses(h), order) }
			case j.kind == jobHandshake && f.Cert != nil && f.Edges.Complete():
				cert := *f.Cert
				work = func() result { return r.verify(ctx, cert, edges) }
			default:
				r.queues.done(j)
				r.checkSchedule.mark(h.Name)
				continue
			}
		}
		r.jobs.Go(func() {
			res := work()
			res.job = j
			r.results <- res // buffered for all running jobs
		})
	}
}

// logUploadNeeded logs that a certificate that is not renewed automatically must be replaced. It logs whenever the
// condition's message changes.
func (r *run) logUploadNeeded(ctx context.Context, h fleet.Host, before fleet.HostObserved) {
	c := h.Observed.Certificate
	if c.Reason != fleet.ReasonUploadNeeded || c.Message == before.Certificate.Message || h.Observed.VerifiedGeneration == 0 {
		return
	}
	r.o.Telemetry.Logger.WarnContext(ctx, "certificate needs an upload", "host", string(h.Name), "tenant",
		string(h.Tenant), "reason", c.Reason, "message", c.Message)
}
