package faulttest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxRetries is the number of times a client retries a change with an unknown outcome.
const maxRetries = 4

// request describes an API request without its body.
type request struct {
	method, path string
	// match is the optional If-Match header, and key the optional idempotency key.
	match, key string
}

// do performs one operation and records it in the history and the ledger. outcomes maps statuses below 500 to outcomes.
//
// A change carries an idempotency key and is retried on random members while its outcome is unknown. All attempts count
// as one operation. Some successful changes are also replayed and must return the same response.
func (w *worker) do(ctx context.Context, in input, r request, body any, outcomes map[int]outcome) {
	if in.verb != read {
		w.keys++
		r.key = fmt.Sprintf("%skey-%d-%d", w.prefix, w.number, w.keys)
	}
	called := w.history.tick()
	a, out, err := w.attempt(ctx, r, body, outcomes)
	if errors.Is(err, errConnRefused) {
		return
	}
	for n := 0; in.verb != read && out.outcome == unknown && n < maxRetries; n++ {
		if sleep(ctx, time.Duration(50+w.rng.IntN(400))*time.Millisecond) != nil {
			break
		}
		// A rejected retry is inconclusive because the first attempt may still be in flight.
		retry, retryOut, _ := w.attempt(ctx, r, body, outcomes)
		if retryOut.outcome == done {
			a, out = retry, retryOut
			w.history.recordRetry(retry.replayed)
		}
	}
	var t fleet.Tenant
	if out.outcome == done && in.verb != remove {
		if err := json.Unmarshal(a.body, &t); err != nil || t.Spec.Name == "" || t.Revision == 0 {
			w.history.recordAnomaly("%s %s: %d with no tenant: %.300s", r.method, r.path, a.status, a.body)
		}
		out.value, w.seen[in.object] = t.Spec.Name, t
	}
	w.history.add(w.number, called, in, out)
	w.recordMutation(in, out, a, t.Revision)
	if in.verb != read && out.outcome == done && w.rng.IntN(4) == 0 {
		w.replay(ctx, in, r, body, a)
	}
}

// attempt sends a request once and classifies the response.
func (w *worker) attempt(ctx context.Context, r request, body any, outcomes map[int]outcome) (response, output, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(500+w.rng.IntN(4500))*time.Millisecond)
	defer cancel()
	to := w.pickMember()
	a, err := w.call(ctx, w.rng, to, w.operator, r, body)
	switch {
	case err != nil:
		return a, output{outcome: unknown}, err
	case a.hadNoEffect():
		return a, output{outcome: rejected}, nil
	case a.status == http.StatusInternalServerError:
		w.history.recordAnomaly("%s %s at %s: %d %.300s", r.method, r.path, to, a.status, a.body)
	case a.status < http.StatusInternalServerError:
		if out, known := outcomes[a.status]; known {
			return a, output{outcome: out}, nil
		}
		w.history.recordAnomaly("%s %s at %s: %d %.300s", r.method, r.path, to, a.status, a.body)
	}
	return a, output{outcome: unknown}, nil
}

// replay resends a successful change. Any member must return the original response, regardless of later changes.
func (w *worker) replay(ctx context.Context, in input, r request, body any, first response) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	to := w.pickMember()
	a, err := w.call(ctx, w.rng, to, w.operator, r, body)
	if err != nil || a.status > http.StatusInternalServerError {
		return
	}
	if a.status != first.status || !a.replayed || in.verb != remove && !bytes.Equal(a.body, first.body) {
		w.history.recordAnomaly("replay of %s %s (value %s, key %s) at %s: got %d (replayed: %t) %.300s, want %d %.300s",
			r.method, r.path, in.value, r.key, to, a.status, a.replayed, a.body, first.status, first.body)
		return
	}
	w.history.recordRetry(true)
}

// recordMutation records a change in the ledger under its outcome.
func (w *worker) recordMutation(in input, out output, a response, revision uint64) {
	if in.verb == read {
		return
	}
	m := Mutation{RequestID: a.requestID, Object: "tenant/" + in.object, Mark: in.value, Revision: revision, Replayed: a.replayed}
	if in.verb == take {
		m.Object = "node/" + in.value
	}
	l := w.ledger
	record, ok := map[outcome]func(Mutation){done: l.Acknowledged, unknown: l.Unknown}[out.outcome]
	if !ok {
		record = l.Rejected
	}
	record(m)
}
