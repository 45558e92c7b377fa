// Package command defines the entries of the Raft log. Every change to the control plane's state is one of these
// commands. Package fsm applies them.
//
// The encoding must stay stable. Command numbers are appended and never reused, and changing the meaning of a body
// requires a new command. The testdata directory holds a golden file per command.
//
// A command records a decision that the proposer has already made. It carries any time and random bytes that are needed
// to apply it deterministically.
package command

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// MaxBytes is the maximum size of an encoded command.
const MaxBytes = 4 << 20

// Header holds the time, actor and reason that accompany every command.
type Header struct {
	// Time is the proposer's clock reading. It is the state machine's only source of time.
	Time time.Time `json:"time"`
	fleet.Actor
	RequestID string `json:"request_id,omitempty"`
	Reason    string `json:"reason,omitempty"`
	// Approval is the approval that this command executes. An approval can be used only once.
	Approval fleet.ApprovalID `json:"approval,omitempty"`
	// Idempotency, if set, deduplicates commands that have the same caller and key.
	Idempotency *IdempotencyKey `json:"idempotency,omitempty"`
}

// IdempotencyKey identifies a request so that retries take effect only once.
type IdempotencyKey struct {
	Caller string `json:"caller"`
	Key    string `json:"key"`
	// Request is the hex-encoded SHA-256 of the request. Reusing a key for a different request is an error.
	Request string `json:"request"`
	// Expires is the time after which the key may be deleted.
	Expires time.Time `json:"expires"`
}

// Replay is the result of a command whose idempotency key has already been applied. It holds the original result as
// JSON.
type Replay struct {
	Response json.RawMessage
}

// Body is the type-specific part of a command.
type Body interface {
	// Type returns the command's number.
	Type() Type
}

type payload struct {
	Header Header `json:"header"`
	Body   any    `json:"body"`
}

// Encode encodes a command as a log entry: one byte with the format that introduced the command, the type as a uvarint,
// and the JSON object {"header":…,"body":…}.
func Encode(h Header, b Body) ([]byte, error) {
	p, err := json.Marshal(payload{h, b})
	if err != nil {
		return nil, fmt.Errorf("encode %s: %w", b.Type(), err)
	}
	out := binary.AppendUvarint([]byte{byte(b.Type().Format())}, uint64(b.Type()))
	if out = append(out, p...); len(out) > MaxBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "command", "%s has %d bytes; the limit is %d", b.Type(),
			len(out), MaxBytes)
	}
	return out, nil
}

const upgradeHint = "this member is older than the cluster: upgrade it"

// Decode decodes a log entry. It returns fleet.ErrCorrupt for an entry that this version cannot decode. The member must
// then halt rather than skip the entry.
func Decode(entry []byte) (Header, Body, error) {
	if len(entry) < 2 || entry[0] == 0 {
		return Header{}, nil, fleet.NewError(fleet.ErrCorrupt, "command", "log entry has no valid format")
	}
	if entry[0] > Format {
		return Header{}, nil, fleet.NewError(fleet.ErrCorrupt, "command",
			"log entry has the unknown format %d; unless its log is corrupt, %s", entry[0], upgradeHint)
	}
	n, size := binary.Uvarint(entry[1:])
	d, ok := commands[Type(n)]
	if size <= 0 || n > math.MaxUint16 || !ok {
		return Header{}, nil, fleet.NewError(fleet.ErrCorrupt, "command", "log entry has the unknown command %d; %s", n,
			upgradeHint)
	}
	// Every member decodes every entry, so do it in one pass. The body is decoded into a typed pointer, which stays nil
	// if the body is missing.
	body := reflect.New(reflect.TypeOf(d.newBody()))
	p := payload{Body: body.Interface()}
	err := fleet.DecodeStrict(entry[1+size:], &p)
	b, ok := body.Elem().Interface().(Body)
	if err == nil && (!ok || body.Elem().IsNil()) {
		err = fleet.Invalid("body", "missing body")
	}
	if err != nil {
		return Header{}, nil, fmt.Errorf("%w: decode %s: %w", fleet.ErrCorrupt, Type(n), err)
	}
	return p.Header, b, nil
}

// IdempotencyKeysExpire deletes up to Limit idempotency keys that have expired by Before, oldest first. It is not
// audited.
type IdempotencyKeysExpire struct {
	Before time.Time `json:"before"`
	Limit  int       `json:"limit"`
}

// Type implements Body.
func (IdempotencyKeysExpire) Type() Type { return TypeIdempotencyKeysExpire }
