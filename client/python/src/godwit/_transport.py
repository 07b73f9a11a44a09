"""Connections, failover and retries.

Calls use grpcio's futures, whose channels, unlike those of `grpc.aio`, are not bound to an event loop.
"""

import asyncio
import random
import re
import time
import uuid
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import TypeVar

import grpc
from google.protobuf.message import Message

from ._credentials import Credentials
from ._errors import (
    ClosedError,
    ConflictError,
    GodwitError,
    LeaseExpiredError,
    LockLostError,
    UnavailableError,
    UnsupportedError,
    from_status,
)
from ._features import needed_by
from .store.v1 import store_pb2 as pb
from .store.v1.store_pb2_grpc import StoreStub

T = TypeVar("T")
Request = TypeVar("Request", bound=Message)

DEFAULT_PORT = 7420
DEFAULT_TIMEOUT_S = 15.0
# Hosts remember a request id for five minutes. A later retry could apply a write twice.
TIMEOUT_MAX_S = 180
# A silent host must leave time for others.
ATTEMPTS_MIN = 3
READS = (
    pb.GetRequest,
    pb.ScanRequest,
    pb.LeaderRequest,
    pb.EntityGetRequest,
    pb.EntityScanRequest,
    pb.EntityLocateRequest,
    pb.EntityListRequest,
)
CHANNEL_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # Watches have no deadline, so only pings reveal that their host is silent.
    ("grpc.keepalive_time_ms", 5_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
)


class Backoff:
    """Exponential backoff with jitter, up to a deadline."""

    def __init__(self, timeout: float) -> None:
        self._deadline = time.monotonic() + timeout
        self._delay = 0.01

    def remaining(self) -> float:
        return self._deadline - time.monotonic()

    async def wait(self) -> bool:
        """Sleeps, and returns whether there is time for another attempt."""
        await asyncio.sleep(min(random.uniform(0, self._delay), self.remaining()))
        self._delay = min(2 * self._delay, 0.5)
        return self.remaining() > 0


class Transport:
    """Uses one endpoint until it fails, then the next."""

    def __init__(
        self, endpoints: str | Sequence[str], credentials: Credentials | None, timeout: float
    ) -> None:
        addresses = [
            each.strip() for each in (endpoints.split(",") if isinstance(endpoints, str) else endpoints)
        ]
        if not addresses or not all(addresses):
            raise ValueError(f"endpoints must be one or more HOST:PORT, not {endpoints!r}")
        if not 0 < timeout <= TIMEOUT_MAX_S:
            raise ValueError(f"timeout must be above 0 and at most {TIMEOUT_MAX_S} seconds, not {timeout}")
        self.timeout = timeout
        login = credentials.authorization if credentials else None
        self.metadata = (("authorization", login),) if login else ()
        self._channels = [_open_channel(address, credentials) for address in addresses]
        self._stubs = deque(StoreStub(channel) for channel in self._channels)
        self._features: dict[StoreStub, set[str]] = {stub: set() for stub in self._stubs}
        self._closed = False

    def close(self) -> None:
        self._closed = True
        for channel in self._channels:
            channel.close()

    def fail_over(self, failed: StoreStub) -> None:
        """Calls that fail together advance by one endpoint."""
        if self._stubs[0] is failed:
            self._stubs.rotate(-1)

    async def call(
        self,
        method: "Callable[[StoreStub], grpc.UnaryUnaryMultiCallable[Request, T]]",
        request: Request,
        timeout: float | None = None,
    ) -> T:
        """Makes a unary call. All attempts of a write share a request id, so at most one is applied."""
        is_write = _prepare_write(request)
        unanswered = False

        async def attempt(stub: StoreStub, timeout: float) -> T:
            nonlocal unanswered
            try:
                return await self.send(method(stub), request, timeout)
            except UnavailableError:
                unanswered = True
                raise
            except LeaseExpiredError as error:
                if isinstance(request, pb.HeldLock | pb.ProclaimRequest):
                    lost = LockLostError(f"the lock {request.name!r} is no longer held")
                    lost.code = error.code
                    raise lost from error
                raise

        try:
            return await self.retry(attempt, request, timeout)
        except GodwitError as error:
            error.maybe_applied = is_write and unanswered
            raise

    async def send(
        self, method: "grpc.UnaryUnaryMultiCallable[Request, T]", request: Request, timeout: float
    ) -> T:
        """Makes one attempt."""
        call = method.future(request, timeout=timeout, metadata=self.metadata)
        outcome: Future[T] = Future()
        call.add_done_callback(lambda _: settle(outcome, call.result))
        try:
            return await asyncio.wrap_future(outcome)
        finally:
            call.cancel()

    async def retry(
        self,
        attempt: Callable[[StoreStub, float], Awaitable[T]],
        request: Message,
        timeout: float | None = None,
    ) -> T:
        """Repeats `attempt`, which gets a host that understands `request`, and its share of the time."""
        timeout = min(timeout or self.timeout, self.timeout)
        backoff, needed, outdated = Backoff(timeout), needed_by(request), set()
        while not self._closed:
            stub, share = self._stubs[0], min(timeout / ATTEMPTS_MIN, backoff.remaining())
            try:
                if needed <= self._features[stub]:
                    return await attempt(stub, share)
                await self._require(stub, needed, share)
            except (UnavailableError, UnsupportedError, ConflictError) as error:
                if not isinstance(error, ConflictError):
                    self.fail_over(stub)
                if isinstance(error, UnsupportedError):
                    outdated.add(stub)
                if len(outdated) == len(self._stubs) or not await backoff.wait():
                    raise
        raise ClosedError("the client is closed")

    async def _require(self, stub: StoreStub, needed: set[str], timeout: float) -> None:
        """Each endpoint answers for itself, since an old host may run on after its removal."""
        with suppress(UnsupportedError):
            listed = await self.send(stub.Features, pb.FeaturesRequest(), timeout)
            self._features[stub].update(listed.features)
        if missing := needed - self._features[stub]:
            raise UnsupportedError(f"the cluster lacks {', '.join(sorted(missing))}: finish its upgrade")


def settle(outcome: Future[T], receive: Callable[[], T]) -> None:
    """Completes `outcome` with the result of a grpcio call."""
    if outcome.set_running_or_notify_cancel():
        try:
            outcome.set_result(receive())
        except Exception as error:
            outcome.set_exception(from_status(error) if isinstance(error, grpc.RpcError) else error)


def _prepare_write(request: Message) -> bool:
    """Sets the request id where one is needed, and returns whether the request can change anything."""
    if isinstance(request, pb.TxnRequest | pb.EntityTxnRequest):
        # With an id, the retry of a read would come back without results.
        steps: list[Message] = [*request.success, *request.failure]
        operations = [step.operation if isinstance(step, pb.EntityOperation) else step for step in steps]
        if {operation.WhichOneof("kind") for operation in operations} <= {"get", "scan"}:
            return False
    if hasattr(request, "request_id"):
        request.request_id = request.request_id or str(uuid.uuid4())
    return not isinstance(request, READS)


def _open_channel(address: str, credentials: Credentials | None) -> grpc.Channel:
    target = address if re.search(r":\d+$", address) else f"{address}:{DEFAULT_PORT}"
    if credentials:
        return grpc.secure_channel(target, credentials.tls, CHANNEL_OPTIONS)
    return grpc.insecure_channel(target, CHANNEL_OPTIONS)
