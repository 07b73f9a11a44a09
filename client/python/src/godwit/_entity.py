"""Entities: key spaces that follow their users between regions."""

import math
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager

from ._changes import AsyncChanges
from ._errors import UnknownOutcomeError
from ._paging import pages
from ._stream import AsyncStream, SingleStream
from ._transport import Transport
from ._types import (
    KeyValue,
    Location,
    NoEnd,
    ReadMode,
    decode_location,
    decode_pair,
    encode,
    range_to_delete,
    read_options,
    selects,
    ttl_ms,
)
from .store.v1 import store_pb2 as pb
from .store.v1.store_pb2_grpc import StoreStub

MOVE_TIMEOUT_S = 180.0


class AsyncEntity:
    """The client's methods for the keys of one entity. Storing creates it, in the client's region."""

    def __init__(self, transport: Transport, collection: str, id: str, *, passive: bool = False) -> None:
        # Formatting would give all users whose id is None the same entity.
        self.name = "/".join((collection, id))
        self._transport = transport
        self._passive = passive

    async def get(self, key: str | bytes, *, read: ReadMode | None = None) -> KeyValue | None:
        request = pb.EntityGetRequest(
            entity=self.name, key=encode(key), passive=self._passive, read=read_options(read)
        )
        found = await self._transport.call(lambda stub: stub.EntityGet, request)
        return decode_pair(found.pair) if found.HasField("pair") else None

    async def put(self, key: str | bytes, value: str | bytes, *, ttl: float | None = None) -> None:
        request = pb.EntityPutRequest(
            entity=self.name, key=encode(key), value=encode(value), ttl_ms=ttl_ms(ttl), passive=self._passive
        )
        await self._transport.call(lambda stub: stub.EntityPut, request)

    async def add(self, key: str | bytes, delta: int = 1, *, ttl: float | None = None) -> int:
        request = pb.EntityAddRequest(
            entity=self.name, key=encode(key), delta=delta, ttl_ms=ttl_ms(ttl), passive=self._passive
        )
        return (await self._transport.call(lambda stub: stub.EntityAdd, request)).value

    async def append(self, prefix: str | bytes, value: str | bytes, *, ttl: float | None = None) -> bytes:
        request = pb.EntityAppendRequest(
            entity=self.name,
            prefix=encode(prefix),
            value=encode(value),
            ttl_ms=ttl_ms(ttl),
            passive=self._passive,
        )
        return (await self._transport.call(lambda stub: stub.EntityAppend, request)).key

    async def delete(self, key: str | bytes) -> bool:
        request = pb.EntityDeleteRequest(entity=self.name, key=encode(key), passive=self._passive)
        return (await self._transport.call(lambda stub: stub.EntityDelete, request)).existed

    async def delete_range(
        self, prefix: str | bytes = b"", *, start: str | bytes = b"", end: str | bytes | NoEnd = NoEnd.OMITTED
    ) -> int:
        """Removes the keys that `scan` would return, at one instant. The entity stays.

        Returns their number. `UnknownOutcomeError` means that they are removed, and the number was lost.
        """
        keys = range_to_delete(prefix, start, end)
        # A host refuses a range without bounds or keys. No key is empty, so none precedes a zero byte.
        keys.start = keys.start or b"\0"
        if not selects(keys, max(keys.prefix, keys.start)):
            return 0
        request = pb.EntityTxnRequest(passive=self._passive)
        request.success.add(entity=self.name, operation=pb.Operation(delete_range=keys))
        response = await self._transport.call(lambda stub: stub.EntityTxn, request)
        if response.results_omitted:
            raise UnknownOutcomeError("the keys are deleted, but their number is unknown: a reply was lost")
        return sum(result.delete_range.deleted for result in response.results)

    async def scan(
        self,
        prefix: str | bytes = b"",
        *,
        start: str | bytes = b"",
        end: str | bytes = b"",
        limit: int | None = None,
        reverse: bool = False,
        read: ReadMode | None = None,
    ) -> AsyncIterator[KeyValue]:
        async for page in pages(
            self._transport, self._scan_request(prefix, start, end, reverse=reverse, read=read), limit
        ):
            for pair in page.pairs:
                yield pair

    async def scan_with_token(
        self,
        prefix: str | bytes = b"",
        *,
        start: str | bytes = b"",
        end: str | bytes = b"",
        limit: int | None = None,
        reverse: bool = False,
        read: ReadMode | None = None,
    ) -> tuple[list[KeyValue], bytes]:
        """The pairs of `scan`, and a token from which `changes` misses nothing.

        Changes during a scan of several pages may come again.
        """
        request = self._scan_request(prefix, start, end, reverse=reverse, read=read)
        pairs: list[KeyValue] = []
        token = b""
        async for page in pages(self._transport, request, 1 if limit == 0 else limit):
            token = token or page.resume_token
            pairs += page.pairs
            if request.read.mode == pb.ReadOptions.STALE:  # No page may be older than the token.
                request.read.CopyFrom(pb.ReadOptions(mode=pb.ReadOptions.FOLLOWER))
        return pairs[:limit], token

    async def count(
        self,
        prefix: str | bytes = b"",
        *,
        start: str | bytes = b"",
        end: str | bytes = b"",
        read: ReadMode | None = None,
    ) -> int:
        request = self._scan_request(prefix, start, end, read=read)
        request.count_only = True
        return (await self._transport.call(lambda stub: stub.EntityScan, request)).count

    def changes(
        self, prefix: str | bytes = b"", *, resume_token: bytes | None = None
    ) -> AbstractAsyncContextManager[AsyncChanges]:
        """The changes of the keys with `prefix`, from `resume_token` or from when the block is entered.

        The entity may have any size, and need not exist. A move is no change.
        """
        return AsyncChanges(self._transport, self.name, prefix, resume_token)

    def watch(self) -> AbstractAsyncContextManager[AsyncStream[dict[bytes, bytes]]]:
        """All values, now and after changes. After a move or reconnection it skips to the current ones."""
        return _States(self._transport, pb.EntityRequest(entity=self.name))

    async def create(self) -> bool:
        """Creates the entity without keys. Returns False if it existed."""
        request = pb.EntityRequest(entity=self.name)
        return not (await self._transport.call(lambda stub: stub.EntityCreate, request)).existed

    async def destroy(self) -> bool:
        """Removes the entity with its keys, and returns whether it existed."""
        request = pb.EntityDestroyRequest(entity=self.name)
        return (await self._transport.call(lambda stub: stub.EntityDestroy, request)).existed

    async def locate(self) -> Location | None:
        """Where the entity is, if it exists."""
        request = pb.EntityLocateRequest(entity=self.name)
        found = await self._transport.call(lambda stub: stub.EntityLocate, request)
        return decode_location(found.location) if found.HasField("location") else None

    async def move_to(self, region: str, *, timeout: float = MOVE_TIMEOUT_S) -> None:
        """Moves the entity, even a pinned one. Raises `PreconditionError` if it is missing,
        or needs a shard of its own and the cluster has none to spare.

        `timeout` replaces the client's, since a large entity takes a while to copy.
        """
        request = pb.EntityMoveRequest(entity=self.name, region=region)
        await self._transport.call(lambda stub: stub.EntityMove, request, _checked(timeout))

    async def pin(self, region: str | None = None, *, timeout: float = MOVE_TIMEOUT_S) -> None:
        """Keeps the entity in `region`, or where it is. `timeout` is as in `move_to`."""
        request = pb.EntityMoveRequest(entity=self.name, region=region or "")
        await self._transport.call(lambda stub: stub.EntityPin, request, _checked(timeout))

    async def unpin(self) -> None:
        """Lets the entity follow its accesses again."""
        await self._transport.call(lambda stub: stub.EntityUnpin, pb.EntityRequest(entity=self.name))

    def _scan_request(
        self,
        prefix: str | bytes,
        start: str | bytes,
        end: str | bytes,
        *,
        reverse: bool = False,
        read: ReadMode | None = None,
    ) -> pb.EntityScanRequest:
        return pb.EntityScanRequest(
            entity=self.name,
            prefix=encode(prefix),
            start=encode(start),
            end=encode(end),
            reverse=reverse,
            read=read_options(read),
            passive=self._passive,
        )


class _States(SingleStream[dict[bytes, bytes]]):
    _request: pb.EntityRequest
    _values: dict[bytes, bytes]

    def _start(self, stub: StoreStub) -> Iterator[pb.EntityWatchResponse]:
        return stub.EntityWatch(self._request, metadata=self._transport.metadata)

    def _decode(self, response: pb.EntityWatchResponse) -> Iterator[dict[bytes, bytes]]:
        if response.reset:
            self._values = {}
        for event in response.events:
            if event.type == pb.Event.PUT:
                self._values[event.pair.key] = event.pair.value
            else:
                self._values.pop(event.pair.key, None)
        if not response.fragment:
            yield dict(self._values)


def _checked(timeout: float) -> float:
    if not 0 < timeout < math.inf:
        raise ValueError(f"timeout must be a positive number of seconds, not {timeout}")
    return timeout
