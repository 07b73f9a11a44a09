"""Waiting for grpcio's futures in an event loop.

grpcio completes a channel's calls in one thread, which ends with the last of them. Calls that follow one
another would each start a thread. So the callback of a lone call lingers, which keeps the thread for the next
call. Nothing completes meanwhile, so every call and stream must end the lingering when it starts.
"""

import asyncio
import queue
import weakref
from contextlib import suppress
from typing import TypeVar

import grpc

from ._block import call_in
from ._errors import from_status

T = TypeVar("T")

# Also the longest delay of a health check, which is not among the calls.
LINGER_S = 0.01


class Calls(weakref.WeakSet[object]):
    """A connection's calls and streams in progress."""

    def __init__(self) -> None:
        super().__init__()
        # Not empty once another call has followed the last lone one. Only the event loop replaces it.
        self._followed: queue.SimpleQueue[None] = queue.SimpleQueue()

    def add(self, call: object) -> None:
        super().add(call)
        self.end_lingering()

    def end_lingering(self) -> None:
        if self._followed.empty():
            self._followed.put(None)

    async def wait(self, call: "grpc.Future[T]") -> T:
        """Like `result_of`, and counts the call as in progress."""
        self.add(call)
        followed = None
        if len(self) == 1:
            followed = self._followed = queue.SimpleQueue()
        try:
            return await result_of(call, followed)
        finally:
            self.discard(call)


async def result_of(call: "grpc.Future[T]", followed: "queue.SimpleQueue[None] | None" = None) -> T:
    """Cancels the call if the wait is cancelled. grpcio's thread lingers until `followed` has an item."""
    loop = asyncio.get_running_loop()
    done, awaited = loop.create_future(), None

    def wake() -> None:
        if not done.cancelled():
            done.set_result(None)

    def finish(_: object) -> None:
        call_in(loop, wake)
        if awaited:
            with suppress(queue.Empty):
                awaited.get(timeout=LINGER_S)

    call.add_done_callback(finish)
    awaited = followed  # Only now, since the callback of a finished call runs in this thread.
    try:
        await done
    except BaseException:
        call.cancel()
        raise
    if isinstance(error := call.exception(), grpc.RpcError):
        raise from_status(error)
    return call.result()
