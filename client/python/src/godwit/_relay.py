"""Threads that begin the blocking client's calls, since a blocking gRPC call costs a third of a future.

A relay steps the coroutine that the event loop would run. Its first attempt blocks, if the connection is
ready for it. Before anything else that waits, it suspends in `enter_loop`, and continues in the loop, where
it can be cancelled. What precedes that point must be safe in several threads at once.

The caller's own thread must stay out of grpcio, where a signal handler's exception can leave locks held
that all calls of the process need.
"""

import asyncio
import queue
import threading
from collections.abc import Coroutine
from contextlib import suppress
from contextvars import Context, copy_context
from typing import Any, TypeVar

T = TypeVar("T")
Outcome = tuple[T] | BaseException
Job = tuple[Context, Coroutine[Any, Any, Any], "queue.SimpleQueue[Any]"]

RELAY_NAME = "godwit-relay"
RELAYS_MAX = 32


class _Current(threading.local):
    loop: asyncio.AbstractEventLoop | None = None
    """Only in a relay: where its coroutines continue."""
    has_blocked = False


current = _Current()


async def enter_loop() -> None:
    if current.loop:
        await asyncio.sleep(0)


class Relays:
    """A call that finds none idle runs in the loop, so it never waits for another."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._count = 0
        # Their inboxes. The last is taken first, since its thread's memory is still in the CPU's cache.
        self._idle: list[queue.SimpleQueue[Job]] = []
        self._taken = iter(self._idle.pop, None)

    def begin(self, operation: Coroutine[Any, Any, T]) -> Outcome[T] | None:
        """None: it has to continue in the loop. After an interruption it ends with its first attempt."""
        done: queue.SimpleQueue[Outcome[T] | None] = queue.SimpleQueue()
        job = copy_context(), operation, done
        inbox = None
        try:
            # Unlike after a call of `pop`, no signal handler can run here, which would lose the relay.
            for inbox in self._taken:
                inbox.put(job)
                return done.get()
        except IndexError:
            if inbox:  # A signal handler raised it, and a relay has the operation.
                raise
        self._loop.call_soon_threadsafe(self._add, context=Context())
        return None

    def _add(self) -> None:
        if self._count < RELAYS_MAX and not self._idle:
            with suppress(RuntimeError):  # The process is out of threads, or ends.
                threading.Thread(target=self._serve, name=RELAY_NAME, daemon=True).start()
                self._count += 1

    def _serve(self) -> None:
        current.loop = self._loop
        inbox: queue.SimpleQueue[Job] = queue.SimpleQueue()
        self._idle.append(inbox)
        while True:
            self._step(inbox, inbox.get())

    def _step(self, inbox: "queue.SimpleQueue[Job]", job: Job) -> None:
        context, operation, done = job
        current.has_blocked = False
        outcome: Outcome[object] | None = None
        try:
            context.run(operation.send, None)
        except StopIteration as end:
            outcome = (end.value,)
        except BaseException as error:
            outcome = error
        self._idle.append(inbox)
        done.put(outcome)
        del outcome  # An error's traceback keeps this frame.
