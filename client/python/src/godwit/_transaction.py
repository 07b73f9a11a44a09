"""The argument of a transaction function. Each read returns a proof, which the commit sends with the writes.

Whatever a read shows the function, even as an exception, must be among the proofs by then. Hosts apply the
buffered writes to scans and counts. A get applies them here, so that no key is fetched twice.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Coroutine, Iterable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeVar

from ._errors import LockLostError, OutOfRangeError, PreconditionError, UsageError
from ._function import Run, during_run
from ._held import Lock, token_of
from ._paging import PAGE_PAIRS_MAX, pairs_wanted
from ._types import (
    KeyValue,
    Lease,
    NoEnd,
    decode_pair,
    encode,
    put_request,
    range_to_delete,
    scan_request,
    selects,
    ttl_ms,
)
from .store.v1 import store_pb2 as pb

if TYPE_CHECKING:
    from ._client import AsyncClient

Key = TypeVar("Key")

READS_AT_ONCE_MAX = 128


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


@dataclass
class Attempt:
    """What the scopes of one run share."""

    client: AsyncClient
    run: Run
    ticket: bytes
    proofs: list[bytes] = field(default_factory=list)
    passive: set[str] = field(default_factory=set)

    async def read(self, reads: list[pb.Read], writes: Sequence[pb.Write] = ()) -> Sequence[pb.ReadResult]:
        """The results of the first reads, and at least one."""
        request = pb.ReadRequest(
            reads=reads, writes=writes, ticket=self.ticket, passive_entities=[*self.passive]
        )
        response = await self.client._transport.call(lambda stub: stub.Read, request)
        self.proofs.extend(result.proof for result in response.results)
        return response.results

    async def fetch(self, keys: Iterable[tuple[AsyncScope, bytes]]) -> None:
        missing = [(scope, key) for scope, key in dict.fromkeys(keys) if key not in scope._stored]
        while missing:
            first = missing[:READS_AT_ONCE_MAX]
            results = await self.read(
                [pb.Read(entity=it._name, get=pb.GetRequest(key=key)) for it, key in first]
            )
            for (scope, key), result in zip(first, results, strict=False):
                scope._stored.setdefault(key, decode_pair(result.pairs[0]) if result.pairs else None)
            del missing[: len(results)]

    async def get(self, keys: list[tuple[AsyncScope, bytes]]) -> list[bytes | None]:
        await self.fetch((scope, key) for scope, key in keys if not scope._is_replaced(key))
        return [scope._value(key) for scope, key in keys]


class AsyncScope:
    """A transaction's view of the plain keys, or of one entity."""

    def __init__(self, attempt: Attempt, name: str) -> None:
        self._attempt = attempt
        self._run = attempt.run
        self._name = name
        self._stored: dict[bytes, KeyValue | None] = {}
        # Appends and deleted ranges. They take effect before the writes of single keys that remain.
        self._ordered: list[pb.Write] = []
        self._replacements: dict[bytes, pb.Write] = {}
        self._adds: dict[bytes, pb.Write] = {}
        self._appended: list[PendingKey] = []
        self._is_destroyed = False

    @during_run
    async def get(self, key: str | bytes) -> bytes | None:
        """The key's value, with this transaction's writes applied."""
        return (await self._attempt.get([(self, encode(key))]))[0]

    @during_run
    async def get_many(self, keys: Iterable[str | bytes]) -> list[bytes | None]:
        """What `get` returns for each key, in their order. Up to 128 are read at once, in one round trip."""
        return await self._attempt.get([(self, encode(key)) for key in listed(keys)])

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
        request, wanted = scan_request(prefix, start, end, reverse=reverse), pairs_wanted(limit)
        while len(found) < wanted:
            request.limit = int(min(wanted - len(found), PAGE_PAIRS_MAX))
            page = await self._select(request)
            found.update((pair.key, pair.value) for pair in page.pairs)
            if not page.next:
                break
            setattr(request, "end" if reverse else "start", page.next)
        return found

    @during_run
    async def count(
        self, prefix: str | bytes = b"", *, start: str | bytes = b"", end: str | bytes = b""
    ) -> int:
        """The number of values that `scan` would return, without fetching them."""
        request = scan_request(prefix, start, end)
        request.count_only = True
        return (await self._select(request)).count

    @during_run
    def put(
        self, key: str | bytes, value: str | bytes, *, ttl: float | None = None, lease: Lease | None = None
    ) -> None:
        """Sets a key at the commit."""
        self._replace(encode(key), pb.Write(entity=self._name, put=put_request(key, value, ttl, lease)))
        self._is_destroyed = False

    @during_run
    def add(self, key: str | bytes, delta: int = 1, *, ttl: float | None = None) -> None:
        """Adds to a number at the commit. Unless the function reads the key, others may change it."""
        add = pb.AddRequest(key=encode(key), ttl_ms=ttl_ms(ttl))
        write = self._adds.get(add.key) or pb.Write(entity=self._name, add=add)
        write.add.delta += delta
        self._adds[add.key], self._is_destroyed = write, False

    @during_run
    def append(self, prefix: str | bytes, value: str | bytes, *, ttl: float | None = None) -> PendingKey:
        """Appends at the commit, so this transaction's reads do not see it. Appends keep their order."""
        if not prefix:
            raise ValueError("an append needs a prefix")
        request = pb.AppendRequest(prefix=encode(prefix), value=encode(value), ttl_ms=ttl_ms(ttl))
        self._ordered.append(pb.Write(entity=self._name, append=request))
        self._appended.append(pending := PendingKey())
        self._is_destroyed = False
        return pending

    @during_run
    def delete(self, key: str | bytes) -> None:
        """Removes a key at the commit."""
        self._replace(encode(key), pb.Write(entity=self._name, delete=pb.DeleteRequest(key=encode(key))))

    @during_run
    def delete_range(
        self, prefix: str | bytes = b"", *, start: str | bytes = b"", end: str | bytes | NoEnd = NoEnd.OMITTED
    ) -> None:
        """Removes the keys that `scan` would select, at the commit. Others may change them until then."""
        keys = range_to_delete(prefix, start, end)
        if not (self._name or keys.prefix or keys.start or keys.end):
            raise ValueError("delete_range of plain keys needs a prefix, a start or an end")
        self._ordered.append(pb.Write(entity=self._name, delete_range=keys))
        self._replacements = {key: it for key, it in self._replacements.items() if not selects(keys, key)}
        self._adds = {key: it for key, it in self._adds.items() if not selects(keys, key)}

    def _replace(self, key: bytes, write: pb.Write) -> None:
        self._replacements[key] = write
        self._adds.pop(key, None)

    def _ranges(self) -> list[pb.Write]:
        return [write for write in self._ordered if write.HasField("delete_range")]

    def _is_replaced(self, key: bytes) -> bool:
        return key in self._replacements or any(selects(it.delete_range, key) for it in self._ranges())

    def _value(self, key: bytes) -> bytes | None:
        if write := self._replacements.get(key):
            value = write.put.value if write.HasField("put") else None
        else:
            pair = None if self._is_replaced(key) else self._stored[key]
            value = pair.value if pair else None
        return _sum(value, self._adds[key].add.delta) if key in self._adds else value

    async def _select(self, scan: pb.ScanRequest) -> pb.ReadResult:
        within = (it for key, it in (*self._replacements.items(), *self._adds.items()) if selects(scan, key))
        return (
            await self._attempt.read([pb.Read(entity=self._name, scan=scan)], [*self._ranges(), *within])
        )[0]

    def _writes(self) -> list[pb.Write]:
        destruction = [pb.Write(entity=self._name, destroy=True)] * self._is_destroyed
        return [*self._ordered, *self._replacements.values(), *self._adds.values(), *destruction]


class AsyncEntityScope(AsyncScope):
    """A transaction's view of one entity."""

    @during_run
    def destroy(self) -> None:
        """Removes the entity with its keys at the commit. After a later put, add or append, only those go."""
        self.delete_range()
        self._is_destroyed = True


class AsyncTransaction(AsyncScope):
    """The argument of a transaction function. Writes are buffered until the function returns.

    From then on, each method raises `UsageError`, and so does each method of its entities.
    """

    def __init__(self, attempt: Attempt) -> None:
        super().__init__(attempt, "")
        self._unchecked_locks: list[Lock] = []
        self._entities: dict[str, AsyncEntityScope] = {}

    @during_run
    def entity(self, collection: str, id: str, *, passive: bool = False) -> AsyncEntityScope:
        """The keys of an entity in this transaction. They take no leases.

        After a call with `passive`, the entity's further reads and the commit do not count as its uses.
        """
        name = self._attempt.client.entity(collection, id).name
        if passive:
            self._attempt.passive.add(name)
        return self._entities.setdefault(name, AsyncEntityScope(self._attempt, name))

    @during_run
    async def get_many(
        self, keys: Iterable[str | bytes | tuple[AsyncScope, str | bytes]]
    ) -> list[bytes | None]:
        """What `get` returns for each plain key or pair `(tx.entity(...), key)`, in their order.

        Up to 128 are read at once, in one round trip.
        """
        reads = [key if isinstance(key, tuple) else (self, key) for key in listed(keys)]
        # The commit would not validate the reads of another transaction's scope.
        if any(getattr(scope, "_attempt", None) is not self._attempt for scope, _ in reads):
            raise ValueError("a pair must begin with a result of this transaction's `entity`")
        return await self._attempt.get([(scope, encode(key)) for scope, key in reads])

    @during_run
    def require(self, lock: Lock) -> Coroutine[Any, Any, None]:
        """Commits only while `lock` is held, whatever the clocks do. Await it; it raises `LockLostError`."""
        # Not a coroutine function, since a forgotten `await` would then commit without the fence.
        self._unchecked_locks.append(lock)
        return self._check_lock(lock)

    @during_run
    async def _check_lock(self, lock: Lock) -> None:
        try:
            await self._attempt.fetch([(self, lock.key)])
        finally:
            self._unchecked_locks.remove(lock)
        if token_of(self._stored[lock.key]) != lock.token:
            # That read may be stale, which must not cost a lock that is still held.
            lock._note_holder(token_of(await self._attempt.client.get(lock.key)))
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

    def _all_writes(self) -> list[pb.Write]:
        return [write for scope in (self, *self._entities.values()) for write in scope._writes()]

    def _note_appended(self, keys: Sequence[bytes]) -> None:
        appended = (pending for scope in (self, *self._entities.values()) for pending in scope._appended)
        for pending, key in zip(appended, keys, strict=True):
            pending._key = key or None


def listed(keys: Iterable[Key]) -> list[Key]:
    """Rejects a single key, whose characters would be taken for keys."""
    if isinstance(keys, str | bytes):
        raise TypeError("get_many takes a list of keys, not one key")
    return list(keys)


def _sum(value: bytes | None, delta: int) -> bytes:
    if value is not None and not re.fullmatch(rb"[+-]?\d{1,19}", value):
        raise PreconditionError("the value is not a 64-bit decimal number")
    if not -(2**63) <= (total := int(value or 0) + delta) < 2**63:
        raise OutOfRangeError("the sum exceeds 64 bits")
    return b"%d" % total
