"""Watches, by event or by consistent point."""

from collections.abc import Iterator
from operator import length_hint

from ._held import token_of
from ._position import Position
from ._stream import SingleStream
from ._transport import Transport
from ._types import Event, decode_event
from .store.v1 import store_pb2 as pb
from .store.v1.store_pb2_grpc import StoreStub


class AsyncWatch(SingleStream[Event]):
    """Every change once, in order for each key."""

    _request: pb.WatchRequest

    def __init__(self, transport: Transport, request: pb.WatchRequest, position: Position) -> None:
        super().__init__(transport, request)
        # A token grows with the number of shards. `position` is exact without one in each response.
        self._request.periodic_tokens = True
        self._position = position
        # Replaced as a whole, since other threads and signal handlers may call it at any time.
        self._encode_token = position.to_bytes

    @property
    def resume_token(self) -> bytes:
        """Starts another watch of the same keys, exactly after the last event that was read."""
        return self._encode_token()

    def _start(self, stub: StoreStub) -> Iterator[pb.WatchResponse]:
        self._position.rewind()
        if self._position.token:
            self._request.resume_token = self._position.token
        return stub.Watch(self._request, metadata=self._transport.metadata)

    def _decode(self, response: pb.WatchResponse) -> Iterator[Event]:
        """All events at once, so that a blocking reader can take each in one uninterruptible step."""
        record = self._position.record_event
        events = [event for event in map(decode_event, response.events) if record(event.key, event.revision)]
        _note_losses(self._transport, events)
        unread, before = iter(events), self._position.trail
        self._position.record_token(response.resume_token)
        after = self._position.trail
        count_before, count_after = len(before.events), len(after.events)

        def encode_token() -> bytes:
            left = length_hint(unread)
            return before.to_bytes(count_before - left) if left else after.to_bytes(count_after)

        self._encode_token = encode_token
        return unread

    async def _fill(self) -> None:
        """Waits for an event, and leaves it in `_items`."""
        while not self._closed and not length_hint(self._items):
            await self._advance()


class ConsistentWatch(SingleStream[list[Event] | None]):
    """The pairs of a prefix, then each key's last change up to each consistent point. None: start anew."""

    _request: pb.WatchRequest
    _changes: dict[bytes, Event]

    def __init__(self, transport: Transport, prefix: bytes) -> None:
        super().__init__(transport, pb.WatchRequest(prefix=prefix, consistent=True, from_start=True))

    def _start(self, stub: StoreStub) -> Iterator[pb.WatchResponse]:
        self._changes = {}  # The host repeats those since the last point.
        return stub.Watch(self._request, metadata=self._transport.metadata)

    def _decode(self, response: pb.WatchResponse) -> Iterator[list[Event] | None]:
        if response.reset:
            self._changes = {}
            self._request.ClearField("resume_token")
            yield None
        events = list(map(decode_event, response.events))
        _note_losses(self._transport, events)
        self._changes.update((event.key, event) for event in events)
        if response.consistent:
            changes, self._changes, self._request.resume_token = self._changes, {}, response.resume_token
            yield list(changes.values())


def _note_losses(transport: Transport, events: list[Event]) -> None:
    """A lock's token is the revision that created its key."""
    for event in events if transport.locks else ():
        if (lock := transport.locks.find(event.key)) and event.revision > lock.token:
            lock._note_holder(token_of(event.pair))
