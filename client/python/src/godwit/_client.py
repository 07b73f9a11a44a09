"""The asyncio client, which the blocking client wraps."""

import copy
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Self, TypeVar

from ._attempts import Attempts
from ._block import AsyncBlock
from ._cache import Cache, Mirror
from ._changes import AsyncChangeGroup
from ._collection import AsyncCollection
from ._credentials import Credentials
from ._entity import AsyncEntity
from ._errors import InvalidError, LockLostError
from ._held import Lock, token_of
from ._lock import DEFAULT_TTL_S, Hold, Observer
from ._paging import location_pages, pages
from ._position import Position
from ._stream import AsyncStream
from ._transaction import AsyncTransaction
from ._transport import DEFAULT_TIMEOUT_S, Transport
from ._types import (
    KeyValue,
    Leader,
    Lease,
    Location,
    ReadMode,
    Stale,
    decode_leader,
    decode_pair,
    encode,
    put_request,
    read_options,
    scan_request,
    snapshot_token,
    ttl_ms,
)
from ._watch import AsyncWatch
from .store.v1 import store_pb2 as pb

T = TypeVar("T")


class AsyncClient:
    """A client for one event loop. Keys and values of type `str` are stored as UTF-8.

    `endpoints` are any hosts, nearest first, as a list or separated by commas. `timeout` bounds a call with
    its retries. `user` names your application's user in the access statistics, and grants nothing.
    `origin` is this program's zone or region, which entities then follow instead of the called host's.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        *,
        credentials: Credentials | None = None,
        timeout: float = DEFAULT_TIMEOUT_S,
        user: str = "",
        origin: str = "",
    ) -> None:
        self._transport = Transport(endpoints, credentials, timeout, user, origin)

    def with_user(self, user: str) -> Self:
        """A cheap handle for another `user`. It shares this client's connections, and closes with it."""
        client = copy.copy(self)
        client._transport = self._transport.with_user(user)
        return client

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Waits up to 5 s for releases of locks, and disconnects. Other calls raise `ClosedError`."""
        await self._transport.close()

    async def get(
        self, key: str | bytes, *, snapshot: bytes | None = None, read: ReadMode | None = None
    ) -> KeyValue | None:
        """Reads a key, linearizably or in a snapshot. Without a mode, `read` follows the read rules."""
        request = pb.GetRequest(key=encode(key), snapshot=snapshot_token(snapshot), read=read_options(read))
        lock = None if snapshot or isinstance(read, Stale) else self._transport.locks.find(request.key)
        found = await self._transport.call(lambda stub: stub.Get, request)
        pair = decode_pair(found.pair) if found.HasField("pair") else None
        if lock:
            lock._note_holder(token_of(pair))
        return pair

    async def put(
        self, key: str | bytes, value: str | bytes, *, ttl: float | None = None, lease: Lease | None = None
    ) -> int:
        """Sets a key, and returns its revision. The key is deleted after `ttl`, or with `lease`."""
        request = put_request(key, value, ttl, lease)
        lock = None if lease else self._transport.locks.find(request.key)
        response = await self._transport.call(lambda stub: stub.Put, request)
        if lock:
            lock._note_holder(None)
        return response.revision

    async def add(self, key: str | bytes, delta: int = 1, *, ttl: float | None = None) -> int:
        """Adds to a 64-bit decimal number, and returns the sum. `ttl` applies only to a new key."""
        request = pb.AddRequest(key=encode(key), delta=delta, ttl_ms=ttl_ms(ttl))
        return (await self._transport.call(lambda stub: stub.Add, request)).value

    async def append(self, prefix: str | bytes, value: str | bytes, *, ttl: float | None = None) -> bytes:
        """Stores a value under a key that sorts after all earlier appends to `prefix`, and returns it."""
        request = pb.AppendRequest(prefix=encode(prefix), value=encode(value), ttl_ms=ttl_ms(ttl))
        return (await self._transport.call(lambda stub: stub.Append, request)).key

    async def delete(self, key: str | bytes) -> bool:
        """Removes a key, and returns whether it existed."""
        request = pb.DeleteRequest(key=encode(key))
        lock = self._transport.locks.find(request.key)
        response = await self._transport.call(lambda stub: stub.Delete, request)
        if lock:
            lock._note_holder(None)
        return response.existed

    async def scan(
        self,
        prefix: str | bytes = b"",
        *,
        start: str | bytes = b"",
        end: str | bytes = b"",
        limit: int | None = None,
        reverse: bool = False,
        snapshot: bytes | None = None,
        read: ReadMode | None = None,
    ) -> AsyncIterator[KeyValue]:
        """The pairs that begin with `prefix` and lie in [start, end), in key order."""
        async for page in pages(
            self._transport,
            scan_request(prefix, start, end, reverse=reverse, snapshot=snapshot, read=read),
            limit,
        ):
            for pair in page.pairs:
                yield pair

    async def count(
        self,
        prefix: str | bytes = b"",
        *,
        start: str | bytes = b"",
        end: str | bytes = b"",
        snapshot: bytes | None = None,
        read: ReadMode | None = None,
    ) -> int:
        """The number of pairs that `scan` would return."""
        request = scan_request(prefix, start, end, snapshot=snapshot, read=read)
        request.count_only = True
        return (await self._transport.call(lambda stub: stub.Scan, request)).count

    async def snapshot(
        self, prefix: str | bytes = b"", *, start: str | bytes = b"", end: str | bytes = b""
    ) -> bytes:
        """A token for these keys at one instant, for `get`, `scan`, `count` and `watch` of any client."""
        request = scan_request(prefix, start, end)
        request.return_snapshot, request.keys_only, request.limit = True, True, 1
        return (await self._transport.call(lambda stub: stub.Scan, request)).snapshot

    async def transact(self, function: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
        """Runs `function` as a strictly serializable transaction, and again after a conflict.

        An exception aborts. A run may read stale values, but then its result or `Exception` is discarded.
        Within `function`, this client's writes, locks and transactions raise `UsageError`.
        """
        attempts = Attempts(self)
        while True:
            tx = attempts.begin()
            try:
                result = await tx._run.call_async(function, tx)
                tx._refuse_unfinished(result)
            except Exception:
                if await attempts.abort(tx):
                    raise
            else:
                if await attempts.commit(tx):
                    return result

    async def txn(self, request: pb.TxnRequest | pb.EntityTxnRequest) -> pb.TxnResponse:
        """Sends a conditional transaction. If one that writes is retried, it can have `results_omitted`."""
        if isinstance(request, pb.EntityTxnRequest):
            return await self._transport.call(lambda stub: stub.EntityTxn, copy.deepcopy(request))
        return await self._transport.call(lambda stub: stub.Txn, copy.deepcopy(request))

    async def grant(self, ttl: float, *, prefix: str | bytes) -> Lease:
        """Creates a lease for keys with `prefix`. Each call on it writes to all shards of the prefix."""
        request = pb.LeaseGrantRequest(ttl_ms=ttl_ms(ttl), prefix=encode(prefix))
        lease = await self._transport.call(lambda stub: stub.LeaseGrant, request)
        return Lease(lease.id, lease.prefix)

    async def renew(self, lease: Lease) -> None:
        """Restarts the lease's TTL, or raises `LeaseExpiredError`."""
        await self._transport.call(
            lambda stub: stub.LeaseKeepAlive, pb.Lease(id=lease.id, prefix=lease.prefix)
        )

    async def revoke(self, lease: Lease) -> None:
        """Ends the lease and deletes its keys."""
        await self._transport.call(lambda stub: stub.LeaseRevoke, pb.Lease(id=lease.id, prefix=lease.prefix))

    def watch(
        self,
        key: str | bytes = b"",
        *,
        prefix: str | bytes = b"",
        snapshot: bytes | None = None,
        resume_token: bytes | None = None,
    ) -> AbstractAsyncContextManager[AsyncWatch]:
        """The changes of a key or prefix, from when the block is entered, `snapshot` or `resume_token`."""
        request = pb.WatchRequest(key=encode(key), prefix=encode(prefix))
        if snapshot is not None:
            request.snapshot = snapshot
        position = Position() if resume_token is None else Position.from_bytes(resume_token)
        return AsyncWatch(self._transport, request, position)

    def cache(self, prefix: str | bytes) -> AbstractAsyncContextManager[Cache]:
        """Loads a prefix into memory, and follows its changes during the block."""
        return AsyncBlock(lambda: Mirror(self._transport, encode(prefix)))

    def lock(
        self,
        key: str | bytes,
        *,
        value: str | bytes = b"",
        ttl: float = DEFAULT_TTL_S,
        wait: float | None = None,
    ) -> AbstractAsyncContextManager[Lock]:
        """Holds and renews a lock during the block. The holder is the leader, and publishes `value`.

        Raises `TimeoutError` if it is still taken after `wait`, and `LockLostError` at the end of the block
        unless it is still `held` and its release finds it so.
        """
        return AsyncBlock(lambda: Hold(self._transport, encode(key), encode(value), ttl, wait))

    async def proclaim(self, lock: Lock, value: str | bytes) -> None:
        """Changes the leader's value, or raises `LockLostError`."""
        request = pb.ProclaimRequest(name=lock.key, token=lock.token, value=encode(value))
        try:
            await self._transport.call(lambda stub: stub.Proclaim, request)
        except LockLostError:
            lock._note_holder(None)
            raise

    async def leader(self, key: str | bytes) -> Leader | None:
        """Reads the holder of a lock, linearizably."""
        request = pb.LeaderRequest(name=encode(key))
        lock = self._transport.locks.find(request.name)
        try:
            response = await self._transport.call(lambda stub: stub.Leader, request)
        except InvalidError:  # The key holds ordinary data.
            if lock:
                lock._note_holder(None)
            raise
        if lock:
            lock._note_holder(response.leader.token)
        return decode_leader(response)

    def observe(self, key: str | bytes) -> AbstractAsyncContextManager[AsyncStream[Leader | None]]:
        """The holder of a lock, then its changes. After a reconnection it skips to the current holder."""
        return Observer(self._transport, pb.LeaderRequest(name=encode(key)))

    def entity(self, collection: str, id: str, *, passive: bool = False) -> AsyncEntity:
        """An entity, which need not exist. Its calls raise `PreconditionError` unless the collection does.

        A `passive` handle's reads and writes of keys do not count as uses, so they cannot make it move.
        """
        return AsyncEntity(self._transport, collection, id, passive=passive)

    def change_group(self) -> AbstractAsyncContextManager[AsyncChangeGroup]:
        """One iterator over the `changes` of many entities, which end with the block."""
        return AsyncChangeGroup()

    def collection(self, name: str) -> AsyncCollection:
        """All entities of a collection. Its calls raise `PreconditionError` unless it exists."""
        return AsyncCollection(self._transport, name)

    async def entities(self, collection: str, *, start: str = "") -> AsyncIterator[Location]:
        """The entities of a collection in order of id, from `start`."""
        async for page in location_pages(self._transport, collection, start):
            for location in page:
                yield location
