package faulttest

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// History records client operations and their outcomes, with calls and returns in one total order.
type History struct {
	mu    sync.Mutex
	clock int64
	ops   []porcupine.Operation
	// anomalies are responses that are invalid under any fault.
	anomalies []string
	// retried counts the retries and deliberate replays that succeeded. replayed counts those among them that returned
	// a stored response.
	retried, replayed int
}

func (h *History) tick() int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clock++
	return h.clock
}

func (h *History) add(client int, called int64, in input, out output) {
	returned := h.tick()
	h.mu.Lock()
	defer h.mu.Unlock()
	if in.verb == read && (out.outcome == unknown || out.outcome == rejected) {
		return // a failed read does not constrain the history
	}
	if out.outcome == unknown {
		returned = 1 << 60
	}
	h.ops = append(h.ops, porcupine.Operation{ClientId: client, Input: in, Call: called, Output: out, Return: returned})
}

// recordRetry counts a retry that succeeded. replayed reports whether an earlier attempt had applied the change.
func (h *History) recordRetry(replayed bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.retried++
	if replayed {
		h.replayed++
	}
}

// Retries returns the number of successful retries, and how many of them replayed a stored response.
func (h *History) Retries() (retried, replayed int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.retried, h.replayed
}

func (h *History) recordAnomaly(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.anomalies = append(h.anomalies, fmt.Sprintf(format, args...))
}

func (h *History) operations() []porcupine.Operation {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.ops
}

// Anomalies returns the responses that are invalid under any fault.
func (h *History) Anomalies() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.anomalies
}

// Counts returns the number of operations with a known and with an unknown outcome.
func (h *History) Counts() (known, indeterminate int) {
	for _, op := range h.operations() {
		if out, ok := op.Output.(output); ok && out.outcome == unknown {
			indeterminate++
		} else {
			known++
		}
	}
	return known, indeterminate
}

// numObjects is the number of registers. Fewer registers cause more contention.
const numObjects = 6

// caller sends a client request to a member. It returns errConnRefused if nothing was sent.
type caller interface {
	call(ctx context.Context, rng *rand.Rand, to fleet.MemberID, token string, q request, body any) (response, error)
}

// target is the control plane under test.
type target struct {
	caller
	ids      []fleet.MemberID
	operator string
	ledger   *Ledger
	// prefix is prepended to object names so that histories can share a control plane.
	prefix string
}

// worker is a client that sends one request at a time, each to a random member.
type worker struct {
	target
	history *History
	number  int
	rng     *rand.Rand
	values  int
	keys    int
	// seen is the last value and revision that this client received for each object.
	seen     map[string]fleet.Tenant
	nodeKeys enrollKeys
	token    *sharedToken
	// seed makes node addresses unique across histories that share a control plane.
	seed uint64
}

// enrollKeys is the key material that a node presents when it enrolls. It is reused because generating it is slow.
type enrollKeys struct {
	csr  string
	hpke []byte
}

func newEnrollKeys() (enrollKeys, error) {
	key, err := mtls.NewKey()
	if err != nil {
		return enrollKeys{}, err
	}
	csr, err := mtls.CSR(key)
	if err != nil {
		return enrollKeys{}, err
	}
	_, public, err := keyring.NewHPKEKey()
	return enrollKeys{csr: string(csr), hpke: public}, err
}

// sharedToken is the single-use join token that all clients compete for. It is modeled as a semaphore.
type sharedToken struct {
	mu     sync.Mutex
	secret string
	number int
	tries  int
}

// run sends requests until ctx is done.
func (w *worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		opCtx, cancel := context.WithTimeout(ctx, time.Duration(2+w.rng.IntN(6))*time.Second)
		switch n := w.rng.IntN(100); {
		case n < 35:
			w.read(opCtx)
		case n < 60:
			w.swap(opCtx)
		case n < 75:
			w.write(opCtx)
		case n < 85:
			w.create(opCtx)
		case n < 90:
			w.remove(opCtx)
		default:
			w.enroll(opCtx)
		}
		cancel()
		_ = sleep(ctx, time.Duration(20+w.rng.IntN(80))*time.Millisecond)
	}
}

func (w *worker) pickObject() string { return fmt.Sprintf("%st%d", w.prefix, w.rng.IntN(numObjects)) }

// nextValue returns a value that is unique across all clients.
func (w *worker) nextValue() string {
	w.values++
	return fmt.Sprintf("%sc%d-%d.", w.prefix, w.number, w.values)
}

// pickMember returns a random member.
func (w *worker) pickMember() fleet.MemberID { return w.ids[w.rng.IntN(len(w.ids))] }

// Patterns for the API errors that determine an operation's outcome.
var (
	notLeader = regexp.MustCompile(`is not the leader|is no longer the leader|has stepped down`)
	tokenUsed = regexp.MustCompile(`already (been )?used`)
)

// hadNoEffect reports whether the response is a 503 that guarantees that the request was not applied.
func (a response) hadNoEffect() bool {
	text := string(a.body)
	return a.status == http.StatusServiceUnavailable && !strings.Contains(text, "outcome unknown") &&
		(strings.Contains(text, "control plane has no leader") || notLeader.MatchString(text))
}

func (w *worker) read(ctx context.Context) {
	o := w.pickObject()
	w.do(ctx, input{verb: read, object: o}, request{method: http.MethodGet, path: "/v1/tenants/" + o}, nil,
		map[int]outcome{200: done, 404: absent})
}

func (w *worker) create(ctx context.Context) {
	o, v := w.pickObject(), w.nextValue()
	w.do(ctx, input{verb: create, object: o, value: v}, request{method: http.MethodPost, path: "/v1/tenants"},
		apiv1.TenantCreate{ID: fleet.TenantID(o), Name: v}, map[int]outcome{201: done, 409: conflict})
}

func (w *worker) swap(ctx context.Context) {
	o := w.pickObject()
	t, ok := w.seen[o]
	if !ok {
		w.read(ctx)
		return
	}
	v := w.nextValue()
	w.do(ctx, input{verb: swap, object: o, value: v, expect: t.Spec.Name},
		request{
			method: http.MethodPatch, path: "/v1/tenants/" + o, match: strconv.Quote(strconv.FormatUint(t.Revision, 10)),
		}, apiv1.TenantUpdate{Name: &v}, map[int]outcome{200: done, 404: absent, 412: conflict})
}

func (w *worker) write(ctx context.Context) {
	o, v := w.pickObject(), w.nextValue()
	w.do(ctx, input{verb: write, object: o, value: v},
		request{method: http.MethodPatch, path: "/v1/tenants/" + o, match: "*"},
		apiv1.TenantUpdate{Name: &v}, map[int]outcome{200: done, 404: absent, 412: conflict})
}

func (w *worker) remove(ctx context.Context) {
	o := w.pickObject()
	w.do(ctx, input{verb: remove, object: o}, request{method: http.MethodDelete, path: "/v1/tenants/" + o, match: "*"},
		nil, map[int]outcome{200: done, 404: absent})
}

// enroll tries to enroll a node with the shared join token.
func (w *worker) enroll(ctx context.Context) {
	secret, tokenNumber, err := w.joinToken(ctx)
	if err != nil || secret == "" {
		return
	}
	id := strings.ReplaceAll(strings.TrimSuffix(w.nextValue(), "."), ".", "-")
	in := input{verb: take, object: fmt.Sprintf("token %d", tokenNumber), value: id}
	called := w.history.tick()
	to := w.pickMember()
	a, err := w.call(ctx, w.rng, to, "", request{method: http.MethodPost, path: "/v1/edge/enroll"}, fleet.EnrollRequest{
		Token: secret, Node: fleet.NodeID(id), CSR: w.nodeKeys.csr, HPKE: w.nodeKeys.hpke, Sent: time.Now(),
		Addresses: []netip.Addr{w.address()},
	})
	if errors.Is(err, errConnRefused) {
		return
	}
	out := output{outcome: unknown}
	switch {
	case err == nil && a.hadNoEffect():
		out.outcome = rejected
	case err != nil || a.status > http.StatusInternalServerError:
	case a.status == http.StatusCreated:
		out.outcome = done
	case a.status == http.StatusForbidden && tokenUsed.MatchString(string(a.body)):
		out.outcome = conflict
	case a.status == http.StatusForbidden && strings.Contains(string(a.body), "expired"),
		strings.Contains(string(a.body), "clock is off"), a.status == http.StatusTooManyRequests:
		out.outcome = rejected // caused by injected clock skew
	default:
		w.history.recordAnomaly("enroll at %s: %d %.300s", to, a.status, a.body)
	}
	w.history.add(w.number, called, in, out)
	w.recordMutation(in, out, a, 0)
}

// address returns a unique address for the node named by the last call to nextValue.
func (w *worker) address() netip.Addr {
	b := [16]byte{0: 0xfd, 15: 1}
	binary.BigEndian.PutUint64(b[1:], w.seed)
	binary.BigEndian.PutUint16(b[9:], uint16(w.number))
	binary.BigEndian.PutUint32(b[11:], uint32(w.values))
	return netip.AddrFrom16(b)
}

// joinToken returns the shared join token, replacing it every 12 attempts.
func (w *worker) joinToken(ctx context.Context) (secret string, number int, err error) {
	w.token.mu.Lock()
	w.token.tries++
	secret, number = w.token.secret, w.token.number
	rotate := w.token.tries%12 == 1
	w.token.mu.Unlock()
	if !rotate {
		return secret, number, nil
	}
	a, err := w.call(ctx, w.rng, w.pickMember(), w.operator, request{method: http.MethodPost, path: "/v1/join-tokens"},
		apiv1.JoinTokenCreate{Kind: fleet.JoinNode})
	if err != nil || a.status != http.StatusCreated {
		return secret, number, err
	}
	var created apiv1.JoinTokenCreated
	if err := json.Unmarshal(a.body, &created); err != nil {
		return "", 0, err
	}
	w.ledger.Acknowledged(Mutation{
		RequestID: a.requestID, Object: "join_token/" + string(created.ID), Mark: string(created.ID),
		Revision: created.Revision,
	})
	w.token.mu.Lock()
	defer w.token.mu.Unlock()
	w.token.number++
	w.token.secret = created.Secret
	return created.Secret, w.token.number, nil
}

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
	m := Mutation{
		RequestID: a.requestID, Object: "tenant/" + in.object, Mark: in.value, Revision: revision, Replayed: a.replayed,
	}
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
