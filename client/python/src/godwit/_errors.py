"""Errors, and the gRPC statuses that they stand for."""

from grpc import RpcError, StatusCode


class GodwitError(Exception):
    """The base of this package's errors."""

    code: StatusCode | None = None
    """The status of the last attempt, if there was one."""
    maybe_applied = False
    """An attempt of this write went unanswered, so it may have taken effect, or may still do so."""


class UnavailableError(GodwitError):
    """No host completed the call in time."""


class UnknownOutcomeError(UnavailableError):
    """A write is complete, but its result was lost with a reply, and the hosts cannot repeat it."""

    maybe_applied = True


class ConflictError(GodwitError):
    """A transaction conflicted with others until the timeout."""


class InvalidError(GodwitError):
    """A request is malformed or exceeds a limit."""


class PreconditionError(GodwitError):
    """The stored state does not allow the call, as when adding to a value that is not a number."""


class UnsupportedError(GodwitError):
    """The call needs a newer release on all hosts."""


class AccessError(GodwitError):
    """The login failed, or the user lacks a grant."""


class OutOfRangeError(GodwitError):
    """A snapshot or the changes for a watch are compacted, a sum overflows, or a request exceeds 4 MiB."""


class LeaseExpiredError(GodwitError):
    """The lease has ended, or does not cover the key."""


class LockLostError(GodwitError):
    """Somebody else may hold the lock."""


class ClosedError(GodwitError):
    """The client or cache is closed."""


class UsageError(GodwitError):
    """A slip in the use of a transaction or a lock. Repeating the call does not help."""


_BY_CODE: dict[StatusCode, type[GodwitError]] = {
    StatusCode.UNAVAILABLE: UnavailableError,
    StatusCode.DEADLINE_EXCEEDED: UnavailableError,
    StatusCode.UNKNOWN: UnavailableError,
    # gRPC reports a reset stream as one of these two.
    StatusCode.CANCELLED: UnavailableError,
    StatusCode.INTERNAL: UnavailableError,
    StatusCode.ABORTED: ConflictError,
    StatusCode.INVALID_ARGUMENT: InvalidError,
    StatusCode.FAILED_PRECONDITION: PreconditionError,
    StatusCode.UNIMPLEMENTED: UnsupportedError,
    StatusCode.UNAUTHENTICATED: AccessError,
    StatusCode.PERMISSION_DENIED: AccessError,
    StatusCode.OUT_OF_RANGE: OutOfRangeError,
    StatusCode.NOT_FOUND: LeaseExpiredError,
}


def from_status(status: RpcError) -> GodwitError:
    return _of(status.code(), status.details())


def from_code(number: int, message: str) -> GodwitError:
    return _of(next((code for code in StatusCode if code.value[0] == number), StatusCode.UNKNOWN), message)


def _of(code: StatusCode, message: str | None) -> GodwitError:
    error = _BY_CODE.get(code, GodwitError)(message or f"the host answered {code.name}")
    error.code = code
    return error
