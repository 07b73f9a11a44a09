"""Optimistic transactions: the commit is one Txn, which compares each key and range that was read."""

from __future__ import annotations

import inspect
import re
from typing import TYPE_CHECKING

from ._errors import ConflictError, LockLostError, OutOfRangeError, PreconditionError
from ._lock import Lock
from ._transport import Backoff
from ._types import KeyValue, Lease, encode, put_request, scan_request, ttl_ms
from .store.v1 import store_pb2 as pb

if TYPE_CHECKING:
    from ._client import AsyncClient


class AsyncTransaction:
    """The argument of a transaction function. Writes are buffered until the function returns."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._reads: dict[bytes, KeyValue | None] = {}
        self._ranges: list[pb.Unchanged] = []
        self._writes: dict[bytes, pb.Operation] = {}

    async def get(self, key: str | bytes) -> bytes | None:
        """The key's value, with this transaction's writes applied."""
        write = self._writes.get(encode(key))
        pair = None if write and not write.HasField("add") else await self._read(encode(key))
        return self._with_write(encode(key), pair.value if pair else None)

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
        request = scan_request(prefix, start, end, reverse=reverse)
        request.return_snapshot = True
        keys = pb.Unchanged(prefix=request.prefix, start=request.start, end=request.end)
        if limit == 0 or not _contains(keys, max(keys.prefix, keys.start)):
            return {}
        written = [key for key in self._writes if _contains(keys, key)]
        pages = self._client._pages(request, limit + len(written) if limit and limit > 0 else limit)
        stored = {pair.key: pair.value async for page in pages for pair in page}
        found: list[tuple[bytes, bytes]] = []
        for key in sorted({*stored, *written}, reverse=reverse):
            if len(found) != limit and (value := self._with_write(key, stored.get(key))) is not None:
                found.append((key, value))
        # Keys beyond the limit may change.
        if len(found) == limit and reverse:
            keys.start = found[-1][0]
        elif len(found) == limit:
            keys.end = found[-1][0] + b"\0"
        keys.snapshot = request.snapshot
        self._ranges.append(keys)
        return dict(found)

    async def count(
        self, prefix: str | bytes = b"", *, start: str | bytes = b"", end: str | bytes = b""
    ) -> int:
        """The number of values that `scan` would return, without fetching them."""
        keys = pb.Unchanged(prefix=encode(prefix), start=encode(start), end=encode(end))
        if not _contains(keys, max(keys.prefix, keys.start)):
            return 0
        keys.snapshot = await self._client.snapshot(prefix, start=start, end=end)
        self._ranges.append(keys)
        count = await self._client.count(prefix, start=start, end=end, snapshot=keys.snapshot)
        for key, write in list(self._writes.items()):
            if _contains(keys, key):
                existed = await self._client.count(start=key, end=key + b"\0", snapshot=keys.snapshot)
                count += (not write.HasField("delete")) - existed
        return count

    def put(
        self, key: str | bytes, value: str | bytes, *, ttl: float | None = None, lease: Lease | None = None
    ) -> None:
        """Sets a key at the commit."""
        self._writes[encode(key)] = pb.Operation(put=put_request(key, value, ttl, lease))

    def add(self, key: str | bytes, delta: int = 1, *, ttl: float | None = None) -> None:
        """Adds to a number at the commit. Unless the function reads the key, others may change it."""
        request = pb.AddRequest(key=encode(key), delta=delta, ttl_ms=ttl_ms(ttl))
        # A Txn may write each key only once.
        if (earlier := self._writes.get(request.key)) is None:
            self._writes[request.key] = pb.Operation(add=request)
        elif earlier.HasField("add"):
            earlier.add.delta += delta
        elif earlier.HasField("put"):
            earlier.put.value = _sum(earlier.put.value, delta)
        else:
            self.put(key, str(delta), ttl=ttl)

    def delete(self, key: str | bytes) -> None:
        """Removes a key at the commit."""
        self._writes[encode(key)] = pb.Operation(delete=pb.DeleteRequest(key=encode(key)))

    async def require(self, lock: Lock) -> None:
        """Commits only while `lock` is held, whatever the clocks do. Raises `LockLostError`."""
        pair = await self._read(lock.key)
        if pair is None or pair.create_revision != lock.token:
            raise LockLostError(f"the lock {lock.key!r} is no longer held")

    def _with_write(self, key: bytes, stored: bytes | None) -> bytes | None:
        if (write := self._writes.get(key)) is None:
            return stored
        if write.HasField("add"):
            return _sum(b"0" if stored is None else stored, write.add.delta)
        return write.put.value if write.HasField("put") else None

    async def _read(self, key: bytes) -> KeyValue | None:
        if key not in self._reads:
            # Concurrent reads of a key must all return the version that is validated.
            self._reads.setdefault(key, await self._client.get(key))
        return self._reads[key]

    async def _abort(self, backoff: Backoff) -> bool:
        """Returns whether the reads were consistent. If not, they may have caused the function's error."""
        self._writes.clear()
        return await self._commit(backoff)

    async def _commit(self, backoff: Backoff) -> bool:
        """Returns False if the function has to run again."""
        if not self._writes and len(self._reads) + len(self._ranges) <= 1:
            return True
        unchanged = [
            pb.Compare(key=key, mod_revision=pair.mod_revision if pair else 0)
            for key, pair in self._reads.items()
        ]
        unchanged += [pb.Compare(unchanged=keys) for keys in self._ranges]
        response = await self._client.txn(pb.TxnRequest(compare=unchanged, success=self._writes.values()))
        if not response.succeeded and not await backoff.wait():
            raise ConflictError("the keys that the transaction read kept changing until the timeout")
        return response.succeeded


def refuse_deferred(result: object) -> None:
    """Rejects a result whose reads and writes have not run yet."""
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("the function returned a coroutine or generator, which would run after the commit")


def _contains(keys: pb.Unchanged, key: bytes) -> bool:
    return key.startswith(keys.prefix) and keys.start <= key and (not keys.end or key < keys.end)


def _sum(value: bytes, delta: int) -> bytes:
    if not re.fullmatch(rb"[+-]?\d{1,19}", value):
        raise PreconditionError("the value is not a 64-bit decimal number")
    if not -(2**63) <= (total := int(value) + delta) < 2**63:
        raise OutOfRangeError("the sum exceeds 64 bits")
    return b"%d" % total
