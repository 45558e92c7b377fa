package fleet

import (
	"errors"
	"fmt"
)

// Sentinel errors. Every error that crosses the API wraps a sentinel, which [KindOf] maps to an HTTP status and an exit
// code.
var (
	// ErrInvalid means that the input is invalid. The message names the field and the expected value.
	ErrInvalid = errors.New("invalid")
	// ErrUnauthenticated means that credentials are missing or unknown.
	ErrUnauthenticated = errors.New("unauthenticated")
	// ErrDenied means that the caller is authenticated but not authorized.
	ErrDenied = errors.New("denied")
	// ErrNotFound means that the object does not exist or is not visible to the caller.
	ErrNotFound = errors.New("not found")
	// ErrConflict means that the object changed, already exists, or is in a state that forbids the operation.
	ErrConflict = errors.New("conflict")
	// ErrChanged is an ErrConflict for an object that is not at the expected revision.
	ErrChanged = fmt.Errorf("%w: modified concurrently", ErrConflict)
	// ErrKeyReused means that the idempotency key was already used for a different request.
	ErrKeyReused = errors.New("idempotency key reused")
	// ErrOutcomeUnknown accompanies ErrUnavailable or ErrTimeout if a change may or may not have been applied.
	ErrOutcomeUnknown = errors.New("outcome unknown")
	// ErrPreconditionRequired means that a change did not specify the required expected revision.
	ErrPreconditionRequired = errors.New("precondition required")
	// ErrTooLarge means that a size or count limit was exceeded.
	ErrTooLarge = errors.New("too large")
	// ErrRateLimited means that the caller sent too many requests and should retry later.
	ErrRateLimited = errors.New("rate limited")
	// ErrUnavailable means that there is no quorum or leader, or that a dependency is down. The change was not applied,
	// or its outcome is unknown.
	ErrUnavailable = errors.New("unavailable")
	// ErrSealed means that this member lacks the key-encryption key and cannot encrypt or sign.
	ErrSealed = errors.New("sealed")
	// ErrCorrupt means that stored data does not match its digest or format.
	ErrCorrupt = errors.New("corrupt")
	// ErrStale means that a manifest version, epoch or revision is lower than one already seen.
	ErrStale = errors.New("stale")
	// ErrTimeout means that a deadline was exceeded.
	ErrTimeout = errors.New("timeout")
)

// ErrNotLeader accompanies ErrUnavailable if the member is not the leader. Nothing was proposed, so the request can
// safely be forwarded to the leader. It has no Kind: API clients see "unavailable".
var ErrNotLeader = errors.New("not the leader")

// Exit codes of fleetctl (see fleetctl --help).
const (
	ExitOK          = 0
	ExitFailure     = 1
	ExitUsage       = 2
	ExitNotFound    = 3
	ExitDenied      = 4
	ExitTimeout     = 5
	ExitConflict    = 6
	ExitRolledBack  = 7
	ExitInterrupted = 130
)

// Kind is an error class with its API code, HTTP status and exit code.
type Kind struct {
	// Name is the stable machine-readable code, used in API problems.
	Name string
	// Status is the HTTP status.
	Status int
	// Exit is the exit code of fleetctl.
	Exit int

	err error
}

var kinds = []Kind{
	{"invalid", 422, ExitFailure, ErrInvalid},
	{"unauthenticated", 401, ExitDenied, ErrUnauthenticated},
	{"denied", 403, ExitDenied, ErrDenied},
	{"not_found", 404, ExitNotFound, ErrNotFound},
	{"changed", 412, ExitConflict, ErrChanged}, // must precede conflict, which it wraps
	{"key_reused", 422, ExitConflict, ErrKeyReused},
	{"precondition_required", 428, ExitFailure, ErrPreconditionRequired},
	{"conflict", 409, ExitConflict, ErrConflict},
	{"too_large", 413, ExitFailure, ErrTooLarge},
	{"rate_limited", 429, ExitFailure, ErrRateLimited},
	{"unavailable", 503, ExitFailure, ErrUnavailable},
	{"sealed", 503, ExitFailure, ErrSealed},
	{"corrupt", 500, ExitFailure, ErrCorrupt},
	{"stale", 409, ExitConflict, ErrStale},
	{"timeout", 504, ExitTimeout, ErrTimeout},
}

var internal = Kind{"internal", 500, ExitFailure, errors.New("internal")}

// KindOf classifies err. An error that wraps no sentinel is internal (status 500, exit code 1).
func KindOf(err error) Kind {
	for _, k := range kinds {
		if errors.Is(err, k.err) {
			return k
		}
	}
	return internal
}

// KindByName returns the kind with the given name, or the internal kind if there is none.
func KindByName(name string) Kind {
	for _, k := range kinds {
		if k.Name == name {
			return k
		}
	}
	return internal
}

// Error is the serializable form of an error.
type Error struct {
	// Kind is the machine-readable error code, such as not_found.
	Kind string `json:"kind"`
	// Field is the input field that caused the error, if any.
	Field string `json:"field,omitempty"`
	// Message is the human-readable description.
	Message string `json:"message"`
}

// Error returns the message without the kind or field.
func (e *Error) Error() string { return e.Message }

// Unwrap returns the sentinel, so that errors.Is works on both sides of the wire.
func (e *Error) Unwrap() error { return KindByName(e.Kind).err }

// NewError returns an Error that has the kind of sentinel.
func NewError(sentinel error, field, format string, args ...any) *Error {
	return &Error{Kind: KindOf(sentinel).Name, Field: field, Message: fmt.Sprintf(format, args...)}
}

// Invalid returns an ErrInvalid error for field.
func Invalid(field, format string, args ...any) error {
	return NewError(ErrInvalid, field, format, args...)
}

// AsError converts err to its serializable form. It returns nil if err is nil.
func AsError(err error) *Error {
	if err == nil {
		return nil
	}
	var e *Error
	if errors.As(err, &e) {
		return &Error{Kind: e.Kind, Field: e.Field, Message: err.Error()}
	}
	return &Error{Kind: KindOf(err).Name, Message: err.Error()}
}
