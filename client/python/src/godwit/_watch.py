"""Watches, by event or by consistent point."""

from collections.abc import Iterator
from typing import TypeVar

from ._held import token_of
from ._position import Position
from ._stream import SingleStream
from ._transport import Transport
from ._types import Event, decode_event
from .store.v1 import store_pb2 as pb
from .store.v1.store_pb2_grpc import StoreStub

T = TypeVar("T")


class _Watch(SingleStream[T]):
    _request: pb.WatchRequest

    def __init__(self, transport: Transport, request: pb.WatchRequest, position: Position) -> None:
        super().__init__(transport, request)
        self._request.periodic_tokens = True
        self._position = position

    def _start(self, stub: StoreStub) -> Iterator[pb.WatchResponse]:
        self._position.rewind()
        if self._position.token:
            self._request.resume_token = self._position.token
        return stub.Watch(self._request, metadata=self._transport.metadata)

    def _new_events(self, response: pb.WatchResponse) -> Iterator[Event]:
        for event in map(decode_event, response.events):
            if self._position.record_event(event.key, event.revision):
                self._note_loss(event)
                yield event
        self._position.record_token(response.resume_token)

    def _note_loss(self, event: Event) -> None:
        """A lock's token is the revision that created its key."""
        if (lock := self._transport.locks.find(event.key)) and event.revision > lock.token:
            lock._note_holder(token_of(event.pair))


class AsyncWatch(_Watch[Event]):
    """Every change once, in order for each key."""

    @property
    def resume_token(self) -> bytes:
        """Starts another watch of the same keys, exactly after the last event that was read."""
        return self._position.to_bytes()

    def _decode(self, response: pb.WatchResponse) -> Iterator[Event]:
        if response.created:  # `resume_token` must work before the first read.
            self._position.record_token(response.resume_token)
        return self._new_events(response)


class ConsistentWatch(_Watch[list[Event]]):
    """Each key's last change from one consistent point to the next."""

    def __init__(self, transport: Transport, prefix: bytes, snapshot: bytes) -> None:
        request = pb.WatchRequest(prefix=prefix, snapshot=snapshot, consistent=True)
        super().__init__(transport, request, Position())
        self._changes: dict[bytes, Event] = {}

    def _decode(self, response: pb.WatchResponse) -> Iterator[list[Event]]:
        self._changes.update((event.key, event) for event in self._new_events(response))
        # A point within a replay does not cover all events so far.
        if response.consistent and not self._position.is_replaying:
            changes, self._changes = self._changes, {}
            yield list(changes.values())
