package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// streamRegistry tracks open event streams.
type streamRegistry struct {
	// heartbeat is the interval of keepalives, which stop proxies from closing an idle stream. recheck is the interval
	// of authorization checks. stallTimeout is how long a write may block.
	heartbeat, recheck, stallTimeout time.Duration

	mu   sync.Mutex
	open map[fleet.TenantID]int
}

// maxStreams limits the open streams per tenant on a member.
const maxStreams = 32

func newStreamRegistry() *streamRegistry {
	return &streamRegistry{
		heartbeat: 15 * time.Second, recheck: 2 * time.Second, stallTimeout: 10 * time.Second,
		open: map[fleet.TenantID]int{},
	}
}

func (t *streamRegistry) acquire(tenant fleet.TenantID) (release func(), err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.open[tenant] >= maxStreams {
		return nil, fleet.NewError(fleet.ErrRateLimited, "tenant",
			"tenant %s has reached its limit of %d open event streams on this member: close one", tenant, maxStreams)
	}
	t.open[tenant]++
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.open[tenant]--; t.open[tenant] == 0 {
			delete(t.open, tenant)
		}
	}, nil
}

// TailInput is the request to stream events.
type TailInput struct {
	TenantPath
	LastEventID string `header:"Last-Event-ID" maxLength:"256" doc:"Resume after the event with this ID. It is valid on any member."`
	Overlap     string `query:"overlap" maxLength:"16" doc:"With Last-Event-ID, how far before that event to resume, at most 1h, in order to catch late events. Deduplicate by event ID." example:"10m"`
}

// maxOverlap limits how far back a stream can resume.
const maxOverlap = time.Hour

// resume is the start position of a stream. The zero value starts now.
type resume struct {
	events.Position
	overlap time.Duration
}

func (in *TailInput) resume() (r resume, err error) {
	if in.Overlap != "" {
		if r.overlap, err = time.ParseDuration(in.Overlap); err != nil || r.overlap < 0 || r.overlap > maxOverlap {
			return r, fleet.Invalid("overlap", "%q is not a duration of at most %s, such as 10m", in.Overlap, maxOverlap)
		}
	}
	if in.LastEventID != "" {
		r.Position, err = events.ParsePosition(in.LastEventID)
	}
	return r, err
}

func (a *API) registerTail() {
	server.Handle(a.Server, server.Operation{
		ID: "event-tail", Tag: tagEvents,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/events:tail",
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Routing: server.RouteLocal, LongRunning: true, ResponseTypes: []string{"text/event-stream"},
		ResponseSchema: reflect.TypeFor[fleet.Event](),
		Summary:        "Stream attack events as server-sent events",
		Description: "Message types: event carries an event as JSON, gap warns that events after Last-Event-ID may " +
			"be missing, and resume asks the client to reconnect with its last ID.",
	}, a.eventTail)
}

func (a *API) eventTail(ctx context.Context, in *TailInput) (*huma.StreamResponse, error) {
	from, err := in.resume()
	if err != nil {
		return nil, err
	}
	release, err := a.streams.acquire(in.tenant())
	if err != nil {
		return nil, err
	}
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		defer release()
		_, w := humago.Unwrap(hc)
		a.newStream(w, in.tenant()).run(ctx, from)
	}}, nil
}

// stream is an open event stream.
type stream struct {
	a      *API
	w      http.ResponseWriter
	rc     *http.ResponseController
	tenant fleet.TenantID
	// replayed holds the events sent from the store that the subscription may deliver again.
	replayed map[fleet.EventID]bool
}

func (a *API) newStream(w http.ResponseWriter, tenant fleet.TenantID) *stream {
	return &stream{a: a, w: w, rc: http.NewResponseController(w), tenant: tenant, replayed: map[fleet.EventID]bool{}}
}

func (s *stream) send(format string, args ...any) bool {
	_ = s.rc.SetWriteDeadline(time.Now().Add(s.a.streams.stallTimeout)) // only test recorders lack deadline support
	_, err := fmt.Fprintf(s.w, format, args...)
	err = errors.Join(err, s.rc.Flush())
	_ = s.rc.SetWriteDeadline(time.Time{}) // a deadline would end an idle HTTP/2 stream
	return err == nil
}

func (s *stream) event(e fleet.Event) bool {
	b, err := json.Marshal(e)
	return err == nil && s.send("id: %s\nevent: event\ndata: %s\n\n", events.PositionOf(e), b)
}

// run writes events until the client disconnects, the server stops or the caller loses access. It subscribes before
// catching up, so that no event is missed.
func (s *stream) run(ctx context.Context, from resume) {
	ch, cancel := s.a.o.Events.Subscribe()
	defer cancel()
	s.w.Header().Set("Content-Type", "text/event-stream")
	s.w.WriteHeader(http.StatusOK)
	started := s.send(": events of %s\n\n", s.tenant)
	if from.ID == "" { // gives the client a resume position before the first event
		started = started && s.send("id: %s\n\n", s.a.o.Events.Start())
	}
	if !started || from.ID != "" && !s.catchUp(ctx, from) {
		return
	}
	heartbeat, recheck := time.NewTicker(s.a.streams.heartbeat), time.NewTicker(s.a.streams.recheck)
	defer heartbeat.Stop()
	defer recheck.Stop()
	for ok := true; ok; {
		select {
		case <-ctx.Done():
			return
		case <-s.a.Stopping():
			s.send("event: resume\ndata: {\"reason\":\"member stops\"}\n\n")
			return
		case <-recheck.C:
			ok = s.a.IsStillAuthorized(ctx, s.tenant)
		case <-heartbeat.C:
			ok = s.send(": keepalive\n\n")
		case e, more := <-ch:
			if !more {
				s.send("event: resume\ndata: {\"reason\":\"this client is too slow, or the store was closed\"}\n\n")
				return
			}
			if e.Tenant == s.tenant && !s.replayed[e.ID] {
				ok = s.event(e)
			}
			delete(s.replayed, e.ID)
		}
	}
}

// maxReplayed limits stream.replayed. Only the most recent events can be delivered twice.
const maxReplayed = 4096

// catchUp sends the stored events after from. It returns false if the stream must end.
func (s *stream) catchUp(ctx context.Context, from resume) bool {
	if kept := s.a.o.Events.RetainedSince(); from.Time.Before(kept) {
		b, err := json.Marshal(map[string]time.Time{"after": from.Time, "kept_since": kept})
		if err != nil || !s.send("event: gap\ndata: %s\n\n", b) {
			return false
		}
	}
	q := events.Query{Tenant: s.tenant, Ascending: true, Limit: events.MaxLimit, Since: from.Time.Add(-from.overlap)}
	if from.overlap == 0 {
		cursor, err := from.Cursor()
		if err != nil {
			return false
		}
		q.Cursor = cursor
	}
	var sent []fleet.EventID
	for {
		page, err := s.a.o.Events.Query(ctx, q)
		if err != nil {
			s.send("event: resume\ndata: {\"reason\":\"the store cannot be read\"}\n\n")
			return false
		}
		for _, e := range page.Events {
			if !s.event(e) {
				return false
			}
			s.replayed[e.ID] = true
			if sent = append(sent, e.ID); len(sent) > maxReplayed {
				delete(s.replayed, sent[0])
				sent = sent[1:]
			}
		}
		if !s.a.IsStillAuthorized(ctx, s.tenant) {
			return false
		}
		if q.Cursor = page.Next; q.Cursor == "" {
			return true
		}
		select {
		case <-s.a.Stopping():
			s.send("event: resume\ndata: {\"reason\":\"member stops\"}\n\n")
			return false
		default:
		}
	}
}
