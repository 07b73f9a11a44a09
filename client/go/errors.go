package godwit

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// A Reason is why a call failed. Test for one with [errors.Is]. Hosts have further reasons, which compare alike.
type Reason string

// The common reasons.
const (
	ErrNotFound          Reason = "NOT_FOUND"   // the key or entity does not exist
	ErrUnavailable       Reason = "UNAVAILABLE" // the client's timeout passed
	ErrCancelled         Reason = "CANCELLED"   // the context ended; the error also wraps the context's
	ErrUsage             Reason = "USAGE"       // the program misuses a transaction or a lock
	ErrLockTaken         Reason = "LOCK_TAKEN"  // the time of [LockWait] passed
	ErrLockLost          Reason = "LOCK_LOST"
	ErrConflict          Reason = "CONFLICT"
	ErrCompacted         Reason = "COMPACTED"
	ErrInvalid           Reason = "INVALID"
	ErrTooLarge          Reason = "TOO_LARGE"
	ErrNotANumber        Reason = "NOT_A_NUMBER"
	ErrOverflow          Reason = "OVERFLOW"
	ErrNoSpace           Reason = "NO_SPACE"
	ErrUnknownCollection Reason = "UNKNOWN_COLLECTION"
	ErrUnauthenticated   Reason = "UNAUTHENTICATED"
	ErrPermissionDenied  Reason = "PERMISSION_DENIED"
	ErrNeedsUpgrade      Reason = "NEEDS_UPGRADE"

	errStillQueued Reason = "STILL_QUEUED"
)

func (r Reason) Error() string { return "godwit: " + string(r) }

// ErrMaybeApplied matches, whatever its reason, the error of a write that may have taken effect, or may still do so.
// After any other error, a write has no effect.
var ErrMaybeApplied = errors.New("godwit: the write may have been applied")

// Error is the type of the package's errors.
type Error struct {
	Reason       Reason
	Message      string
	MaybeApplied bool // see [ErrMaybeApplied]
	cause        error
}

func (e *Error) Error() string {
	if e.MaybeApplied {
		return "godwit: " + e.Message + " (the write may have been applied)"
	}
	return "godwit: " + e.Message
}

// Is matches the error's [Reason], and [ErrMaybeApplied].
func (e *Error) Is(target error) bool {
	return target == e.Reason || target == ErrMaybeApplied && e.MaybeApplied
}

func (e *Error) Unwrap() error { return e.cause }

func newError(reason Reason, format string, arguments ...any) error {
	return &Error{Reason: reason, Message: fmt.Sprintf(format, arguments...)}
}

func cancelled(ctx context.Context, maybeApplied bool) error {
	cause := context.Cause(ctx)
	return &Error{ErrCancelled, "the call was cancelled: " + cause.Error(), maybeApplied, errors.Join(ctx.Err(), cause)}
}

// hasReason ignores the error's causes, unlike [errors.Is].
func hasReason(err error, reasons ...Reason) bool {
	var own *Error
	return errors.As(err, &own) && slices.Contains(reasons, own.Reason)
}
