"""The changes of entities: one watch, or many in one iterator."""

import asyncio
from collections.abc import Hashable, Iterator
from typing import TYPE_CHECKING, Any, Self

from ._connection import Connection
from ._errors import ClosedError, GodwitError, UnavailableError
from ._shared import SharedCall
from ._stream import AsyncStream, Inbox
from ._transport import Transport
from ._types import Batch, Event, decode_event, encode
from .store.v1 import store_pb2 as pb

if TYPE_CHECKING:
    from ._entity import AsyncEntity


class AsyncChanges(AsyncStream[Batch]):
    """Every change once and in order, or a batch with `reset`."""

    _request: pb.EntityChangesRequest
    _events: list[Event]

    def __init__(
        self, transport: Transport, entity: str, prefix: str | bytes, resume_token: bytes | None
    ) -> None:
        if resume_token == b"":  # A host would start from now.
            raise ValueError("resume_token is not one that `scan_with_token` or `changes` returned")
        request = pb.EntityChangesRequest(
            entity=entity, prefix=encode(prefix), resume_token=resume_token or b""
        )
        super().__init__(transport, request)

    @property
    def resume_token(self) -> bytes:
        """That of the last batch that was read, or of the start."""
        return self._request.resume_token

    def _connect(self, connection: Connection) -> Inbox:
        self._events = []  # The host repeats the fragments since the token.
        return SharedCall(connection, self._transport.metadata, self._request)

    def _decode(self, response: pb.EntityChangesResponse) -> Iterator[Batch]:
        self._events.extend(map(decode_event, response.events))
        if response.created:
            self._request.resume_token = response.resume_token
        return iter(()) if response.created or response.fragment else self._deliver(response)

    def _deliver(self, last: pb.EntityChangesResponse) -> Iterator[Batch]:
        """A generator, so that the token passes the batch only when that is read."""
        events, self._events, self._request.resume_token = self._events, [], last.resume_token
        yield Batch(last.reset, events, last.resume_token)


class AsyncChangeGroup:
    """An iterator over the batches of many watches, each with the name that `add` gave it.

    A watch's failure is a batch with an `error`, so the others go on. After an `UnavailableError` the watch
    keeps trying, and after any other it has left the group.
    """

    def __init__(self) -> None:
        self._watches: dict[Hashable, asyncio.Task[None]] = {}
        # At most one batch of each watch, which waits until that is taken. None: the group is closed.
        self._ready: asyncio.Queue[tuple[Hashable, Batch, asyncio.Future[None]] | None] = asyncio.Queue()
        self._closed = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._closed = True
        self._ready.put_nowait(None)
        tasks = list(self._watches.values())
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> tuple[Any, Batch]:
        while not self._closed and (ready := await self._ready.get()):
            name, batch, taken = ready
            if not taken.cancelled():
                taken.set_result(None)
                if batch.error and not isinstance(batch.error, UnavailableError):
                    del self._watches[name]
                return name, batch
        raise StopAsyncIteration

    async def add(
        self,
        name: Hashable,
        entity: "AsyncEntity",
        prefix: str | bytes = b"",
        *,
        resume_token: bytes | None = None,
    ) -> None:
        """Starts `entity.changes`. It replaces a watch of the same name."""
        changes = AsyncChanges(entity._transport, entity.name, prefix, resume_token)
        await changes.__aenter__()
        if self._closed:
            changes._close()
            raise ClosedError("the group is closed")
        await self.remove(name)
        self._watches[name] = task = asyncio.create_task(self._forward(name, changes))
        task.add_done_callback(lambda _: changes._close())

    async def remove(self, name: Hashable) -> None:
        """Ends a watch, if there is one of that name. No more of its batches are returned."""
        if task := self._watches.pop(name, None):
            task.cancel()

    async def _forward(self, name: Hashable, changes: AsyncChanges) -> None:
        while True:
            try:
                batch = await anext(changes)
            except GodwitError as error:
                batch = Batch(False, [], changes.resume_token, error)
            taken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._ready.put_nowait((name, batch, taken))
            await taken
            if batch.error and not isinstance(batch.error, UnavailableError):
                return
