"""Watches, by event or by consistent point."""

from collections.abc import Iterator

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

    @property
    def resume_token(self) -> bytes:
        """Starts another watch of the same keys, exactly after the last event that was read."""
        return self._position.to_bytes()

    def _start(self, stub: StoreStub) -> Iterator[pb.WatchResponse]:
        self._position.rewind()
        if self._position.token:
            self._request.resume_token = self._position.token
        return stub.Watch(self._request, metadata=self._transport.metadata)

    def _decode(self, response: pb.WatchResponse) -> Iterator[Event]:
        if response.events:
            return self._deliver(response)
        self._position.record_token(response.resume_token)  # `resume_token` must work before the first read.
        return iter(())

    def _deliver(self, response: pb.WatchResponse) -> Iterator[Event]:
        for number, event in enumerate(map(decode_event, response.events), 1):
            is_new = self._position.record_event(event.key, event.revision)
            if number == len(response.events):
                self._position.record_token(response.resume_token)
            if is_new:
                _note_loss(self._transport, event)
                yield event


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
        for event in map(decode_event, response.events):
            _note_loss(self._transport, event)
            self._changes[event.key] = event
        if response.consistent:
            changes, self._changes, self._request.resume_token = self._changes, {}, response.resume_token
            yield list(changes.values())


def _note_loss(transport: Transport, event: Event) -> None:
    """A lock's token is the revision that created its key."""
    if (lock := transport.locks.find(event.key)) and event.revision > lock.token:
        lock._note_holder(token_of(event.pair))
