"""Streams that resume at any host. Nothing is read ahead, so a slow reader's backlog stays in the cluster."""

import asyncio
import threading
from abc import ABC, abstractmethod
from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any, Generic, Self, TypeVar

from google.protobuf.message import Message

from ._connection import Connection, settle
from ._errors import GodwitError, UnavailableError
from ._transport import Transport
from .store.v1.store_pb2_grpc import StoreStub

T = TypeVar("T")

RESUME_DELAY_S = 0.1


class AsyncStream(ABC, Generic[T]):
    """For one reader. Reading can continue after a cancellation or an `UnavailableError`."""

    def __init__(self, transport: Transport, request: Message) -> None:
        self._transport = transport
        self._request = request
        self._call: _Call | None = None
        self._items: Iterator[T] = iter(())
        self._closed = False

    async def __aenter__(self) -> Self:
        await self._transport.retry(self._open, self._request)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._closed = True
        self._disconnect()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._closed:
            for item in self._items:
                return item
            if (call := self._call) is None:
                await self._transport.retry(self._open, self._request)
                continue
            try:
                self._items = self._decode(await call.read())
            except GodwitError as error:
                self._disconnect()
                if not isinstance(error, UnavailableError):
                    raise
                await asyncio.sleep(RESUME_DELAY_S)
        self._disconnect()
        raise StopAsyncIteration

    @abstractmethod
    def _start(self, stub: StoreStub) -> Iterator[Message]:
        """Makes the call that continues after the items so far."""

    @abstractmethod
    def _decode(self, response: Any) -> Iterator[T]:
        """The response's items. They are all read before the next response or call."""

    async def _open(self, connection: Connection, timeout: float) -> None:
        call = _Call(connection, self._start(connection.stub))
        try:
            async with asyncio.timeout(timeout):
                self._items = self._decode(await call.read())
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


class _Call:
    """A read that is cancelled continues in its thread, and the next one gets its result."""

    def __init__(self, connection: Connection, responses: Any) -> None:
        connection.calls.add(self)
        self._connection = connection
        self._responses = responses
        self._pending: asyncio.Future[Message | None] | None = None

    async def read(self) -> Message:
        if self._pending is None:
            outcome: Future[Message | None] = Future()
            threading.Thread(
                target=settle, args=(outcome, lambda: next(self._responses, None)), daemon=True
            ).start()
            self._pending = asyncio.wrap_future(outcome)
            # Otherwise asyncio logs the error that ends an abandoned read.
            self._pending.add_done_callback(lambda done: done.cancelled() or done.exception())
        await asyncio.wait([self._pending])
        done, self._pending = self._pending, None
        if done.cancelled() or (response := done.result()) is None:
            raise UnavailableError("the stream has ended")
        return response

    def close(self) -> None:
        self._connection.calls.discard(self)
        if self._pending:
            self._pending.cancel()  # The thread may outlive the event loop.
        self._responses.cancel()
