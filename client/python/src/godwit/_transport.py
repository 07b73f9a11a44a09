"""Calls and their retries."""

import asyncio
import copy
import random
import string
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import Context
from typing import Any, TypeVar
from urllib.parse import quote

import grpc
from google.protobuf.message import Message

from ._block import CLEANUP_WAIT_MAX_S, Cleanup
from ._connection import Connection, Metadata
from ._credentials import Credentials
from ._errors import (
    AccessError,
    ClosedError,
    ConflictError,
    GodwitError,
    UnavailableError,
    UnsupportedError,
)
from ._failover import Failover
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
# The last feature of cluster version 9, below which this client does not work.
FEATURE_MIN = "lanes"
TXNS = {pb.TxnRequest, pb.EntityTxnRequest}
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
        lane = None
        if is_write := _is_write(request):
            refuse_within_function(self.root, WRITE_METHODS.get(type(request), "a write"))
            # The client returns no result of a lease's renewal or revocation.
            if hasattr(request, "request_id") and not request.request_id and type(request) is not pb.Lease:
                request.request_id, lane = self._lanes.take()
        is_unknown = False

        async def attempt(connection: Connection, timeout: float) -> T:
            nonlocal is_unknown
            try:
                response = await connection.send(method(connection.stub), request, timeout, self.caller)
            except GodwitError as error:
                if error.maybe_applied if error.reason else isinstance(error, UnavailableError):
                    is_unknown = True
                raise
            if lane:
                self._lanes.give_back(lane)
            return response

        try:
            return await self.retry(attempt, request, timeout)
        except GodwitError as error:
            error.maybe_applied = is_write and is_unknown
            raise

    async def retry(
        self,
        attempt: Callable[[Connection, float], Awaitable[T]],
        request: Message,
        timeout: float | None = None,
    ) -> T:
        """Repeats `attempt`, which gets a host that is recent enough, and its share of the time."""
        refuse_green_threads()
        if timeout and type(request) is pb.EntityMoveRequest:
            # Another attempt would copy the entity anew. Pings and health checks still end one at a bad host.
            share_max = timeout
            await enter_loop()  # An interruption must end it too.
        else:
            timeout = min(timeout or self.timeout, self.timeout)
            share_max = timeout / ATTEMPTS_MIN
        backoff = Backoff(timeout)
        failed: list[Connection] = []
        outdated: set[Route] = set()
        while not self._failover.closed:
            connection = self._failover.choose_in_relay() if current.loop else self._failover.choose(failed)
            if connection is None:
                await enter_loop()
                continue
            share = min(share_max, backoff.remaining())
            try:
                if connection.is_recent:
                    result = await attempt(connection, share)
                    self._failover.note_success(connection, failed)
                    return result
                await _check_version(connection, share)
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


async def _check_version(connection: Connection, timeout: float) -> None:
    """An older host would ignore fields in silence. Each is asked, since one may run on after its removal."""
    listed = pb.FeaturesResponse()
    with suppress(UnsupportedError):
        listed = await connection.send(connection.stub.Features, pb.FeaturesRequest(), timeout)
    # A restarted host of release 0.6 cannot confirm it until it hears the controller.
    if FEATURE_MIN not in (*listed.features, *listed.unconfirmed):
        raise UnsupportedError("this client needs cluster version 9: finish the upgrade to release 0.6 first")
    connection.is_recent = True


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
        return getattr(request, "destroy", False) or not _kinds_of_operations(request) <= {"get", "scan"}
    return bool(request.writes) if kind is pb.CommitRequest else kind not in READS


def _kinds_of_operations(txn: pb.TxnRequest | pb.EntityTxnRequest) -> set[str | None]:
    steps: list[Message] = [*txn.success, *txn.failure]
    operations = (step.operation if isinstance(step, pb.EntityOperation) else step for step in steps)
    return {operation.WhichOneof("kind") for operation in operations}
