"""Optimistic transactions: the commit is one Txn, which compares each key and range that was read.

Whatever a read shows the function, even as an exception, must be among the comparisons by then. They compare
revisions, so a value that was changed back has changed. An absent key has no revision, and only has to be
absent at the commit: every other read holds at that instant too.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import re
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from ._entity import AsyncEntity
from ._errors import LockLostError, OutOfRangeError, PreconditionError, UsageError
from ._function import Run, during_run
from ._held import Lock, token_of
from ._paging import Page, pages
from ._ranges import Ranges, bounds_of, refuse_swapped
from ._types import (
    KeyValue,
    Lease,
    decode_pair,
    delete_range_operation,
    encode,
    put_request,
    scan_request,
    ttl_ms,
)
from .store.v1 import store_pb2 as pb

if TYPE_CHECKING:
    from ._client import AsyncClient

T = TypeVar("T")
Key = TypeVar("Key")

# A secure host takes 128 requests on a connection that has yet to authenticate.
READS_AT_ONCE_MAX = 64
# After its prefix, no appended key sorts later.
LAST_APPENDED = b"~ffffffffffffffff"


class PendingKey:
    """The key of an append in a transaction. Return it from the function to read it after the commit."""

    def __init__(self) -> None:
        self._key: bytes | None = None

    @property
    def key(self) -> bytes:
        """Raises `UsageError` unless the append was committed."""
        if self._key is None:
            raise UsageError(
                "the append has no key, since it was not committed: read the key after `transact` has "
                "returned, from the function's last run"
            )
        return self._key


class AsyncScope:
    """A transaction's view of the plain keys, or of one entity."""

    def __init__(
        self, client: AsyncClient, run: Run, entity: AsyncEntity | None, *, unconfirmed: bool
    ) -> None:
        self._client = client
        self._run = run
        self._unconfirmed = unconfirmed
        self._entity = entity
        self._name = entity.name if entity else ""
        self._reads: dict[bytes, KeyValue | None] = {}
        self._ranges: list[pb.Unchanged] = []
        self._writes: dict[bytes, pb.Operation] = {}
        # The deleted ranges. A write of one of their keys is always a put, and came later.
        self._deleted = Ranges()
        self._appends: list[tuple[pb.AppendRequest, PendingKey]] = []

    @during_run
    async def get(self, key: str | bytes) -> bytes | None:
        """The key's value, with this transaction's writes applied."""
        write = self._writes.get(encode(key))
        is_replaced = not write.HasField("add") if write else encode(key) in self._deleted
        pair = None if is_replaced else await self._read(encode(key))
        return self._with_write(encode(key), pair.value if pair else None)

    @during_run
    async def get_many(self, keys: Iterable[str | bytes]) -> list[bytes | None]:
        """What `get` returns for each key, in their order. Up to 64 are read at once, in one round trip."""
        return await _get_all([(self, encode(key)) for key in listed(keys)])

    @during_run
    async def scan(
        self,
        prefix: str | bytes = b"",
        *,
        start: str | bytes = b"",
        end: str | bytes = b"",
        limit: int | None = None,
        reverse: bool = False,
    ) -> dict[bytes, bytes]:
        """Values in key order, with this transaction's writes applied. Inserts by others conflict too."""
        found: dict[bytes, bytes] = {}
        pieces = self._pieces(prefix, start, end)
        for keys in reversed(pieces) if reverse else pieces:
            if len(found) != limit:
                found |= await self._scan_piece(keys, limit and limit - len(found), reverse=reverse)
        return found

    @during_run
    async def count(
        self, prefix: str | bytes = b"", *, start: str | bytes = b"", end: str | bytes = b""
    ) -> int:
        """The number of values that `scan` would return."""
        return len(await self.scan(prefix, start=start, end=end))

    @during_run
    def put(
        self, key: str | bytes, value: str | bytes, *, ttl: float | None = None, lease: Lease | None = None
    ) -> None:
        """Sets a key at the commit."""
        self._writes[encode(key)] = pb.Operation(put=put_request(key, value, ttl, lease))

    @during_run
    def add(self, key: str | bytes, delta: int = 1, *, ttl: float | None = None) -> None:
        """Adds to a number at the commit. Unless the function reads the key, others may change it."""
        request = pb.AddRequest(key=encode(key), delta=delta, ttl_ms=ttl_ms(ttl))
        # A Txn may write each key only once.
        earlier = self._writes.get(request.key)
        if earlier is None and request.key not in self._deleted:
            self._writes[request.key] = pb.Operation(add=request)
        elif earlier and earlier.HasField("add"):
            earlier.add.delta += delta
        elif earlier and earlier.HasField("put"):
            earlier.put.value = _sum(earlier.put.value, delta)
        else:
            self.put(key, str(delta), ttl=ttl)

    @during_run
    def append(self, prefix: str | bytes, value: str | bytes, *, ttl: float | None = None) -> PendingKey:
        """Appends at the commit, so this transaction's reads do not see it. Appends keep their order."""
        if not prefix:
            raise ValueError("an append needs a prefix")
        request = pb.AppendRequest(prefix=encode(prefix), value=encode(value), ttl_ms=ttl_ms(ttl))
        self._appends.append((request, pending := PendingKey()))
        return pending

    @during_run
    def delete(self, key: str | bytes) -> None:
        """Removes a key at the commit."""
        if encode(key) in self._deleted:
            self._writes.pop(encode(key), None)
        else:
            self._writes[encode(key)] = pb.Operation(delete=pb.DeleteRequest(key=encode(key)))

    @during_run
    def delete_range(
        self, prefix: str | bytes = b"", *, start: str | bytes = b"", end: str | bytes = b""
    ) -> None:
        """Removes the keys that `scan` would select, at the commit. Others may change them until then."""
        bounds = bounds_of(encode(prefix), encode(start), encode(end))
        if bounds == (b"", b"") and not self._entity:
            raise ValueError("delete_range of plain keys needs a prefix, a start or an end")
        if bounds:
            self._deleted.add(*bounds)
            keys = pb.Unchanged(start=bounds[0], end=bounds[1])
            self._writes = {key: write for key, write in self._writes.items() if not _contains(keys, key)}
            self._appends = [it for it in self._appends if not _contains(keys, it[0].prefix + LAST_APPENDED)]

    def _pieces(self, prefix: str | bytes, start: str | bytes, end: str | bytes) -> list[pb.Unchanged]:
        """The selected keys in ascending parts, each wholly deleted or not at all. None is empty."""
        refuse_swapped(encode(start), encode(end))
        cut = self._deleted.cut(encode(start), encode(end))
        pieces = (pb.Unchanged(prefix=encode(prefix), start=low, end=high) for low, high in cut)
        return [keys for keys in pieces if _contains(keys, max(keys.prefix, keys.start))]

    async def _scan_piece(
        self, keys: pb.Unchanged, limit: int | None, *, reverse: bool
    ) -> dict[bytes, bytes]:
        written = [key for key in self._writes if _contains(keys, key)]
        wanted = limit + len(written) if limit and limit > 0 else limit
        read: list[Page] = []
        if keys.start not in self._deleted:
            read = await self._read_range(functools.partial(self._pages, keys, wanted, reverse=reverse))
        # Before the writes are applied, since an add to a stale value can raise an error.
        if read:
            keys.snapshot = read[0].token
            self._ranges.append(keys)
        stored = {pair.key: pair.value for page in read for pair in page.pairs}
        found: list[tuple[bytes, bytes]] = []
        for key in sorted({*stored, *written}, reverse=reverse):
            if len(found) != limit and (value := self._with_write(key, stored.get(key))) is not None:
                found.append((key, value))
        # Keys beyond the limit may change.
        if len(found) == limit and reverse:
            keys.start = found[-1][0]
        elif len(found) == limit:
            keys.end = found[-1][0] + b"\0"
        return dict(found)

    async def _pages(
        self, keys: pb.Unchanged, limit: int | None, *, reverse: bool, unconfirmed: bool
    ) -> list[Page]:
        request: pb.ScanRequest | pb.EntityScanRequest
        if self._entity:
            request = self._entity._scan_request(keys.prefix, keys.start, keys.end, reverse=reverse)
        else:
            request = scan_request(keys.prefix, keys.start, keys.end, reverse=reverse)
            request.return_snapshot = True
        request.unconfirmed = unconfirmed
        return [page async for page in pages(self._client._transport, request, limit)]

    async def _read_range(self, read: Callable[..., Awaitable[T]]) -> T:
        if self._unconfirmed:
            # A stale snapshot can be unreadable. That error leaves nothing to compare.
            with suppress(OutOfRangeError):
                return await read(unconfirmed=True)
        return await read(unconfirmed=False)

    def _with_write(self, key: bytes, stored: bytes | None) -> bytes | None:
        if (write := self._writes.get(key)) is None:
            return None if key in self._deleted else stored
        if write.HasField("add"):
            return _sum(b"0" if stored is None else stored, write.add.delta)
        return write.put.value if write.HasField("put") else None

    async def _read(self, key: bytes) -> KeyValue | None:
        if key not in self._reads:
            # Concurrent reads of a key must all return the version that is validated.
            self._reads.setdefault(key, await self._fetch(key))
        return self._reads[key]

    async def _fetch(self, key: bytes) -> KeyValue | None:
        found: pb.GetResponse | pb.EntityGetResponse
        if self._entity:
            own = pb.EntityGetRequest(
                entity=self._name, key=key, passive=self._entity._passive, unconfirmed=self._unconfirmed
            )
            found = await self._client._transport.call(lambda stub: stub.EntityGet, own)
        else:
            plain = pb.GetRequest(key=key, unconfirmed=self._unconfirmed)
            found = await self._client._transport.call(lambda stub: stub.Get, plain)
        return decode_pair(found.pair) if found.HasField("pair") else None

    def _compares(self) -> Iterator[pb.EntityCompare]:
        """Comparisons that hold while nothing that was read has changed."""
        compare = functools.partial(pb.EntityCompare, entity=self._name)
        for key, pair in self._reads.items():
            if pair is None:
                yield compare(compare=pb.Compare(key=key, exists=False))
            elif self._entity:
                yield compare(unchanged=pb.EntityUnchanged(key=key, token=pair.token))
            else:
                yield compare(compare=pb.Compare(key=key, mod_revision=pair.mod_revision))
        for keys in self._ranges:
            if self._entity:
                own = pb.EntityUnchanged(
                    token=keys.snapshot, prefix=keys.prefix, start=keys.start, end=keys.end
                )
                yield compare(unchanged=own)
            else:
                yield compare(compare=pb.Compare(unchanged=keys))

    def _add_writes(self, request: pb.EntityTxnRequest) -> None:
        # A Txn may change each key only once.
        deletions = (delete_range_operation(*bounds) for bounds in self._deleted.without(self._writes))
        appends = (pb.Operation(append=append) for append, _ in self._appends)
        for write in *deletions, *self._writes.values(), *appends:
            request.success.add(entity=self._name, operation=write)

    def _discard_writes(self) -> None:
        self._writes, self._deleted, self._appends = {}, Ranges(), []


class AsyncEntityScope(AsyncScope):
    """A transaction's view of one entity."""

    _entity: AsyncEntity
    _is_destroyed = False

    @during_run
    def destroy(self) -> None:
        """Removes the entity with its keys at the commit. After a later put, add or append, only those go."""
        self.delete_range()
        self._is_destroyed = True

    @during_run
    def put(
        self, key: str | bytes, value: str | bytes, *, ttl: float | None = None, lease: Lease | None = None
    ) -> None:
        super().put(key, value, ttl=ttl, lease=lease)
        self._is_destroyed = False

    def _add_writes(self, request: pb.EntityTxnRequest) -> None:
        if self._is_destroyed and not self._appends:
            request.destroy.append(self._name)
        else:
            super()._add_writes(request)

    def _discard_writes(self) -> None:
        super()._discard_writes()
        self._is_destroyed = False


class AsyncTransaction(AsyncScope):
    """The argument of a transaction function. Writes are buffered until the function returns.

    From then on, each method raises `UsageError`, and so does each method of its entities.
    """

    def __init__(self, client: AsyncClient, run: Run, *, unconfirmed: bool) -> None:
        super().__init__(client, run, None, unconfirmed=unconfirmed)
        self._unchecked_locks: list[Lock] = []
        self._entities: dict[str, AsyncEntityScope] = {}

    @during_run
    def entity(self, collection: str, id: str, *, passive: bool = False) -> AsyncEntityScope:
        """The keys of an entity in this transaction. They take no leases.

        After a call with `passive`, the entity's further reads and the commit do not count as its uses.
        """
        entity = self._client.entity(collection, id, passive=passive)
        new = AsyncEntityScope(self._client, self._run, entity, unconfirmed=self._unconfirmed)
        scope = self._entities.setdefault(entity.name, new)
        if passive:
            scope._entity = entity
        return scope

    @during_run
    async def get_many(
        self, keys: Iterable[str | bytes | tuple[AsyncScope, str | bytes]]
    ) -> list[bytes | None]:
        """What `get` returns for each plain key or pair `(tx.entity(...), key)`, in their order.

        Up to 64 are read at once, in one round trip.
        """
        reads = [key if isinstance(key, tuple) else (self, key) for key in listed(keys)]
        scopes = self._scopes()
        # The commit would not compare the reads of another transaction's scope.
        if any(scope not in scopes for scope, _ in reads):
            raise ValueError("a pair must begin with a result of this transaction's `entity`")
        return await _get_all([(scope, encode(key)) for scope, key in reads])

    @during_run
    async def count(
        self, prefix: str | bytes = b"", *, start: str | bytes = b"", end: str | bytes = b""
    ) -> int:
        """The number of values that `scan` would return, without fetching them."""
        return sum([await self._count_piece(keys) for keys in self._pieces(prefix, start, end)])

    @during_run
    def require(self, lock: Lock) -> Coroutine[Any, Any, None]:
        """Commits only while `lock` is held, whatever the clocks do. Await it; it raises `LockLostError`."""
        # Not a coroutine function, since a forgotten `await` would then commit without the fence.
        self._unchecked_locks.append(lock)
        return self._check_lock(lock)

    @during_run
    async def _check_lock(self, lock: Lock) -> None:
        try:
            pair = await self._read(lock.key)
        finally:
            self._unchecked_locks.remove(lock)
        if token_of(pair) != lock.token:
            # That read may be stale, which must not cost a lock that is still held.
            lock._note_holder(token_of(await self._client.get(lock.key)))
            raise LockLostError(f"the lock {lock.key!r} is no longer held")

    def _refuse_unfinished(self, result: object) -> None:
        """Rejects the function's `result` if reads, writes or fences have not run yet."""
        if inspect.iscoroutine(result):
            result.close()
        if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise TypeError(
                "the function returned a coroutine or generator, which would run after the commit"
            )
        if self._unchecked_locks:
            raise UsageError("the function did not await `tx.require`, so nothing was committed")

    async def _count_piece(self, keys: pb.Unchanged) -> int:
        if keys.start in self._deleted:
            return sum(_contains(keys, key) for key in self._writes)
        counted = await self._read_range(functools.partial(self._count_stored, keys))
        count, keys.snapshot = counted.count, counted.snapshot
        self._ranges.append(keys)
        for key, write in list(self._writes.items()):
            if _contains(keys, key):
                existed = await self._client.count(start=key, end=key + b"\0", snapshot=keys.snapshot)
                count += (not write.HasField("delete")) - existed
        return count

    async def _count_stored(self, keys: pb.Unchanged, *, unconfirmed: bool) -> pb.ScanResponse:
        request = scan_request(keys.prefix, keys.start, keys.end)
        request.count_only, request.return_snapshot, request.unconfirmed = True, True, unconfirmed
        return await self._client._transport.call(lambda stub: stub.Scan, request)

    def _scopes(self) -> list[AsyncScope]:
        return [self, *self._entities.values()]

    def _has_entity_scans(self) -> bool:
        return any(scope._ranges for scope in self._entities.values())

    def _request(self) -> pb.EntityTxnRequest:
        """The commit. Without writes, it only validates the reads."""
        request = pb.EntityTxnRequest()
        for scope in self._scopes():
            request.compare.extend(scope._compares())
            scope._add_writes(request)
        used = {*request.destroy, *(each.entity for each in request.compare)}
        used.update(each.entity for each in request.success)
        passive = (name for name, scope in self._entities.items() if scope._entity._passive)
        request.passive_entities.extend(name for name in passive if name in used)
        return request

    async def _send(self, request: pb.EntityTxnRequest) -> bool:
        """Returns whether the comparisons held."""
        response = await self._client.txn(request if self._entities else _without_entities(request))
        if response.succeeded:
            appends = (append for scope in self._scopes() for append in scope._appends)
            for (_, pending), key in zip(appends, response.appended_keys, strict=True):
                pending._key = key
        return response.succeeded


def listed(keys: Iterable[Key]) -> list[Key]:
    """Rejects a single key, whose characters would be taken for keys."""
    if isinstance(keys, str | bytes):
        raise TypeError("get_many takes a list of keys, not one key")
    return list(keys)


async def _get_all(reads: list[tuple[AsyncScope, bytes]]) -> list[bytes | None]:
    """Raises the first error as `get` would, and leaves no read running."""
    turns = asyncio.Semaphore(READS_AT_ONCE_MAX)

    async def get(scope: AsyncScope, key: bytes) -> bytes | None:
        async with turns:
            return await scope.get(key)

    tasks = {read: asyncio.create_task(get(*read)) for read in dict.fromkeys(reads)}
    try:
        await asyncio.gather(*tasks.values())
    finally:
        for task in tasks.values():
            task.cancel()
    return [tasks[read].result() for read in reads]


def _without_entities(request: pb.EntityTxnRequest) -> pb.TxnRequest:
    """The form that hosts of every release understand."""
    return pb.TxnRequest(
        compare=[each.compare for each in request.compare],
        success=[each.operation for each in request.success],
    )


def _contains(keys: pb.Unchanged, key: bytes) -> bool:
    return key.startswith(keys.prefix) and keys.start <= key and (not keys.end or key < keys.end)


def _sum(value: bytes, delta: int) -> bytes:
    if not re.fullmatch(rb"[+-]?\d{1,19}", value):
        raise PreconditionError("the value is not a 64-bit decimal number")
    if not -(2**63) <= (total := int(value) + delta) < 2**63:
        raise OutOfRangeError("the sum exceeds 64 bits")
    return b"%d" % total
