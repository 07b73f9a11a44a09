"""Locks and elections. The hosts keep the queue, and the client renews what it holds."""

import asyncio
import math
import time
import uuid
import weakref
from collections.abc import Iterator
from contextlib import suppress

from grpc import StatusCode

from ._block import entering_thread
from ._connection import Connection
from ._errors import GodwitError, InvalidError, LockLostError, UnavailableError, UsageError
from ._function import refuse_within_function
from ._held import Lock
from ._stream import SingleStream
from ._transport import TIMEOUT_MAX_S, Transport
from ._types import Leader, decode_leader, ttl_ms
from .store.v1 import store_pb2 as pb
from .store.v1.store_pb2_grpc import StoreStub

DEFAULT_TTL_S = 15.0
QUEUE_INFIX = b"\0waiter/"


class Observer(SingleStream[Leader | None]):
    _request: pb.LeaderRequest
    _last: pb.LeaderResponse | None = None

    async def __anext__(self) -> Leader | None:
        try:
            return await super().__anext__()
        except InvalidError:  # The key holds ordinary data.
            self._note_loss(0)
            raise

    def _start(self, stub: StoreStub) -> Iterator[pb.LeaderResponse]:
        return stub.Observe(self._request, metadata=self._transport.metadata)

    def _decode(self, response: pb.LeaderResponse) -> Iterator[Leader | None]:
        if response != self._last:  # Each call begins with the current leader.
            self._note_loss(response.leader.token)
            self._last = response
            yield decode_leader(response)

    def _note_loss(self, holder: int) -> None:
        """The stream can lag behind the acquisition, until it has shown that token or a higher one."""
        previous = self._last.leader.token if self._last else 0
        if (lock := self._transport.locks.find(self._request.name)) and max(previous, holder) >= lock.token:
            lock._note_holder(holder)


class Hold:
    """One acquisition of a lock, as the `Resource` of a block."""

    def __init__(
        self, transport: Transport, key: bytes, value: bytes, ttl: float, wait: float | None
    ) -> None:
        self._transport = transport
        self._request = pb.LockRequest(name=key, value=value, request_id=str(uuid.uuid4()))
        self._ttl = ttl
        self._wait = math.inf if wait is None else wait
        self._is_claimed = False
        self._was_held = True
        self._lock: Lock | None = None
        self._renewals: asyncio.Task[None] | None = None
        self._release: asyncio.Task[None] | None = None

    async def begin(self) -> Lock:
        refuse_within_function(self._transport.root, "`lock`")
        self._request.ttl_ms = ttl_ms(self._ttl)
        owner: object = entering_thread.get() or asyncio.current_task()
        outer = self._transport.locks.find(self._request.name)
        # One try all the same, since the outer block may have lost the lock.
        would_deadlock = self._wait == math.inf and outer and outer.held and outer._owner() is owner
        self._is_claimed = True
        try:
            self._lock = await _acquire(self._transport, self._request, 0 if would_deadlock else self._wait)
        except GodwitError:
            self._is_claimed = False  # A release would fail in the same way.
            raise
        if self._lock is None:
            self._is_claimed = False
            if would_deadlock:
                raise UsageError(
                    f"the lock {self._request.name!r} is not reentrant, and its holder waits for it"
                )
            raise TimeoutError(f"the lock {self._request.name!r} is still taken after {self._wait} s")
        self._lock._owner = weakref.ref(owner)
        self._transport.locks.add(self._lock)
        self._renewals = asyncio.create_task(self._keep(self._lock))
        if self._lock._held_until - time.monotonic() < self._ttl / 2:
            await self._renew(self._lock)
        return self._lock

    def loss(self) -> LockLostError | None:
        if self._lock and not self._was_held:
            return LockLostError(f"the lock {self._lock.key!r} was removed, or not renewed in time")
        return None

    def end(self) -> asyncio.Task[None] | None:
        if self._renewals:
            self._renewals.cancel()
        if self._lock and self._release is None:
            self._was_held = self._lock.held
            self._lock._note_holder(None)
            self._transport.locks.discard(self._lock)
        if self._is_claimed and self._release is None:
            self._release = self._transport.clean_up(self._give_up())
        return self._release

    async def _renew(self, lock: Lock) -> None:
        sent, held = time.monotonic(), pb.HeldLock(name=lock.key, token=lock.token)
        # The client's own timeout could spend the whole TTL on one silent host.
        await self._transport.call(lambda stub: stub.LockKeepAlive, held, self._ttl)
        lock._held_until = sent + self._ttl

    async def _keep(self, lock: Lock) -> None:
        while not lock._is_lost:
            await asyncio.sleep(max(lock._held_until - time.monotonic() - self._ttl * 2 / 3, self._ttl / 10))
            try:
                await self._renew(lock)
            except LockLostError:
                lock._note_holder(None)
            except GodwitError:
                continue  # `held` runs out unless a later renewal succeeds.

    async def _give_up(self) -> None:
        try:
            response = await self._unlock()
            if response is not None and not response.released:
                self._was_held = False
        except (Exception, KeyboardInterrupt, SystemExit):
            # With asyncio in the main thread, a signal handler's exception can strike in any task.
            await self._unlock()
            raise

    async def _unlock(self) -> pb.UnlockResponse | None:
        with suppress(GodwitError):  # The lock then expires by itself.
            if lock := self._lock or await self._withdraw():
                held = pb.HeldLock(name=lock.key, token=lock.token)
                return await self._transport.call(lambda stub: stub.Unlock, held)
        return None

    async def _withdraw(self) -> Lock | None:
        """Leaves the queue after an interrupted acquisition, or learns the token that was granted."""
        # A place whose write is still being committed would be missed, and block the queue for its TTL.
        # Deleting a key that never exists waits for the shard's earlier writes.
        barrier = pb.DeleteRequest(key=self._request.name + QUEUE_INFIX)
        try:
            await self._transport.call(lambda stub: stub.Delete, barrier)
        except UnavailableError:
            return None
        except GodwitError:
            pass  # The user may have a grant on the name alone.
        return await _acquire(self._transport, self._request, 0)


async def _acquire(transport: Transport, request: pb.LockRequest, wait: float) -> Lock | None:
    deadline = time.monotonic() + wait

    async def attempt(connection: Connection, timeout: float) -> Lock | UnavailableError | None:
        sent = time.monotonic()
        request.wait_ms = math.ceil(1_000 * min(max(deadline - sent, 0), TIMEOUT_MAX_S))
        try:
            response = await connection.send(connection.stub.Lock, request, timeout, transport.caller)
        except UnavailableError as error:
            is_queued = error.reason == "STILL_QUEUED" and error._retry == "here"
            is_silent = error.reason is None and error.code == StatusCode.DEADLINE_EXCEEDED
            if request.wait_ms and (is_queued or is_silent):
                return error
            raise
        # The reply's own delay is unknown, so its time counts from the request.
        lock = Lock(request.name, response.token)
        lock._held_until = sent + response.remaining_ms / 1_000
        return lock if response.acquired else None

    while isinstance(outcome := await transport.retry(attempt, request), UnavailableError):
        if outcome.reason is None:
            # Over a slow link, STILL_QUEUED comes too late. Only a silent host makes this call fail over.
            await transport.call(lambda stub: stub.Leader, pb.LeaderRequest(name=request.name))
    return outcome
