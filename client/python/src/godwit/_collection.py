"""A collection as a table: the keys of all its entities, and their changes."""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager

from ._paging import collection_pages
from ._stream import SingleStream
from ._transport import Transport
from ._types import CollectionEvent, CollectionPair, Gap, decode_collection_event, decode_gap
from .store.v1 import store_pb2 as pb
from .store.v1.store_pb2_grpc import StoreStub


class AsyncCollectionWatch(SingleStream[list[CollectionEvent]]):
    """Every change once, in batches that are never empty, in order for each entity. A move is no change."""

    _request: pb.CollectionWatchRequest
    _batch: list[CollectionEvent]
    lacking: tuple[Gap, ...] = ()
    """What was unavailable at the last read, even if that timed out. Its changes come later."""

    @property
    def resume_token(self) -> bytes:
        """Starts another watch of the collection, exactly after the last batch that was read."""
        return self._request.resume_token

    def _start(self, stub: StoreStub) -> Iterator[pb.CollectionWatchResponse]:
        self._batch = []  # The host repeats the fragments since the token.
        return stub.CollectionWatch(self._request, metadata=self._transport.metadata)

    def _decode(self, response: pb.CollectionWatchResponse) -> Iterator[list[CollectionEvent]]:
        self._batch.extend(map(decode_collection_event, response.events))
        if response.fragment:
            return iter(())
        self.lacking = tuple(map(decode_gap, response.lacking))
        if self._batch:
            return self._deliver(response.resume_token)
        self._request.resume_token = response.resume_token
        return iter(())

    def _deliver(self, token: bytes) -> Iterator[list[CollectionEvent]]:
        """A generator, so that the token passes the batch only when that is read."""
        batch, self._batch, self._request.resume_token = self._batch, [], token
        yield batch


class AsyncCollection:
    """The client's methods for all entities of a collection. They move no entity."""

    def __init__(self, transport: Transport, name: str) -> None:
        self.name = name
        self._transport = transport

    async def snapshot(self) -> bytes:
        """A token for the collection at one instant, for `scan` and `watch` of any client."""
        request = pb.CollectionScanRequest(collection=self.name, limit=1, return_snapshot=True)
        return (await self._transport.call(lambda stub: stub.CollectionScan, request)).snapshot

    async def scan(
        self, start: str = "", limit: int | None = None, snapshot: bytes | None = None
    ) -> AsyncIterator[CollectionPair]:
        """The pairs of the entities from the id `start` on, by id and then by key."""
        async for page in collection_pages(self._transport, self.name, start, limit, snapshot):
            for pair in page:
                yield pair

    def watch(
        self, snapshot: bytes | None = None, resume_token: bytes | None = None
    ) -> AbstractAsyncContextManager[AsyncCollectionWatch]:
        """The changes of all entities, from when the block is entered, `snapshot` or `resume_token`."""
        if resume_token == b"":
            raise ValueError("resume_token is not one that a watch returned")
        request = pb.CollectionWatchRequest(collection=self.name)
        if resume_token is not None:
            request.resume_token = resume_token
        elif snapshot is not None:
            request.snapshot = snapshot
        return AsyncCollectionWatch(self._transport, request)
