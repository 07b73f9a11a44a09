"""Streams that resume at any host.

Receiving and reconnecting run beside the reader, so a read's timeout or cancellation ends only its wait. A
resume token never passes an item that has not been read. Little is received ahead, so a slow reader's backlog
stays in the cluster.
"""

import asyncio
import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any, Generic, Self, TypeVar

from google.protobuf.message import Message

from ._connection import Connection, settle
from ._errors import AccessError, GodwitError, UnavailableError
from ._transport import Transport
from .store.v1.store_pb2_grpc import StoreStub

T = TypeVar("T")

RESUME_DELAY_S = 0.1
# Responses are received ahead until they reach this size, so that a read without a wait finds them.
AHEAD_BYTES = 64 * 1024


class AsyncStream(ABC, Generic[T]):
    """For one reader. Reading can continue after a cancellation or an `UnavailableError`."""

    def __init__(self, transport: Transport, request: Message) -> None:
        self._transport = transport
        self._request = request
        self._call: Inbox | None = None
        self._resuming: asyncio.Task[None] | None = None
        self._items: Iterator[T] = iter(())
        self._closed = False

    async def __aenter__(self) -> Self:
        await self._transport.retry(self._open, self._request)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        """Suspends only if nothing has arrived, since a timeout of 0 strikes at the first suspension."""
        while not self._closed:
            for item in self._items:
                return item
            await self._advance()
        raise StopAsyncIteration

    @abstractmethod
    def _connect(self, connection: Connection) -> "Inbox":
        """Makes the call that continues after the items so far."""

    @abstractmethod
    def _decode(self, response: Any) -> Iterator[T]:
        """The response's items. They are all read before the next response or call."""

    async def _advance(self) -> None:
        """One step towards more items."""
        if self._resuming and not self._resuming.done():
            await asyncio.wait([self._resuming])
        elif self._resuming:
            resumed, self._resuming = self._resuming, None
            if not resumed.cancelled():
                resumed.result()
        elif self._call is None:
            self._resuming = asyncio.create_task(self._resume())
            self._resuming.add_done_callback(_mark_retrieved)
        elif self._call.is_readable:
            self._take(self._call)
        else:
            await self._call.wait()
        if self._closed:
            self._disconnect()

    def _close(self) -> None:
        self._closed = True
        if self._resuming:
            self._resuming.cancel()
        self._disconnect()

    def _take(self, call: "Inbox") -> None:
        try:
            self._items = self._decode(call.take())
        except GodwitError as error:
            self._disconnect()
            is_renewed = isinstance(error, AccessError) and self._transport.is_superseded(call.connection)
            if not isinstance(error, UnavailableError) and not is_renewed:
                raise

    async def _resume(self) -> None:
        await asyncio.sleep(RESUME_DELAY_S)
        await self._transport.retry(self._open, self._request)

    async def _open(self, connection: Connection, timeout: float) -> None:
        call = self._connect(connection)
        try:
            async with asyncio.timeout(timeout):
                await call.wait()
            self._items = self._decode(call.take())
            self._call = call
        except TimeoutError:
            raise UnavailableError("the host did not confirm the stream in time") from None
        finally:
            if self._call is not call:
                call.close()

    def _disconnect(self) -> None:
        if self._call:
            self._call.close()
        self._call = None


class SingleStream(AsyncStream[T]):
    """One that has a gRPC stream of its own."""

    @abstractmethod
    def _start(self, stub: StoreStub) -> Iterator[Message]:
        """Makes the call that continues after the items so far."""

    def _connect(self, connection: Connection) -> "Inbox":
        return Call(connection, self._start(connection.stub))


class Inbox(ABC):
    """The responses of a call that have arrived. An error follows the responses before it."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._queue: deque[Message] = deque()
        self._queued_bytes = 0
        self._end: BaseException | None = None

    @property
    def is_readable(self) -> bool:
        return bool(self._queue) or self._end is not None

    @abstractmethod
    async def wait(self) -> None:
        """Until it is readable."""

    @abstractmethod
    def close(self) -> None:
        """Ends the call."""

    def take(self) -> Any:
        """It must be readable."""
        if self._end and not self._queue:
            raise self._end
        response = self._queue.popleft()
        self._queued_bytes -= _size_of(response)
        return response

    def _push(self, response: Message) -> None:
        self._queue.append(response)
        self._queued_bytes += _size_of(response)


class Call(Inbox):
    """Receives each response in a thread."""

    def __init__(self, connection: Connection, responses: Any) -> None:
        super().__init__(connection)
        connection.calls.add(self)
        self._responses = responses
        self._pending: asyncio.Future[Message | None] | None = None
        self._receive()

    async def wait(self) -> None:
        while self._pending and not self.is_readable:
            await asyncio.wait([self._pending])

    def take(self) -> Any:
        response = super().take()
        self._receive()
        return response

    def close(self) -> None:
        self.connection.calls.discard(self)
        self._end = UnavailableError("the stream is closed")
        if self._pending:
            self._pending.cancel()  # The thread may outlive the event loop.
        self._responses.cancel()

    def _receive(self) -> None:
        if self._pending is None and self._end is None and self._queued_bytes < AHEAD_BYTES:
            outcome: Future[Message | None] = Future()
            threading.Thread(
                target=settle, args=(outcome, lambda: next(self._responses, None)), daemon=True
            ).start()
            self._pending = asyncio.wrap_future(outcome)
            self._pending.add_done_callback(self._enqueue)

    def _enqueue(self, done: asyncio.Future[Message | None]) -> None:
        self._pending = None
        if not done.cancelled() and (error := done.exception()):
            self._end = error
        elif done.cancelled() or (response := done.result()) is None:
            self._end = UnavailableError("the stream has ended")
        else:
            self._push(response)
            self._receive()


def _size_of(response: Message) -> int:
    """Counts the object too, or empty responses would queue without a bound."""
    return response.ByteSize() + 64


def _mark_retrieved(task: asyncio.Task[None]) -> None:
    """Otherwise asyncio logs the error if nobody reads again."""
    if not task.cancelled():
        task.exception()
