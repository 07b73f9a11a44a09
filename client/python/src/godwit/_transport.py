"""Calls and their retries."""

import asyncio
import copy
import random
import string
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from typing import Any, Generic, TypeVar
from urllib.parse import quote

import grpc
from google.protobuf.message import Message

from ._block import CLEANUP_WAIT_MAX_S, Cleanup
from ._connection import NOT_SENT, Connection, Metadata
from ._credentials import Credentials
from ._errors import (
    AccessError,
    ClosedError,
    ConflictError,
    GodwitError,
    LeaseExpiredError,
    LockLostError,
    UnavailableError,
    UnsupportedError,
)
from ._failover import Failover
from ._features import LANES, ORIGIN, RETRY_OUTCOMES, TXNS, VERSION_8, kinds_of_operations, needed_by
from ._function import refuse_within_function
from ._green import refuse_green_threads
from ._held import HeldLocks
from ._lanes import Lanes
from ._relay import current, enter_loop
from ._routes import Route, Routes
from .store.v1 import store_pb2 as pb
from .store.v1.store_pb2_grpc import StoreStub

T = TypeVar("T")
Request = TypeVar("Request", bound=Message)

DEFAULT_TIMEOUT_S = 15.0
# Hosts remember a request id for five minutes. A later retry could apply a write twice.
TIMEOUT_MAX_S = 180
USER_BYTES_MAX = 1024
# A silent host must leave time for others.
ATTEMPTS_MIN = 3
# After this long without an answer to `Features`, the host is asked for its version too.
FEATURES_PATIENCE_S = 0.5
READS = {
    pb.GetRequest,
    pb.ScanRequest,
    pb.ReadRequest,
    pb.LeaderRequest,
    pb.EntityGetRequest,
    pb.EntityScanRequest,
    pb.EntityLocateRequest,
    pb.EntityListRequest,
    pb.CollectionScanRequest,
}
WRITE_METHODS: dict[type[Message], str] = {
    pb.PutRequest: "`put`",
    pb.AddRequest: "`add`",
    pb.AppendRequest: "`append`",
    pb.DeleteRequest: "`delete`",
    pb.TxnRequest: "`txn`",
    pb.LeaseGrantRequest: "`grant`",
    pb.Lease: "`renew` or `revoke`",
    pb.ProclaimRequest: "`proclaim`",
    pb.EntityPutRequest: "an entity's `put`",
    pb.EntityAddRequest: "an entity's `add`",
    pb.EntityAppendRequest: "an entity's `append`",
    pb.EntityDeleteRequest: "an entity's `delete`",
    pb.EntityDestroyRequest: "an entity's `destroy`",
    pb.EntityTxnRequest: "`txn` or an entity's `delete_range`",
    pb.EntityRequest: "an entity's `create` or `unpin`",
    pb.EntityMoveRequest: "an entity's `move_to` or `pin`",
}


@dataclass(slots=True)
class Answer(Generic[T]):
    response: T
    may_be_repeat: bool
    """A host ignores the request id, so `response` can show the effect of an earlier attempt."""


class Backoff:
    """Exponential backoff with jitter, up to a deadline."""

    def __init__(self, timeout: float) -> None:
        self._deadline = time.monotonic() + timeout
        self._delay = 0.01

    def remaining(self) -> float:
        return self._deadline - time.monotonic()

    async def wait(self) -> bool:
        """Sleeps, and returns whether there is time for another attempt."""
        await enter_loop()
        await asyncio.sleep(min(random.uniform(0, self._delay), self.remaining()))
        self._delay = min(2 * self._delay, 0.5)
        return self.remaining() > 0


class Transport:
    """Repeats each call, at other hosts if need be, until its timeout."""

    def __init__(
        self,
        endpoints: str | Sequence[str],
        credentials: Credentials | None,
        timeout: float,
        user: str,
        origin: str,
    ) -> None:
        refuse_green_threads()
        routes = Routes(endpoints)
        if not 0 < timeout <= TIMEOUT_MAX_S:
            raise ValueError(f"timeout must be above 0 and at most {TIMEOUT_MAX_S} seconds, not {timeout}")
        self.timeout = timeout
        login = credentials.authorization if credentials else None
        self._origin = _origin_metadata(origin)
        self.metadata = ((("authorization", login),) if login else ()) + self._origin
        """For streams."""
        self.caller = _user_metadata(user) + self._origin
        """For other calls, whose connection adds the login."""
        self._root: Transport | None = None
        self.locks = HeldLocks()
        self._lanes = Lanes()
        self._failover = Failover(self, routes, credentials)
        self._cleanups: set[asyncio.Task[None]] = set()

    @property
    def root(self) -> "Transport":
        """The owner of the connections, which all handles of a client share."""
        return self._root or self

    def with_user(self, user: str) -> "Transport":
        transport = copy.copy(self)
        transport.caller, transport._root = _user_metadata(user) + self._origin, self.root
        return transport

    async def close(self) -> None:
        if self._cleanups:
            await asyncio.shield(self.clean_up(self._close_after(set(self._cleanups))))
        else:
            self._failover.close()

    def clean_up(self, calls: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts calls that outlast a cancellation, and that `close` waits for."""
        # A block can end within a transaction function, whose context would refuse its writes.
        task = Cleanup(calls, context=Context())
        self._cleanups.add(task)
        task.add_done_callback(self._cleanups.discard)
        return task

    async def call(
        self,
        method: "Callable[[StoreStub], grpc.UnaryUnaryMultiCallable[Request, T]]",
        request: Request,
        timeout: float | None = None,
    ) -> T:
        """Makes a unary call. All attempts of a write share a request id, so at most one is applied."""
        return (await self.exchange(method, request, timeout, feature=None)).response

    async def exchange(
        self,
        method: "Callable[[StoreStub], grpc.UnaryUnaryMultiCallable[Request, T]]",
        request: Request,
        timeout: float | None = None,
        *,
        feature: str | None = RETRY_OUTCOMES,
    ) -> Answer[T]:
        """Like `call`, for a write whose response matters, and whose request id needs `feature`.

        Unlike `call`, it works without the feature too. The caller must then heed `may_be_repeat`.
        """
        lane, optional = None, feature
        if is_write := _is_write(request):
            refuse_within_function(self.root, WRITE_METHODS.get(type(request), "a write"))
            # The client returns no result of a lease's renewal or revocation.
            if hasattr(request, "request_id") and not request.request_id and type(request) is not pb.Lease:
                request.request_id, lane = self._lanes.take()
                optional = feature or (LANES if self._lanes.is_question_due() else None)
        is_unknown = may_be_applied = is_id_ignored = False

        async def attempt(
            connection: Connection, timeout: float
        ) -> "Answer[T]":  # Quoted, or each call would evaluate it.
            nonlocal is_unknown, may_be_applied, is_id_ignored
            is_id_ignored |= feature is not None and feature not in connection.features
            try:
                response = await connection.send(method(connection.stub), request, timeout, self.caller)
                if LANES in connection.features:
                    self._lanes.are_known = True
                if lane:
                    self._lanes.give_back(lane)
                return Answer(response, may_be_applied and is_id_ignored)
            except GodwitError as error:
                if error.maybe_applied if error.reason else isinstance(error, UnavailableError):
                    is_unknown = True
                    may_be_applied |= not str(error).startswith(NOT_SENT)
                # A host of release 0.5 has only one error for leases and locks.
                if isinstance(error, LeaseExpiredError) and isinstance(
                    request, pb.HeldLock | pb.ProclaimRequest
                ):
                    lost = LockLostError(f"the lock {request.name!r} is no longer held")
                    lost.code = error.code
                    raise lost from error
                raise

        try:
            return await self.retry(attempt, request, timeout, optional=optional)
        except GodwitError as error:
            error.maybe_applied = is_write and is_unknown
            raise

    async def retry(
        self,
        attempt: Callable[[Connection, float], Awaitable[T]],
        request: Message,
        timeout: float | None = None,
        *,
        optional: str | None = None,
    ) -> T:
        """Repeats `attempt`, which gets a host that understands `request`, and its share of the time.

        The host is also asked for the feature `optional`, but may lack it.
        """
        refuse_green_threads()
        if timeout and type(request) is pb.EntityMoveRequest:
            # Another attempt would copy the entity anew. Pings and health checks still end one at a bad host.
            share_max = timeout
            await enter_loop()  # An interruption must end it too.
        else:
            timeout = min(timeout or self.timeout, self.timeout)
            share_max = timeout / ATTEMPTS_MIN
        backoff, needed = Backoff(timeout), {VERSION_8, needed_by(request)}
        needed.discard(optional)
        if self._origin:
            needed.add(ORIGIN)
        wanted = needed | {optional} if optional else needed
        asked: list[Connection] = []
        failed: list[Connection] = []
        outdated: set[Route] = set()
        while not self._failover.closed:
            connection = (
                self._failover.choose_in_relay(wanted) if current.loop else self._failover.choose(failed)
            )
            if connection is None:
                await enter_loop()
                continue
            share = min(share_max, backoff.remaining())
            try:
                if wanted <= connection.features or connection in asked:
                    result = await attempt(connection, share)
                    self._failover.note_success(connection, failed)
                    return result
                await _require(connection, needed, share)
                asked.append(connection)
            except AccessError:
                if not self.is_superseded(connection) or not await backoff.wait():
                    raise
            except (UnavailableError, UnsupportedError, ConflictError) as error:
                if not isinstance(error, ConflictError):
                    failed.append(connection)
                if isinstance(error, UnsupportedError):
                    outdated.add(connection.route)
                elif error._retry == "no":
                    raise
                if outdated.issuperset(self._failover.routes.all()) or not await backoff.wait():
                    raise
        raise ClosedError("the client is closed")

    def is_superseded(self, connection: Connection) -> bool:
        """Whether the TLS files have changed since it was opened, so that a new one may be admitted."""
        return self._failover.is_superseded(connection)

    async def _close_after(self, cleanups: set[asyncio.Task[None]]) -> None:
        await asyncio.wait(cleanups, timeout=CLEANUP_WAIT_MAX_S)
        self._failover.close()


async def _require(connection: Connection, needed: set[str], timeout: float) -> None:
    """Each host answers for itself, since an old one may run on after its removal."""
    listed = pb.FeaturesResponse()
    with suppress(UnsupportedError):
        listed = await _list_features(connection, timeout)
    connection.features.update(listed.features)
    if VERSION_8 not in connection.features:
        raise UnsupportedError("this client needs cluster version 8: upgrade all hosts to 0.5 or later first")
    if missing := needed - connection.features:
        names = ", ".join(sorted(missing))
        if missing.issubset(listed.unconfirmed):
            raise UnavailableError(f"the host cannot confirm {names} until it hears the controller")
        raise UnsupportedError(f"the cluster lacks {names}: finish its upgrade")


async def _list_features(connection: Connection, timeout: float) -> pb.FeaturesResponse:
    """A restarted host of release 0.5 lists none until it hears the controller, but it tells its version."""
    listing = asyncio.create_task(connection.send(connection.stub.Features, pb.FeaturesRequest(), timeout))
    try:
        patience = min(FEATURES_PATIENCE_S, timeout / 2)
        answered, _ = await asyncio.wait([listing], timeout=patience)
        if not answered and await connection.announced_version(timeout - patience) == 8:
            return pb.FeaturesResponse(features=[VERSION_8])
        return await listing
    finally:
        if not listing.cancel() and not listing.cancelled():
            listing.exception()  # Otherwise asyncio would log it.


def _user_metadata(user: str) -> Metadata:
    """gRPC's metadata is ASCII, so other characters are percent-encoded."""
    if not isinstance(user, str):
        raise TypeError(f"user must be a str, not {type(user).__name__}")
    if len(user.encode()) > USER_BYTES_MAX:
        raise ValueError(f"user must have at most {USER_BYTES_MAX} bytes")
    return (("godwit-user", quote(user, safe=string.punctuation)),) if user else ()


def _origin_metadata(origin: str) -> Metadata:
    if not isinstance(origin, str):
        raise TypeError(f"origin must be a str, not {type(origin).__name__}")
    if not (origin.isascii() and origin.isprintable()):
        raise ValueError(f"origin must be the name of a zone or region, not {origin!r}")
    return (("godwit-origin", origin),) if origin else ()


def _is_write(request: Any) -> bool:
    """Whether the request can change anything."""
    kind = type(request)
    if kind in TXNS:
        # With an id, the retry of a read would come back without results.
        return getattr(request, "destroy", False) or not kinds_of_operations(request) <= {"get", "scan"}
    return bool(request.writes) if kind is pb.CommitRequest else kind not in READS
