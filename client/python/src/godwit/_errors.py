"""Errors, and the gRPC statuses that they stand for."""

from typing import Any

from grpc import RpcError, StatusCode

from .store.v1 import store_pb2 as pb


class GodwitError(Exception):
    """The base of this package's errors."""

    code: StatusCode | None = None
    """The status of the last attempt, if there was one."""
    reason: str | None = None
    """The cause that the host named for it, such as `NO_SPACE`."""
    maybe_applied = False
    """An attempt of this write has an unknown outcome, so it may have taken effect, or may still do so."""
    _retry: str | None = None
    """The host's advice: `no`, `here` or `elsewhere`."""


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
# Those that share a code with errors of another class.
_BY_REASON: dict[str | None, type[GodwitError]] = {
    "LOCK_LOST": LockLostError,
    "NEEDS_UPGRADE": UnsupportedError,
    "THROTTLED": UnavailableError,
}


def from_status(status: RpcError) -> GodwitError:
    details = dict(list[Any](status.trailing_metadata() or ()))
    error = _of(status.code(), status.details(), details.get("godwit-reason"), details.get("godwit-retry"))
    if error.reason:
        error.maybe_applied = details.get("godwit-maybe-applied") != "false"
    return error


def from_reply(reply: pb.EntityChangesReply) -> GodwitError:
    code = next((code for code in StatusCode if code.value[0] == reply.code), StatusCode.UNKNOWN)
    return _of(code, reply.message, reply.reason or None, reply.retry or None)


def _of(code: StatusCode, message: str | None, reason: str | None, retry: str | None) -> GodwitError:
    kind = _BY_REASON.get(reason) or _BY_CODE.get(code, GodwitError)
    error = kind(message or f"the host answered {code.name}")
    error.code, error.reason, error._retry = code, reason, retry
    return error
