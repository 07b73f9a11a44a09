"""Locks and elections. The hosts keep the queue, and the client renews what it holds."""

import asyncio
import math
import time
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress

from grpc import StatusCode

from ._errors import GodwitError, LockLostError, UnavailableError
from ._stream import AsyncStream
from ._transport import TIMEOUT_MAX_S, Transport
from ._types import Leader, decode_leader, ttl_ms
from .store.v1 import store_pb2 as pb
from .store.v1.store_pb2_grpc import StoreStub

DEFAULT_TTL_S = 15.0


class Lock:
    """An acquired lock. `token` is greater than that of every earlier holder of `key`."""

    def __init__(self, key: bytes, token: int) -> None:
        self.key = key
        self.token = token
        self._held_until = -math.inf

    @property
    def held(self) -> bool:
        """Whether the last confirmed renewal is still valid. A pause can outdate the answer at once."""
        return time.monotonic() < self._held_until

    async def _renew(self, transport: Transport, ttl: float) -> None:
        sent = time.monotonic()
        # The client's own timeout could spend the whole TTL on one silent host.
        await transport.call(
            lambda stub: stub.LockKeepAlive, pb.HeldLock(name=self.key, token=self.token), ttl
        )
        self._held_until = sent + ttl

    async def _keep(self, transport: Transport, ttl: float) -> None:
        while True:
            await asyncio.sleep(max(self._held_until - time.monotonic() - ttl * 2 / 3, ttl / 10))
            try:
                await self._renew(transport, ttl)
            except LockLostError:
                self._held_until = -math.inf
                return
            except GodwitError:
                continue  # `held` runs out unless a later renewal succeeds.

    async def _release(self, transport: Transport) -> None:
        self._held_until = -math.inf
        with suppress(GodwitError):  # The lock then expires by itself.
            await transport.call(lambda stub: stub.Unlock, pb.HeldLock(name=self.key, token=self.token))


class Observer(AsyncStream[Leader | None]):
    _request: pb.LeaderRequest
    _last: pb.LeaderResponse | None = None

    def _start(self, stub: StoreStub) -> Iterator[pb.LeaderResponse]:
        return stub.Observe(self._request, metadata=self._transport.metadata)

    def _decode(self, response: pb.LeaderResponse) -> Iterator[Leader | None]:
        if response != self._last:  # Each call begins with the current leader.
            self._last = response
            yield decode_leader(response)


@asynccontextmanager
async def hold(
    transport: Transport, key: bytes, value: bytes, ttl: float, wait: float | None
) -> AsyncIterator[Lock]:
    request = pb.LockRequest(name=key, value=value, ttl_ms=ttl_ms(ttl), request_id=str(uuid.uuid4()))
    try:
        lock = await _acquire(transport, request, math.inf if wait is None else wait)
    except asyncio.CancelledError:
        # Leaves the queue, or releases a lock that was granted meanwhile.
        with suppress(GodwitError, TimeoutError):
            await (await _acquire(transport, request, 0))._release(transport)
        raise
    renewals = asyncio.create_task(lock._keep(transport, ttl))
    try:
        # The time of the host's last renewal is unknown.
        await lock._renew(transport, ttl)
        yield lock
        if not lock.held:
            raise LockLostError(f"the lock {key!r} was removed, or not renewed in time")
    finally:
        renewals.cancel()
        await lock._release(transport)


async def _acquire(transport: Transport, request: pb.LockRequest, wait: float) -> Lock:
    deadline = time.monotonic() + wait

    async def attempt(stub: StoreStub, timeout: float) -> pb.LockResponse | None:
        request.wait_ms = math.ceil(1_000 * min(max(deadline - time.monotonic(), 0), TIMEOUT_MAX_S))
        try:
            return await transport.send(stub.Lock, request, timeout)
        except UnavailableError as error:
            if error.code == StatusCode.DEADLINE_EXCEEDED and request.wait_ms:
                return None
            raise

    while (response := await transport.retry(attempt, request)) is None:
        # Waiting and a silent host both end at the deadline. Only the latter makes this call fail over.
        await transport.call(lambda stub: stub.Leader, pb.LeaderRequest(name=request.name))
    if not response.acquired:
        raise TimeoutError(f"the lock {request.name!r} is still taken after {wait} s")
    return Lock(request.name, response.token)
